//! Random callers, policies, ACLs and requests, compared with an independent reference evaluator. See docs/testing.md.

mod admin;
mod aliases;
mod federation;
mod generate;
mod migration;
mod node;
mod reference;
mod run;
mod wire;
mod world;

use std::cell::Cell;
use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use cairn_core::Entropy as _;
use cairn_core::entropy::SystemEntropy;
use tokio::sync::watch;

use self::generate::{CHANGES, OTHERS};
use self::reference::Truth;
use self::run::{Findings, Result, Run, results};
use self::world::{Request, World};

const ROUNDS: usize = 8;

/// The operations of one round. A name is repeated if it stands for many operations, or creates state that other operations need.
fn round() -> impl Iterator<Item = &'static str> {
    let repeated =
        "Configuration Configuration CreateMultipartUpload CreateMultipartUpload AssumeRole AssumeRole PutObject
        AssumeRoleWithWebIdentity AdminCluster AdminIdentity AdminIdentity AdminHistory AdminHistory";
    [repeated, OTHERS, CHANGES].into_iter().flat_map(str::split_whitespace)
}

fn after(world: &World, change: &Request) -> World {
    let mut world = world.clone();
    world.apply(change);
    world
}

/// Returns `request` without its copy source. The source is authorized earlier, when it is read; the rest of the request must
/// still be allowed when it commits.
fn without_source(world: &World, request: &Request) -> Request {
    let members = request.members.iter().map(|member| without_source(world, member)).collect();
    Request { source: None, tags: Some(world.written_tags(request)), members, ..request.clone() }
}

impl Run {
    /// A random request, preferably one for which the reference's decision is `wanted`.
    fn random_request(&self, operation: &'static str, direct: bool, wanted: Truth) -> Option<Request> {
        let (random, world) = (&self.generator, &self.world);
        let mut candidates = (0..24).filter_map(|_| {
            let base = Request { direct, ..random.base(world) };
            random.request(world, operation, &base, None)
        });
        let first = candidates.next()?;
        candidates.find(|request| world.authorizes(request) == wanted).or(Some(first))
    }

    /// Finds a change that may affect `request`, and after which the state satisfies `property`.
    fn find_change(&self, request: &Request, property: impl Fn(&World) -> bool) -> Option<Request> {
        // Skip a change that sets the same attribute of an identity as `request`: if the two raced, the test could not tell which
        // came last.
        let subject =
            |it: &Request| reference::action(it).starts_with("iam:").then(|| it.operation.replace("Delete", "Update"));
        let changes = (0..24).filter_map(|_| self.generator.change(&self.world, request));
        changes
            .filter(|change| subject(change).is_none() || subject(change) != subject(request))
            .find(|change| self.world.allows(change) == Truth::Yes && property(&after(&self.world, change)))
    }

    /// A change that reverses the decision on `request`.
    fn reversal(&self, request: &Request) -> Option<Request> {
        let opposite = !self.world.allows(request);
        self.find_change(request, |world| world.allows(request) == opposite)
    }

    /// Picks a request, and often first makes a change that reverses whether it is allowed. Prefers allowed requests, which are
    /// harder to find.
    async fn prepared_request(&mut self, operation: &'static str, findings: &mut Findings) -> Option<Request> {
        let wanted = Truth::from(!self.generator.one_in(3));
        let initial = if self.generator.one_in(2) { wanted } else { !wanted };
        let request = self.random_request(operation, false, initial)?;
        if self.world.authorizes(&request) != wanted {
            let Some(change) = self.reversal(&request) else {
                return self.random_request(operation, false, wanted).or(Some(request));
            };
            self.step(&change, findings).await;
        }
        Some(request)
    }

    async fn sequential_round(&mut self, findings: &mut Findings) {
        for operation in round() {
            if let Some(request) = self.prepared_request(operation, findings).await {
                self.step(&request, findings).await;
            }
        }
    }

