//! Re-encoding under concurrent overwrites and deletions, and under crashes.

use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use cairn_core::units::MIB;
use cairn_core::{Geometry, WallTime};
use cairn_placement::{BlockSize, StripePlacer};
use cairn_repair::execute::rewriter::{Rewrite, Rewriter, Rewritten};
use cairn_repair::plan::{Plan, Reshape, batches, check};
use cairn_repair::scan::drive_timers::DriveStateTimers;
use cairn_repair::scan::{self, ScanInput};
use cairn_repair::{MoveWorker, RepairConfig, StatusTracker};
use cairn_state_machine::rows::topology::DriveState::{Active, Lost};
use cairn_test_support::memory_drives::DriveFault;

use crate::cluster::{TestCluster, run};

/// The plan that a daemon would make an hour from now.
async fn plan(cluster: &TestCluster) -> Plan {
    let config = RepairConfig::for_dev();
    let now = WallTime(cluster.clock.wall().0 + 3_600_000);
    let (damaged, timers) = (Default::default(), DriveStateTimers::default());
    let (drives, timers) = (&cluster.drives.drives, &timers);
    let input = ScanInput { drives, damaged: &damaged, now, timers, rebalances: false, config: &config };
    let plan = scan::run(|| cluster.client.read(), input).await.unwrap().plan;
    check(&plan).unwrap();
    plan
}

async fn lose_two_drives(cluster: &mut TestCluster) -> Vec<Vec<Reshape>> {
    cluster.fill().await;
    cluster.set_fault(&[2, 3], Some(DriveFault::Unavailable));
    cluster.set_drive_state(&[2, 3], Active, Lost).await;
    let plan = plan(cluster).await;
    assert_eq!(plan.reshapes.len(), 15);
    batches(plan.reshapes)
}

/// Re-encodes all remaining stripes and verifies the result.
async fn finish(cluster: &TestCluster) {
    let two_and_two: Geometry = "2+2".parse().unwrap();
    for batch in batches(plan(cluster).await.reshapes) {
        let done = reshape(&cluster.stripes, &batch).await;
        assert!(done.failures.is_empty(), "{:?}", done.failures);
    }
    assert!(cluster.rows().values().all(|row| row.shape.geometry == two_and_two), "{:?}", cluster.geometries());
    cluster.read_all().await;
    cluster.audit();
}

/// Roughly the number of await points in a re-encoding.
pub const POLLS_MAX: usize = 24;

/// Polls a future up to `polls` more times, and returns its output if it completes.
pub async fn advance<F: Future>(mut future: Pin<&mut F>, polls: usize) -> Option<F::Output> {
    let mut left = polls;
    std::future::poll_fn(|context| match future.as_mut().poll(context) {
        Poll::Ready(output) => Poll::Ready(Some(output)),
        Poll::Pending if left == 0 => Poll::Ready(None),
        Poll::Pending => {
            left -= 1;
            Poll::Pending
        }
    })
    .await
}

/// A rewriter on one node, in the session of `stripes`.
pub fn rewriter(stripes: &StripePlacer, status: &StatusTracker) -> Rewriter {
    let StripePlacer { client, pool, drives, reader, clock, .. } = stripes;
    let stripes = StripePlacer::new(client.clone(), drives.clone(), pool.clone(), reader.clone(), clock.clone());
    let worker = MoveWorker::new(drives.clone(), pool.clone(), clock.clone(), 160 * MIB);
    Rewriter::new(Arc::new(stripes), worker, None, Arc::default(), status.clone())
}

pub async fn reshape(stripes: &StripePlacer, batch: &[Reshape]) -> Rewritten {
    rewriter(stripes, &StatusTracker::default()).run(&Rewrite::of_stripes(batch)).await
}

pub async fn reshape_all(stripes: &StripePlacer, plan: &[Vec<Reshape>]) {
    for batch in plan {
        let done = reshape(stripes, batch).await;
        assert!(done.failures.is_empty(), "{:?}", done.failures);
    }
}

