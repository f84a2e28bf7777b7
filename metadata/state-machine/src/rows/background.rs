//! The pauses and cursors of background jobs (`docs/design/administration.md#background-jobs`). The state machine interprets neither the names nor the cursors.

use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};

use crate::row::{Row, Table, cbor_row};
use crate::source::{RowError, RowSource};

pub const JOB_NAME_BYTES_MAX: usize = 32;
pub const JOB_CURSOR_BYTES_MAX: usize = 32 << 10;

/// The limit on paused jobs, and on stored cursors.
pub const JOBS_MAX: usize = 64;

/// Absent while no job is paused.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct PausedJobsRow {
    /// In the order in which they were paused.
    #[n(0)]
    pub names: Vec<String>,
}

impl PausedJobsRow {
    pub fn read(rows: &(impl RowSource + ?Sized)) -> Result<Self, RowError> {
        Ok(Self::get(rows, &())?.unwrap_or_default())
    }

    pub fn contains(&self, job: &str) -> bool {
        self.names.iter().any(|name| name == job)
    }
}

impl Row for PausedJobsRow {
    const TABLE: Table = Table::PausedJobs;
    type Key = ();

    fn weight(&self) -> usize {
        96 + self.names.len() * (JOB_NAME_BYTES_MAX + 2)
    }

    cbor_row!();
}

/// Absent while the job has no work in progress.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct JobCursorRow {
    #[n(0)]
    pub cursor: ByteVec,
}

impl Row for JobCursorRow {
    const TABLE: Table = Table::JobCursor;
    type Key = String;

    fn weight(&self) -> usize {
        96 + self.cursor.len()
    }

    cbor_row!();
}