    async fn concurrent_round(&mut self, findings: &mut Findings) {
        for operation in round() {
            let Some(request) = self.random_request(operation, true, self.generator.one_in(2).into()) else { continue };
            let Some(reversal) = self.reversal(&request) else { continue };
            // If the request is denied now, look for a decoy: an earlier change that keeps it denied even after the reversal.
            // Only a server that mixes the states before and after these changes would then allow the request.
            let is_denied = |world: &World| world.allows(&request) == Truth::No;
            let decoy = is_denied(&self.world)
                .then(|| self.find_change(&request, |it| is_denied(it) && is_denied(&after(it, &reversal))));
            self.race(&request, &Vec::from_iter(decoy.flatten().into_iter().chain([reversal])), findings).await;
        }
    }

    /// Sends a request while `changes` are made one after the other.
    async fn race(&mut self, request: &Request, changes: &[Request], findings: &mut Findings) {
        let random = &self.generator;
        let wait = async |turns| {
            for _ in 0..turns {
                tokio::task::yield_now().await;
            }
        };
        let delay = random.below(3) * random.below(8);
        let [request_delay, change_delay] = if random.one_in(2) { [delay, 0] } else { [0, delay] };
        let (finished, mut progress) = watch::channel(0);
        let (started, unapplied_after) = (Cell::new(0), Cell::new(0));
        let changing = async {
            let mut states = vec![self.world.clone()];
            wait(change_delay).await;
            for change in changes {
                started.set(states.len());
                let is_served = self.send(change, async {}).await.status.is_success();
                let last = states.last().unwrap();
                states.push(if is_served { after(last, change) } else { last.clone() });
                if self.is_in_state(states.last().unwrap()) {
                    unapplied_after.set(states.len() - 1);
                }
                finished.send_replace(states.len() - 1);
            }
            states
        };
        // `oldest` is the index of the oldest state by which the server may authorize the request. It advances when the body
        // ends, because a write must still be authorized then.
        let oldest = Arc::new(AtomicUsize::new(0));
        let (body_waits_for, at_end_of_body) = (random.below(changes.len() + 1), Arc::clone(&oldest));
        let pause = async move {
            at_end_of_body
                .store(*progress.wait_for(|count| *count >= body_waits_for).await.unwrap(), Ordering::Relaxed);
        };
        let requesting = async {
            wait(request_delay).await;
            oldest.store(*finished.borrow(), Ordering::Relaxed);
            let first = oldest.load(Ordering::Relaxed);
            (self.send(request, pause).await, first, started.get())
        };
        let (states, (response, mut first, last)) = futures::join!(changing, requesting);
        let served = Vec::from_iter(results(request, &response).into_iter().filter(|it| it.1 == Result::Served));
        if !served.is_empty() {
            first = oldest.load(Ordering::Relaxed);
        }
        // If the request had no effect yet after some change, but has one now, it was applied after that change.
        let has_effect = !self.is_in_state(states.last().unwrap());
        let (applied, write) = (first.max(unapplied_after.get()), without_source(&states[first], request));
        let is_forbidden = states.iter().take(last + 1).skip(applied).all(|state| state.allows(&write) == Truth::No);
        if has_effect && is_forbidden && request.operation != "DeleteObjects" {
            first = applied;
        }
        if has_effect && served.is_empty() {
            findings.failures.push(self.describe("was not served, but had an effect", &states[0], request, &response));
        }
        let known = findings.failures.len();
        self.check(&states[first..=last], request, &response, findings);
        if let Some(failure) = findings.failures.get_mut(known) {
            let operations = Vec::from_iter(changes.iter().map(|change| change.operation));
            write!(failure, "\n    in the states {first}..={last} of a race with {operations:?}").unwrap();
        }
        self.world = states.last().unwrap().clone();
        let bucket = request.place.bucket;
        if !request.operation.ends_with("BucketPolicy") || self.observe(bucket).1 == wire::document(&request.policy) {
            served.iter().for_each(|(part, _)| self.world.apply(part));
        }
        self.synchronize();
    }
}

