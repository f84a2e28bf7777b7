//! Compaction reclaims the space of small objects deleted from shared stripes.

use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cairn_core::chunk_store::{ChunkStat, DriveHealth};
use cairn_core::units::KIB;
use cairn_core::{ChunkError, ChunkHead, ChunkName, ChunkRecord, ChunkSlice, ChunkStore, DriveId};
use cairn_erasure::testing::{MemoryDrive, bytes_of};
use cairn_placement::Packing;
use cairn_repair::compact::Worth;
use cairn_repair::jobs::JobKind;
use cairn_repair::plan::{Reshape, batches};
use cairn_repair::{RepairConfig, RepairDaemon};
use futures::future::BoxFuture;
use tokio::time::Instant;

use crate::races::{MOMENTS, advance, reshape_all};
use crate::world::{Daemon, World, run};

/// Reclaiming takes two flushes of ten-minute-old garbage: one for the deleted objects and one for the old stripes.
const PATIENCE: Duration = Duration::from_secs(40 * 60);

/// The bytes stored on all drives.
fn held(world: &World) -> u64 {
    world.drives.each.iter().map(|drive| drive.health().live_bytes).sum()
}

async fn until_held(world: &World, most: u64) {
    let began = Instant::now();
    while held(world) > most {
        assert!(began.elapsed() < PATIENCE, "{} bytes are stored, expected at most {most}", held(world));
        tokio::time::sleep(Duration::from_secs(5)).await;
    }
}

#[test]
fn space_is_reclaimed_after_deleting_a_random_half() {
    run(async |world| {
        const STRIPES: usize = 24;
        const EACH: usize = 60;
        for stripe in 0..STRIPES {
            let names: Vec<String> = (0..EACH).map(|n| format!("{stripe}/{n}")).collect();
            let named: Vec<(&str, u64)> = names.iter().map(|name| (name.as_str(), 16 * KIB)).collect();
            world.put(Packing::Packed, &named).await;
        }
        let (before, stripes) = (held(world), world.rows().len());
        assert_eq!(stripes, STRIPES);
        let keys: Vec<String> = world.objects.keys().cloned().collect();
        for (key, coin) in keys.iter().zip(bytes_of(7, keys.len())) {
            if coin & 1 == 0 {
                world.delete(key).await;
            }
        }
        let left = world.objects.len() as u64 * 16 * KIB;
        assert!(world.rows().len() == STRIPES && held(world) == before, "every stripe still has live data");
        let daemon = world.daemon().await;
        // 4+2 coding, plus 10% for tables of contents and headers.
        until_held(world, left * 3 / 2 * 110 / 100).await;
        assert!(world.rows().len() < STRIPES, "{} stripes", world.rows().len());
        let progress = daemon.meter.progress();
        assert_eq!((progress.failures, progress.stripes_compacted), (0, STRIPES as u64), "{progress:?}");
        world.read_all().await;
        // Compacted stripes are not compacted again.
        tokio::time::sleep(Duration::from_secs(30 * 60)).await;
        assert_eq!(daemon.meter.progress().stripes_compacted, STRIPES as u64);
        daemon.daemon.stop().await;
    });
}

/// The mostly dead stripes, batched as the daemon would.
fn hollow(world: &World) -> Vec<Vec<Reshape>> {
    let mut worth = Worth::default();
    while worth.look(&world.client.read_stale()).unwrap() {}
    batches(worth.hollow)
}

#[test]
fn interrupted_compaction_can_be_repeated_safely() {
    let mut cut_off = 0;
    // A single batch has few await points.
    for moment in 0..MOMENTS / 3 {
        run(async |world| {
            for stripe in 0..6 {
                let names: Vec<String> = (0..10).map(|n| format!("{stripe}/{n}")).collect();
                let named: Vec<(&str, u64)> = names.iter().map(|name| (name.as_str(), 16 * KIB)).collect();
                world.put(Packing::Packed, &named).await;
                for name in &names[..6] {
                    world.delete(name).await;
                }
            }
            let planned = hollow(world);
            assert_eq!(planned.iter().flatten().count(), 6);
            {
                // Dropping the future simulates a crash.
                let compacting = pin!(reshape_all(&world.stripes, &planned));
                cut_off += usize::from(advance(compacting, moment).await.is_none());
            }
            // A proposal made before the crash may still be in flight.
            tokio::time::sleep(Duration::from_secs(1)).await;
            world.read_all().await;
            world.audit();
            reshape_all(&world.stripes, &hollow(world)).await;
            assert!(hollow(world).is_empty(), "all stripes were compacted");
            world.read_all().await;
        });
    }
    assert!(cut_off > 1, "too few runs were interrupted midway: {cut_off}");
}

