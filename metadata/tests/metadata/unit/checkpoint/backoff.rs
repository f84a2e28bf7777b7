//! Tests of `checkpoint::backoff`.

use std::time::Duration;

use cairn_metadata::checkpoint::backoff::CompactionBackoff;
use tokio::time::Instant;

#[test]
fn delay_doubles_up_to_its_maximum() {
    let (mut backoff, now) = (CompactionBackoff::default(), Instant::now());
    let delays: Vec<_> = (0..40).map(|_| backoff.failed(100, now, now).as_secs()).collect();
    assert_eq!(delays[..7], [10, 20, 40, 80, 160, 300, 300]);
    assert_eq!(delays[39], 300);
}

#[test]
fn small_compactions_resume_before_a_slow_large_one() {
    let (mut backoff, started) = (CompactionBackoff::default(), Instant::now());
    let after = |seconds| started + Duration::from_secs(seconds);
    backoff.failed(1000, started, after(3600));
    backoff.failed(100, after(3600), after(3600));
    assert_eq!(backoff.limit(after(3601)), Some(50));
    assert_eq!(backoff.limit(after(3620)), Some(500));
    assert_eq!(backoff.next_expiry(), Some(after(5 * 3600)));
    assert_eq!(backoff.limit(after(5 * 3600)), None);
}
