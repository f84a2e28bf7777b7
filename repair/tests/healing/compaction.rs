//! Compaction reclaims the space of small objects deleted from shared stripes.

use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cairn_core::chunk_store::{ChunkStat, DriveHealth};
use cairn_core::units::KIB;
use cairn_core::{ChunkError, ChunkHeader, ChunkName, ChunkRecord, ChunkSlice, ChunkStore, DriveId};
use cairn_placement::BlockSize;
use cairn_repair::execute::compact::{Candidates, MANY_SMALL_STRIPES};
use cairn_repair::plan::{Reshape, batches};
use cairn_repair::status::jobs::RepairJobKind;
use cairn_repair::{RepairConfig, RepairDaemon};
use cairn_test_support::memory_drives::{MemoryDrive, seeded_bytes};
use futures::future::BoxFuture;
use tokio::time::Instant;

use crate::cluster::{Daemon, TestCluster, run};
use crate::races::{POLLS_MAX, advance, reshape_all};

/// Reclaiming takes two flushes of ten-minute-old garbage: one for the deleted objects and one for the old stripes.
const TIMEOUT: Duration = Duration::from_secs(40 * 60);

pub fn stored_bytes(cluster: &TestCluster) -> u64 {
    cluster.drives.each.iter().map(|drive| drive.health().live_bytes).sum()
}

pub async fn until_stored_at_most(cluster: &TestCluster, most: u64) {
    let started = Instant::now();
    while stored_bytes(cluster) > most {
        assert!(started.elapsed() < TIMEOUT, "{} bytes are stored, expected at most {most}", stored_bytes(cluster));
        tokio::time::sleep(Duration::from_secs(5)).await;
    }
}

#[test]
fn space_is_reclaimed_after_deleting_a_random_half() {
    run(async |cluster| {
        const STRIPES: usize = 24;
        const EACH: usize = 60;
        for stripe in 0..STRIPES {
            let names: Vec<String> = (0..EACH).map(|n| format!("{stripe}/{n}")).collect();
            let named: Vec<(&str, u64)> = names.iter().map(|name| (name.as_str(), 16 * KIB)).collect();
            cluster.put(BlockSize::Small, &named).await;
        }
        let (before, stripes) = (stored_bytes(cluster), cluster.rows().len());
        assert_eq!(stripes, STRIPES);
        let keys: Vec<String> = cluster.objects.keys().cloned().collect();
        for (key, coin) in keys.iter().zip(seeded_bytes(7, keys.len())) {
            if coin & 1 == 0 {
                cluster.delete(key).await;
            }
        }
        let left = cluster.objects.len() as u64 * 16 * KIB;
        assert!(cluster.rows().len() == STRIPES && stored_bytes(cluster) == before, "every stripe still has live data");
        let daemon = cluster.daemon().await;
        // 4+2 coding, plus 10% for tables of contents and headers.
        until_stored_at_most(cluster, left * 3 / 2 * 110 / 100).await;
        assert!(cluster.rows().len() < STRIPES, "{} stripes", cluster.rows().len());
        let progress = daemon.status.progress();
        assert_eq!((progress.failures, progress.stripes_compacted), (0, STRIPES as u64), "{progress:?}");
        cluster.read_all().await;
        // Compacted stripes are not compacted again.
        tokio::time::sleep(Duration::from_secs(30 * 60)).await;
        assert_eq!(daemon.status.progress().stripes_compacted, STRIPES as u64);
        daemon.daemon.stop().await;
    });
}

/// The mostly dead stripes, batched as the daemon would.
fn sparse_batches(cluster: &TestCluster) -> Vec<Vec<Reshape>> {
    let mut candidates = Candidates::default();
    while candidates.scan_page(&cluster.client.read_stale()).unwrap() {}
    batches(candidates.sparse)
}

#[test]
fn interrupted_compaction_can_be_repeated_safely() {
    let mut interrupted = 0;
    // This compaction has a single batch and so few await points. A third of the usual number of polls covers them.
    for polls in 0..POLLS_MAX / 3 {
        run(async |cluster| {
            for stripe in 0..6 {
                let names: Vec<String> = (0..10).map(|n| format!("{stripe}/{n}")).collect();
                let named: Vec<(&str, u64)> = names.iter().map(|name| (name.as_str(), 16 * KIB)).collect();
                cluster.put(BlockSize::Small, &named).await;
                for name in &names[..6] {
                    cluster.delete(name).await;
                }
            }
            let planned = sparse_batches(cluster);
            assert_eq!(planned.iter().flatten().count(), 6);
            {
                // Dropping the future simulates a crash.
                let compacting = pin!(reshape_all(&cluster.stripes, &planned));
                interrupted += usize::from(advance(compacting, polls).await.is_none());
            }
            // A proposal made before the crash may still be in flight.
            tokio::time::sleep(Duration::from_secs(1)).await;
            cluster.read_all().await;
            cluster.audit();
            reshape_all(&cluster.stripes, &sparse_batches(cluster)).await;
            assert!(sparse_batches(cluster).is_empty(), "all stripes were compacted");
            cluster.read_all().await;
        });
    }
    assert!(interrupted > 1, "too few runs were interrupted midway: {interrupted}");
}

