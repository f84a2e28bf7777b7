//! Statistics of a running log.

use std::sync::Arc;
use std::time::Duration;

use cairn_core::DriveId;
use cairn_journal::Usage;

use crate::epoch::EpochRecord;
use crate::error::DriveFailure;
use crate::group::GroupNumber;

/// A snapshot of the log's state. Counters start at zero when the log is opened.
#[derive(Debug, Clone)]
pub struct Stats {
    pub epoch: Arc<EpochRecord>,
    /// The writable members of the drive set.
    pub healthy: Vec<DriveId>,
    /// The members that were excluded after an error.
    pub failed: Vec<DriveId>,
    pub failures: Vec<DriveFailure>,
    /// The drives that have not yet synced a group which another drive has, each with how long its write has taken so far.
    pub awaited: Vec<(DriveId, Duration)>,
    /// The age of the oldest group that is not acknowledged yet. Zero if there is none.
    pub unacknowledged_for: Duration,
    /// Whether the log no longer accepts appends.
    pub stopped: bool,
    /// The number of groups that lack a copy, plus the number of drives so damaged that a start would count them as missing.
    pub under_replicated: usize,
    /// Group copies made because of a drive failure or reconfiguration.
    pub copied: u64,
    pub acknowledged: GroupNumber,
    /// The first group that has not been purged.
    pub floor: GroupNumber,
    pub first_index: Option<u64>,
    /// The index after the last entry.
    pub next_index: Option<u64>,
    /// The size of the records that are not yet in a group.
    pub queued_bytes: usize,
    pub cached_bytes: usize,
    pub groups: u64,
    pub records: u64,
    /// Groups that were also written to another drive because one was slow.
    pub hedged: u64,
    pub usage: Vec<(DriveId, Usage)>,
}

impl Stats {
    /// Whether the log has a write quorum.
    pub fn is_writable(&self) -> bool {
        !self.stopped && self.healthy.len() >= self.epoch.quorum.copies_len()
    }
}