#[test]
fn small_stripes_are_merged() {
    run(async |world| {
        for stripe in 0..40 {
            let name = format!("small-{stripe}");
            world.put(Packing::Packed, &[(&name, 70 * KIB)]).await;
        }
        let daemon = world.daemon().await;
        let began = Instant::now();
        while world.rows().len() > 10 {
            assert!(began.elapsed() < PATIENCE, "{} stripes", world.rows().len());
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        world.read_all().await;
        let stripes = world.rows();
        tokio::time::sleep(Duration::from_secs(10 * 60)).await;
        assert_eq!(world.rows(), stripes, "merged stripes are not merged again");
        daemon.daemon.stop().await;
    });
}

/// A drive that reports this capacity. It takes more, and fails the test if a write finds it already overfull.
#[derive(Debug)]
struct Small(Arc<MemoryDrive>, Arc<AtomicU64>);

impl ChunkStore for Small {
    fn drive(&self) -> DriveId {
        self.0.drive()
    }

    fn put(&self, chunk: ChunkRecord) -> BoxFuture<'_, Result<(), ChunkError>> {
        assert!(self.health().available_bytes > 0, "a write to a full drive");
        self.0.put(chunk)
    }

    fn get(&self, name: ChunkName, range: Range<u32>) -> BoxFuture<'_, Result<ChunkSlice, ChunkError>> {
        self.0.get(name, range)
    }

    fn head(&self, name: ChunkName) -> BoxFuture<'_, Result<Arc<ChunkHead>, ChunkError>> {
        self.0.head(name)
    }

    fn read_back(&self, name: ChunkName) -> BoxFuture<'_, Result<Arc<ChunkHead>, ChunkError>> {
        self.0.read_back(name)
    }

    fn delete(&self, name: ChunkName) -> BoxFuture<'_, Result<bool, ChunkError>> {
        self.0.delete(name)
    }

    fn list(&self, after: Option<ChunkName>, limit: usize) -> BoxFuture<'_, Result<Vec<ChunkStat>, ChunkError>> {
        self.0.list(after, limit)
    }

    fn health(&self) -> DriveHealth {
        let (health, total_bytes) = (self.0.health(), self.1.load(Ordering::Relaxed));
        DriveHealth { available_bytes: total_bytes.saturating_sub(health.live_bytes), total_bytes, ..health }
    }
}

#[test]
fn full_drives_are_compacted_promptly_in_the_space_that_is_left() {
    run(async |world| {
        for stripe in 0..6 {
            let names: Vec<String> = (0..8).map(|n| format!("{stripe}/{n}")).collect();
            let named: Vec<(&str, u64)> = names.iter().map(|name| (name.as_str(), 100 * KIB)).collect();
            world.put(Packing::Packed, &named).await;
            for name in &names[..6] {
                world.delete(name).await;
            }
        }
        let before = held(world);
        let capacity = Arc::new(AtomicU64::new(before / 6));
        for drive in &world.drives.each {
            world.drives.drives.remove(drive.drive());
            world.drives.drives.insert(Arc::new(Small(drive.clone(), capacity.clone())));
        }
        let parts = world.parts().await;
        let config = RepairConfig { compact_interval: 100 * PATIENCE, ..RepairConfig::for_dev() };
        let daemon = Daemon { meter: parts.meter.clone(), daemon: RepairDaemon::start(parts, config) };
        let waits = |world: &World| {
            let jobs = daemon.meter.jobs().all(world.clock.elapsed());
            jobs.iter().any(|job| job.kind == JobKind::Compact && job.waits.is_some())
        };
        world.until(&daemon, "compaction reports that it is waiting", |world, _| waits(world)).await;
        // Space for the live data of one stripe.
        capacity.fetch_add(80 * KIB, Ordering::Relaxed);
        until_held(world, before / 3).await;
        assert!(!waits(world));
        assert_eq!(daemon.meter.progress().failures, 0);
        world.read_all().await;
        daemon.daemon.stop().await;
    });
}
