//! Tests of the linearizability checker, including a comparison with brute force.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::*;

fn put(value: &str) -> Request {
    Request::Put(value.to_owned())
}

fn create(value: &str) -> Request {
    Request::Create(value.to_owned())
}

fn replace(expected: &str, new: &str) -> Request {
    Request::Replace { expected: expected.to_owned(), new: new.to_owned() }
}

fn found(value: &str) -> OpResult {
    OpResult::Found(Some(value.to_owned()))
}

const NOTHING: OpResult = OpResult::Found(None);

/// Builds a one-key history from operations with their invocation and response times.
fn history(events: &[(Request, u64, u64, OpResult)]) -> History {
    let event = |(request, invoked, completed, response): &(Request, u64, u64, OpResult)| Event {
        client: *invoked,
        key: "key".to_owned(),
        request: request.clone(),
        invoked: *invoked,
        completed: Some((*completed, response.clone())),
    };
    let times = events.iter().map(|event| event.2).max().unwrap_or(0);
    History(Mutex::new(Recorded { events: events.iter().map(event).collect(), ticks: times }))
}

#[test]
fn linearizable_histories_pass() {
    use OpResult::{ConditionFailed, Done, Rejected, Unknown};
    let good: &[&[_]] = &[
        &[],
        &[(put("a"), 0, 5, Done), (Request::Get, 6, 7, found("a"))],
        // A write takes effect between its invocation and its response.
        &[(put("a"), 0, 9, Done), (Request::Get, 2, 3, NOTHING), (Request::Get, 4, 5, found("a"))],
        // A write with an unknown outcome takes effect late.
        &[(put("a"), 0, 1, Unknown), (Request::Get, 50, 51, NOTHING), (Request::Get, 60, 61, found("a"))],
        // A write with an unknown outcome never takes effect.
        &[(put("a"), 0, 1, Unknown), (Request::Get, 50, 51, NOTHING)],
        &[(create("a"), 0, 9, Done), (create("b"), 1, 8, ConditionFailed)],
        &[(put("a"), 0, 1, Done), (replace("a", "b"), 2, 3, Unknown), (replace("a", "c"), 5, 6, ConditionFailed)],
        &[
            (put("a"), 0, 1, Done),
            (Request::Delete, 2, 9, Done),
            (Request::Get, 3, 4, found("a")),
            (Request::Get, 5, 6, NOTHING),
        ],
        &[
            (put("a"), 0, 1, Done),
            (Request::Delete, 2, 3, Unknown),
            (create("b"), 4, 5, Done),
            (Request::Get, 6, 7, found("b")),
        ],
        // A chain of unknown outcomes, each depending on the previous one.
        &[
            (put("a"), 0, 1, Unknown),
            (replace("b", "c"), 2, 3, Unknown),
            (replace("a", "b"), 4, 5, Unknown),
            (Request::Get, 6, 7, NOTHING),
            (Request::Get, 8, 9, found("c")),
        ],
        &[(create("a"), 0, 1, Rejected), (Request::Get, 2, 3, NOTHING)],
        &[(replace("a", "b"), 0, 1, ConditionFailed), (create("a"), 2, 3, Done), (replace("a", "b"), 4, 5, Done)],
    ];
    for events in good {
        history(events).check().unwrap();
    }
}

#[test]
fn non_linearizable_histories_fail() {
    use OpResult::{ConditionFailed, Done, Rejected, Unknown};
    let bad: &[&[_]] = &[
        // A lost write.
        &[(put("a"), 0, 5, Done), (Request::Get, 6, 7, NOTHING)],
        // A stale read after a fresh one.
        &[(put("a"), 0, 9, Done), (Request::Get, 2, 3, found("a")), (Request::Get, 4, 5, NOTHING)],
        // A write observed before its invocation.
        &[(Request::Get, 0, 4, found("a")), (put("a"), 5, 6, Unknown)],
        // Two conflicting conditional writes both succeed.
        &[(create("a"), 0, 9, Done), (create("b"), 1, 8, Done)],
        &[(put("a"), 0, 1, Done), (replace("a", "b"), 2, 8, Done), (replace("a", "c"), 3, 9, Done)],
        // Two concurrent creates of an absent key both fail.
        &[(create("a"), 0, 9, ConditionFailed), (create("b"), 1, 8, ConditionFailed)],
        // A value that was never written.
        &[(put("a"), 0, 1, Unknown), (put("b"), 2, 3, Done), (Request::Get, 4, 5, found("c"))],
        // One write takes effect twice.
        &[
            (create("a"), 0, 1, Unknown),
            (Request::Get, 2, 3, found("a")),
            (put("b"), 4, 5, Done),
            (Request::Get, 6, 7, found("b")),
            (Request::Get, 8, 9, found("a")),
        ],
        // A rejected write is visible.
        &[(put("a"), 0, 1, Rejected), (Request::Get, 2, 3, found("a"))],
        // A deleted object comes back.
        &[(put("a"), 0, 1, Done), (Request::Delete, 2, 3, Done), (Request::Get, 4, 5, found("a"))],
        // A condition fails without a concurrent write.
        &[(put("a"), 0, 1, Done), (replace("a", "b"), 2, 3, ConditionFailed)],
    ];
    for events in bad {
        let violation = history(events).check().unwrap_err();
        assert!(!violation.undecided);
        assert!(violation.to_string().starts_with("the history of key is not linearizable."), "{violation}");
    }
}

