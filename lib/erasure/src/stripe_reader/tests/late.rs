//! Drives that answer late: nobody waits for them while others can give their bytes.

use std::time::Duration;

use cairn_core::stripe::{LARGE_BLOCK_BYTES, PACKED_BLOCK_BYTES};
use tokio::time::Instant;

use super::*;

/// Longer than anybody would wait.
const FOR_EVER: Duration = Duration::from_secs(24 * 3600);

/// What a reader waits that knows nothing yet, and a little more.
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
async fn a_short_read_from_a_drive_that_hangs_is_answered_by_the_others() {
    let stripe = stripe(PACKED_BLOCK_BYTES, &[4096; 64]).await;
    slow(&stripe, 1, FOR_EVER);
    let took = read(&stripe, 4096 * 20..4096 * 21).await;
    assert!(took > Duration::ZERO && took <= ONCE, "{took:?}");
    assert!(stripe.reported().is_empty(), "a drive that is late has done nothing wrong");
    assert_eq!(read(&stripe, 0..4096).await, Duration::ZERO, "those that are well are not held up");
}

#[tokio::test(start_paused = true)]
async fn a_long_read_waits_for_none_of_its_drives() {
    let stripe = stripe(LARGE_BLOCK_BYTES, &[4_000_000]).await;
    slow(&stripe, 0, FOR_EVER);
    slow(&stripe, 3, FOR_EVER);
    assert!(read(&stripe, 0..4_000_000).await <= ONCE);
    // One that is late and one whose chunk is damaged: the damage is reported, once, and the lateness is not.
    stripe.drive_of(3).set_fault(None);
    stripe.fail(3, Harm::FirstBlock);
    assert!(read(&stripe, 0..4_000_000).await <= ONCE);
    assert_eq!(stripe.reported(), [3]);
}

#[tokio::test(start_paused = true)]
async fn those_who_help_out_may_be_late_as_well() {
    let stripe = stripe(PACKED_BLOCK_BYTES, &[4096; 64]).await;
    slow(&stripe, 1, FOR_EVER);
    slow(&stripe, 2, FOR_EVER);
    assert!(read(&stripe, 4096 * 20..4096 * 21).await <= 2 * ONCE);
}

#[tokio::test(start_paused = true)]
async fn whoever_is_first_wins() {
    let stripe = stripe(PACKED_BLOCK_BYTES, &[4096; 64]).await;
    let by = Duration::from_millis(50);
    slow(&stripe, 1, by);
    assert_eq!(read(&stripe, 4096 * 20..4096 * 21).await, by, "a drive in time is waited for");
    // The others would take longer than the one that is late.
    let late = ONCE + by;
    (0..6).for_each(|position| slow(&stripe, position, late));
    assert_eq!(read(&stripe, 4096 * 20..4096 * 21).await, late);
}

#[tokio::test(start_paused = true)]
async fn where_too_many_are_late_they_are_waited_for() {
    let stripe = stripe(PACKED_BLOCK_BYTES, &[4096; 64]).await;
    let late = Duration::from_secs(20);
    (0..3).for_each(|position| slow(&stripe, position, late));
    let took = read(&stripe, 4096 * 20..4096 * 21).await;
    assert!(took >= late && took <= late + ONCE, "late, and not an error: {took:?}");
}

#[tokio::test(start_paused = true)]
async fn a_drive_that_is_always_late_is_asked_once_in_a_while() {
    let stripe = stripe(PACKED_BLOCK_BYTES, &[4096; 64]).await;
    slow(&stripe, 1, FOR_EVER);
    let range = 4096 * 20..4096 * 21;
    let mut waited = 0;
    for _ in 0..100 {
        waited += u32::from(read(&stripe, range.clone()).await > Duration::ZERO);
    }
    assert!((1..10).contains(&waited), "{waited} of a hundred reads waited for it");
    // It is well again, and the next one that asks it finds out.
    stripe.drive_of(1).set_fault(DriveFault::Slow(Duration::from_millis(1)));
    tokio::time::sleep(Duration::from_secs(60)).await;
    read(&stripe, range.clone()).await;
    stripe.drive_of(1).take_reads();
    read(&stripe, range).await;
    assert_eq!(stripe.drive_of(1).take_reads().0, 1, "it is trusted again");
}
