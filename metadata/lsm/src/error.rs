//! LSM store errors, and how callers should react to each.

use std::path::PathBuf;

use crate::digest::EntryDigest;
use crate::run::format::RunFileError;
use crate::run_set::{InvalidRunSet, LEVELS_MAX, RunId};

/// A missing, unreadable or corrupt copy of a run.
#[derive(Debug, thiserror::Error)]
#[error("{}: {reason}", path.display())]
pub struct BadCopy {
    pub path: PathBuf,
    pub reason: RunFileError,
}

impl BadCopy {
    /// Whether the file was read, and has wrong contents.
    pub fn is_corrupt(&self) -> bool {
        matches!(self.reason, RunFileError::NotARun(_) | RunFileError::Damaged(_))
    }
}

#[derive(Debug, thiserror::Error)]
pub enum LsmError {
    /// The memtable returned different data than was written to it. No run was created. Reopen the store and replay the log
    /// after the last run; no data is lost.
    #[error("the memtable is corrupt: applied {applied:?}, found {found:?}")]
    MemtableCorrupt { applied: EntryDigest, found: EntryDigest },
    /// An earlier memtable failure stopped the store. Recover as for [`Self::MemtableCorrupt`].
    #[error("the metadata store stopped after a memtable failure and must be reopened")]
    Stopped,
    /// No directory has an intact copy of a run in the set. Fetch it from a peer or restore a drive.
    #[error("no intact copy of {run:?} was found: {}", list(tried))]
    RunUnavailable { run: RunId, tried: Vec<BadCopy> },
    /// A block is unreadable in every copy. Fetch the run from a peer; otherwise its rows are unavailable.
    #[error("block {block} of {run:?} is damaged in every copy: {}", list(tried))]
    BlockUnavailable { run: RunId, block: usize, tried: Vec<BadCopy> },
    /// A block is not in memory, and the view may not wait for the device now. Retry later.
    #[error("the rows are not in memory, and no further read may wait for a drive")]
    WouldBlock,
    /// No copy could be read, but one may be intact: its drive has not responded, or the process lacks a resource. Retry later.
    #[error("no copy of {run:?} can be read at the moment: {}", list(tried))]
    Stalled { run: RunId, tried: Vec<BadCopy> },
    /// Writing a run failed without changing the store. Retry with other directories.
    #[error("{}: failed to write run: {source}", path.display())]
    Write { path: PathBuf, source: std::io::Error },
    /// The tree has too many levels for a flush. Compact first.
    #[error("the limit of {LEVELS_MAX} levels is reached; a compaction is required")]
    TooManyLevels,
    /// The checkpoint contradicts itself or its manifest. Restore the rows from a peer.
    #[error(transparent)]
    InvalidRunSet(#[from] InvalidRunSet),
    /// A run failed verification after it was written. Retry as for [`Self::Write`], and report the drive.
    #[error("run failed read-back verification: {0}")]
    ReadBack(#[source] BadCopy),
}

impl LsmError {
    /// Whether a part of a run is damaged in every copy.
    pub fn lacks_intact_copy(&self) -> bool {
        matches!(self, Self::BlockUnavailable { .. } | Self::RunUnavailable { .. })
    }
}

fn list(tried: &[BadCopy]) -> String {
    let places: Vec<_> = tried.iter().map(BadCopy::to_string).collect();
    if places.is_empty() { "no directory was given".to_owned() } else { places.join("; ") }
}
