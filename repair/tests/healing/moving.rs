//! Chunk moves and packing under crashes, drives that drop writes, and concurrent daemons.

use std::collections::BTreeSet;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::chunk_store::{ChunkStat, DriveHealth};
use cairn_core::{
    ChunkError, ChunkHead, ChunkName, ChunkRecord, ChunkSlice, ChunkStore, DriveId, ExtentId, ObjectKey, StripeId,
};
use cairn_erasure::Faults;
use cairn_placement::Packing;
use cairn_repair::daemon::RepairParts;
use cairn_repair::error::RepairError;
use cairn_repair::execute::move_position::Mover;
use cairn_repair::execute::rewrite::rewrite;
use cairn_repair::jobs::JobKind;
use cairn_repair::plan::relocation::Leaving;
use cairn_repair::plan::{Rebuild, Relocation};
use cairn_repair::{Meter, RepairConfig, RepairDaemon};
use cairn_state_machine::operation::{NewContent, NewExtent, NewPlace, Operation};
use cairn_state_machine::rows::here::HereLedgerRow;
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::rows::topology::DriveState::{Active, Draining, Removed};
use cairn_state_machine::{Conditions, Outcome, Row};
use futures::future::{BoxFuture, join_all};

use crate::races::{advance, another};
use crate::world::{World, run};

/// The timeout for a drive request.
const PATIENCE: Duration = Duration::from_secs(3);

/// Roughly the number of await points in a move.
const MOMENTS: usize = 24;

/// The relocations that would drain a drive.
fn leaving(world: &World, drive: u64) -> Vec<Relocation> {
    let of = |(stripe, row): (StripeId, StripeRow)| {
        let there = (0u8..).zip(&row.positions).find(|(_, placed)| placed.drive == DriveId(drive));
        let positions = vec![Leaving { position: there?.0, to: None }];
        Some(Relocation { stripe, row, positions, job: JobKind::Drain })
    };
    world.rows().into_iter().filter_map(of).collect()
}

async fn relocate(world: &World, parts: &RepairParts, all: Vec<Relocation>) -> Vec<Result<u64, RepairError>> {
    let stripes = another(world);
    let mover = Mover::new(parts, &stripes, PATIENCE).await.unwrap();
    join_all(all.into_iter().map(|relocation| mover.relocate(relocation))).await.into_iter().flatten().collect()
}

#[test]
fn interrupted_move_can_be_repeated_safely() {
    let mut cut_off = 0;
    for moment in (0..MOMENTS).step_by(2) {
        run(async |world| {
            world.add_nodes(1).await;
            world.fill().await;
            make_odd(world, |_| false);
            let parts = world.parts().await;
            world.declare(&[2], Active, Draining).await;
            let planned = leaving(world, 2);
            {
                // Dropping the future simulates a crash.
                let moving = pin!(relocate(world, &parts, planned.clone()));
                cut_off += usize::from(advance(moving, moment).await.is_none());
            }
            // A proposal made before the crash may still be in flight.
            tokio::time::sleep(Duration::from_secs(1)).await;
            world.read_all().await;
            world.audit();
            let left = leaving(world, 2);
            assert!(relocate(world, &parts, left).await.iter().all(Result::is_ok));
            assert!(leaving(world, 2).is_empty());
            // The original plan is stale, so its compare-and-set fails.
            let again = relocate(world, &parts, planned).await;
            assert!(again.iter().all(|moved| matches!(moved, Err(RepairError::Refused(_)))), "{again:?}");
            world.read_all().await;
            parts.client.close().await;
        });
    }
    assert!(cut_off > 3, "too few runs were interrupted midway: {cut_off}");
}

#[test]
fn only_one_of_two_concurrent_moves_commits() {
    run(async |world| {
        world.add_nodes(2).await;
        world.fill().await;
        make_odd(world, |_| false);
        let (one, other) = (world.parts().await, world.parts().await);
        world.declare(&[5], Active, Draining).await;
        let planned = leaving(world, 5);
        // The first mover stalls midway, the second completes, and then the first resumes.
        let (moved, late) = {
            let mut slept = pin!(relocate(world, &one, planned.clone()));
            assert!(advance(slept.as_mut(), 6).await.is_none());
            (relocate(world, &other, planned).await, slept.await)
        };
        assert!(moved.iter().any(Result::is_ok), "{moved:?}");
        assert_eq!(late.len(), moved.len());
        for (late, moved) in late.iter().zip(&moved) {
            assert!(late.is_ok() != moved.is_ok(), "exactly one of them moved it: {late:?} {moved:?}");
        }
        assert!(leaving(world, 5).is_empty());
        world.read_all().await;
        one.client.close().await;
        other.client.close().await;
    });
}

