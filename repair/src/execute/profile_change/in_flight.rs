//! Tracks writes that may still add data with a bucket's old profile.
//!
//! A multipart upload keeps the profile that applied when it started, and may be completed weeks later. A single write also keeps
//! its profile, and is invisible until it commits. A walk that finds no outdated data therefore completes the change only if no
//! such upload or write was in flight when the walk started.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::time::Duration;

use cairn_core::{BucketId, LogIndex, MonotonicTime};
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::rows::upload::{UploadId, UploadRow};
use cairn_state_machine::{Row, RowError, RowSource};

/// A profile change, from the time that this daemon noticed it.
#[derive(Debug, Clone, Copy)]
pub struct PendingChange {
    /// The log index when the daemon noticed the change. Uploads that began later already have their intended profile.
    index: LogIndex,
    at: MonotonicTime,
}

/// The writes in flight that predate the profile change.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct InFlightWrites {
    uploads: BTreeSet<UploadId>,
    /// Whether single writes may still be in flight.
    writes: bool,
}

impl PendingChange {
    pub fn new(index: LogIndex, at: MonotonicTime) -> Self {
        Self { index, at }
    }

    /// The writes in flight, assuming that a single write takes at most `write_duration_max`.
    pub fn in_flight(
        &self,
        rows: &impl RowSource,
        bucket: BucketId,
        profile: ProfileId,
        now: MonotonicTime,
        write_duration_max: Duration,
    ) -> Result<InFlightWrites, RowError> {
        let mut uploads = BTreeSet::new();
        UploadRow::scan(rows, &UploadRow::bucket_prefix(bucket), |(_, _, upload), row| {
            if row.profile != profile && upload.0.index <= self.index {
                uploads.insert(upload);
            }
            ControlFlow::Continue(())
        })?;
        Ok(InFlightWrites { uploads, writes: now.since(self.at) < write_duration_max })
    }
}

impl InFlightWrites {
    pub fn is_empty(&self) -> bool {
        self.uploads.is_empty() && !self.writes
    }

    pub fn uploads(&self) -> u64 {
        self.uploads.len() as u64
    }
}
