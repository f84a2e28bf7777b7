//! Chunk moves and packing under crashes, drives that drop writes, and concurrent daemons.

use std::collections::BTreeSet;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::FaultReporter;
use cairn_core::chunk_store::{ChunkStat, DriveHealth};
use cairn_core::{
    ChunkError, ChunkHeader, ChunkName, ChunkRecord, ChunkSlice, ChunkStore, DriveId, ExtentId, ObjectKey, StripeId,
};
use cairn_placement::BlockSize;
use cairn_repair::daemon::RepairDeps;
use cairn_repair::error::RepairError;
use cairn_repair::execute::inline::fill_stripes;
use cairn_repair::execute::move_position::Mover;
use cairn_repair::plan::relocation::{PositionMove, Priority, StripeMove};
use cairn_repair::{RepairConfig, RepairDaemon, StatusTracker};
use cairn_state_machine::operation::{NewContent, NewExtent, NewPlace, Operation};
use cairn_state_machine::rows::inline::InlineLedgerRow;
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::rows::topology::DriveState::{Active, Draining, Removed};
use cairn_state_machine::{Conditions, Outcome, Row};
use futures::future::{BoxFuture, join_all};

use crate::cluster::{TestCluster, run};
use crate::races::{advance, rewriter, second_writer};

const TIMEOUT: Duration = Duration::from_secs(3);

/// Roughly the number of await points in packing a stripe.
const POLLS_MAX: usize = 24;

fn drain_relocations(cluster: &TestCluster, drive: u64) -> Vec<StripeMove> {
    let of = |(stripe, row): (StripeId, StripeRow)| {
        let on_drive = (0u8..).zip(&row.positions).find(|(_, placed)| placed.drive == DriveId(drive));
        let positions = vec![PositionMove { position: on_drive?.0, to: None }];
        Some(StripeMove { stripe, row, positions, priority: Priority::Drain })
    };
    cluster.rows().into_iter().filter_map(of).collect()
}

async fn relocate(cluster: &TestCluster, deps: &RepairDeps, all: Vec<StripeMove>) -> Vec<Result<u64, RepairError>> {
    let stripes = second_writer(cluster);
    let mover = Mover::new(deps, &stripes, TIMEOUT).await.unwrap();
    join_all(all.into_iter().map(|relocation| mover.run(relocation))).await.into_iter().flatten().collect()
}

#[test]
fn interrupted_move_can_be_repeated_safely() {
    let mut interrupted = 0;
    // Interrupt the move at each stage: it waits a millisecond before and after each of its three drive operations.
    for millis in 0..8 {
        run(async |cluster| {
            cluster.add_nodes(1).await;
            cluster.fill().await;
            make_faulty(cluster, |_| false);
            let deps = cluster.deps().await;
            cluster.set_drive_state(&[2], Active, Draining).await;
            let planned = drain_relocations(cluster, 2);
            {
                // Dropping the future simulates a crash.
                let moving = relocate(cluster, &deps, planned.clone());
                interrupted += usize::from(tokio::time::timeout(Duration::from_millis(millis), moving).await.is_err());
            }
            // A proposal made before the crash may still be in flight.
            tokio::time::sleep(Duration::from_secs(1)).await;
            cluster.read_all().await;
            cluster.audit();
            let left = drain_relocations(cluster, 2);
            assert!(relocate(cluster, &deps, left).await.iter().all(Result::is_ok));
            assert!(drain_relocations(cluster, 2).is_empty());
            // The original plan is stale, so its compare-and-set fails.
            let again = relocate(cluster, &deps, planned).await;
            assert!(again.iter().all(|moved| matches!(moved, Err(RepairError::Rejected(_)))), "{again:?}");
            cluster.read_all().await;
            deps.client.close().await;
        });
    }
    assert!(interrupted > 3, "too few runs were interrupted midway: {interrupted}");
}

#[test]
fn only_one_of_two_concurrent_moves_commits() {
    run(async |cluster| {
        cluster.add_nodes(2).await;
        cluster.fill().await;
        make_faulty(cluster, |_| false);
        let (one, other) = (cluster.deps().await, cluster.deps().await);
        cluster.set_drive_state(&[5], Active, Draining).await;
        let planned = drain_relocations(cluster, 5);
        // The first mover stalls midway, the second completes, and then the first resumes.
        let (moved, late) = {
            let mut stalled = pin!(relocate(cluster, &one, planned.clone()));
            assert!(tokio::time::timeout(Duration::from_millis(3), stalled.as_mut()).await.is_err());
            (relocate(cluster, &other, planned).await, stalled.await)
        };
        assert!(moved.iter().any(Result::is_ok), "{moved:?}");
        assert_eq!(late.len(), moved.len());
        for (late, moved) in late.iter().zip(&moved) {
            assert!(late.is_ok() != moved.is_ok(), "exactly one of them moved it: {late:?} {moved:?}");
        }
        assert!(drain_relocations(cluster, 5).is_empty());
        cluster.read_all().await;
        one.client.close().await;
        other.client.close().await;
    });
}

