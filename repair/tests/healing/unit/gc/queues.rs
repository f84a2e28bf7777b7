//! Tests of `gc::queues`.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use cairn_core::{ChunkName, DriveId, LogIndex, NodeId, SessionId, StripeId, WallTime, WriteId};
use cairn_repair::gc::queues::{BATCH_CHUNKS, GarbageQueues, assigned};
use cairn_state_machine::row::{Row, Table};
use cairn_state_machine::rows::garbage::{GarbageKey, GarbageRow};
use cairn_state_machine::rows::session::{Lease, LeaseRow, SessionKind, SessionRow};
use cairn_state_machine::rows::topology::{DriveLedgerRow, DriveRow, DriveState, NodeRow, VoterRow};
use cairn_state_machine::{MapRows, RowError, RowSource};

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
    put(
        &mut rows,
        &NodeId(1),
        NodeRow { zone, joined, voter: Some(1), no_vote_since: None, address: None, name: None },
    );
    put(&mut rows, &1, VoterRow { checkpoint_index: NOW, node: None });
    for id in [10, 20, 21, 22, 30, 40] {
        let (drive, state) = (DriveId(id), if id == 22 { DriveState::Lost } else { DriveState::Active });
        let (node, label) = (NodeId(id / 10), String::new());
        put(&mut rows, &drive, DriveRow { node, weight: 1, state, since: NOW, changed: joined, label, class: None });
        put(&mut rows, &drive, DriveLedgerRow { garbage_chunks: chunks, ..DriveLedgerRow::default() });
        // Add one more garbage row, with a future index, which is not due yet.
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
