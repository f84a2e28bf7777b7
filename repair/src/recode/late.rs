//! What may still come into a bucket with the profile that it had before.
//!
//! An upload keeps the profile that its bucket had when it began, and may be completed weeks later. So does a single write, and nobody sees
//! one before it ends. A walk over the bucket that finds nothing is the last one only where neither was under way when it began.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::time::Duration;

use cairn_core::{BucketId, Elapsed, LogIndex};
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::rows::upload::{UploadId, UploadRow};
use cairn_state_machine::{Row, RowError, RowSource};

/// A bucket, from when this daemon saw that it is to have another profile.
#[derive(Debug)]
pub(super) struct Seen {
    /// How far the log was. Uploads that began later have the profile that was meant for them.
    index: LogIndex,
    at: Elapsed,
    /// What was under way when the last walk began that found nothing.
    pub(super) behind: Option<Late>,
}

/// What is under way from before.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Late {
    uploads: BTreeSet<UploadId>,
    /// Whether single writes may be.
    writes: bool,
}

impl Seen {
    pub(super) fn new(index: LogIndex, at: Elapsed) -> Self {
        Self { index, at, behind: None }
    }

    /// What is under way by these rows, where a single write ends within `writes_end`.
    pub(super) fn late(
        &self,
        rows: &impl RowSource,
        (bucket, profile): (BucketId, ProfileId),
        now: Elapsed,
        writes_end: Duration,
    ) -> Result<Late, RowError> {
        let mut uploads = BTreeSet::new();
        UploadRow::scan(rows, &UploadRow::bucket_prefix(bucket), |(_, _, upload), row| {
            if row.profile != profile && upload.0.index <= self.index {
                uploads.insert(upload);
            }
            ControlFlow::Continue(())
        })?;
        Ok(Late { uploads, writes: now.since(self.at) < writes_end })
    }
}

impl Late {
    pub(super) fn is_nothing(&self) -> bool {
        self.uploads.is_empty() && !self.writes
    }

    /// How many uploads.
    pub(super) fn uploads(&self) -> u64 {
        self.uploads.len() as u64
    }
}