#[test]
fn violation_names_key_and_blocked_operations() {
    let history = History::new();
    let seen = |client, key, request, response| history.end(history.begin(client, key, request), response);
    seen(1, "good", put("a"), OpResult::Done);
    seen(1, "bad", put("b"), OpResult::Done);
    seen(2, "good", Request::Get, found("a"));
    history.begin(2, "bad", replace("a", "c"));
    seen(3, "bad", Request::Get, found("c"));
    let violation = history.check().unwrap_err();
    assert_eq!((violation.key.as_str(), history.len()), ("bad", 5));
    let report = violation.to_string();
    for part in ["1 of 3 operations", "client 1: put b -> done", "The value is then b,", "client 3: get -> c"] {
        assert!(report.contains(part), "{part}: {report}");
    }
}

#[test]
fn state_limit_reports_undecided() {
    let writes = (0..20).map(|n| (put(&format!("v{n}")), n, 100 + n, OpResult::Done));
    let events: Vec<_> = writes.chain([(Request::Get, 200, 201, NOTHING)]).collect();
    assert!(history(&events).check_within(1000).unwrap_err().undecided);
}

#[test]
fn long_history_with_unknown_outcomes_is_decided() {
    let mut random = StdRng::seed_from_u64(5);
    let history = run(&mut random, 1000, 8, 4);
    history.check_within(100_000).unwrap();
}

/// Generates a linearizable history from a register that applies each operation at a random time.
fn run(random: &mut StdRng, operations: usize, clients: u64, unknown_one_in: u32) -> History {
    struct Open {
        id: OperationId,
        request: Request,
        response: Option<OpResult>,
    }
    let (history, mut value, mut open) = (History::new(), None::<String>, BTreeMap::<u64, Open>::new());
    let mut lost: Vec<Request> = Vec::new();
    let mut begun = 0;
    while begun < operations || !open.is_empty() {
        if random.random_ratio(1, 6) && !lost.is_empty() {
            let late = lost.swap_remove(random.random_range(0..lost.len()));
            take_effect(&late, &mut value);
        }
        let client = random.random_range(0..clients);
        match open.get_mut(&client) {
            None if begun < operations => {
                begun += 1;
                let fresh = format!("v{begun}");
                let request = match random.random_range(0..5) {
                    0 => put(&fresh),
                    1 => create(&fresh),
                    2 => Request::Replace { expected: value.clone().unwrap_or_default(), new: fresh },
                    3 => Request::Delete,
                    _ => Request::Get,
                };
                let id = history.begin(client, "key", request.clone());
                open.insert(client, Open { id, request, response: None });
            }
            None => {}
            Some(known) if known.response.is_none() => {
                if random.random_ratio(1, unknown_one_in) {
                    let gone = open.remove(&client).unwrap();
                    lost.push(gone.request);
                } else {
                    known.response = Some(take_effect(&known.request, &mut value));
                }
            }
            Some(_) => {
                let done = open.remove(&client).unwrap();
                history.end(done.id, done.response.unwrap());
            }
        }
    }
    history
}

fn take_effect(request: &Request, value: &mut Option<String>) -> OpResult {
    match request {
        Request::Get => return OpResult::Found(value.clone()),
        Request::Put(new) => *value = Some(new.clone()),
        Request::Create(new) if value.is_none() => *value = Some(new.clone()),
        Request::Replace { expected, new } if value.as_ref() == Some(expected) => *value = Some(new.clone()),
        Request::Create(_) | Request::Replace { .. } => return OpResult::ConditionFailed,
        Request::Delete => *value = None,
    }
    OpResult::Done
}

#[test]
fn register_histories_pass() {
    for seed in 0..300 {
        let mut random = StdRng::seed_from_u64(seed);
        let history = run(&mut random, 40, 4, 5);
        history.check().unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
    }
}

/// Brute force: tries every order and every subset of the unknown outcomes.
fn has_order(steps: &[Step], placed: u32, value: u32) -> bool {
    let left = || (0..steps.len()).filter(|step| placed & (1 << step) == 0);
    if left().all(|step| steps[step].completed.is_none()) {
        return true;
    }
    let first_completion = left().filter_map(|step| steps[step].completed).min().unwrap_or(u64::MAX);
    left()
        .filter(|&step| steps[step].invoked < first_completion)
        .any(|step| steps[step].outcome.apply(value).is_some_and(|value| has_order(steps, placed | 1 << step, value)))
}

#[test]
fn search_agrees_with_brute_force() {
    let (mut good, mut bad) = (0, 0);
    for seed in 0..20_000 {
        let mut random = StdRng::seed_from_u64(seed);
        let length = random.random_range(1..8);
        let mut times: Vec<u64> = (0..2 * length).collect();
        let steps: Vec<Step> = (0..length)
            .map(|_| {
                let mut two = [0; 2].map(|_| times.swap_remove(random.random_range(0..times.len())));
                two.sort_unstable();
                let value = random.random_range(0..3);
                let needs = [None, Some(0), Some(1), Some(2)].choose(&mut random).copied().unwrap();
                let sets = Outcome::Sets { needs, value };
                let outcome = *[Outcome::Sees(value), Outcome::Misses(value), sets, sets].choose(&mut random).unwrap();
                let unknown = outcome == sets && random.random_ratio(1, 3);
                Step { invoked: two[0], completed: (!unknown).then_some(two[1]), outcome }
            })
            .collect();
        let found = search::linearize(&steps, 100_000);
        assert_eq!(found.is_ok(), has_order(&steps, 0, 0), "seed {seed}: {steps:?} {found:?}");
        *if found.is_ok() { &mut good } else { &mut bad } += 1;
    }
    assert!(good > 1000 && bad > 1000, "{good} with an order, {bad} without");
}
