//! The states that a bucket can be in, given all responses so far (invariant 3).
//!
//! Requests come in rounds, and those of one round are concurrent. The checker tries every order of them and of the earlier requests
//! whose outcome is still unknown, with the steps of background jobs in between. It keeps the states in which
//! the model gives the responses that were received.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use super::reference::{Code, Prepared, State, Version};
use super::request::{Condition, Fields, Key, Outcome, Reply, Request};

/// Limit on the states that the checker visits in one search. `UNDECIDED_MAX` keeps the real number far lower.
const SEARCH_MAX: usize = 500_000;

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Possibility {
    state: State,
    /// The requests that have not taken effect yet, by id, each with the data that it may already have read.
    open: BTreeMap<usize, BTreeSet<Prepared>>,
}

#[derive(Debug)]
pub struct Checker {
    possibilities: BTreeSet<Possibility>,
    requests: Vec<(Request, Outcome)>,
}

impl Checker {
    /// Creates a checker for a bucket that does not exist yet.
    pub fn new() -> Self {
        Self::from_states(vec![State::default()])
    }

    pub fn from_states(states: Vec<State>) -> Self {
        let possibilities = states.into_iter().map(|state| Possibility { state, open: BTreeMap::new() }).collect();
        Self { possibilities, requests: Vec::new() }
    }

    /// The states that the bucket can reach without a further request.
    pub fn reachable_states(&self) -> BTreeSet<State> {
        let mut seen = self.possibilities.clone();
        let mut queue = Vec::from_iter(seen.clone());
        while let Some(next) = queue.pop() {
            queue.extend(self.successors(&next, &mut BTreeSet::new()).into_iter().filter(|it| seen.insert(it.clone())));
        }
        seen.into_iter().map(|it| it.state).collect()
    }

    /// The reads that would tell the possible states apart, or show unknown version ids.
    pub fn useful_reads(&self) -> Vec<Request> {
        let first = self.state();
        let any = |holds: &dyn Fn(&State) -> bool| self.possibilities.iter().any(|it| holds(&it.state));
        let lacks_id = |versions: &[(Key, Version)]| versions.iter().any(|(_, version)| version.id.is_none());
        let mut reads = Vec::from_iter(any(&|it| !it.rewinding.is_empty()).then_some(Request::PollRewind));
        reads.extend((self.is_ambiguous() || lacks_id(&first.versions)).then_some(Request::ListVersions));
        for (number, versions) in &first.snapshots {
            if lacks_id(versions) || any(&|it| it.snapshots.get(number) != Some(versions)) {
                reads.push(Request::At(*number, Box::new(Request::ListVersions)));
            }
        }
        reads
    }

    /// One of the possible states.
    pub fn state(&self) -> &State {
        &self.possibilities.first().unwrap().state
    }

    /// Whether the state is known, and changes only by a further request.
    pub fn is_settled(&self) -> bool {
        self.undecided() == 0 && !self.is_ambiguous() && self.state().background_steps().is_empty()
    }

    pub fn is_ambiguous(&self) -> bool {
        self.possibilities.iter().any(|it| it.state != *self.state())
    }

    /// The number of requests that may still take effect. A rewind has several steps, and counts twice.
    pub fn undecided(&self) -> usize {
        let weight = |id: &usize| if matches!(self.requests[*id].0, Request::Rewind(_)) { 2 } else { 1 };
        self.possibilities.iter().map(|it| it.open.keys().map(weight).sum::<usize>()).max().unwrap()
    }

    pub fn possibilities(&self) -> usize {
        self.possibilities.len()
    }

    pub fn import(&mut self, source: &State) {
        let mut all = Vec::from_iter(std::mem::take(&mut self.possibilities));
        all.iter_mut().for_each(|it| it.state.import(source));
        self.possibilities.extend(all);
    }

    /// Keeps the possible states that can explain a round of responses. Fails with an explanation if none is left.
    pub fn round(&mut self, round: Vec<(Request, Outcome)>) -> Result<(), String> {
        let first = self.requests.len();
        self.requests.extend(round.into_iter().filter(|(request, outcome)| match outcome {
            Outcome::Replied(_) => true,
            Outcome::Refused => false,
            Outcome::Optional | Outcome::Unknown => !request.is_read(),
        }));
        let is_replied = |id: &usize| matches!(self.requests[*id].1, Outcome::Replied(_));
        let all_replied = (first..self.requests.len()).all(|id| is_replied(&id));
        let mut queue: Vec<_> = self.possibilities.iter().cloned().collect();
        queue.iter_mut().for_each(|it| it.open.extend((first..self.requests.len()).map(|id| (id, BTreeSet::new()))));
        let (mut seen, mut survivors, mut mismatches) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        while let Some(mut next) = queue.pop() {
            // Only this round's requests may read the state. A request from an earlier round may still take effect, but has
            // finished reading.
            for (id, prepared) in next.open.range_mut(first..) {
                prepared.extend(next.state.prepare(&self.requests[*id].0));
            }
            if !seen.insert(next.clone()) {
                continue;
            }
            assert!(seen.len() < SEARCH_MAX, "the model has too many possible states");
            let is_complete = !next.open.keys().any(is_replied);
            if !(is_complete && all_replied) {
                queue.extend(self.successors(&next, &mut mismatches));
            }
            if is_complete {
                next.open.retain(|id, _| matches!(self.requests[*id].1, Outcome::Unknown));
                survivors.insert(next);
            }
        }
        if survivors.is_empty() {
            return Err(self.explain(first, &mismatches));
        }
        self.possibilities = survivors;
        Ok(())
    }

