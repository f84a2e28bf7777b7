//! The result of opening the log: a report, the recovered state and an iterator over the kept records.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use cairn_core::DriveId;

use crate::epoch::EpochRecord;
use crate::error::{DriveFailure, OpLogError};
use crate::group::GroupNumber;
use crate::oplog::OpLog;
use crate::record::LogRecord;
use crate::recover::{KeptGroup, KeptGroups};
use crate::start::Started;
use crate::witness::LogState;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StartReport {
    /// The new epoch, or the existing one if the log is read-only.
    pub epoch: EpochRecord,
    /// Whether the log was opened without a write quorum.
    pub read_only: bool,
    /// Whether the witness file has confirmed that no epoch was forced on the missing drives.
    pub is_witnessed: bool,
    /// Whether the witness file is in the state [`LogState::Torn`], in which it cannot confirm that the drives are current.
    pub is_torn: bool,
    /// Members of the drive set that are unavailable or have failed. In a read-only log, also any other drives that prevent a
    /// write quorum, such as those of an interrupted change of the drive set.
    pub missing: Vec<DriveId>,
    /// The failed drives whose log was read completely. The log has not continued on them without the others.
    pub only_read: BTreeSet<DriveId>,
    /// Drives that contain the log of another cluster, node or voter. They were not modified.
    pub foreign: Vec<DriveId>,
    /// The first group that has not been purged.
    pub floor: GroupNumber,
    /// The last group that was kept.
    pub last: GroupNumber,
    /// The number of group copies made during recovery.
    pub copied: usize,
}

impl StartReport {
    pub(crate) fn of(started: &Started, present: &[DriveId]) -> Self {
        let has_failed = |drive: DriveId| started.failed.iter().any(|failure| failure.drive == drive);
        let mut missing = started.epoch.missing(|drive| present.contains(&drive) && !has_failed(drive));
        missing.extend(started.unmet.iter().filter(|drive| !started.epoch.quorum.contains(**drive)));
        Self {
            epoch: started.epoch.clone(),
            read_only: started.read_only,
            is_witnessed: started.is_witnessed,
            is_torn: started.record.as_ref().is_some_and(|record| record.state == LogState::Torn),
            missing,
            only_read: started.only_read.clone(),
            foreign: started.foreign.clone(),
            floor: started.kept.floor,
            last: started.kept.last,
            copied: started.copied,
        }
    }
}

/// The state of the log when it was opened.
#[derive(Debug)]
pub struct Recovered {
    log: OpLog,
    groups: std::vec::IntoIter<KeptGroup>,
    records: VecDeque<LogRecord>,
    pub report: StartReport,
    pub failed: Vec<DriveFailure>,
    pub first_index: Option<u64>,
    /// If the start has skipped a past, the index after its last entry. Reading an earlier entry takes many reads.
    pub past_end: Option<u64>,
    /// The last live entry. Use [`OpLog::read`] to read entries.
    pub last_index: Option<u64>,
    /// The index at which the next append must start, or `None` if any index is allowed.
    pub next_index: Option<u64>,
    /// The index and payload of the latest purge.
    pub purged: Option<(u64, Bytes)>,
    pub vote: Option<Bytes>,
    pub committed: Option<Bytes>,
    pub checkpoint: Option<Bytes>,
}

impl Recovered {
    pub(crate) fn new(log: &OpLog, kept: KeptGroups, report: StartReport, failed: Vec<DriveFailure>) -> Self {
        let pipeline = log.shared.pipeline();
        let contents = &pipeline.contents;
        let recovered = Self {
            log: log.clone(),
            groups: kept.groups.into_iter(),
            records: VecDeque::new(),
            report,
            failed,
            first_index: contents.first_index(),
            past_end: contents.past().end(),
            last_index: contents.last_index(),
            next_index: contents.next_index(),
            purged: contents.purged().map(|(index, payload)| (index, payload.clone())),
            vote: contents.vote().cloned(),
            committed: contents.committed().cloned(),
            checkpoint: contents.checkpoint().cloned(),
        };
        drop(pipeline);
        recovered
    }

    /// Returns the next kept record in write order, including appends that were later truncated or purged if their
    /// group is still needed. Must be called before the log is purged.
    ///
    /// An unreadable group is never skipped; it causes [`OpLogError::Unreadable`].
    pub async fn next(&mut self) -> Result<Option<LogRecord>, OpLogError> {
        loop {
            if let Some(record) = self.records.pop_front() {
                return Ok(Some(record));
            }
            let Some(group) = self.groups.next() else { return Ok(None) };
            let stored = crate::read::read_kept(&self.log.shared, group.name).await?;
            let records = stored.head.records.iter().enumerate();
            self.records = records.map(|(ordinal, record)| record.join(&stored.body_of(ordinal))).collect();
        }
    }
}
