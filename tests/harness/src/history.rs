//! Records client operations and checks them for linearizability, key by key.
//!
//! A counter orders invocations and responses; no clock is involved. An operation precedes another if its response was
//! recorded before the other was invoked. An operation without a response, or with [`OpResult::Unknown`], may take
//! effect at any time after its invocation, or never.
//!
//! A listing is recorded as a [`Request::Get`] of each key it covers. The algorithm is in `search`.

mod search;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use cairn_core::lock::{Mutex, MutexGuard};
use search::{Outcome, Step};

/// Limit on the states visited per key. A thousand operations by ten clients need a few thousand.
const STATES_MAX: usize = 2_000_000;

/// How many of the last steps of the longest linearization a violation report shows.
const REPORT_STEPS: usize = 16;

/// A client request. Values are identified by ETag, or by any other name that equal contents share.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    Get,
    Put(String),
    /// A write with `If-None-Match: *`.
    Create(String),
    /// A write with `If-Match`.
    Replace {
        expected: String,
        new: String,
    },
    Delete,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OpResult {
    Done,
    /// The condition failed: 412, or 404 for `If-Match`.
    ConditionFailed,
    Found(Option<String>),
    Rejected,
    /// A timeout, a lost connection or a 5xx. The operation may still take effect.
    Unknown,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct OperationId(usize);

#[derive(Debug, Clone)]
struct Event {
    client: u64,
    key: String,
    request: Request,
    invoked: u64,
    completed: Option<(u64, OpResult)>,
}

#[derive(Debug, Default)]
pub struct History(Mutex<Recorded>);

#[derive(Debug, Default)]
struct Recorded {
    events: Vec<Event>,
    ticks: u64,
}

impl Recorded {
    fn tick(&mut self) -> u64 {
        self.ticks += 1;
        self.ticks
    }
}

impl History {
    pub fn new() -> Self {
        Self::default()
    }

    fn recorded(&self) -> MutexGuard<'_, Recorded> {
        self.0.lock()
    }

    /// Records an invocation. A client may have several operations in flight.
    pub fn begin(&self, client: u64, key: &str, request: Request) -> OperationId {
        let mut recorded = self.recorded();
        let invoked = recorded.tick();
        recorded.events.push(Event { client, key: key.to_owned(), request, invoked, completed: None });
        OperationId(recorded.events.len() - 1)
    }

    /// Records a response. An operation without one may have taken effect.
    pub fn end(&self, operation: OperationId, response: OpResult) {
        let mut recorded = self.recorded();
        let tick = recorded.tick();
        let event = &mut recorded.events[operation.0];
        assert!(event.completed.is_none(), "duplicate response: {event:?}");
        assert!(event.is_valid_result(&response), "{:?} cannot return {response:?}", event.request);
        event.completed = Some((tick, response));
    }

    pub fn len(&self) -> usize {
        self.recorded().events.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn keys(&self) -> BTreeSet<String> {
        self.recorded().events.iter().map(|event| event.key.clone()).collect()
    }

    /// Searches for a linearization of each key's operations.
    pub fn check(&self) -> Result<(), Violation> {
        self.check_within(STATES_MAX)
    }

    fn check_within(&self, states_max: usize) -> Result<(), Violation> {
        let recorded = self.recorded();
        let mut keys: BTreeMap<&str, Vec<&Event>> = BTreeMap::new();
        for event in &recorded.events {
            keys.entry(&event.key).or_default().push(event);
        }
        keys.into_iter().try_for_each(|(key, events)| check_key(key, &events, states_max))
    }
}

impl Event {
    fn is_valid_result(&self, response: &OpResult) -> bool {
        match response {
            OpResult::Done => self.request != Request::Get,
            OpResult::ConditionFailed => matches!(self.request, Request::Create(_) | Request::Replace { .. }),
            OpResult::Found(_) => self.request == Request::Get,
            OpResult::Rejected | OpResult::Unknown => true,
        }
    }

    /// Converts the event for the search. `None` if it neither observed nor could have changed the value.
    fn step<'a>(&'a self, names: &mut Interner<'a>) -> Option<Step> {
        let (needs, value) = match &self.request {
            Request::Get => (None, None),
            Request::Put(new) => (None, Some(new)),
            Request::Create(new) => (Some(None), Some(new)),
            Request::Replace { expected, new } => (Some(Some(expected)), Some(new)),
            Request::Delete => (None, None),
        };
        let (needs, value) = (needs.map(|needs| names.number(needs)), names.number(value));
        let sets = Outcome::Sets { needs, value };
        let (completed, outcome) = match &self.completed {
            Some((_, OpResult::Rejected)) => return None,
            None | Some((_, OpResult::Unknown)) if self.request == Request::Get => return None,
            None | Some((_, OpResult::Unknown)) => (None, sets),
            Some((at, OpResult::Done)) => (Some(*at), sets),
            Some((at, OpResult::Found(found))) => (Some(*at), Outcome::Sees(names.number(found.as_ref()))),
            Some((at, OpResult::ConditionFailed)) => {
                (Some(*at), Outcome::Misses(needs.expect("only conditional writes fail a condition")))
            }
        };
        Some(Step { invoked: self.invoked, completed, outcome })
    }
}

