//! Drives: state, statistics, addition, scrubs and physical identification. Requests name a drive by its path,
//! `NODE:PATH` or its id.

use std::collections::BTreeMap;
use std::path::PathBuf;

use cairn_core::fault::FaultKind;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One drive.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Drive {
    /// The drive id.
    pub id: String,
    /// Its name in messages and commands: the path, in a cluster as `NODE:PATH`.
    pub label: String,
    /// Its directory at the last start of its node.
    pub path: String,
    /// The address of its node; null on a standalone server.
    pub address: Option<String>,
    /// The id of its node.
    pub node: String,
    /// Its drive class; null if none is assigned.
    pub class: Option<String>,
    /// Its state in the metadata.
    pub state: DriveState,
    /// Whether it is lost, and another drive has taken its place.
    pub replaced: bool,
    /// Why it does not accept writes; null if it does.
    pub problem: Option<String>,
    /// The kind of `problem`: `full`, `hung`, `detached`, `unreachable`, `missing`, `damaged`, `outdated_copy` or `failed`.
    #[serde(default)]
    #[schemars(with = "Option<String>")]
    pub fault: Option<FaultKind>,
    /// When it failed, or was declared lost or replaced, in milliseconds since the Unix epoch; null if its node did not see the failure begin.
    pub failed_since_ms: Option<u64>,
    /// Whether the cause of `problem` is a lack of space.
    pub out_of_space: bool,
    /// The number of chunks that the metadata records on it.
    pub chunks: u64,
    /// Their size.
    pub bytes: u64,
    /// Deleted bytes that await garbage collection.
    pub garbage_bytes: u64,
    /// The space that it has allocated for chunks.
    pub allocated_bytes: Option<u64>,
    /// The space available for data, excluding reserves; null if the drive is missing or unmounted.
    pub available_bytes: Option<u64>,
    /// The device number of its filesystem; null for the drives of other nodes.
    pub device: Option<u64>,
    /// The sum of `read_errors` and `write_errors`.
    pub errors: u64,
    /// Failed reads since its errors were last cleared.
    #[serde(default)]
    pub read_errors: u64,
    /// Failed writes and syncs since then.
    #[serde(default)]
    pub write_errors: u64,
    /// The chunks that have failed verification since the errors were last cleared, whether repaired or not.
    pub damaged_chunks: u64,
    /// The parts of the operation log and of the runs on this drive that have failed verification since the errors were last
    /// cleared.
    #[serde(default)]
    pub damaged_metadata: u64,
    /// How well it works.
    #[serde(default)]
    pub condition: Option<DriveCondition>,
    /// Whether it is draining or lost, and has only chunks of unreadable objects left, which cannot be moved.
    #[serde(default)]
    pub stranded: bool,
    /// Statistics of its storage engine; null unless the reporting node has the drive open.
    pub engine: Option<EngineStats>,
}

impl Drive {
    /// The name or the address of its node; `None` on a standalone server.
    pub fn node_name(&self) -> Option<&str> {
        self.label.strip_suffix(&self.path).and_then(|prefix| prefix.strip_suffix(':')).or(self.address.as_deref())
    }

    /// The failed verifications of its chunks and of its metadata.
    pub fn checksum_errors(&self) -> u64 {
        self.damaged_chunks + self.damaged_metadata
    }

    /// Whether it has a problem other than a lack of space, and has not been declared lost yet.
    pub fn has_failed(&self) -> bool {
        self.state != DriveState::Lost && self.problem.is_some() && !self.out_of_space
    }
}

/// How well a drive works.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DriveCondition {
    /// It has had no error since its errors were last cleared.
    Healthy,
    /// It has had errors, and is still in use.
    Suspect,
    /// It is unavailable, or is no longer written to.
    Failed,
    /// It was declared lost and works again, so repair is about to take it back.
    Returning,
}

display_as_json!(DriveCondition);

/// The state of a drive in the metadata.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DriveState {
    /// It receives new chunks.
    #[default]
    Active,
    /// Its chunks are being moved to other drives.
    Draining,
    /// It has been declared lost; its chunks are rebuilt elsewhere.
    Lost,
    /// It no longer belongs to the cluster.
    Removed,
}

display_as_json!(DriveState);

/// Statistics that a drive keeps itself, independently of the metadata.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EngineStats {
    /// The number of stored chunks.
    pub chunks: u64,
    /// Their size, including headers and padding.
    pub live_bytes: u64,
    /// Unused space that cannot be reclaimed yet.
    pub dead_bytes: u64,
    /// Space preallocated for new chunks.
    pub free_bytes: u64,
    /// Space in existing segments that was returned to the filesystem.
    pub punched_bytes: u64,
    /// Current queue depths.
    pub load: DriveLoad,
    /// Recent latencies by operation. Operations that never ran are omitted.
    pub latencies: BTreeMap<String, Latency>,
    /// The progress of the scrub; null before its first pass.
    pub scrub: Option<ScrubProgress>,
    /// Capabilities that the filesystem lacks, and the consequences.
    pub filesystem_warnings: Vec<String>,
    /// Chunks found damaged during the last startup.
    pub damaged_at_start: u64,
    /// Chunks found damaged since then, whether repaired or not.
    pub damaged_chunks: u64,
}