/// A slow drive that may drop writes.
#[derive(Debug)]
struct FaultyDrive {
    drive: Arc<dyn ChunkStore>,
    /// Acknowledges writes without storing them, like a disk with a broken cache.
    drops_writes: bool,
}

impl FaultyDrive {
    /// Adds a delay before and after an operation, so that an interruption leaves work half done.
    async fn slowly<T>(done: impl Future<Output = T>) -> T {
        tokio::time::sleep(Duration::from_millis(1)).await;
        let done = done.await;
        tokio::time::sleep(Duration::from_millis(1)).await;
        done
    }
}

/// Makes all drives slow, and the selected ones drop writes.
fn make_faulty(cluster: &TestCluster, drops_writes: impl Fn(DriveId) -> bool) {
    for id in cluster.drives.drives.ids() {
        let drive = cluster.drives.drives.get(id).unwrap();
        cluster.drives.drives.insert(Arc::new(FaultyDrive { drive, drops_writes: drops_writes(id) }));
    }
}

impl ChunkStore for FaultyDrive {
    fn drive(&self) -> DriveId {
        self.drive.drive()
    }

    fn put(&self, chunk: ChunkRecord) -> BoxFuture<'_, Result<(), ChunkError>> {
        Box::pin(async { if self.drops_writes { Ok(()) } else { Self::slowly(self.drive.put(chunk)).await } })
    }

    fn get(&self, name: ChunkName, range: Range<u32>) -> BoxFuture<'_, Result<ChunkSlice, ChunkError>> {
        Box::pin(Self::slowly(self.drive.get(name, range)))
    }

    fn header(&self, name: ChunkName) -> BoxFuture<'_, Result<Arc<ChunkHeader>, ChunkError>> {
        self.drive.header(name)
    }

    fn read_back(&self, name: ChunkName) -> BoxFuture<'_, Result<Arc<ChunkHeader>, ChunkError>> {
        Box::pin(Self::slowly(self.drive.read_back(name)))
    }

    fn delete(&self, name: ChunkName) -> BoxFuture<'_, Result<bool, ChunkError>> {
        self.drive.delete(name)
    }

    fn list(&self, after: Option<ChunkName>, limit: usize) -> BoxFuture<'_, Result<Vec<ChunkStat>, ChunkError>> {
        self.drive.list(after, limit)
    }

    fn health(&self) -> DriveHealth {
        self.drive.health()
    }
}

fn positions_on(cluster: &TestCluster, drive: u64) -> BTreeSet<(StripeId, u8)> {
    let of = |relocation: StripeMove| (relocation.stripe, relocation.positions[0].position);
    drain_relocations(cluster, drive).into_iter().map(of).collect()
}

