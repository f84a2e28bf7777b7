//! Decides when a message is due. Pure. Durations are counted in checks, of which there are normally six in a minute.

use std::collections::{BTreeMap, BTreeSet};

use cairn_admin_api::api::verdict::{Protection, SafetyLevel};
use serde::{Deserialize, Serialize};

use super::security::LastEvent;

/// A problem is reported only after this many checks have seen it, so that the restart of a node causes no alert.
const CHECKS_TO_CONFIRM: u32 = 6;

/// Like `CHECKS_TO_CONFIRM`, for an unknown verdict, which is normal until the first scan has finished.
const CHECKS_TO_CONFIRM_UNKNOWN: u32 = 90;

/// A problem has ended when it has been absent for this many checks. The number doubles with each recent message, up to about
/// eight hours.
const CHECKS_TO_END: u32 = 3;
const DOUBLINGS_MAX: u32 = 10;

/// Observations of an intermittent problem accumulate until it has been absent for this many checks.
const CHECKS_TO_FORGET: u32 = 30;

const DAY_MS: u64 = 24 * 3_600_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Problem {
    /// There is no verdict, usually for lack of a quorum.
    Unavailable,
    Unknown,
    /// The level is this one or worse.
    Level(SafetyLevel),
    Full,
    Lapse(Protection),
    /// A hash that identifies the failed drive, node or target, so that the failure of a second one is a new problem.
    Subject([u8; 8]),
}

impl Problem {
    pub fn subject(name: &str) -> Self {
        Self::Subject(*blake3::hash(name.as_bytes()).as_bytes().first_chunk().expect("a hash has 32 bytes"))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    Problem,
    Reminder,
    Recovery,
    Security,
    Test,
}

/// What has been sent to one receiver. The nodes exchange these records, and keep the one with the highest `sequence`.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Sent {
    sequence: u64,
    /// Distinguishes this receiver from an earlier one with the same name.
    receiver: u64,
    problems: BTreeSet<Problem>,
    last_ms: u64,
    /// The number of messages since a whole day last passed without a message.
    recent: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_event: Option<LastEvent>,
}

impl Sent {
    pub fn with_last_event(self, last: LastEvent) -> Self {
        Self { sequence: self.sequence + 1, last_event: Some(last), ..self }
    }

    pub fn to(self, receiver: u64) -> Self {
        if self.receiver == receiver { self } else { Self { sequence: self.sequence, receiver, ..Self::default() } }
    }
}

/// What this node's checks have found.
#[derive(Debug, Default)]
pub struct Checks {
    current: BTreeSet<Problem>,
    /// The number of checks that had a verdict. Only those show that a problem is absent.
    clock: u32,
    /// How often each problem was seen, and the value of `clock` at the last time.
    seen: BTreeMap<Problem, (u32, u32)>,
}

impl Checks {
    pub fn record(&mut self, problems: BTreeSet<Problem>) {
        self.clock += u32::from(!problems.contains(&Problem::Unknown) && !problems.contains(&Problem::Unavailable));
        for problem in &problems {
            let (count, last) = self.seen.entry(*problem).or_default();
            *count = if self.clock - *last > CHECKS_TO_FORGET { 1 } else { *count + 1 };
            *last = self.clock;
        }
        self.current = problems;
    }

    fn confirmed(&self) -> impl Iterator<Item = Problem> {
        let needed = |problem| if problem == Problem::Unknown { CHECKS_TO_CONFIRM_UNKNOWN } else { CHECKS_TO_CONFIRM };
        self.current.iter().copied().filter(move |problem| self.seen[problem].0 >= needed(*problem))
    }

    /// Whether a heartbeat may be sent.
    pub fn is_well(&self) -> bool {
        self.current.iter().all(|problem| *problem == Problem::Unknown) && self.confirmed().next().is_none()
    }

    /// Returns the message that is due, if any, and the record to keep once it is delivered. No message is due when one problem
    /// ends while others remain.
    pub fn decide(&self, sent: &Sent, now_ms: u64) -> (Option<Event>, Sent) {
        let quiet = CHECKS_TO_END << sent.recent.min(DOUBLINGS_MAX);
        let lasts = |problem: &Problem| self.clock - self.seen.get(problem).map_or(0, |(_, last)| *last) < quiet;
        let problems: BTreeSet<Problem> = sent.problems.iter().copied().filter(lasts).chain(self.confirmed()).collect();
        let is_new_day = now_ms.abs_diff(sent.last_ms) >= DAY_MS;
        let sequence = sent.sequence + 1;
        let event = if !problems.is_subset(&sent.problems) {
            Event::Problem
        } else if is_new_day && self.confirmed().next().is_some() {
            Event::Reminder
        } else if problems == sent.problems || (problems.is_empty() && !self.current.is_empty()) {
            return (None, sent.clone());
        } else if problems.is_empty() {
            Event::Recovery
        } else {
            return (None, Sent { sequence, problems, ..*sent });
        };
        (
            Some(event),
            Sent { sequence, problems, last_ms: now_ms, recent: if is_new_day { 1 } else { sent.recent + 1 }, ..*sent },
        )
    }
}

#[cfg(test)]
mod tests {
    use super::Event::{Recovery, Reminder};
    use super::*;

    const BAD: Problem = Problem::Level(SafetyLevel::Degraded);
    const DAY: usize = 8640;

    /// Runs the phases and returns their events. A phase is a number of checks, and the problems that each check finds.
    fn events(phases: &[(usize, &[Problem])]) -> Vec<Event> {
        let mut checks = Checks::default();
        let mut sent = Sent::default();
        let found = phases.iter().flat_map(|(count, problems)| std::iter::repeat_n(problems, *count));
        let check = |(number, problems): (u64, &&[Problem])| {
            checks.record(problems.iter().copied().collect());
            let (event, next) = checks.decide(&sent, DAY_MS + number * 10_000);
            sent = next;
            event
        };
        (0..).zip(found).filter_map(check).collect()
    }

    #[test]
    fn messages_follow_the_verdict() {
        let problem = Event::Problem;
        assert_eq!(events(&[(80, &[Problem::Unknown]), (DAY, &[]), (5, &[BAD]), (DAY, &[]), (5, &[BAD])]), []);
        assert_eq!(events(&[(90, &[Problem::Unknown])]), [problem]);
        assert_eq!(events(&[(2 * DAY + 9, &[BAD]), (6, &[])]), [problem, Reminder, Reminder, Recovery]);
        assert_eq!(events(&[(9, &[BAD]), (9, &[BAD, Problem::Full]), (99, &[BAD])]), [problem, problem]);
        assert_eq!(events(&[(9, &[BAD]), (80, &[Problem::Unknown]), (1, &[]), (9, &[BAD])]), [problem]);
        let [first, second] = ["first", "second"].map(|drive| [BAD, Problem::subject(drive)]);
        assert_eq!(events(&[(9, &first), (2, &[]), (9, &second)]), [problem, problem]);
    }

    #[test]
    fn flapping_fault_is_reported_without_a_flood() {
        for period in [1, 5, 10, 60, 360] {
            let count = events(&[(period, &[BAD][..]), (period, &[])].repeat(DAY / period / 2)).len();
            assert!((1..=7).contains(&count), "{count} messages with a period of {period}");
        }
    }
}
