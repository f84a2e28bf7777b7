//! Decides when a message is due. Pure. Durations are counted in checks, of which there are normally six in a minute.

use std::collections::{BTreeMap, BTreeSet};

use cairn_admin_api::api::problem::{Problem, ProblemKind};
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

/// What identifies a problem from one check to the next. Nodes of release 0.3.0 exchange these too, so no variant may be added.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Symptom {
    /// There is no verdict, usually for lack of a quorum.
    Unavailable,
    Unknown,
    /// The level is this one or worse.
    Level(SafetyLevel),
    /// Only release 0.3.0 records this and the next.
    Full,
    Lapse(Protection),
    /// A hash of the name and the subject of a problem, so that the failure of a second one is a new problem.
    Subject([u8; 8]),
}

impl Symptom {
    pub fn subject(name: &str) -> Self {
        Self::Subject(*blake3::hash(name.as_bytes()).as_bytes().first_chunk().expect("a hash has 32 bytes"))
    }
}

/// The symptoms of a status with this level, and with these problems that need attention.
pub fn symptoms(level: SafetyLevel, problems: &[Problem]) -> BTreeSet<Symptom> {
    let mut symptoms = BTreeSet::new();
    if level == SafetyLevel::Unknown {
        symptoms.insert(Symptom::Unknown);
    }
    for reached in SafetyLevel::ALL.into_iter().filter(|it| (SafetyLevel::Degraded..=level).contains(it)) {
        symptoms.insert(Symptom::Level(reached));
    }
    for problem in problems {
        let subject = problem.subject.as_ref().map_or("", |subject| &subject.id);
        if !problem.is_about_redundancy() {
            symptoms.insert(Symptom::subject(&format!("{} {} {subject}", problem.name, problem.severity)));
        } else if !subject.is_empty() || problem.is(ProblemKind::WritesStopped) {
            // The level stands for the severity, and for the problems without a subject. Those follow one another while data is
            // repaired, which is no reason for a message.
            symptoms.insert(Symptom::subject(&format!("{} {subject}", problem.name)));
        }
    }
    symptoms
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
    problems: BTreeSet<Symptom>,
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
    current: BTreeSet<Symptom>,
    /// The number of checks that had a verdict. Only those show that a problem is absent.
    clock: u32,
    /// How often each problem was seen, and the value of `clock` at the last time.
    seen: BTreeMap<Symptom, (u32, u32)>,
}

impl Checks {
    pub fn record(&mut self, problems: BTreeSet<Symptom>) {
        self.clock += u32::from(!problems.contains(&Symptom::Unknown) && !problems.contains(&Symptom::Unavailable));
        for problem in &problems {
            let (count, last) = self.seen.entry(*problem).or_default();
            *count = if self.clock - *last > CHECKS_TO_FORGET { 1 } else { *count + 1 };
            *last = self.clock;
        }
        self.current = problems;
    }

    fn confirmed(&self) -> impl Iterator<Item = Symptom> {
        let needed = |problem| if problem == Symptom::Unknown { CHECKS_TO_CONFIRM_UNKNOWN } else { CHECKS_TO_CONFIRM };
        self.current.iter().copied().filter(move |problem| self.seen[problem].0 >= needed(*problem))
    }

    /// Whether a heartbeat may be sent.
    pub fn is_well(&self) -> bool {
        self.current.iter().all(|problem| *problem == Symptom::Unknown) && self.confirmed().next().is_none()
    }

    /// Returns the message that is due, if any, and the record to keep once it is delivered. No message is due when one problem
    /// ends while others remain.
    pub fn decide(&self, sent: &Sent, now_ms: u64) -> (Option<Event>, Sent) {
        let quiet = CHECKS_TO_END << sent.recent.min(DOUBLINGS_MAX);
        let lasts = |problem: &Symptom| self.clock - self.seen.get(problem).map_or(0, |(_, last)| *last) < quiet;
        let mut problems: BTreeSet<Symptom> =
            sent.problems.iter().copied().filter(lasts).chain(self.confirmed()).collect();
        let is_new_day = now_ms.abs_diff(sent.last_ms) >= DAY_MS;
        let sequence = sent.sequence + 1;
        let event = if !problems.is_subset(&sent.problems) {
            // The message also describes what has appeared since the confirmed problem, so that needs no message of its own.
            problems.extend(&self.current);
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

    const BAD: Symptom = Symptom::Level(SafetyLevel::Degraded);
    const DAY: usize = 8640;

    /// Runs the phases and returns their events. A phase is a number of checks, and the problems that each check finds.
    fn events(phases: &[(usize, &[Symptom])]) -> Vec<Event> {
        let mut checks = Checks::default();
        let mut sent = Sent::default();
        let found = phases.iter().flat_map(|(count, problems)| std::iter::repeat_n(problems, *count));
        let check = |(number, problems): (u64, &&[Symptom])| {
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
        assert_eq!(events(&[(80, &[Symptom::Unknown]), (DAY, &[]), (5, &[BAD]), (DAY, &[]), (5, &[BAD])]), []);
        assert_eq!(events(&[(90, &[Symptom::Unknown])]), [problem]);
        assert_eq!(events(&[(2 * DAY + 9, &[BAD]), (6, &[])]), [problem, Reminder, Reminder, Recovery]);
        assert_eq!(events(&[(9, &[BAD]), (9, &[BAD, Symptom::Full]), (99, &[BAD])]), [problem, problem]);
        assert_eq!(events(&[(9, &[BAD]), (80, &[Symptom::Unknown]), (1, &[]), (9, &[BAD])]), [problem]);
        let [first, second] = ["first", "second"].map(|drive| [BAD, Symptom::subject(drive)]);
        assert_eq!(events(&[(9, &first), (2, &[]), (9, &second)]), [problem, problem]);
    }

    #[test]
    fn problem_that_a_message_has_described_is_not_sent_again() {
        assert_eq!(events(&[(2, &[BAD]), (99, &[BAD, Symptom::subject("drive")])]), [Event::Problem]);
    }

    #[test]
    fn flapping_fault_is_reported_without_a_flood() {
        for period in [1, 5, 10, 60, 360] {
            let count = events(&[(period, &[BAD][..]), (period, &[])].repeat(DAY / period / 2)).len();
            assert!((1..=7).contains(&count), "{count} messages with a period of {period}");
        }
    }
}
