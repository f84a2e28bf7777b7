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
pub struct ExpiryTracker {
    seen: BTreeMap<SessionId, (LogIndex, MonotonicTime)>,
    last_poll: Option<MonotonicTime>,
}

impl ExpiryTracker {
    /// Takes all sessions with their last renewal, and returns those that have not renewed within `timeout`. If more
    /// than half of `timeout` has passed since the previous call, all timers restart.
    pub fn observe(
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
