//! One position on its way: cut off at any moment, onto drives that lie, and past a second daemon that slept.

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

/// How long a drive may take.
const PATIENCE: Duration = Duration::from_secs(3);

/// How many times a move is polled before it is cut off: about as often as it waits for anything.
const MOMENTS: usize = 24;

/// Every position on a drive, as a drain would move it.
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
fn a_move_that_is_cut_off_anywhere_is_done_again_without_harm() {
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
                // Dropped where it stands, as by a kill.
                let moving = pin!(relocate(world, &parts, planned.clone()));
                cut_off += usize::from(advance(moving, moment).await.is_none());
            }
            // Whatever was proposed before the end may still be on its way.
            tokio::time::sleep(Duration::from_secs(1)).await;
            world.read_all().await;
            world.audit();
            let left = leaving(world, 2);
            assert!(relocate(world, &parts, left).await.iter().all(Result::is_ok));
            assert!(leaving(world, 2).is_empty());
            // The plan of before says what stood there, and that does not stand there any more.
            let again = relocate(world, &parts, planned).await;
            assert!(again.iter().all(|moved| matches!(moved, Err(RepairError::Refused(_)))), "{again:?}");
            world.read_all().await;
            parts.client.close().await;
        });
    }
    assert!(cut_off > 3, "it was cut off in the middle: {cut_off}");
}

#[test]
fn of_two_that_move_the_same_the_log_believes_the_first() {
    run(async |world| {
        world.add_nodes(2).await;
        world.fill().await;
        make_odd(world, |_| false);
        let (one, other) = (world.parts().await, world.parts().await);
        world.declare(&[5], Active, Draining).await;
        let planned = leaving(world, 5);
        // One sleeps in the middle, and the other one does all of it; then the first goes on as if nothing had happened.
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

/// A drive with a fault of its own.
#[derive(Debug)]
struct Odd {
    drive: Arc<dyn ChunkStore>,
    /// Says that it has stored what it has not, as a disk with a broken cache does.
    forgets: bool,
}

impl Odd {
    /// Everything takes its time, before it is done and after: wherever somebody is cut off, something is half done.
    async fn slowly<T>(done: impl Future<Output = T>) -> T {
        tokio::time::sleep(Duration::from_millis(1)).await;
        let done = done.await;
        tokio::time::sleep(Duration::from_millis(1)).await;
        done
    }
}

/// Has drives answer slowly, and some of them lie.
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

/// What the log names on a drive.
fn on(world: &World, drive: u64) -> BTreeSet<(StripeId, u8)> {
    let of = |relocation: Relocation| (relocation.stripe, relocation.positions[0].position);
    leaving(world, drive).into_iter().map(of).collect()
}

#[test]
fn a_drive_that_lies_gets_nothing_to_keep() {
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
        assert_eq!(on(world, 8), before, "nothing that it did not read back is named");
        let progress = daemon.meter.progress();
        assert!(progress.failures > 0 && progress.last_failure.unwrap().contains("does not read back"));
        world.read_all().await;
        daemon.daemon.stop().await;
    });
}

#[test]
fn what_readers_report_all_the_time_keeps_no_drive_from_being_drained() {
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
                // The chunk is there, as whoever looks finds; meanwhile the next reader has said the same again.
                faults.report(stripe, 0, drive, &ChunkError::NotFound(chunk, drive));
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        assert!(tokio::time::timeout(Duration::from_secs(120), drained).await.is_ok(), "nothing moves");
        world.read_all().await;
        daemon.stop().await;
    });
}

#[test]
fn a_lost_chunk_is_rebuilt_past_a_drive_that_lies() {
    run(async |world| {
        world.add_nodes(2).await;
        world.put(Packing::Large, &[("large", 900_000)]).await;
        let (stripe, row) = world.rows().pop_first().unwrap();
        assert!(world.drives.drive(row.positions[0].drive).lose(row.chunk(stripe, 0).unwrap()));
        make_odd(world, |drive| row.positions.iter().all(|placed| placed.drive != drive));
        let parts = world.parts().await;
        let stripes = another(world);
        let mover = Mover::new(&parts, &stripes, PATIENCE).await.unwrap();
        // Each liar is found out once, and not asked again; the drive that lost the chunk takes it once more.
        let rebuilt = mover.rebuild(Rebuild { stripe, row: row.clone(), missing: vec![0] }).await;
        assert!(matches!(rebuilt[..], [Ok(_)]), "{rebuilt:?}");
        assert!(parts.meter.progress().failures <= 2, "{:?}", parts.meter.progress());
        assert_eq!(world.rows()[&stripe].positions[0].drive, row.positions[0].drive);
        world.read_all().await;
        parts.client.close().await;
    });
}

/// More small objects than one stripe holds, their bytes in the metadata.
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
fn a_rewrite_that_is_cut_off_anywhere_is_done_again_without_harm() {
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
            assert_eq!(left.extents, 1100 - 1024, "once, and only once");
            let bytes: u64 = world.rows().values().map(|row| row.shape.data_bytes()).sum();
            assert!(world.rows().len() == 1 && bytes > 0);
        });
    }
    assert!(cut_off > 3, "it was cut off in the middle: {cut_off}");
}

#[test]
fn what_is_packed_is_left_to_no_drive_that_lies() {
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