#[test]
fn small_stripes_are_merged() {
    run(async |cluster| {
        for stripe in 0..40 {
            let name = format!("small-{stripe}");
            cluster.put(BlockSize::Small, &[(&name, 70 * KIB)]).await;
        }
        let daemon = cluster.daemon().await;
        let started = Instant::now();
        while cluster.rows().len() > 10 {
            assert!(started.elapsed() < TIMEOUT, "{} stripes", cluster.rows().len());
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        cluster.read_all().await;
        let stripes = cluster.rows();
        tokio::time::sleep(Duration::from_secs(10 * 60)).await;
        assert_eq!(cluster.rows(), stripes, "merged stripes are not merged again");
        daemon.daemon.stop().await;
    });
}

#[test]
fn small_stripes_stay_bounded_under_steady_writes() {
    run(async |cluster| {
        let deps = cluster.deps().await;
        // With the default intervals, no regular scan is due during the test.
        let daemon = RepairDaemon::start(deps, RepairConfig::default());
        let mut most = 0;
        for number in 0..4 * MANY_SMALL_STRIPES {
            let block_size = if number % 2 == 0 { BlockSize::Small } else { BlockSize::Large };
            cluster.put(block_size, &[(&format!("small-{number}"), KIB)]).await;
            // 25 stripes per second, which is 90,000 per hour.
            tokio::time::sleep(Duration::from_millis(40)).await;
            if number % 50 == 0 {
                most = most.max(cluster.rows().len());
            }
        }
        assert!(most < 2 * MANY_SMALL_STRIPES, "{most} stripes");
        cluster.read_all().await;
        daemon.stop().await;
    });
}

/// A drive that reports this capacity. A write may exceed the capacity, but a write to a full drive fails the test.
#[derive(Debug)]
pub struct LimitedDrive(pub Arc<MemoryDrive>, pub Arc<AtomicU64>);

impl ChunkStore for LimitedDrive {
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

    fn header(&self, name: ChunkName) -> BoxFuture<'_, Result<Arc<ChunkHeader>, ChunkError>> {
        self.0.header(name)
    }

    fn read_back(&self, name: ChunkName) -> BoxFuture<'_, Result<Arc<ChunkHeader>, ChunkError>> {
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

/// Gives every drive a capacity, which can be changed later.
pub fn limit_drives(cluster: &TestCluster, bytes: u64) -> Arc<AtomicU64> {
    let capacity = Arc::new(AtomicU64::new(bytes));
    for drive in &cluster.drives.each {
        cluster.drives.drives.remove(drive.drive());
        cluster.drives.drives.insert(Arc::new(LimitedDrive(drive.clone(), capacity.clone())));
    }
    capacity
}

#[test]
fn full_drives_are_compacted_promptly_in_the_space_that_is_left() {
    run(async |cluster| {
        for stripe in 0..6 {
            let names: Vec<String> = (0..8).map(|n| format!("{stripe}/{n}")).collect();
            let named: Vec<(&str, u64)> = names.iter().map(|name| (name.as_str(), 100 * KIB)).collect();
            cluster.put(BlockSize::Small, &named).await;
            for name in &names[..6] {
                cluster.delete(name).await;
            }
        }
        let before = stored_bytes(cluster);
        let capacity = limit_drives(cluster, before / 6);
        let deps = cluster.deps().await;
        let config = RepairConfig { compact_interval: 100 * TIMEOUT, ..RepairConfig::for_dev() };
        let daemon = Daemon { status: deps.status.clone(), daemon: RepairDaemon::start(deps, config) };
        let waits = |cluster: &TestCluster| {
            let jobs = daemon.status.jobs().all(cluster.clock.elapsed());
            jobs.iter().any(|job| job.kind == RepairJobKind::Compact && job.blocked_by.is_some())
        };
        cluster.until(&daemon, "compaction reports that it is waiting", |cluster, _| waits(cluster)).await;
        // Space for the live data of one stripe.
        capacity.fetch_add(80 * KIB, Ordering::Relaxed);
        until_stored_at_most(cluster, before / 3).await;
        assert!(!waits(cluster));
        assert_eq!(daemon.status.progress().failures, 0);
        cluster.read_all().await;
        daemon.daemon.stop().await;
    });
}