    fn successors(&self, from: &Possibility, mismatches: &mut BTreeSet<(usize, String)>) -> Vec<Possibility> {
        let mut successors = Vec::new();
        for (id, prepared) in from.open.iter().rev().flat_map(|(id, all)| all.iter().map(move |it| (*id, it))) {
            let (request, outcome) = &self.requests[id];
            let reply = if let Outcome::Replied(reply) = outcome { Some(reply) } else { None };
            let mut next = from.clone();
            next.open.remove(&id);
            let expected = next.state.apply(request, prepared, reply.map_or(&[], |reply| &reply.ids));
            if expected.is_err() {
                next.state = from.state.clone();
            }
            let is_unchanged = next.state == from.state;
            match reply {
                Some(reply) if !agrees(request, &expected, reply) => {
                    mismatches.insert((id, format!("{expected:?}")));
                }
                // A read or a failed request changes nothing wherever it is placed, so no other order needs to be tried.
                Some(_) if is_unchanged && (request.is_read() || expected.is_err()) => return vec![next],
                None if is_unchanged => {}
                _ => successors.push(next),
            }
        }
        let steps = from.state.background_steps().into_iter();
        successors.extend(steps.map(|state| Possibility { state, open: from.open.clone() }));
        successors
    }

    fn explain(&self, first: usize, mismatches: &BTreeSet<(usize, String)>) -> String {
        let mut text = String::new();
        for (id, request) in self.requests.iter().enumerate().skip(first) {
            writeln!(text, "{request:?}").unwrap();
            for (_, expected) in mismatches.iter().filter(|(it, _)| *it == id).take(6) {
                writeln!(text, "    the model allows {expected}").unwrap();
            }
        }
        format!("{text}one of {} states before: {:?}", self.possibilities.len(), self.possibilities.first().unwrap())
    }
}

fn agrees(request: &Request, expected: &Result<Fields, Code>, reply: &Reply) -> bool {
    use Request::{Complete, Delete, Write};
    let request = if let Request::At(_, inner) = request { &**inner } else { request };
    match (expected, reply.error.as_deref()) {
        (Ok(fields), None) => fields.iter().all(|(name, value)| {
            reply.unchecked_field == Some(*name) || reply.fields.get(name).map_or("", |it| it) == value
        }),
        // If the object is missing, `If-Match` fails with `NoSuchKey` instead of `PreconditionFailed`.
        (Err("PreconditionFailed"), Some("NoSuchKey")) => matches!(
            request,
            Write { condition: Condition::Etag(_), .. }
                | Delete { condition: Condition::Etag(_), .. }
                | Complete(.., Condition::Etag(_))
        ),
        // These requests can succeed on a deleted bucket, because its history remains.
        (Err("NoSuchBucket"), None) => matches!(request, Request::PollRewind | Request::DeleteSnapshot(_)),
        (Err(code), Some(error)) => *code == error,
        _ => false,
    }
}

#[test]
fn unknown_write_takes_effect_at_most_once() {
    let configure = |value: &str| Request::Configure("cors", Some(value.into()));
    let replied = |fields| Outcome::Replied(Reply { fields, ..Reply::default() });
    let read = |value: &str| vec![(Request::GetConfig("cors"), replied([("contents", value.into())].into()))];
    let mut checker = Checker::new();
    checker.round(vec![(Request::CreateBucket { lock: false }, replied(Fields::new()))]).unwrap();
    checker.round(vec![(configure("late"), Outcome::Unknown), (configure("refused"), Outcome::Refused)]).unwrap();
    for may_see_late_write in [true, false] {
        checker.round(vec![(configure("acknowledged"), replied(Fields::new()))]).unwrap();
        checker.round(read("acknowledged")).unwrap();
        assert_eq!(checker.round(read("late")).is_ok(), may_see_late_write);
    }
    assert!(checker.round(read("refused")).is_err());
}
