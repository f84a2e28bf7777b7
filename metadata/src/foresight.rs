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

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use cairn_core::LogIndex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::judge::{Judge, Judged};
use crate::raft::{Alone, KeptEntry, Position, kept_entry};

/// Evaluates entries before they are committed.
#[derive(Debug)]
pub(crate) struct Foresight {
    judge: Judge,
    /// Held during evaluation. The applier waits for it, which is faster than starting over.
    next: Mutex<Next>,
    written: Notify,
}

/// Only one entry is tracked at a time, which bounds memory use.
#[derive(Debug, Default)]
enum Next {
    #[default]
    Unknown,
    /// The encoded entry, which is being written to the log.
    Written(Bytes),
    Judged(Position, Judged),
}

impl Foresight {
    pub(crate) fn new(judge: Judge) -> Self {
        Self { judge, next: Mutex::default(), written: Notify::new() }
    }

    fn lock(&self) -> MutexGuard<'_, Next> {
        self.next.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Submits an entry that is being written. Never blocks: if another entry is being evaluated or awaits its commit,
    /// this one is not next.
    pub(crate) fn write(&self, entry: Bytes) {
        let Ok(mut next) = self.next.try_lock() else { return };
        if !matches!(*next, Next::Judged(..)) {
            *next = Next::Written(entry);
            drop(next);
            self.written.notify_one();
        }
    }

    /// Takes the result for the entry being applied, if there is one. Any other state is discarded.
    pub(crate) fn take(&self, position: Position) -> Option<Judged> {
        let next = std::mem::take(&mut *self.lock());
        match next {
            Next::Judged(of, judged) if of == position => Some(judged),
            _ => None,
        }
    }

    /// Evaluates submitted entries until the node is closed.
    pub(crate) async fn run(self: Arc<Self>, alone: Alone, stopping: CancellationToken) {
        loop {
            tokio::select! {
                biased;
                () = stopping.cancelled() => return,
                () = self.written.notified() => {}
            }
            // Let replication to other members run first. With no other members, yielding would only wake another
            // thread just when the log's threads need the CPU.
            if !alone.is_proven() {
                tokio::task::yield_now().await;
            }
            self.look();
        }
    }

    /// Evaluates the submitted entry if it directly follows the applied index.
    fn look(&self) {
        let mut next = self.lock();
        let Next::Written(entry) = std::mem::take(&mut *next) else { return };
        let Ok((position, KeptEntry::Batch(batch))) = kept_entry(&entry) else { return };
        let rows = self.judge.rows.view();
        if rows.index().0 + 1 != position.index {
            return;
        }
        // An entry that fails to evaluate stops the node, but only once it is committed.
        if let Ok(judged) = self.judge.judge(rows, LogIndex(position.index), batch) {
            *next = Next::Judged(position, judged);
        }
    }
}
