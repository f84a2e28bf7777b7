//! What only a node itself knows about its drives and its copy of the metadata. The verdict on safety needs it from every node.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use cairn_core::fault::Fault;
use cairn_core::{DriveId, NodeId};
use cairn_metadata::{MetadataNode, MetadataStatus};
use cairn_storage_node::{DriveDir, device};
use minicbor::{Decode, Encode};

use crate::config::host::MountReport;
use crate::faults::DriveErrors;

/// The name of every disk on a platform that cannot identify disks, where any two filesystems may share a disk.
pub(super) const UNKNOWN_DISK: &str = "unknown";

/// All volumes of one file server count as one disk, on all nodes.
const SERVER_PREFIX: &str = "server:";

/// Several election timeouts, so that one slow sync does not change the verdict.
pub(crate) const VOTER_SILENCE_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct StorageReport {
    /// For each data and metadata drive, the names of its physical disks, followed by the name of its filesystem. Equal names
    /// mean the same disk, even on different nodes.
    #[n(0)]
    pub disks: BTreeMap<DriveId, Vec<String>>,
    /// Sent empty, because release 0.3.0 requires the field.
    #[n(1)]
    #[cbor(default)]
    pub unused: BTreeMap<DriveId, String>,
    /// `None` if the node has no open log.
    #[n(2)]
    pub log: Option<LogReport>,
    /// For each drive that stopped accepting writes while the node was running, the milliseconds since then.
    #[n(3)]
    pub failed_for_ms: BTreeMap<DriveId, u64>,
    /// Why each of these drives does not accept writes.
    #[n(4)]
    pub faults: BTreeMap<DriveId, Fault>,
    #[n(5)]
    pub errors: BTreeMap<DriveId, DriveErrors>,
    /// The number of the latest scrub of each drive, and whether it has finished.
    #[n(6)]
    pub scrubs: BTreeMap<DriveId, (u64, bool)>,
    #[n(7)]
    pub mounts: MountReport,
    /// The drives that were opened only for reading, because their disks accept no writes.
    #[n(8)]
    #[cbor(default)]
    pub unwritable: BTreeSet<DriveId>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct LogReport {
    /// Each log entry is stored on this many of `drives`.
    #[n(0)]
    pub copies: u8,
    #[n(1)]
    pub drives: BTreeSet<DriveId>,
    /// The drives whose copies of the log are missing or unreadable. A full drive keeps its copies.
    #[n(2)]
    pub failed: BTreeSet<DriveId>,
    /// The drives that the log has stopped using, each with the reason.
    #[n(3)]
    pub excluded: BTreeMap<DriveId, String>,
    #[n(4)]
    pub under_replicated_parts: u64,
    #[n(5)]
    pub runs_with_deleted_files: u64,
    /// The lowest number of copies that any run has, or `None` if all have at least `copies`. It can be lower for a while after
    /// the log gets a new drive, because runs are copied there in the background.
    #[n(6)]
    pub run_copies: Option<u8>,
    /// On the leader, the voters that acknowledge no entries. A voter with a hung log still responds to other requests.
    #[n(7)]
    #[cbor(default)]
    pub silent_voters: BTreeSet<NodeId>,
    #[n(8)]
    #[cbor(default)]
    pub is_leader: bool,
    /// Whether a write to this log has waited for so long that the node cannot count as a voter. The leader does not notice that,
    /// because the node still answers its heartbeats.
    #[n(9)]
    #[cbor(default)]
    pub is_stalled: bool,
}

impl LogReport {
    /// `faults` are the faults that the chunk stores report. A chunk store may notice a failed drive before the log does.
    pub(super) fn new(node: &MetadataNode, faults: &BTreeMap<DriveId, Fault>) -> Self {
        let status = node.status();
        let (log, quorum) = (&status.log, &status.log.epoch.quorum);
        let has_failed = |drive: &DriveId| {
            let is_full = log.failures.iter().any(|failure| failure.drive == *drive && failure.is_full());
            // A read-only log reports no drive as healthy, so check whether the drive is missing instead.
            let is_only_read = node.read_only().is_some_and(|log| !log.missing.contains(drive));
            !(log.healthy.contains(drive) || is_full || is_only_read)
                || faults.get(drive).is_some_and(|fault| !fault.is_full())
        };
        let is_leader = status.leader == Some(status.voter);
        let leads_others = is_leader && status.members.iter().filter(|it| it.is_voter).count() > 1;
        let silent = status
            .members
            .iter()
            .filter(|it| leads_others && it.is_voter && is_silent(&status, it.member, VOTER_SILENCE_MAX));
        Self {
            copies: quorum.copies,
            drives: quorum.drive_set.iter().copied().collect(),
            failed: quorum.drive_set.iter().copied().filter(has_failed).collect(),
            excluded: log.failures.iter().map(|failure| (failure.drive, failure.source.to_string())).collect(),
            under_replicated_parts: log.under_replicated as u64,
            runs_with_deleted_files: status.maintenance.runs_with_deleted_files as u64,
            run_copies: node.run_copies_below(quorum.copies),
            silent_voters: silent.map(|it| it.node).collect(),
            is_leader,
            is_stalled: log.unacknowledged_for >= VOTER_SILENCE_MAX,
        }
    }
}

/// Whether a member has acknowledged nothing for this long. `status` must be the leader's.
pub(crate) fn is_silent(status: &MetadataStatus, member: u64, duration: Duration) -> bool {
    match member == status.voter {
        // Check the leader's own log too: if that hangs, the leader still commits through the other voters.
        true => status.log.unacknowledged_for >= duration,
        false => status.member_contact_ages.get(&member).is_none_or(|age| *age >= duration),
    }
}

/// Names the physical disks below a drive, as far as the system exposes them, and last the filesystem or pool that holds
/// its free space.
pub(super) fn disk_names(dir: &DriveDir, location: device::DeviceLocation) -> Vec<String> {
    let names = local_disk_names(location, dir.path());
    // Disk names are unique only within one kernel, which nodes may share, so prefix them with the kernel's id. The names of file
    // servers need no prefix.
    let machine = cairn_platform::device::kernel_id().unwrap_or_else(|| dir.identity().node.to_string());
    names
        .into_iter()
        .map(|name| if name.starts_with(SERVER_PREFIX) { name } else { format!("{machine}/{name}") })
        .collect()
}

/// Like [`disk_names`], for any directory. The names are unique only on this machine.
pub(super) fn local_disk_names(location: device::DeviceLocation, path: &Path) -> Vec<String> {
    let mut names: Vec<String> = location.disks.into_iter().map(|disk| disk.name).collect();
    names.extend(location.mount.as_ref().and_then(|mount| Some(format!("{SERVER_PREFIX}{}", mount.server()?))));
    names.extend(cairn_platform::is_portable().then(|| UNKNOWN_DISK.to_owned()));
    names.extend(std::fs::metadata(path).map(|directory| directory.dev().to_string()));
    // Add the pool or the device too, because each ZFS dataset and btrfs subvolume has a device number of its own.
    names.extend(location.mount.and_then(|mount| match mount.filesystem.as_str() {
        "zfs" => mount.device.split('/').next().map(|pool| format!("zfs:{pool}")),
        "btrfs" => Some(mount.device),
        _ => None,
    }));
    names
}
