//! Reads the retained log as an audit trail: which operations were proposed, by which principal, and when.
//!
//! Only applied entries are returned, because an uncommitted entry may still be replaced.

use cairn_core::{LogIndex, NodeId};
use cairn_oplog::OpLogError;
use cairn_state_machine::Batch;

use crate::apply::rejections::RejectedOperations;
use crate::node::MetadataNode;
use crate::raft::{Position, StoredEntry, decode_entry};

/// Maximum bytes of entries per page. A single larger entry is still returned in full.
const PAGE_BYTES_MAX: usize = 1 << 20;

#[derive(Debug)]
pub struct LogPage {
    pub entries: Vec<LogEntry>,
    pub next: LogIndex,
    /// The first retained entry. Earlier entries have been purged.
    pub first: LogIndex,
    pub applied: LogIndex,
}

#[derive(Debug)]
pub struct LogEntry {
    pub index: LogIndex,
    pub term: u64,
    pub content: LogContent,
    /// The rejected operations, or `None` if unknown. A node remembers them only for recent entries that it has applied
    /// since startup.
    pub rejected: Option<RejectedOperations>,
}

#[derive(Debug)]
pub enum LogContent {
    /// A new leader's first entry.
    Blank,
    Batch(Batch),
    /// A new membership: each member's id, its node, and whether it votes.
    Members(Vec<(u64, NodeId, bool)>),
}

#[derive(Debug, thiserror::Error)]
pub enum LogReadError {
    /// The requested entries have been purged. Continue from `first`, and report the gap.
    #[error("the log starts at index {first}; older entries have been purged")]
    Purged { first: LogIndex },
    /// The operation log cannot be read. Try another node.
    #[error("cannot read the operation log: {0}")]
    Log(#[source] OpLogError),
    /// An entry cannot be decoded: another release wrote it, or the log is corrupt.
    #[error("entry {index}: {reason}")]
    Entry { index: LogIndex, reason: String },
}

impl MetadataNode {
    /// Reads a page of entries starting at `from`. Returns at least one if any exists, and at most 1 MiB if several.
    pub async fn read_log(&self, from: LogIndex) -> Result<LogPage, LogReadError> {
        let inner = &self.inner;
        let applied = self.last_readable(inner.applied.index());
        let mut page = LogPage { entries: Vec::new(), next: from, first: self.first_log_index(), applied };
        if from < page.first {
            return Err(LogReadError::Purged { first: page.first });
        }
        if from > applied {
            return Ok(page);
        }
        let frames = match inner.log.read(from.0..applied.0 + 1, PAGE_BYTES_MAX).await {
            Ok(frames) => frames,
            // The entries were purged during the read.
            Err(OpLogError::NotFound { .. }) if self.first_log_index() > from => {
                return Err(LogReadError::Purged { first: self.first_log_index() });
            }
            Err(error) => return Err(LogReadError::Log(error)),
        };
        for frame in frames {
            let index = page.next;
            let entry = |error: &dyn std::fmt::Display| LogReadError::Entry { index, reason: error.to_string() };
            let (Position { term, index: found }, stored) = decode_entry(&frame).map_err(|error| entry(&error))?;
            assert_eq!(found, index.0, "an entry's index must match its position in the log");
            let content = match stored {
                StoredEntry::Blank => LogContent::Blank,
                StoredEntry::Batch(bytes) => LogContent::Batch(Batch::decode(bytes).map_err(|error| entry(&error))?),
                StoredEntry::Membership(members) => LogContent::Members(members.to_list()),
            };
            page.entries.push(LogEntry { index, term, content, rejected: inner.applied.rejected(index) });
            page.next = LogIndex(index.0 + 1);
        }
        Ok(page)
    }

    pub fn first_log_index(&self) -> LogIndex {
        let next = self.inner.applied.index().0 + 1;
        LogIndex(self.inner.log.stats().first_index.unwrap_or(next))
    }

    /// The last applied entry that is stored in the log. This differs from `applied` only in read-only mode, where a
    /// sole voter applies entries that it never writes.
    fn last_readable(&self, applied: LogIndex) -> LogIndex {
        self.inner.log.stats().next_index.map_or(applied, |next| applied.min(LogIndex(next.saturating_sub(1))))
    }

    /// Waits until an entry is applied and readable on this node, or the node fails.
    pub async fn wait_applied(&self, index: LogIndex) {
        let mut applied = self.inner.applied.watch();
        tokio::select! {
            biased;
            // An error means that the node has stopped.
            _ = applied.wait_for(|applied| self.last_readable(*applied) >= index) => {}
            _ = self.inner.failure.wait() => {}
        }
    }
}