/// A slow drive that may drop writes.
#[derive(Debug)]
struct Odd {
    drive: Arc<dyn ChunkStore>,
    /// Acknowledges writes without storing them, like a disk with a broken cache.
    forgets: bool,
}

impl Odd {
    /// Adds a delay before and after an operation, so that an interruption leaves work half done.
    async fn slowly<T>(done: impl Future<Output = T>) -> T {
        tokio::time::sleep(Duration::from_millis(1)).await;
        let done = done.await;
        tokio::time::sleep(Duration::from_millis(1)).await;
        done
    }
}

/// Makes all drives slow, and the selected ones drop writes.
fn make_odd(world: &World, forgets: impl Fn(DriveId) -> bool) {
    for id in world.drives.drives.ids() {
        let drive = world.drives.drives.get(id).unwrap();
        world.drives.drives.insert(Arc::new(Odd { drive, forgets: forgets(id) }));
    }
}

impl ChunkStore for Odd {
    fn drive(&self) -> DriveId {
        self.drive.drive()
    }

    fn put(&self, chunk: ChunkRecord) -> BoxFuture<'_, Result<(), ChunkError>> {
        Box::pin(async { if self.forgets { Ok(()) } else { Self::slowly(self.drive.put(chunk)).await } })
    }

    fn get(&self, name: ChunkName, range: Range<u32>) -> BoxFuture<'_, Result<ChunkSlice, ChunkError>> {
        Box::pin(Self::slowly(self.drive.get(name, range)))
    }

    fn head(&self, name: ChunkName) -> BoxFuture<'_, Result<Arc<ChunkHead>, ChunkError>> {
        self.drive.head(name)
    }

    fn read_back(&self, name: ChunkName) -> BoxFuture<'_, Result<Arc<ChunkHead>, ChunkError>> {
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

/// The positions that the rows place on a drive.
fn on(world: &World, drive: u64) -> BTreeSet<(StripeId, u8)> {
    let of = |relocation: Relocation| (relocation.stripe, relocation.positions[0].position);
    leaving(world, drive).into_iter().map(of).collect()
}

