//! Tests of `scan::faults`.

use cairn_core::FaultReporter as _;
use cairn_core::{ChunkError, ChunkName, DriveId, SessionId, StripeId, WriteId};
use cairn_repair::FaultQueue;
use cairn_repair::scan::damage::Position;

fn position(counter: u64) -> Position {
    (StripeId(WriteId { session: SessionId(1), counter }), 0)
}

#[test]
fn check_answers_only_the_reports_before_it() {
    let (queue, position) = (FaultQueue::default(), position(1));
    queue.add(position);
    let first = queue.snapshot()[&position];
    queue.add(position);
    queue.finish(position, first);
    assert_eq!(queue.waiting(), 1);
    queue.finish(position, queue.snapshot()[&position]);
    assert_eq!(queue.waiting(), 0);
    // A check that ends late, for example on the position's former drive, does not answer a new report.
    queue.add(position);
    queue.finish(position, first);
    assert_eq!(queue.waiting(), 1);
}

#[test]
fn full_queue_refuses_only_new_positions() {
    let queue = FaultQueue::default();
    let refused = (0..100_000).find(|&counter| !queue.add(position(counter))).unwrap();
    assert_eq!(queue.waiting() as u64, refused);
    assert!(queue.add(position(0)));
}

#[test]
fn drive_that_fills_the_queue_does_not_hide_another() {
    let queue = FaultQueue::default();
    let report = |drive, counter| {
        let (stripe, position) = position(counter);
        let error = ChunkError::NotFound(ChunkName { stripe, position, write: stripe.0 }, drive);
        queue.report(stripe, position, drive, &error);
    };
    (0..10_000).for_each(|counter| report(DriveId(1), counter));
    let full = queue.waiting();
    assert!(full < 10_000);
    (10_000..10_100).for_each(|counter| report(DriveId(2), counter));
    assert_eq!(queue.waiting(), full + 64);
}