/// Runs `seed_count` fixed seeds, the seed `CAIRN_SEED`, or fresh seeds for `CAIRN_DURATION`, and writes a report.
fn explore(name: &str, seed_count: u64, test: impl AsyncFn(&mut Run, &mut Findings)) -> Findings {
    let (variable, started) = (|name| std::env::var(name).ok(), Instant::now());
    let seeds: Box<dyn Iterator<Item = u64>> = match (variable("CAIRN_SEED"), variable("CAIRN_DURATION")) {
        (Some(seed), _) => Box::new([seed.parse().expect("CAIRN_SEED is a number")].into_iter()),
        (None, Some(duration)) => {
            let duration = humantime::parse_duration(&duration).expect("CAIRN_DURATION is a duration, such as 30m");
            Box::new((SystemEntropy.next_u64() >> 16..).take_while(move |_| started.elapsed() < duration))
        }
        (None, None) => Box::new(1..=seed_count),
    };
    let (mut findings, mut count) = (Findings::default(), 0);
    for seed in seeds {
        let (known, runtime) =
            (findings.failures.len(), tokio::runtime::Builder::new_current_thread().enable_all().build());
        let seeded = async {
            let mut run = Run::start(seed, &mut findings).await;
            test(&mut run, &mut findings).await;
            run.server.check_invariants();
        };
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| runtime.unwrap().block_on(seeded)));
        findings.failures.extend(outcome.err().map(|_| "the test panicked".to_owned()));
        findings.failures[known..].iter_mut().for_each(|failure| *failure = format!("CAIRN_SEED={seed}: {failure}"));
        count += 1;
        if findings.failures.len() >= 200 {
            break;
        }
    }
    let mut report = format!(
        "{count} seeds\n\n{:32}{:>9}{:>9}{:>9}{:>10}\n",
        "operation", "served", "denied", "refused", "undecided"
    );
    for (operation, [served, denied, refused, undecided]) in &findings.counts {
        writeln!(report, "{operation:32}{served:9}{denied:9}{refused:9}{undecided:10}").unwrap();
    }
    println!("{report}");
    let path = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("reports/authorization-{name}.txt"));
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(&path, format!("{report}\n{}\n", findings.failures.join("\n\n"))).unwrap();
    let failures = &findings.failures;
    assert!(
        failures.is_empty(),
        "{} failures are in {}. The first is:\n{}",
        failures.len(),
        path.display(),
        failures[0]
    );
    findings
}

#[test]
fn decisions_equal_those_of_the_reference() {
    let findings = explore("sequential", 4, async |run, findings| {
        for _ in 0..ROUNDS {
            run.sequential_round(findings).await;
        }
    });
    if std::env::var_os("CAIRN_SEED").is_some() {
        return;
    }
    for operation in round().chain([run::FEDERATED]) {
        let [served, denied, refused, undecided] = findings.counts[operation];
        let total = served + denied + refused;
        // GetSessionToken is denied only if the caller's key is unusable, so do not require a minimum number of denials for it.
        let denials_min = if operation == "GetSessionToken" { 0 } else { total / 8 };
        let is_balanced = served + refused >= total / 8 && refused <= total * 2 / 3 && denied >= denials_min;
        assert!(total >= 12 && is_balanced && undecided <= total / 4, "{operation} is not tested enough");
    }
}

#[test]
fn no_request_is_served_that_the_reference_denies_throughout() {
    let findings = explore("concurrent", 2, async |run, findings| {
        for _ in 0..ROUNDS / 2 {
            // The sequential round creates the multipart uploads and sessions that the concurrent round uses.
            let mut sequential = Findings::default();
            run.sequential_round(&mut sequential).await;
            findings.failures.append(&mut sequential.failures);
            run.concurrent_round(findings).await;
        }
    });
    let [served, denied, refused, undecided] =
        [0, 1, 2, 3].map(|at| findings.counts.values().map(|it| it[at]).sum::<usize>());
    let total = served + denied + refused;
    assert!(total >= 50 && served.min(denied) >= total / 10 && undecided > 0, "the races test too little");
}