/// The queue depths of a drive.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DriveLoad {
    /// Bytes queued for writing or being written.
    pub queued_bytes: u64,
    /// Puts that wait for space in that queue.
    pub puts_waiting: u64,
    /// Reads submitted to the device.
    pub reads_in_flight: u64,
    /// Reads that wait to be submitted.
    pub reads_waiting: u64,
}

/// The recent latency of one kind of operation, in microseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Latency {
    /// The number of operations since the node started.
    pub count: u64,
    /// The median.
    pub p50_us: u64,
    /// The 95th percentile.
    pub p95_us: u64,
    /// The 99th percentile.
    pub p99_us: u64,
}

/// The progress of the current or last scrub pass.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ScrubProgress {
    /// The number of the pass.
    pub pass: u64,
    /// When it started, in milliseconds since the Unix epoch.
    pub started_ms: u64,
    /// Whether it is complete.
    pub finished: bool,
    /// The number of chunks verified.
    pub chunks: u64,
    /// Their size.
    pub bytes: u64,
    /// How many of them were corrupt or unreadable.
    pub damaged: u64,
}

/// Adds a drive to the node that receives the request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AddDriveRequest {
    /// The absolute path of an empty directory on that node.
    pub path: PathBuf,
    /// The failed drive that it replaces.
    pub replaces: Option<String>,
    /// The node that has the directory; by default, the one that receives the request.
    pub node: Option<String>,
}

/// Assigns a class to drives.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetDriveClassRequest {
    /// The drives.
    pub drives: Vec<String>,
    /// The drive class, such as `flash`; empty to remove it.
    pub class: String,
}

/// A drive that was added.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AddedDrive {
    /// The drive id.
    pub drive: String,
    /// The drive name.
    pub label: String,
    /// The drive that it replaced.
    pub replaced: Option<String>,
    /// Remarks for the operator.
    pub notes: Vec<String>,
}

/// Starts a scrub pass.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StartScrubRequest {
    /// The rate limit for each drive; greater than zero.
    pub bytes_per_second: u64,
    /// The drive to scrub; by default, all drives.
    pub drive: Option<String>,
}

/// Selects the drive to identify.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct IdentifyRequest {
    /// The drive.
    pub drive: String,
}

/// Selects the drive to clear or to abandon.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DriveRequest {
    /// The drive.
    pub drive: String,
}

/// A drive whose errors have been cleared.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClearedDrive {
    /// The drive name.
    pub label: String,
    /// Whether the drive had failed, so that its node now opens its drives again.
    pub reopening: bool,
}

/// Reports collected from the nodes that own the drives.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DriveReports {
    /// One report for each selected drive.
    pub drives: Vec<DriveReport>,
    /// The nodes that did not respond, with the error of each.
    pub unreachable: BTreeMap<String, String>,
}

/// A node's report on one of its drives.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DriveReport {
    /// The drive id.
    pub drive: String,
    /// The drive name.
    pub label: String,
    /// The address of its node, or the id of a standalone server.
    pub node: String,
    /// The progress of its scrub; null before the first pass.
    pub scrub: Option<ScrubProgress>,
    /// The amount of data that a pass reads.
    pub live_bytes: u64,
    /// Its physical location, if that was requested.
    pub disk: Option<DriveLocation>,
    /// What its filesystem holds, if that was requested and could be measured.
    #[serde(default)]
    pub usage: Option<super::space::DriveUsage>,
}

/// The filesystem and disks that store a drive.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DriveLocation {
    /// The drive's directory.
    pub directory: PathBuf,
    /// Why the directory cannot be inspected.
    pub problem: Option<String>,
    /// The filesystem that contains it.
    pub mount: Option<Mount>,
    /// The disks below that filesystem.
    pub disks: Vec<PhysicalDisk>,
}

/// A mounted filesystem.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Mount {
    /// Where it is mounted.
    pub mount_point: PathBuf,
    /// Its type, such as `xfs`.
    pub filesystem: String,
    /// Its device, such as `/dev/sda1`.
    pub device: String,
}

/// A physical disk.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PhysicalDisk {
    /// Its kernel name, such as `sda`.
    pub name: String,
    /// Its model.
    pub model: Option<String>,
    /// Its serial number.
    pub serial: Option<String>,
    /// Its size.
    pub bytes: Option<u64>,
}

impl PhysicalDisk {
    /// Its name, model, serial number and size, on one line.
    pub fn summary(&self) -> String {
        let serial = format!("serial {}", self.serial.as_deref().unwrap_or("unknown"));
        let parts = [Some(self.name.clone()), self.model.clone(), Some(serial), self.bytes.map(crate::format::bytes)];
        parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
    }
}
