//! A linearizability checker for one register.
//!
//! Each operation must take effect at one instant between its call and its response. An operation without a response
//! may take effect at any time after its call, or never.

use std::collections::HashSet;

use tokio::time::Instant;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Request {
    Read,
    Write(u64),
    /// Compare-and-swap: the expected value and the new value.
    Swap(Option<u64>, u64),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Response {
    Done,
    /// The compare-and-swap found another value.
    Mismatch,
    Value(Option<u64>),
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Event {
    pub(super) request: Request,
    pub(super) called: Instant,
    /// `None` if the outcome is unknown.
    pub(super) completed: Option<(Instant, Response)>,
}

impl Event {
    /// The register's value after this event, or `None` if the event is impossible from `value`.
    fn step(&self, value: Option<u64>) -> Option<Option<u64>> {
        let response = self.completed.map(|(_, response)| response);
        match (self.request, response) {
            (Request::Read, Some(Response::Value(seen))) => (seen == value).then_some(value),
            (Request::Write(new), Some(Response::Done) | None) => Some(Some(new)),
            (Request::Swap(old, new), Some(Response::Done) | None) => (value == old).then_some(Some(new)),
            (Request::Swap(old, _), Some(Response::Mismatch)) => (value != old).then_some(value),
            // A read without a response constrains nothing.
            (Request::Read, None) => None,
            (request, response) => panic!("{request:?} cannot have the response {response:?}"),
        }
    }
}

/// Whether the history of an initially empty register is linearizable.
pub(super) fn is_linearizable(events: &[Event]) -> bool {
    let mut events: Vec<_> =
        events.iter().filter(|event| event.request != Request::Read || event.completed.is_some()).collect();
    events.sort_by_key(|event| event.called);
    let wanted = events.iter().filter(|event| event.completed.is_some()).count();
    let words = events.len().div_ceil(64);
    let is_set = |done: &[u64], n: usize| done[n / 64] & (1 << (n % 64)) != 0;
    let mut seen = HashSet::new();
    let mut open = vec![(vec![0_u64; words], None::<u64>, 0_usize)];
    while let Some((done, value, linearized)) = open.pop() {
        if linearized == wanted {
            return true;
        }
        if !seen.insert((done.clone(), value)) {
            continue;
        }
        let left = || events.iter().enumerate().filter(|(n, _)| !is_set(&done, *n));
        // An event called after the earliest remaining response cannot come next.
        let first_response =
            left().filter_map(|(_, event)| Some(event.completed?.0)).min().expect("a completed event remains");
        let next = left().filter(|(_, event)| event.called <= first_response);
        let mut steps: Vec<_> = next.filter_map(|(n, event)| Some((n, event, event.step(value)?))).collect();
        // Sort so that the search, which pops from a stack, first tries the completed event with the earliest response.
        steps.sort_by_key(|(_, event, _)| {
            std::cmp::Reverse(event.completed.map_or((1, event.called), |(at, _)| (0, at)))
        });
        for (n, event, value) in steps {
            let mut done = done.clone();
            done[n / 64] |= 1 << (n % 64);
            open.push((done, value, linearized + usize::from(event.completed.is_some())));
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// The request, its call time in milliseconds, and the time and value of the response.
    type Line = (Request, u64, Option<(u64, Response)>);

    fn history(events: &[Line]) -> Vec<Event> {
        let zero = Instant::now();
        let at = |ms| zero + Duration::from_millis(ms);
        let event = |&(request, called, completed): &Line| Event {
            request,
            called: at(called),
            completed: completed.map(|(time, response)| (at(time), response)),
        };
        events.iter().map(event).collect()
    }

    #[test]
    fn checker_accepts_only_linearizable_histories() {
        use Request::{Read, Swap, Write};
        use Response::{Done, Mismatch, Value};
        let good: &[&[_]] = &[
            &[(Write(1), 0, Some((5, Done))), (Read, 6, Some((7, Value(Some(1)))))],
            &[(Write(1), 0, Some((9, Done))), (Read, 2, Some((3, Value(None)))), (Read, 4, Some((5, Value(Some(1)))))],
            &[(Write(1), 0, None), (Read, 50, Some((51, Value(None)))), (Read, 60, Some((61, Value(Some(1)))))],
            &[(Swap(None, 1), 0, Some((9, Done))), (Swap(None, 2), 0, Some((9, Mismatch)))],
            &[(Write(1), 0, Some((1, Done))), (Swap(Some(1), 2), 2, None), (Swap(Some(1), 3), 5, Some((6, Mismatch)))],
        ];
        for events in good {
            assert!(is_linearizable(&history(events)), "{events:?}");
        }
        let bad: &[&[_]] = &[
            &[(Write(1), 0, Some((5, Done))), (Read, 6, Some((7, Value(None))))],
            &[(Write(1), 0, Some((9, Done))), (Read, 2, Some((3, Value(Some(1))))), (Read, 4, Some((5, Value(None))))],
            &[(Write(1), 5, None), (Read, 0, Some((4, Value(Some(1)))))],
            &[(Swap(None, 1), 0, Some((9, Done))), (Swap(None, 2), 0, Some((9, Done)))],
            &[(Write(1), 0, None), (Write(2), 1, Some((2, Done))), (Read, 3, Some((4, Value(Some(3)))))],
            // The value 1 reappears after the write of 2, which would require the swap to take effect twice.
            &[
                (Swap(None, 1), 0, None),
                (Read, 1, Some((2, Value(Some(1))))),
                (Write(2), 3, Some((4, Done))),
                (Read, 5, Some((6, Value(Some(1))))),
            ],
        ];
        for events in bad {
            assert!(!is_linearizable(&history(events)), "{events:?}");
        }
    }
}
