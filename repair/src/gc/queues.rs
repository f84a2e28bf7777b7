//! Decides which drives a daemon collects, and queues their garbage. No I/O besides reading rows.
//!
//! The garbage table is ordered by age, not by drive. Each drive therefore has its own cursor, and drives whose cursors are
//! close share one scan. A slow or failed drive falls behind without stopping the others. The cursor is also a low-water
//! key: new garbage has a higher log index than any that is due, so no row below it is read again.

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
const BATCH_CHUNKS: usize = 2 * DELETE_CANDIDATES_MAX;

/// Leaves room for drives that have more garbage than others in the same range of keys.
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

/// The drives that a session's daemon collects: those of its node, and for the leader those that have no daemon.
fn assigned(rows: &impl RowSource, session: SessionId) -> Result<BTreeSet<DriveId>, RowError> {
    let mut daemons = BTreeSet::new();
    SessionRow::scan(rows, &[Table::Session as u8], |_, row| {
        daemons.extend((row.kind == SessionKind::Repair).then_some(row.node));
        ControlFlow::Continue(())
    })?;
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
                (queue.cursor, queue.waiting) = (first_key(LogIndex(index.0 + 1)), Vec::new());
            }
        }
        Ok(())
    }

    /// Whether an idle drive waits for [`Self::scan_page`].
    pub fn needs_scan(&self) -> bool {
        self.0.values().any(Queue::needs_scan)
    }

    /// Queues more garbage for the idle drive that is furthest behind, and for the drives that the scan passes. After an
    /// error, nothing is scanned until the next refresh.
    pub fn scan_page(&mut self, rows: &impl RowSource) -> Result<(), RowError> {
        let idle = self.0.iter().filter(|(_, queue)| queue.needs_scan());
        let Some((from, first)) = idle.map(|(drive, queue)| (queue.cursor.clone(), *drive)).min() else {
            return Ok(());
        };
        self.scan(rows, &from, first).inspect_err(|_| self.0.values_mut().for_each(|queue| queue.has_more = false))
    }

    fn scan(&mut self, rows: &impl RowSource, from: &[u8], first: DriveId) -> Result<(), RowError> {
        let end = first_key(cairn_state_machine::due_until(rows)?);
        let mut sharing: BTreeMap<_, _> =
            self.0.iter_mut().filter(|(_, queue)| queue.has_more && *queue.cursor >= *from).collect();
        let (mut scanned, mut stopped) = (0, None);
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
                    queue.waiting.push((GarbageRow::parse_key(key)?, row.bytes));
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
        queue.is_busy = true;
        Some((*drive, queue.waiting.drain(..queue.waiting.len().min(BATCH_CHUNKS)).collect()))
    }

    /// Ends a batch. `left` is its oldest garbage that was not collected. A drive that failed waits for the next refresh.
    pub fn finish(&mut self, drive: DriveId, left: Option<GarbageKey>, has_failed: bool) {
        let Some(queue) = self.0.get_mut(&drive) else { return };
        queue.is_busy = false;
        if let Some(left) = left {
            queue.cursor = GarbageRow::key(&left).to_vec().min(std::mem::take(&mut queue.cursor));
            (queue.waiting, queue.has_more) = (Vec::new(), !has_failed);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use bytes::Bytes;
    use cairn_core::{ChunkName, NodeId, StripeId, WallTime, WriteId};
    use cairn_state_machine::MapRows;
    use cairn_state_machine::rows::session::{Lease, LeaseRow};
    use cairn_state_machine::rows::topology::{NodeRow, VoterRow};

    use super::*;

    const NOW: LogIndex = LogIndex(1_000_000);
    const LEADER: SessionId = SessionId(1);
    const FOLLOWER: SessionId = SessionId(2);

    fn put<R: Row>(rows: &mut MapRows, key: &R::Key, row: R) {
        rows.0.insert(R::key(key), row.encode());
    }

    /// Drive `n` is in node `n / 10`, and drive 22 is lost. Nodes 1 and 2 run a daemon, node 3 only a gateway, and node 4
    /// has no session. Each drive has `chunks` of garbage that is due.
    fn cluster(chunks: u64) -> MapRows {
        let mut rows = MapRows::default();
        for (id, kind) in [(1, SessionKind::Repair), (2, SessionKind::Repair), (3, SessionKind::Gateway)] {
            let (node, registered, renewed, read_watermark) = (NodeId(id), NOW, NOW, NOW);
            let row =
                SessionRow { kind, node, registered, renewed, write_watermark: 0, read_watermark, completed_below: 0 };
            put(&mut rows, &SessionId(id), row);
        }
        put(&mut rows, &Lease::Repair, LeaseRow { holder: LEADER, since: NOW });
        let (zone, joined) = (String::new(), WallTime(0));
        put(&mut rows, &NodeId(1), NodeRow { zone, joined, voter: Some(1), no_vote_since: None, address: None });
        put(&mut rows, &1, VoterRow { checkpoint_index: NOW, node: None });
        for id in [10, 20, 21, 22, 30, 40] {
            let (drive, state) = (DriveId(id), if id == 22 { DriveState::Lost } else { DriveState::Active });
            let (node, label) = (NodeId(id / 10), String::new());
            put(
                &mut rows,
                &drive,
                DriveRow { node, weight: 1, state, since: NOW, changed: joined, label, class: None },
            );
            put(&mut rows, &drive, DriveLedgerRow { garbage_chunks: chunks, ..DriveLedgerRow::default() });
            // The last row is not due.
            for counter in (0..chunks).chain([NOW.0 + 1]) {
                let write = WriteId { session: LEADER, counter };
                let chunk = ChunkName { stripe: StripeId(write), position: id as u8, write };
                put(&mut rows, &GarbageKey { index: LogIndex(counter), chunk }, GarbageRow { drive, bytes: 1 });
            }
        }
        rows
    }

    /// Counts the garbage rows that are read.
    struct Counting(MapRows, Cell<u64>);

    impl RowSource for Counting {
        fn get(&self, key: &[u8]) -> Result<Option<Bytes>, RowError> {
            self.0.get(key)
        }

        fn scan(
            &self,
            from: &[u8],
            to: Option<&[u8]>,
            visit: &mut dyn FnMut(&[u8], &Bytes) -> ControlFlow<()>,
        ) -> Result<(), RowError> {
            self.0.scan(from, to, &mut |key, value| {
                self.1.set(self.1.get() + u64::from(key[0] == Table::Garbage as u8));
                visit(key, value)
            })
        }
    }

    /// Takes batches until none is left, and finishes all but those of `hung`. Returns their sizes by drive.
    fn drain(queues: &mut GarbageQueues, rows: &impl RowSource, hung: u64) -> BTreeMap<u64, Vec<usize>> {
        let mut sizes = BTreeMap::<_, Vec<_>>::new();
        loop {
            while queues.needs_scan() {
                queues.scan_page(rows).unwrap();
            }
            let Some((drive, batch)) = queues.take_batch() else { return sizes };
            sizes.entry(drive.0).or_default().push(batch.len());
            if drive.0 != hung {
                queues.finish(drive, None, false);
            }
        }
    }

    #[test]
    fn daemon_collects_its_own_drives_and_the_leader_those_without_a_daemon() {
        let of = |session| assigned(&cluster(0), session).unwrap().iter().map(|drive| drive.0).collect::<Vec<_>>();
        assert_eq!((of(LEADER), of(FOLLOWER)), (vec![10, 22, 30, 40], vec![20, 21]));
    }

    #[test]
    fn drives_get_full_batches_from_one_scan_that_is_not_repeated() {
        let (rows, mut queues) = (Counting(cluster(2000), Cell::new(0)), GarbageQueues::default());
        queues.refresh(&rows, NOW, LEADER).unwrap();
        let expected = [vec![BATCH_CHUNKS; 7], vec![2000 % BATCH_CHUNKS]].concat();
        assert_eq!(drain(&mut queues, &rows, 0), [10, 22, 30, 40].map(|drive| (drive, expected.clone())).into());
        assert!(rows.1.take() < 6 * 2000 * 3 / 2);
        queues.refresh(&rows, NOW, LEADER).unwrap();
        assert!(drain(&mut queues, &rows, 0).is_empty());
        assert_eq!(rows.1.get(), 1, "the garbage of other nodes is not read again");
    }

    #[test]
    fn hung_drive_delays_no_other_and_resumes_after_a_refresh() {
        let (rows, mut queues) = (cluster(2000), GarbageQueues::default());
        let totals = |queues: &mut GarbageQueues, hung| -> Vec<(u64, usize)> {
            drain(queues, &rows, hung).into_iter().map(|(drive, sizes)| (drive, sizes.iter().sum())).collect()
        };
        queues.refresh(&rows, NOW, FOLLOWER).unwrap();
        assert_eq!(totals(&mut queues, 20), [(20, BATCH_CHUNKS), (21, 2000)]);
        let write = WriteId { session: LEADER, counter: 100 };
        let chunk = ChunkName { stripe: StripeId(write), position: 20, write };
        queues.finish(DriveId(20), Some(GarbageKey { index: LogIndex(100), chunk }), true);
        assert_eq!(totals(&mut queues, 0), []);
        queues.refresh(&rows, NOW, FOLLOWER).unwrap();
        assert_eq!(totals(&mut queues, 0), [(20, 1900)]);
    }
}