#[test]
fn concurrent_overwrites_and_deletes_survive_reshape() {
    let mut overtaken = 0;
    for polls in (0..POLLS_MAX).step_by(3) {
        run(async |cluster| {
            let plan = lose_two_drives(cluster).await;
            let stripes = &second_writer(cluster);
            let mut reshaping = pin!(reshape_all(stripes, &plan));
            let ended = advance(reshaping.as_mut(), polls).await.is_some();
            cluster.delete("small-0").await;
            cluster.put(BlockSize::Small, &[("small-1", 3), ("small-7", 70_000), ("small-59", 10)]).await;
            for key in ["small-20", "small-21", "small-22", "small-23", "small-24", "large-1"] {
                cluster.delete(key).await;
            }
            cluster.put(BlockSize::Large, &[("large-0", 1_200_000)]).await;
            if !ended {
                overtaken += 1;
                reshaping.await;
            }
            cluster.read_all().await;
            cluster.audit();
            finish(cluster).await;
        });
    }
    assert!(overtaken > 1, "too few runs overlapped with the writes");
}

/// A second stripe writer, like the daemon's beside a gateway's.
pub fn second_writer(cluster: &TestCluster) -> StripePlacer {
    let StripePlacer { client, pool, drives, reader, clock, .. } = &cluster.stripes;
    StripePlacer::new(client.clone(), drives.clone(), pool.clone(), reader.clone(), clock.clone())
}

#[test]
fn interrupted_reshape_can_be_repeated_safely() {
    let mut interrupted = 0;
    for polls in (0..POLLS_MAX).step_by(3) {
        run(async |cluster| {
            let plan = lose_two_drives(cluster).await;
            {
                // Dropping the future simulates a crash.
                let reshaping = pin!(reshape_all(&cluster.stripes, &plan));
                interrupted += usize::from(advance(reshaping, polls).await.is_none());
            }
            // A proposal made before the crash may still be in flight.
            tokio::time::sleep(Duration::from_secs(1)).await;
            cluster.read_all().await;
            cluster.audit();
            finish(cluster).await;
            // The stripes of the original plan no longer exist.
            for batch in &plan {
                let done = reshape(&cluster.stripes, batch).await;
                assert_eq!((done.stripes, done.extents, done.failures.len()), (0, 0, 0));
            }
            cluster.read_all().await;
        });
    }
    assert!(interrupted > 1, "too few runs were interrupted midway");
}

#[test]
fn failed_placement_leaves_stripes_unchanged() {
    run(async |cluster| {
        let plan = lose_two_drives(cluster).await;
        let before = cluster.rows();
        cluster.set_fault(&[1], Some(DriveFault::Full));
        for batch in &plan {
            let done = reshape(&cluster.stripes, batch).await;
            assert_eq!((done.stripes, done.extents, done.failures.len()), (0, 0, 1), "{done:?}");
        }
        assert_eq!(cluster.rows(), before);
        cluster.set_fault(&[1], Some(DriveFault::LosesReplies));
        for batch in &plan {
            assert_eq!(reshape(&cluster.stripes, batch).await.failures.len(), 1, "the write was not acknowledged");
        }
        assert_eq!(cluster.rows(), before);
        cluster.set_fault(&[1], None);
        finish(cluster).await;
    });
}

#[test]
fn unreadable_stripe_does_not_block_its_batch() {
    run(async |cluster| {
        let plan = lose_two_drives(cluster).await;
        let planned: Vec<&Reshape> = plan.iter().flatten().collect();
        let (stripe, row) = (planned[4].stripe, &planned[4].row);
        // Lose one more chunk than the stripe tolerates.
        let responding = |drive: u64| drive != 2 && drive != 3;
        let (position, placed) = (0u8..).zip(&row.positions).find(|(_, placed)| responding(placed.drive.0)).unwrap();
        assert!(cluster.drives.drive(placed.drive).lose(row.chunk(stripe, position).unwrap()));
        let mut failures = 0;
        for batch in &plan {
            failures += reshape(&cluster.stripes, batch).await.failures.len();
        }
        assert_eq!(failures, 1);
        assert_eq!(cluster.geometries()["4+2"], 1, "it waits for the drives that hold the rest");
        cluster.set_fault(&[2, 3], None);
        finish_after_return(cluster).await;
    });
}

/// Reactivates the drives, which makes the remaining stripe readable.
async fn finish_after_return(cluster: &TestCluster) {
    cluster.set_drive_state(&[2, 3], Lost, Active).await;
    cluster.read_all().await;
}
