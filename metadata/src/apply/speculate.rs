//! Speculative execution: evaluates the next entry while the log is still syncing it. Only the node that proposed the
//! entry does this, since only there is a caller waiting.
//!
//! ```text
//! append --+--> operation log ---- r drives sync ----> committed --> Applier: reuses the result, or evaluates
//!          \--> evaluate against the current rows --------------------^
//! ```
//! The result has no effect until the entry commits: only the applier changes rows and sends responses. It is keyed by
//! term and index and computed from the rows at the preceding index. Neither can change before the entry is applied, so
//! evaluating it then would give the same result. If another leader's entry replaces it, the result is never used.

use std::sync::Arc;

use bytes::Bytes;
use cairn_core::LogIndex;
use cairn_core::lock::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::apply::evaluate::{Evaluation, Evaluator};
use crate::raft::{Position, SoleMember, StoredEntry, decode_entry};

/// Evaluates entries before they are committed.
#[derive(Debug)]
pub struct Speculator {
    evaluator: Evaluator,
    /// Locked during evaluation, which never waits for a device. The applier waits for the lock, which is faster than evaluating
    /// the entry again.
    next: Mutex<NextEntry>,
    written: Notify,
}

/// Only one entry is tracked at a time, which bounds memory use.
#[derive(Debug, Default)]
enum NextEntry {
    #[default]
    Unknown,
    /// The encoded entry, which is being written to the log.
    Written(Bytes),
    Evaluated(Position, Evaluation),
}

impl Speculator {
    pub(crate) fn new(evaluator: Evaluator) -> Self {
        Self { evaluator, next: Mutex::default(), written: Notify::new() }
    }

    /// Submits an entry that is being written. Never blocks: if another entry is being evaluated or awaits its commit, `entry`
    /// cannot be the next to apply, and is ignored.
    pub fn submit(&self, entry: Bytes) {
        let Some(mut next) = self.next.try_lock() else { return };
        if !matches!(*next, NextEntry::Evaluated(..)) {
            *next = NextEntry::Written(entry);
            drop(next);
            self.written.notify_one();
        }
    }

    /// Takes the result for the entry being applied, if there is one. Any other state is discarded.
    pub fn take(&self, position: Position) -> Option<Evaluation> {
        let next = std::mem::take(&mut *self.next.lock());
        match next {
            NextEntry::Evaluated(of, evaluation) if of == position => Some(evaluation),
            _ => None,
        }
    }

    /// Evaluates submitted entries until the node is closed.
    pub async fn run(self: Arc<Self>, sole_member: SoleMember, stopping: CancellationToken) {
        loop {
            tokio::select! {
                biased;
                () = stopping.cancelled() => return,
                () = self.written.notified() => {}
            }
            // Let replication to other members run first. With no other members, yielding would only wake another
            // thread just when the log's threads need the CPU.
            if !sole_member.is_proven() {
                tokio::task::yield_now().await;
            }
            self.evaluate_next();
        }
    }

    /// Evaluates the submitted entry if it directly follows the applied index.
    fn evaluate_next(&self) {
        let mut next = self.next.lock();
        let NextEntry::Written(entry) = std::mem::take(&mut *next) else { return };
        let Ok((position, StoredEntry::Batch(batch))) = decode_entry(&entry) else { return };
        let rows = self.evaluator.rows.view();
        if rows.index().0 + 1 != position.index {
            return;
        }
        if let Some(evaluation) = self.evaluator.evaluate_from_memory(rows, LogIndex(position.index), batch) {
            *next = NextEntry::Evaluated(position, evaluation);
        }
    }
}