/// Interns values as integers for the search. 0 means absent.
#[derive(Debug, Default)]
struct Interner<'a>(BTreeMap<&'a str, u32>);

impl<'a> Interner<'a> {
    fn number(&mut self, name: Option<&'a String>) -> u32 {
        let Some(name) = name else { return search::NOTHING };
        let next = self.0.len() as u32 + 1;
        *self.0.entry(name).or_insert(next)
    }

    fn name(&self, number: u32) -> Option<&'a str> {
        self.0.iter().find(|(_, known)| **known == number).map(|(name, _)| *name)
    }
}

fn check_key(key: &str, events: &[&Event], states_max: usize) -> Result<(), Violation> {
    let mut names = Interner::default();
    let (kept, steps): (Vec<&Event>, Vec<Step>) =
        events.iter().filter_map(|event| Some((*event, event.step(&mut names)?))).unzip();
    let Err(stuck) = search::linearize(&steps, states_max) else { return Ok(()) };
    let describe = |&number: &usize| kept[number].to_string();
    let from = stuck.order.len().saturating_sub(REPORT_STEPS);
    Err(Violation {
        key: key.to_owned(),
        undecided: stuck.undecided,
        operations: kept.len(),
        linearized: stuck.order.len(),
        order: stuck.order[from..].iter().map(describe).collect(),
        value: names.name(stuck.value).map(str::to_owned),
        next: stuck.next.iter().map(describe).collect(),
    })
}

/// A history for which no linearization was found.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub struct Violation {
    pub key: String,
    /// The search hit its state limit, so a linearization may still exist.
    pub undecided: bool,
    operations: usize,
    linearized: usize,
    order: Vec<String>,
    value: Option<String>,
    next: Vec<String>,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { key, operations, linearized, .. } = self;
        if self.undecided {
            writeln!(f, "linearizability of {key} is undecided: too many operations overlap.")?;
        } else {
            writeln!(f, "the history of {key} is not linearizable.")?;
        }
        writeln!(f, "The longest linearization has {linearized} of {operations} operations, and ends with")?;
        self.order.iter().try_for_each(|line| writeln!(f, "    {line}"))?;
        writeln!(f, "The value is then {}, and one of these must come next:", display_value(self.value.as_deref()))?;
        self.next.iter().try_for_each(|line| writeln!(f, "    {line}"))
    }
}

fn display_value(value: Option<&str>) -> &str {
    value.unwrap_or("nothing")
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>6}..", self.invoked)?;
        match &self.completed {
            Some((at, _)) => write!(f, "{at:<6}")?,
            None => f.write_str("?     ")?,
        }
        write!(f, " client {}: ", self.client)?;
        match &self.request {
            Request::Get => f.write_str("get")?,
            Request::Put(new) => write!(f, "put {new}")?,
            Request::Create(new) => write!(f, "put {new} if absent")?,
            Request::Replace { expected, new } => write!(f, "put {new} if {expected}")?,
            Request::Delete => f.write_str("delete")?,
        }
        match self.completed.as_ref().map(|(_, response)| response) {
            Some(OpResult::Done) => f.write_str(" -> done"),
            Some(OpResult::ConditionFailed) => f.write_str(" -> condition failed"),
            Some(OpResult::Found(found)) => write!(f, " -> {}", display_value(found.as_deref())),
            Some(OpResult::Rejected) => f.write_str(" -> refused"),
            Some(OpResult::Unknown) | None => f.write_str(" -> unknown"),
        }
    }
}

#[cfg(test)]
mod tests;
