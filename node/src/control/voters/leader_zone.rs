//! Decides when the leader hands over to a voter in the preferred zone. Pure.
//!
//! A handover pauses writes briefly, and a failed one causes an election. The successor must therefore have kept up for some time, and
//! that time doubles with each attempt, in case the zone's links to the other voters are bad.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_core::LogIndex;
use cairn_metadata::MemberStatus;
use tokio::time::Instant;

const STABLE_TIME_MIN: Duration = Duration::from_secs(10);
const DOUBLINGS_MAX: u32 = 6;

/// Earlier attempts are forgotten after this long without one.
const ATTEMPTS_EXPIRE_AFTER: Duration = Duration::from_secs(3600);

#[derive(Debug, Default)]
pub(super) struct Handover {
    zone: String,
    term: u64,
    /// The end of the log at the previous call of `successor`. A voter that has reached it counts as keeping up.
    previous_end: LogIndex,
    stable_since: BTreeMap<u64, Instant>,
    attempts: u32,
    last_attempt: Option<Instant>,
}

impl Handover {
    /// Returns the voter to hand over to now, if any. The leader calls this periodically with the candidates in the preferred
    /// zone.
    pub(super) fn successor(
        &mut self,
        zone: &str,
        term: u64,
        log_end: LogIndex,
        voters: &[&MemberStatus],
        now: Instant,
    ) -> Option<u64> {
        if self.zone != zone || self.last_attempt.is_some_and(|last| now - last > ATTEMPTS_EXPIRE_AFTER) {
            *self = Self { zone: zone.to_owned(), ..Self::default() };
        }
        if std::mem::replace(&mut self.term, term) != term {
            self.stable_since.clear();
        }
        let previous_end = std::mem::replace(&mut self.previous_end, log_end);
        let current = voters.iter().filter(|voter| voter.matched >= Some(previous_end));
        let since = |member| self.stable_since.get(&member).copied().unwrap_or(now);
        self.stable_since = current.map(|voter| (voter.member, since(voter.member))).collect();
        let required = STABLE_TIME_MIN * (1 << self.attempts.min(DOUBLINGS_MAX));
        let stable: Vec<_> = self.stable_since.iter().filter(|(_, since)| now - **since >= required).collect();
        // Each attempt tries another voter.
        let successor = *stable[(self.attempts as usize).checked_rem(stable.len())?].0;
        self.attempts += 1;
        self.last_attempt = Some(now);
        self.stable_since.clear();
        Some(successor)
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::NodeId;

    use super::*;

    /// The seconds at which a handover is attempted, if the log grows by one entry a second.
    fn attempts(lag: impl Fn(u64) -> u64) -> Vec<u64> {
        let (mut handover, start) = (Handover::default(), Instant::now());
        let is_attempted = |&second: &u64| {
            let matched = Some(LogIndex(100 + second - lag(second)));
            let voter = MemberStatus { member: 2, node: NodeId(2), is_voter: true, matched };
            let now = start + Duration::from_secs(second);
            handover.successor("east", 1, LogIndex(100 + second), &[&voter], now).is_some()
        };
        (0..100).filter(is_attempted).collect()
    }

    #[test]
    fn failed_handovers_become_rarer() {
        assert_eq!(attempts(|_| 1), [10, 31, 72]);
    }

    #[test]
    fn voter_that_keeps_falling_behind_is_not_chosen() {
        assert!(attempts(|second| if second % 8 == 7 { 2 } else { 0 }).is_empty());
    }
}
