//! Decides which drives a daemon collects, and queues their garbage. No I/O besides reading rows.
//!
//! The garbage table is ordered by age, not by drive. Each drive therefore has its own cursor, and drives whose cursors are close
//! share one scan. A slow or failed drive falls behind without stopping the others. New garbage cannot appear behind a cursor,
//! because it has a higher log index than any garbage that is already due.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use cairn_core::chunk_store::DELETE_CANDIDATES_MAX;
use cairn_core::{DriveId, LogIndex, SessionId};
use cairn_state_machine::row::{Row, Table};
use cairn_state_machine::rows::garbage::{GarbageKey, GarbageRow};
use cairn_state_machine::rows::session::{SessionKind, SessionRow};
use cairn_state_machine::rows::topology::{DriveLedgerRow, DriveRow, DriveState};
use cairn_state_machine::{RowError, RowSource};

use crate::lease;
use crate::scan::{drive_states, scan_table};

/// Chunks of one drive that are deleted before their rows are removed.
pub const BATCH_CHUNKS: usize = 2 * DELETE_CANDIDATES_MAX;

/// More than one batch, so that a drive with more garbage than the others can stay in a scan that it shares with them.
const QUEUE_CHUNKS_MAX: usize = 2 * BATCH_CHUNKS;

/// Rows scanned per call: about a millisecond's work.
const SCANNED_MAX: usize = 4096;

/// Garbage of one drive, oldest first, with the size of each chunk.
pub type Batch = Vec<(GarbageKey, u32)>;

#[derive(Debug, Default)]
pub struct GarbageQueues(BTreeMap<DriveId, Queue>);

#[derive(Debug)]
struct Queue {
    /// The drive's garbage below this row key is collected, queued or being deleted.
    cursor: Vec<u8>,
    waiting: Batch,
    /// Whether garbage may be due at or after the cursor.
    has_more: bool,
    /// Whether a batch is being deleted.
    is_busy: bool,
}

impl Queue {
    fn needs_scan(&self) -> bool {
        self.has_more && !self.is_busy && self.waiting.len() < BATCH_CHUNKS
    }
}

/// Whether a drive's chunks count as deleted. If a lost drive returns, the scan condemns them as orphans.
pub(super) fn is_gone(drive: &DriveRow) -> bool {
    matches!(drive.state, DriveState::Lost | DriveState::Removed)
}

/// The drives whose garbage a session's daemon collects: its node's drives and, on the repair leader, drives without a daemon.
pub fn assigned(rows: &impl RowSource, session: SessionId) -> Result<BTreeSet<DriveId>, RowError> {
    let sessions = SessionRow::all(rows)?.into_iter().map(|(_, row)| row);
    let daemons: BTreeSet<_> = sessions.filter(|row| row.kind == SessionKind::Repair).map(|row| row.node).collect();
    let own = SessionRow::get(rows, &session)?.map(|row| row.node);
    let is_leader = lease::leader(rows)?.is_some_and(|leader| leader.session == session);
    let is_assigned =
        |row: &DriveRow| if is_gone(row) || !daemons.contains(&row.node) { is_leader } else { own == Some(row.node) };
    Ok(drive_states(rows)?.into_iter().filter(|(_, row)| is_assigned(row)).map(|(drive, _)| drive).collect())
}

/// The lowest row key of the garbage of a log index.
fn first_key(index: LogIndex) -> Vec<u8> {
    [&[Table::Garbage as u8][..], &index.0.to_be_bytes()].concat()
}

impl GarbageQueues {
    /// Updates the set of drives from the rows at `index`, and resumes those that have garbage.
    pub fn refresh(&mut self, rows: &impl RowSource, index: LogIndex, session: SessionId) -> Result<(), RowError> {
        let assigned = assigned(rows, session)?;
        self.0.retain(|drive, _| assigned.contains(drive));
        for drive in assigned {
            let new = || Queue { cursor: first_key(LogIndex(0)), waiting: Vec::new(), has_more: false, is_busy: false };
            let queue = self.0.entry(drive).or_insert_with(new);
            queue.has_more = DriveLedgerRow::get(rows, &drive)?.is_some_and(|ledger| ledger.garbage_chunks > 0);
            if !queue.has_more {
                queue.cursor = first_key(LogIndex(index.0 + 1));
                queue.waiting = Vec::new();
            }
        }
        Ok(())
    }

