//! Decides when a session has expired. Pure: the caller supplies the monotonic time.
//!
//! The operation that ends a session names the last renewal that its proposer saw, so a renewal that commits first
//! keeps the session alive. The leader measures from when it first observed that renewal; timestamps in rows are never
//! used. A new leader starts from zero. So does a leader that has not polled for a while because it was paused or had
//! no quorum, since renewals could not reach it during that time.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_core::{LogIndex, MonotonicTime, SessionId};

/// The last renewal of each session, and when the leader first observed it.
#[derive(Debug, Default)]
pub(crate) struct ExpiryTracker {
    seen: BTreeMap<SessionId, (LogIndex, MonotonicTime)>,
    last_poll: Option<MonotonicTime>,
}

impl ExpiryTracker {
    /// Takes all sessions with their last renewal, and returns those that have not renewed within `timeout`. If more
    /// than half of `timeout` has passed since the previous call, all timers restart.
    pub(crate) fn observe(
        &mut self,
        now: MonotonicTime,
        timeout: Duration,
        sessions: &[(SessionId, LogIndex)],
    ) -> Vec<(SessionId, LogIndex)> {
        if self.last_poll.replace(now).is_some_and(|last_poll| now.since(last_poll) > timeout / 2) {
            self.seen.clear();
        }
        let mut seen = BTreeMap::new();
        let mut expired = Vec::new();
        for &(id, renewed) in sessions {
            let since = match self.seen.get(&id) {
                Some(&(before, since)) if before == renewed => since,
                _ => now,
            };
            if now.since(since) >= timeout {
                expired.push((id, renewed));
            }
            seen.insert(id, (renewed, since));
        }
        self.seen = seen;
        expired
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
}
