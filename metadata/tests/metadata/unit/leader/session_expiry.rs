//! Tests of `leader::session_expiry`.

use std::time::Duration;

use cairn_core::{LogIndex, MonotonicTime, SessionId};
use cairn_metadata::leader::session_expiry::ExpiryTracker;

const TIMEOUT: Duration = Duration::from_secs(60);

fn at(seconds: u64) -> MonotonicTime {
    MonotonicTime(Duration::from_secs(seconds))
}

/// Polls every ten seconds until the session expires, and returns that time.
fn poll_until_expired(expiry: &mut ExpiryTracker, from: u64, renewed: LogIndex) -> u64 {
    let mut now = from;
    while expiry.observe(at(now), TIMEOUT, &[(SessionId(1), renewed)]).is_empty() {
        now += 10;
    }
    now
}

#[test]
fn session_expires_a_full_timeout_after_last_observed_renewal() {
    let (a, b) = (SessionId(1), SessionId(2));
    let mut expiry = ExpiryTracker::default();
    for now in (1000..1060).step_by(10) {
        assert_eq!(expiry.observe(at(now), TIMEOUT, &[(a, LogIndex(5)), (b, LogIndex(6))]), []);
    }
    assert_eq!(expiry.observe(at(1059), TIMEOUT, &[(a, LogIndex(5)), (b, LogIndex(9))]), []);
    assert_eq!(expiry.observe(at(1060), TIMEOUT, &[(a, LogIndex(5)), (b, LogIndex(9))]), [(a, LogIndex(5))]);
    for now in (1069..1119).step_by(10) {
        assert_eq!(expiry.observe(at(now), TIMEOUT, &[(b, LogIndex(9))]), []);
    }
    assert_eq!(expiry.observe(at(1119), TIMEOUT, &[(b, LogIndex(9))]), [(b, LogIndex(9))]);
    let mut successor = ExpiryTracker::default();
    assert_eq!(successor.observe(at(1119), TIMEOUT, &[(b, LogIndex(9))]), [], "a new leader counts from zero");
}

#[test]
fn long_polling_gap_restarts_the_timers() {
    let mut expiry = ExpiryTracker::default();
    assert_eq!(poll_until_expired(&mut expiry, 1000, LogIndex(5)), 1060);
    for now in [2000, 2010, 2020] {
        assert_eq!(expiry.observe(at(now), TIMEOUT, &[(SessionId(1), LogIndex(7))]), []);
    }
    assert_eq!(poll_until_expired(&mut expiry, 2051, LogIndex(7)), 2111, "a gap of 31 seconds restarts the timer");
    let mut expiry = ExpiryTracker::default();
    assert_eq!(expiry.observe(at(3000), TIMEOUT, &[(SessionId(1), LogIndex(7))]), []);
    assert_eq!(poll_until_expired(&mut expiry, 3030, LogIndex(7)), 3060, "a gap of 30 seconds does not");
}
