//! Tests of hedged reads.

use std::time::Duration;

use cairn_core::stripe::{LARGE_BLOCK_BYTES, PACKED_BLOCK_BYTES};
use tokio::time::Instant;

use super::*;

const FOR_EVER: Duration = Duration::from_secs(24 * 3600);

/// Slightly more than the initial hedge delay.
const ONCE: Duration = Duration::from_millis(250);

async fn stripe(block_bytes: u32, lengths: &[usize]) -> Fixture {
    Fixture::with_pool("4+2", block_bytes, lengths, CodingPool::inline()).await
}

async fn read(stripe: &Fixture, range: Range<u64>) -> Duration {
    let began = Instant::now();
    let read = stripe.reader.read(&stripe.places, range.clone()).await.unwrap().concat();
    assert!(read == stripe.data[range.start as usize..range.end as usize], "{range:?}");
    began.elapsed()
}

fn slow(stripe: &Fixture, position: u8, by: Duration) {
    stripe.drive_of(position).set_fault(DriveFault::Slow(by));
}

#[tokio::test(start_paused = true)]
async fn short_read_is_hedged_when_drive_hangs() {
    let stripe = stripe(PACKED_BLOCK_BYTES, &[4096; 64]).await;
    slow(&stripe, 1, FOR_EVER);
    let took = read(&stripe, 4096 * 20..4096 * 21).await;
    assert!(took > Duration::ZERO && took <= ONCE, "{took:?}");
    assert!(stripe.reported().is_empty(), "slowness is not reported as a fault");
    assert_eq!(read(&stripe, 0..4096).await, Duration::ZERO, "reads from healthy drives are not delayed");
}

#[tokio::test(start_paused = true)]
async fn long_read_is_hedged_when_drives_hang() {
    let stripe = stripe(LARGE_BLOCK_BYTES, &[4_000_000]).await;
    slow(&stripe, 0, FOR_EVER);
    slow(&stripe, 3, FOR_EVER);
    assert!(read(&stripe, 0..4_000_000).await <= ONCE);
    // With one slow drive and one corrupt chunk, only the corruption is reported, once.
    stripe.drive_of(3).set_fault(None);
    stripe.fail(3, Harm::FirstBlock);
    assert!(read(&stripe, 0..4_000_000).await <= ONCE);
    assert_eq!(stripe.reported(), [3]);
}

#[tokio::test(start_paused = true)]
async fn slow_survivor_is_hedged_too() {
    let stripe = stripe(PACKED_BLOCK_BYTES, &[4096; 64]).await;
    slow(&stripe, 1, FOR_EVER);
    slow(&stripe, 2, FOR_EVER);
    assert!(read(&stripe, 4096 * 20..4096 * 21).await <= 2 * ONCE);
}

#[tokio::test(start_paused = true)]
async fn first_result_wins() {
    let stripe = stripe(PACKED_BLOCK_BYTES, &[4096; 64]).await;
    let by = Duration::from_millis(50);
    slow(&stripe, 1, by);
    assert_eq!(read(&stripe, 4096 * 20..4096 * 21).await, by, "a response within the delay is not hedged");
    // The hedge would finish after the original read.
    let late = ONCE + by;
    (0..6).for_each(|position| slow(&stripe, position, late));
    assert_eq!(read(&stripe, 4096 * 20..4096 * 21).await, late);
}

#[tokio::test(start_paused = true)]
async fn read_waits_when_more_than_m_drives_are_slow() {
    let stripe = stripe(PACKED_BLOCK_BYTES, &[4096; 64]).await;
    let late = Duration::from_secs(20);
    (0..3).for_each(|position| slow(&stripe, position, late));
    let took = read(&stripe, 4096 * 20..4096 * 21).await;
    assert!(took >= late && took <= late + ONCE, "the read is slow but succeeds: {took:?}");
}

#[tokio::test(start_paused = true)]
async fn persistently_slow_drive_is_only_probed() {
    let stripe = stripe(PACKED_BLOCK_BYTES, &[4096; 64]).await;
    slow(&stripe, 1, FOR_EVER);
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
