//! The configuration of the operation log.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::fault::Fault;
use cairn_core::idle::IdleTracker;
use cairn_core::units::MIB;
use cairn_core::{Clock, DriveId};
use cairn_journal::{BLOCK_BYTES, FileSystem, OwnerKind};

use crate::group::GroupNumber;
use crate::group::{GROUP_BODY_BYTES_MAX, GROUP_HEAD_BYTES_MAX};
use crate::hedging::Timeouts;
use crate::past::SUMMARY_BYTES_MAX;
use crate::record::CONTROL_BYTES_MAX;
use crate::recover::RecoveryDirectives;
use crate::witness::Witness;

/// Written to every segment, so that a chunk journal is never mistaken for a log.
pub(crate) const OWNER: OwnerKind = OwnerKind(*b"oplog\0\0\0");

pub(crate) const LOG_DIR: &str = "log";

/// A drive that may store the log. The caller must hold its lock.
#[derive(Clone)]
pub struct LogDrive {
    pub id: DriveId,
    pub dir: PathBuf,
    pub files: Arc<dyn FileSystem>,
}

impl fmt::Debug for LogDrive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LogDrive({} at {})", self.id, self.dir.display())
    }
}

#[derive(Debug, Clone)]
pub struct Options {
    /// See `RecoveryParams::initialized`.
    pub initialized: bool,
    /// See [`crate::copies_wanted`].
    pub copies_wanted: u8,
    pub directives: RecoveryDirectives,
    /// A group that is known to have been acknowledged, and which recovery must therefore find. Without it, a log that has lost
    /// its end looks like a log after a power failure.
    pub acknowledged_min: GroupNumber,
    /// Opens the log read-only even if it has a write quorum. No new epoch is then written, so a loss of groups that `directives`
    /// accept does not become permanent.
    pub read_only: bool,
    /// The drives whose disks accept no writes, each with its error. Recovery reads them, but they count toward no write quorum.
    pub unwritable: BTreeMap<DriveId, Fault>,
    /// The witness that the log consults and updates. Call [`crate::OpLog::refresh_witness`] after a reconfiguration.
    pub witness: Option<Arc<dyn Witness>>,
    /// Set if the log has a witness file, but the caller opens it without that. The log is then opened read-only if a returning
    /// drive shows that acknowledged groups were lost.
    pub bypasses_witness: bool,
    /// Set for a member of a cluster. Without a write quorum, the log then continues on the remaining drives if the witness shows
    /// that to be safe, and is otherwise read-only. The witness rejects no drives, because such a failover leaves none behind that
    /// could start by themselves.
    pub fails_over: bool,
    /// The size of a journal segment. Space is reclaimed in whole segments.
    pub segment_bytes: u64,
    /// The segment size while the log is small.
    pub initial_segment_bytes: u64,
    /// The free space that must remain in the filesystem after a segment is allocated.
    pub reserve_bytes: u64,
    /// The size of the entry cache. Entries that are not yet durable may exceed it.
    pub cache_bytes: usize,
    /// The size limit of the append queue. One append may exceed it.
    pub queue_bytes: usize,
    /// The most groups that are written at once. With one, an append waits for the current sync; with more, it need not, but
    /// groups are smaller.
    pub groups_in_flight: usize,
    /// How long after one drive has synced a group the others may take, before the group is also written to spare drives. If that
    /// first sync was slow, the delay grows with it, so that a stall of all drives does not cause hedging.
    pub hedge_after: Duration,
    /// A drive that has not completed a write after this long, while other drives have, is excluded.
    pub drive_timeout: Duration,
    /// Makes the periodic checks of the drives less frequent while the server is idle.
    pub idle: IdleTracker,
    pub clock: Arc<dyn Clock>,
}

impl Options {
    /// Returns the default options. The caller must set `copies_wanted` and `initialized`.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            initialized: false,
            copies_wanted: 1,
            directives: RecoveryDirectives::default(),
            acknowledged_min: GroupNumber::ZERO,
            read_only: false,
            unwritable: BTreeMap::new(),
            witness: None,
            bypasses_witness: false,
            fails_over: false,
            segment_bytes: 64 * MIB,
            initial_segment_bytes: 16 * MIB,
            reserve_bytes: 0,
            cache_bytes: 32 << 20,
            queue_bytes: 64 << 20,
            groups_in_flight: 1,
            hedge_after: Duration::from_millis(250),
            drive_timeout: Duration::from_secs(30),
            idle: IdleTracker::default(),
            clock,
        }
    }

    pub(crate) const fn timeouts(&self) -> Timeouts {
        Timeouts { hedge: self.hedge_after, drive: self.drive_timeout }
    }

    pub(crate) fn limits(&self) -> Limits {
        let record = usize::try_from(self.segment_bytes - 3 * BLOCK_BYTES).unwrap_or(usize::MAX);
        let head = (record / 2 - BLOCK_BYTES as usize).min(GROUP_HEAD_BYTES_MAX);
        let control = CONTROL_BYTES_MAX.min(head / 8);
        // Leave space in the header for the four control records (vote, committed, checkpoint, purge) that are written again with
        // each purge.
        let rewritten = 4 * (control + 64) + 128;
        Limits { body: (record / 2).min(GROUP_BODY_BYTES_MAX), head: head - rewritten - SUMMARY_BYTES_MAX, control }
    }
}

/// Size limits that make a group fit in a segment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    /// Total entry data.
    pub body: usize,
    /// The size of the encoded records in the header, without the control records that a purge writes again.
    pub head: usize,
    pub control: usize,
}