#[test]
fn drive_that_drops_writes_receives_no_positions() {
    run(async |world| {
        world.add_nodes(2).await;
        world.fill().await;
        make_odd(world, |drive| drive == DriveId(8));
        let before = on(world, 8);
        let daemon = world.daemon().await;
        world.declare(&[1], Active, Draining).await;
        while world.state(1) != Removed {
            assert_eq!(daemon.meter.redundancy().stripes_exposed, 0);
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        assert_eq!(on(world, 8), before, "no unverified chunk is referenced");
        let progress = daemon.meter.progress();
        assert!(progress.failures > 0 && progress.last_failure.unwrap().contains("does not read back"));
        world.read_all().await;
        daemon.daemon.stop().await;
    });
}

#[test]
fn continuous_fault_reports_do_not_starve_a_drain() {
    run(async |world| {
        world.add_nodes(1).await;
        world.fill().await;
        make_odd(world, |_| false);
        let parts = world.parts().await;
        let faults = parts.faults.clone();
        let daemon = RepairDaemon::start(parts, RepairConfig::for_dev());
        let (stripe, row) = world.rows().pop_first().unwrap();
        let (chunk, drive) = (row.chunk(stripe, 0).unwrap(), row.positions[0].drive);
        world.declare(&[2], Active, Draining).await;
        let drained = async {
            while world.state(2) != Removed {
                // The chunk is intact, but readers keep reporting it.
                faults.report(stripe, 0, drive, &ChunkError::NotFound(chunk, drive));
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        assert!(tokio::time::timeout(Duration::from_secs(120), drained).await.is_ok(), "the drain made no progress");
        world.read_all().await;
        daemon.stop().await;
    });
}

#[test]
fn rebuild_skips_drives_that_drop_writes() {
    run(async |world| {
        world.add_nodes(2).await;
        world.put(Packing::Large, &[("large", 900_000)]).await;
        let (stripe, row) = world.rows().pop_first().unwrap();
        assert!(world.drives.drive(row.positions[0].drive).lose(row.chunk(stripe, 0).unwrap()));
        make_odd(world, |drive| row.positions.iter().all(|placed| placed.drive != drive));
        let parts = world.parts().await;
        let stripes = another(world);
        let mover = Mover::new(&parts, &stripes, PATIENCE).await.unwrap();
        // Each faulty drive fails once and is then excluded. The chunk is rebuilt on its original drive.
        let rebuilt = mover.rebuild(Rebuild { stripe, row: row.clone(), missing: vec![0] }).await;
        assert!(matches!(rebuilt[..], [Ok(_)]), "{rebuilt:?}");
        assert!(parts.meter.progress().failures <= 2, "{:?}", parts.meter.progress());
        assert_eq!(world.rows()[&stripe].positions[0].drive, row.positions[0].drive);
        world.read_all().await;
        parts.client.close().await;
    });
}

/// Writes `count` small objects as inline extents.
pub async fn put_here(world: &World, count: u16) {
    let ticket = world.client.begin_write();
    let puts = (0..count).map(|number| {
        let data = number.to_be_bytes().repeat(20);
        let id = ExtentId { write: ticket.id(), ordinal: number };
        let place = NewPlace::Here(data.clone().into());
        Operation::PutObject {
            bucket: world.bucket,
            key: ObjectKey::new(format!("here-{number}")).unwrap(),
            attributes: crate::world::attributes(&data.clone().into()),
            content: NewContent::Extents(vec![NewExtent { id, length: data.len() as u32, place }]),
            conditions: Conditions::default(),
            session: ticket.id().session,
        }
    });
    let outcomes = world.client.propose(puts.collect()).await.unwrap();
    assert!(outcomes.iter().all(|outcome| matches!(outcome, Outcome::Put { .. })), "{:?}", outcomes[0]);
}

#[test]
fn interrupted_packing_can_be_repeated_safely() {
    let mut cut_off = 0;
    for moment in 0..MOMENTS {
        run(async |world| {
            put_here(world, 1100).await;
            make_odd(world, |_| false);
            let meter = Meter::default();
            {
                let packing = pin!(rewrite(&world.stripes, &meter));
                cut_off += usize::from(advance(packing, moment).await.is_none());
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
            world.audit();
            while rewrite(&world.stripes, &meter).await.unwrap().chunks > 0 {}
            let left = HereLedgerRow::get(&world.client.read_stale(), &()).unwrap().unwrap_or_default();
            assert_eq!(left.extents, 1100 - 1024, "each extent is packed exactly once");
            let bytes: u64 = world.rows().values().map(|row| row.shape.data_bytes()).sum();
            assert!(world.rows().len() == 1 && bytes > 0);
        });
    }
    assert!(cut_off > 3, "too few runs were interrupted midway: {cut_off}");
}

#[test]
fn packing_skips_drives_that_drop_writes() {
    run(async |world| {
        put_here(world, 1100).await;
        make_odd(world, |drive| drive == DriveId(3));
        let meter = Meter::default();
        assert_eq!(rewrite(&world.stripes, &meter).await.unwrap().chunks, 1024);
        let (stripe, row) = world.rows().pop_first().unwrap();
        assert_eq!(row.shape.geometry.to_string(), "3+2", "4+2 takes all six drives");
        for (position, placed) in (0u8..).zip(&row.positions) {
            assert_ne!(placed.drive, DriveId(3));
            let chunk = row.chunk(stripe, position).unwrap();
            assert!(world.drives.drive(placed.drive).read_back(chunk).await.is_ok(), "{chunk}");
        }
        let progress = meter.progress();
        assert_eq!(progress.failures, 1, "{progress:?}");
        assert!(progress.last_failure.unwrap().contains("does not read back"));
    });
}
