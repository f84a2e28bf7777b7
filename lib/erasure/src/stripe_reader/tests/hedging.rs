//! Tests of hedged reads.

use std::time::Duration;

use cairn_core::stripe::{LARGE_BLOCK_BYTES, SMALL_BLOCK_BYTES};
use tokio::time::Instant;

use super::*;

const FOREVER: Duration = Duration::from_secs(24 * 3600);

/// Slightly more than the initial hedge delay.
const ONE_DELAY: Duration = Duration::from_millis(250);

async fn stripe(block_bytes: u32, lengths: &[usize]) -> Fixture {
    Fixture::with_pool("4+2", block_bytes, lengths, CodingPool::inline()).await
}

async fn read(stripe: &Fixture, range: Range<u64>) -> Duration {
    let started = Instant::now();
    let read = stripe.reader.read(&stripe.places, range.clone()).await.unwrap().concat();
    assert!(read == stripe.data[range.start as usize..range.end as usize], "{range:?}");
    started.elapsed()
}

fn slow(stripe: &Fixture, position: u8, by: Duration) {
    stripe.drive_of(position).set_fault(DriveFault::Slow(by));
}

#[tokio::test(start_paused = true)]
async fn short_read_is_hedged_when_drive_hangs() {
    let stripe = stripe(SMALL_BLOCK_BYTES, &[4096; 64]).await;
    slow(&stripe, 1, FOREVER);
    let elapsed = read(&stripe, 4096 * 20..4096 * 21).await;
    assert!(elapsed > Duration::ZERO && elapsed <= ONE_DELAY, "{elapsed:?}");
    assert!(stripe.reported().is_empty(), "slowness is not reported as a fault");
    assert_eq!(read(&stripe, 0..4096).await, Duration::ZERO, "reads from healthy drives are not delayed");
}

#[tokio::test(start_paused = true)]
async fn long_read_is_hedged_when_drives_hang() {
    let stripe = stripe(LARGE_BLOCK_BYTES, &[4_000_000]).await;
    slow(&stripe, 0, FOREVER);
    slow(&stripe, 3, FOREVER);
    assert!(read(&stripe, 0..4_000_000).await <= ONE_DELAY);
    // With one slow drive and one corrupt chunk, only the corruption is reported, once.
    stripe.drive_of(3).set_fault(None);
    stripe.fail(3, FaultKind::FirstBlock);
    assert!(read(&stripe, 0..4_000_000).await <= ONE_DELAY);
    assert_eq!(stripe.reported(), [3]);
}

#[tokio::test(start_paused = true)]
async fn slow_survivor_is_hedged_too() {
    let stripe = stripe(SMALL_BLOCK_BYTES, &[4096; 64]).await;
    slow(&stripe, 1, FOREVER);
    slow(&stripe, 2, FOREVER);
    assert!(read(&stripe, 4096 * 20..4096 * 21).await <= 2 * ONE_DELAY);
}

#[tokio::test(start_paused = true)]
async fn first_result_wins() {
    let stripe = stripe(SMALL_BLOCK_BYTES, &[4096; 64]).await;
    let by = Duration::from_millis(50);
    slow(&stripe, 1, by);
    assert_eq!(read(&stripe, 4096 * 20..4096 * 21).await, by, "a response within the delay is not hedged");
    // With all drives equally slow, the hedged read starts but finishes later, so the original read's result is used.
    let late = ONE_DELAY + by;
    (0..6).for_each(|position| slow(&stripe, position, late));
    assert_eq!(read(&stripe, 4096 * 20..4096 * 21).await, late);
}

#[tokio::test(start_paused = true)]
async fn read_waits_when_more_than_m_drives_are_slow() {
    let stripe = stripe(SMALL_BLOCK_BYTES, &[4096; 64]).await;
    let late = Duration::from_secs(20);
    (0..3).for_each(|position| slow(&stripe, position, late));
    let elapsed = read(&stripe, 4096 * 20..4096 * 21).await;
    assert!(elapsed >= late && elapsed <= late + ONE_DELAY, "the read is slow but succeeds: {elapsed:?}");
}

#[tokio::test(start_paused = true)]
async fn persistently_slow_drive_is_only_probed() {
    let stripe = stripe(SMALL_BLOCK_BYTES, &[4096; 64]).await;
    slow(&stripe, 1, FOREVER);
    let range = 4096 * 20..4096 * 21;
    let mut waited = 0;
    for _ in 0..100 {
        waited += u32::from(read(&stripe, range.clone()).await > Duration::ZERO);
    }
    assert!((1..10).contains(&waited), "{waited} of a hundred reads waited for it");
    // The drive recovers, and the next probe detects that.
    stripe.drive_of(1).set_fault(DriveFault::Slow(Duration::from_millis(1)));
    tokio::time::sleep(Duration::from_secs(60)).await;
    read(&stripe, range.clone()).await;
    stripe.drive_of(1).take_reads();
    read(&stripe, range).await;
    assert_eq!(stripe.drive_of(1).take_reads().0, 1, "the drive is used again");
}