#[test]
fn drive_that_drops_writes_receives_no_positions() {
    run(async |cluster| {
        cluster.add_nodes(2).await;
        cluster.fill().await;
        make_faulty(cluster, |drive| drive == DriveId(8));
        let before = positions_on(cluster, 8);
        let daemon = cluster.daemon().await;
        cluster.set_drive_state(&[1], Active, Draining).await;
        while cluster.state(1) != Removed {
            assert_eq!(daemon.status.redundancy().stripes_degraded, 0);
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        assert_eq!(positions_on(cluster, 8), before, "no unverified chunk is referenced");
        let progress = daemon.status.progress();
        assert!(progress.failures > 0 && progress.last_failure.unwrap().contains("does not read back"));
        cluster.read_all().await;
        daemon.daemon.stop().await;
    });
}

#[test]
fn continuous_fault_reports_do_not_starve_a_drain() {
    run(async |cluster| {
        cluster.add_nodes(1).await;
        cluster.fill().await;
        make_faulty(cluster, |_| false);
        let deps = cluster.deps().await;
        let faults = deps.faults.clone();
        let daemon = RepairDaemon::start(deps, RepairConfig::for_dev());
        let (stripe, row) = cluster.rows().pop_first().unwrap();
        let (chunk, drive) = (row.chunk(stripe, 0).unwrap(), row.positions[0].drive);
        cluster.set_drive_state(&[2], Active, Draining).await;
        let drained = async {
            while cluster.state(2) != Removed {
                // The chunk is intact, but readers keep reporting it.
                faults.report(stripe, 0, drive, &ChunkError::NotFound(chunk, drive));
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        assert!(tokio::time::timeout(Duration::from_secs(120), drained).await.is_ok(), "the drain made no progress");
        cluster.read_all().await;
        daemon.stop().await;
    });
}

#[test]
fn rebuild_skips_drives_that_drop_writes() {
    run(async |cluster| {
        cluster.add_nodes(2).await;
        cluster.put(BlockSize::Large, &[("large", 900_000)]).await;
        let (stripe, row) = cluster.rows().pop_first().unwrap();
        assert!(cluster.drives.drive(row.positions[0].drive).lose(row.chunk(stripe, 0).unwrap()));
        make_faulty(cluster, |drive| row.positions.iter().all(|placed| placed.drive != drive));
        let deps = cluster.deps().await;
        let stripes = second_writer(cluster);
        let mover = Mover::new(&deps, &stripes, TIMEOUT).await.unwrap();
        // Each faulty drive fails once and is then excluded. The chunk is rebuilt on its original drive.
        let (positions, priority) = (vec![PositionMove { position: 0, to: None }], Priority::Rebuild { margin: 1 });
        let rebuilt = mover.run(StripeMove { stripe, row: row.clone(), positions, priority }).await;
        assert!(matches!(rebuilt[..], [Ok(_)]), "{rebuilt:?}");
        assert!(deps.status.progress().failures <= 2, "{:?}", deps.status.progress());
        assert_eq!(cluster.rows()[&stripe].positions[0].drive, row.positions[0].drive);
        cluster.read_all().await;
        deps.client.close().await;
    });
}

/// Writes `count` small objects as inline extents.
pub async fn put_inline(cluster: &TestCluster, count: u16) {
    let ticket = cluster.client.begin_write();
    let puts = (0..count).map(|number| {
        let data = number.to_be_bytes().repeat(20);
        let id = ExtentId { write: ticket.id(), ordinal: number };
        let place = NewPlace::Inline(data.clone().into());
        Operation::PutObject {
            bucket: cluster.bucket,
            key: ObjectKey::new(format!("here-{number}")).unwrap(),
            attributes: crate::cluster::attributes(&data.clone().into()),
            content: NewContent::Extents(vec![NewExtent { id, length: data.len() as u32, place, frames: None }]),
            conditions: Conditions::default(),
            session: ticket.id().session,
        }
    });
    let outcomes = cluster.client.propose(puts.collect()).await.unwrap();
    assert!(outcomes.iter().all(|outcome| matches!(outcome, Outcome::Put { .. })), "{:?}", outcomes[0]);
}

/// Returns the number of packed extents.
pub async fn pack(cluster: &TestCluster, status: &StatusTracker) -> u64 {
    let packed = fill_stripes(&rewriter(&cluster.stripes, status)).await.unwrap();
    assert!(packed.iter().all(|done| done.failures.is_empty()), "{packed:?}");
    packed.iter().map(|done| done.extents).sum()
}

#[test]
fn interrupted_packing_can_be_repeated_safely() {
    let mut interrupted = 0;
    for polls in 0..POLLS_MAX {
        run(async |cluster| {
            put_inline(cluster, 1100).await;
            make_faulty(cluster, |_| false);
            let status = StatusTracker::default();
            {
                let packing = pin!(pack(cluster, &status));
                interrupted += usize::from(advance(packing, polls).await.is_none());
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
            cluster.audit();
            while pack(cluster, &status).await > 0 {}
            let left = InlineLedgerRow::get(&cluster.client.read_stale(), &()).unwrap().unwrap_or_default();
            assert_eq!(left.extents, 1100 - 1024, "each extent is packed exactly once");
            let bytes: u64 = cluster.rows().values().map(|row| row.shape.data_bytes()).sum();
            assert!(cluster.rows().len() == 1 && bytes > 0);
        });
    }
    assert!(interrupted > 3, "too few runs were interrupted midway: {interrupted}");
}

#[test]
fn packing_skips_drives_that_drop_writes() {
    run(async |cluster| {
        put_inline(cluster, 1100).await;
        make_faulty(cluster, |drive| drive == DriveId(3));
        let status = StatusTracker::default();
        assert_eq!(pack(cluster, &status).await, 1024);
        let (stripe, row) = cluster.rows().pop_first().unwrap();
        assert_eq!(row.shape.geometry.to_string(), "3+2", "4+2 takes all six drives");
        for (position, placed) in (0u8..).zip(&row.positions) {
            assert_ne!(placed.drive, DriveId(3));
            let chunk = row.chunk(stripe, position).unwrap();
            assert!(cluster.drives.drive(placed.drive).read_back(chunk).await.is_ok(), "{chunk}");
        }
        let progress = status.progress();
        assert_eq!(progress.failures, 1, "{progress:?}");
        assert!(progress.last_failure.unwrap().contains("does not read back"));
    });
}