    /// Whether a drive that is not deleting a batch needs [`Self::scan_page`] to refill its queue.
    pub fn needs_scan(&self) -> bool {
        self.0.values().any(Queue::needs_scan)
    }

    /// Scans garbage rows for the idle drive that is furthest behind, and also queues garbage for drives whose cursors it passes.
    /// After an error, nothing is scanned until the next `refresh`.
    pub fn scan_page(&mut self, rows: &impl RowSource) -> Result<(), RowError> {
        let idle = self.0.iter().filter(|(_, queue)| queue.needs_scan());
        let Some((from, first)) = idle.map(|(drive, queue)| (queue.cursor.clone(), *drive)).min() else {
            return Ok(());
        };
        let result = self.scan(rows, &from, first);
        if result.is_err() {
            for queue in self.0.values_mut() {
                queue.has_more = false;
            }
        }
        result
    }

    pub fn scan(&mut self, rows: &impl RowSource, from: &[u8], first: DriveId) -> Result<(), RowError> {
        let until = cairn_state_machine::due_until(rows)?;
        let end = first_key(until);
        let mut sharing: BTreeMap<_, _> =
            self.0.iter_mut().filter(|(_, queue)| queue.has_more && *queue.cursor >= *from).collect();
        let mut scanned = 0;
        let mut stopped = None;
        scan_table::<GarbageRow>(rows, Table::Garbage, from, &mut |key, row| {
            if *key >= *end {
                return Ok(ControlFlow::Break(()));
            }
            if scanned == SCANNED_MAX || !sharing.contains_key(&first) {
                stopped = Some(key.to_vec());
                return Ok(ControlFlow::Break(()));
            }
            scanned += 1;
            if let Some(queue) = sharing.get_mut(&row.drive).filter(|queue| *key >= *queue.cursor) {
                if queue.waiting.len() < QUEUE_CHUNKS_MAX {
                    let garbage = GarbageRow::parse_key(key)?;
                    assert!(garbage.index < until, "only garbage that is due is queued");
                    queue.waiting.push((garbage, row.bytes));
                    queue.cursor = [key, &[0]].concat();
                } else {
                    sharing.remove(&row.drive);
                }
            }
            Ok(ControlFlow::Continue(()))
        })?;
        let reached = stopped.as_ref().unwrap_or(&end);
        for queue in sharing.into_values() {
            queue.cursor = reached.max(&queue.cursor).clone();
            queue.has_more = stopped.is_some();
        }
        Ok(())
    }

    /// Takes the oldest batch of an idle drive, which is then busy until [`Self::finish`].
    pub fn take_batch(&mut self) -> Option<(DriveId, Batch)> {
        let ready = self.0.iter_mut().filter(|(_, queue)| !queue.is_busy && !queue.needs_scan());
        let ready = ready.filter(|(_, queue)| !queue.waiting.is_empty());
        let (drive, queue) = ready.min_by_key(|(_, queue)| queue.waiting[0].0)?;
        assert!(queue.waiting.is_sorted_by_key(|(key, _)| key.index), "garbage is collected oldest first");
        queue.is_busy = true;
        Some((*drive, queue.waiting.drain(..queue.waiting.len().min(BATCH_CHUNKS)).collect()))
    }

    /// Ends a batch. `left` is the oldest garbage of the batch that was not collected; the drive's cursor goes back to it. If the
    /// drive failed, it is not tried again until the next `refresh`.
    pub fn finish(&mut self, drive: DriveId, left: Option<GarbageKey>, has_failed: bool) {
        let Some(queue) = self.0.get_mut(&drive) else { return };
        queue.is_busy = false;
        if let Some(left) = left {
            queue.cursor = GarbageRow::key(&left).to_vec().min(std::mem::take(&mut queue.cursor));
            queue.waiting = Vec::new();
            queue.has_more = !has_failed;
        }
    }
}
