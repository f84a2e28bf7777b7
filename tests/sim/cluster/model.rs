//! A client that sends every kind of S3 request through random gateways, and checks each response against a reference model.
//!
//! ```text
//! generator -> a round of concurrent requests -> wire -> gateways -> wire -> checker, with the reference
//!     ^                                                                         |
//!     +------------------------------ a possible state -------------------------+
//! ```
//!
//! Meanwhile the client changes [`settings`], and moves on to a [`fork`] or a migrated copy of its bucket. [`remote`] points
//! migration and replication at the same cluster. [`events`] checks notifications, and [`pairs`] records which features have
//! acted on the same object. [`deletion`] undeletes buckets and purges history. [`listings`] is a separate simulation.

mod checker;
mod deletion;
mod events;
mod fork;
pub mod generator;
pub mod listings;
mod pairs;
mod reference;
pub mod remote;
pub mod request;
mod settings;
pub mod wire;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use futures::future::{join, join_all};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use self::checker::Checker;
use self::events::Subscription;
use self::generator::{Generator, Kind};
use self::pairs::ObjectFeatures;
use self::reference::State;
use self::request::{Condition, KEYS, Key, Outcome, Request};
use self::wire::{CONFIGS, Call, Response};
use super::machine::RunningNode;
use super::workload::REQUEST_TIMEOUT;
use super::{POLL_INTERVAL, REPAIR_TIMEOUT, World};
use crate::coverage;

/// Each write that may still take effect multiplies the possible states. At this many such writes, the client switches to a new
/// bucket.
const UNDECIDED_MAX: usize = 4;

/// Beyond this many possible states, the client also moves to a new bucket. Background jobs multiply the states while no listing
/// succeeds.
const POSSIBILITIES_MAX: usize = 32;

/// The number of rounds of random requests that fill the source bucket before a migration starts.
const SOURCE_ROUNDS: usize = 16;

/// The average number of turns between two forks. The intervals of migrations and similar actions are derived from it.
const TURNS_PER_MOVE: u32 = 30;

/// How many of the final reads are sent at once. They share one ReadIndex request, which costs more than most reads.
const CONCURRENT_READS: usize = 16;

/// When the client gives up on a request.
#[derive(Debug, Clone, Copy)]
enum Deadline {
    Time(Duration),
    /// The client disconnects after yielding to other tasks this many times, which takes no simulated time.
    Turns(u32),
}

async fn pass_turns(count: u32) {
    for _ in 0..count {
        tokio::task::yield_now().await;
    }
}

async fn send(running: &RunningNode, call: &Call, deadline: Deadline) -> Option<Response> {
    let expired = async {
        match deadline {
            Deadline::Time(time) => sleep(time).await,
            Deadline::Turns(count) => pass_turns(count).await,
        }
    };
    tokio::select! {
        biased;
        () = running.power.wait_until_off() => None,
        response = call.send(&running.s3) => Some(response),
        () = expired => None,
    }
}

async fn random_node(world: &World, rng: &mut StdRng) -> RunningNode {
    loop {
        match world.machines.choose(rng).unwrap().running() {
            Some(running) => return running,
            None => sleep(Duration::from_millis(20)).await,
        }
    }
}

fn admin(method: &str, path: &str, body: &Value) -> Call {
    let (path, query) = path.split_once('?').unwrap_or((path, ""));
    Call::new(
        method,
        format!("/.cairn/v1/{path}"),
        query,
        if body.is_null() { String::new() } else { body.to_string() },
    )
}

fn bucket_name(number: usize) -> String {
    format!("model-{number}")
}

pub struct ModelClient<'w> {
    world: &'w World,
    generator: Generator,
    /// The checker of each bucket, by the bucket's number.
    checkers: BTreeMap<usize, Checker>,
    /// The bucket in use.
    bucket: usize,
    highest_bucket: usize,
    /// Requests that set up a feature. Each is repeated until it succeeds.
    setup: VecDeque<Call>,
    replicated: Vec<usize>,
    /// The keys of which the client has tried to delete a particular version, each with the number of its bucket.
    deleted_by_id: BTreeSet<(usize, Key)>,
    migrating: Option<usize>,
    /// A fork that is not complete yet.
    filling: Option<(usize, Checker)>,
    subscriptions: BTreeMap<usize, Subscription>,
    features: ObjectFeatures,
    turns: usize,
}

impl<'w> ModelClient<'w> {
    pub fn new(world: &'w World, generator: Generator) -> Self {
        coverage::declare(&generator::OPERATIONS);
        coverage::declare(&["SetHistory", "SetProfile", "SetCompression", "StartMigration", "ReplicateOrMigrate"]);
        coverage::declare_features(&pairs::FEATURES, &pairs::REFUSED);
        world.note(&format!("model: {:?}", generator.kinds));
        Self {
            world,
            generator,
            checkers: [(0, Checker::new())].into(),
            bucket: 0,
            highest_bucket: 0,
            setup: VecDeque::new(),
            replicated: Vec::new(),
            deleted_by_id: BTreeSet::new(),
            migrating: None,
            filling: None,
            subscriptions: BTreeMap::new(),
            features: ObjectFeatures::default(),
            turns: 0,
        }
    }

    fn checker(&self) -> &Checker {
        &self.checkers[&self.bucket]
    }

    fn state(&self) -> &State {
        self.checker().state()
    }

    fn unused_bucket(&mut self) -> usize {
        self.highest_bucket += 1;
        self.highest_bucket
    }

    fn use_new_bucket(&mut self) {
        self.bucket = self.unused_bucket();
        self.checkers.insert(self.bucket, Checker::new());
    }

    pub fn record_on_all_objects(&mut self, kind: Kind) {
        self.features.add(kind, self.checkers.values().flat_map(|checker| checker.state().labels()));
        self.features.add_to_tables(kind);
    }

    /// Sends and checks requests until the time in `until`. A second call continues with the state that the first has left.
    pub async fn run(&mut self, until: &Cell<Option<Instant>>) {
        if self.turns == 0 {
            self.plan_setup().await;
            if self.generator.has(Kind::Migration) {
                for _ in 0..SOURCE_ROUNDS {
                    Box::pin(self.turn(false)).await;
                }
                Box::pin(self.start_migration()).await;
            }
        }
        while until.get().is_none_or(|until| Instant::now() < until) {
            Box::pin(self.move_objects()).await;
            Box::pin(self.turn(true)).await;
            if self.generator.has(Kind::Revisit) {
                Box::pin(self.revisit()).await;
            }
            if self.turns.is_multiple_of(4) {
                self.observe_rows().await;
            }
            sleep(Duration::from_millis(self.generator.rng.random_range(0..self.generator.pause_millis))).await;
        }
    }

    async fn observe_rows(&mut self) {
        let running = random_node(self.world, &mut self.generator.rng).await;
        // Ignore the result, because the disk may have an injected error.
        drop(self.features.observe_rows(self.world, &running));
    }

    /// Reads from a random bucket, which may be one that is no longer in use. Its objects are old enough to have been through
    /// slow jobs and many faults.
    async fn revisit(&mut self) {
        let is_useful =
            |it: &Checker| it.possibilities() <= POSSIBILITIES_MAX / 4 && it.state().labels().next().is_some();
        let buckets = Vec::from_iter(self.checkers.iter().filter(|(_, checker)| is_useful(checker)));
        let Some(&(&bucket, checker)) = buckets.choose(&mut self.generator.rng) else { return };
        let reads = KEYS.map(|key| Request::Get(self.generator.target(key, checker.state()), None));
        let in_use = std::mem::replace(&mut self.bucket, bucket);
        self.round(reads.into(), false).await;
        self.bucket = in_use;
    }

    /// Starts or advances an action that takes several requests.
    async fn move_objects(&mut self) {
        let generator = &mut self.generator;
        let is_used_up = self.checkers[&self.bucket].undecided() + 1 >= UNDECIDED_MAX;
        if self.filling.is_some() {
            self.poll_fork().await;
        } else if generator.has(Kind::Fork) && (is_used_up || generator.one_in(TURNS_PER_MOVE)) {
            self.start_fork().await;
        } else if generator.has(Kind::Cutover) && self.migrating.is_some() && generator.one_in(4) {
            self.poll_migration().await;
        } else if generator.has(Kind::Cutover) && self.migrating.is_none() && generator.one_in(TURNS_PER_MOVE / 2) {
            self.start_migration().await;
        } else if generator.has(Kind::Undelete) && generator.one_in(TURNS_PER_MOVE / 3) {
            self.delete_and_undelete().await;
        } else if generator.has(Kind::Purge) && generator.one_in(TURNS_PER_MOVE / 3) {
            self.purge().await;
        } else if generator.has(Kind::RemoteClass) && generator.one_in(TURNS_PER_MOVE) {
            self.offload().await;
        }
    }

    async fn turn(&mut self, may_disconnect: bool) {
        self.turns += 1;
        if self.checker().undecided() >= UNDECIDED_MAX || self.checker().possibilities() > POSSIBILITIES_MAX {
            self.use_new_bucket();
        }
        let (bucket, state) = (self.bucket, self.state().clone());
        self.generator.is_migrating = self.migrating == Some(bucket);
        if state.exists && self.generator.has(Kind::Replication) && !self.replicated.contains(&bucket) {
            self.replicated.push(bucket);
            self.setup.extend(remote::replication_setup(&bucket_name(bucket)));
        }
        if self.generator.has(Kind::Notifications) && !self.subscriptions.contains_key(&bucket) {
            self.subscribe().await;
        }
        let (mut requests, mut key) = (Vec::new(), KEYS[0]);
        let concurrent_max = if self.checker().possibilities() > POSSIBILITIES_MAX / 4 { 1 } else { 3 };
        for _ in 0..self.generator.rng.random_range(1..=concurrent_max) {
            if requests.is_empty() || self.generator.one_in(3) {
                key = self.generator.key(&state);
            }
            let kind = self.generator.kind();
            requests.push(self.generator.request(kind, key, &state));
        }
        if requests.iter().any(|it| matches!(it, Request::DeleteBucket)) && self.generator.one_in(2) {
            self.delete_versions(&KEYS).await;
        }
        let mut unknown = self.round(requests, may_disconnect).await;
        if !unknown.is_empty() {
            // Retry only the idempotent requests.
            unknown.retain(|it| matches!(it, Request::Rename { .. } | Request::Commit { .. } | Request::Complete(..)));
            self.wait_for_quorum().await;
            self.round(unknown, false).await;
        }
        let reads = self.checker().useful_reads();
        if !reads.is_empty() {
            self.round(reads, false).await;
        }
    }

    /// Repeats a read until its outcome is known. Without a quorum, more writes would only add unknown outcomes.
    async fn wait_for_quorum(&mut self) {
        while !self.round(vec![Request::ListUploads], false).await.is_empty() {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Sends requests concurrently, together with a change of settings. Returns those whose outcome is unknown.
    async fn round(&mut self, requests: Vec<Request>, may_disconnect: bool) -> Vec<Request> {
        let (bucket, mut exchanges) = (self.bucket, Vec::new());
        for request in &requests {
            self.deleted_by_id.extend(request.keys_deleted_by_id().map(|key| (bucket, key)));
            let (running, rng) = (random_node(self.world, &mut self.generator.rng).await, &mut self.generator.rng);
            let deadline = match rng.random_range(0..32) {
                0 if may_disconnect => Deadline::Turns(rng.random_range(0..40)),
                // Long enough for the gateway to give up first.
                1 => Deadline::Time(Duration::from_secs(12)),
                _ => Deadline::Time(Duration::from_secs(2)),
            };
            let (call, delay) = (wire::encode(&bucket_name(bucket), request), rng.random_range(0..16));
            exchanges.push(async move {
                pass_turns(delay).await;
                send(&running, &call, deadline).await
            });
        }
        let responses = join(join_all(exchanges), self.change_settings()).await.0;
        self.check(bucket, requests.into_iter().zip(responses).collect())
    }

    /// Sends a request that the model does not describe.
    async fn call(&mut self, call: &Call) -> Option<Response> {
        let running = random_node(self.world, &mut self.generator.rng).await;
        let response = send(&running, call, Deadline::Time(Duration::from_secs(5))).await;
        let result = response.as_ref().map(|(status, _, body)| (status, (*status >= 300).then_some(body)));
        self.world.note(&format!("model: {} {}?{} -> {result:?}", call.method, call.path, call.query));
        response
    }

    /// Checks a round of responses against the model. Returns the requests whose outcome is unknown.
    fn check(&mut self, bucket: usize, exchanges: Vec<(Request, Option<Response>)>) -> Vec<Request> {
        let (mut steps, mut unknown) = (Vec::new(), Vec::new());
        for (request, response) in exchanges {
            steps.extend(wire::decode(&request, response.as_ref()));
            let outcome = &mut steps.last_mut().unwrap().1;
            // Skip the encryption check until the migration ends: an object gets the default encryption only once it is imported.
            if let (Request::Get(..), Outcome::Replied(reply)) = (&request, &mut *outcome)
                && self.migrating == Some(bucket)
                && self.checkers[&bucket].state().configs.contains_key("encryption")
            {
                reply.unchecked_field = Some("encryption");
            }
            self.world.note(&format!("model-{bucket}: {request:?} -> {outcome:?}"));
            coverage::operation(generator::name(&request), describe(response.as_ref()));
            self.features.observe_request(&request, outcome, self.checkers[&bucket].state());
            unknown.extend(matches!(outcome, Outcome::Unknown).then_some(request));
        }
        self.subscriptions.entry(bucket).and_modify(|subscription| subscription.observe(&steps));
        if let Err(explanation) = self.checkers.get_mut(&bucket).unwrap().round(steps) {
            panic!("invariant 3 (no order of the requests explains the responses in model-{bucket}):\n{explanation}");
        }
        unknown
    }

    /// After the faults, waits for all background work, and reads everything through every node.
    pub async fn finish(&mut self) {
        let finished = timeout(REPAIR_TIMEOUT, Box::pin(self.finish_jobs())).await;
        assert!(
            finished.is_ok(),
            "a job does not end, or one of {:?} fails: {:?}",
            self.setup.clone(),
            self.call(&admin("GET", "migrations", &Value::Null)).await
        );
        // Complete the open uploads, because that is the only way to read and verify the data of their parts.
        for upload in self.state().uploads.clone() {
            let parts = Vec::from_iter(upload.parts.iter().map(|(number, data)| (*number, data.md5())).take(1));
            if let Some(id) = upload.id.filter(|_| !parts.is_empty()) {
                self.round(vec![Request::Complete((upload.key, id.to_string()), parts, Condition::Always)], false)
                    .await;
            }
        }
        for machine in self.world.members() {
            self.verify(&machine.wait_until_running().await).await;
        }
        self.observe_rows().await;
        Box::pin(self.check_replicas()).await;
        self.check_events().await;
    }

    async fn finish_jobs(&mut self) {
        while self.migrating.is_some() || self.filling.is_some() || !self.setup.is_empty() {
            self.continue_setup().await;
            self.poll_migration().await;
            self.poll_fork().await;
            sleep(POLL_INTERVAL).await;
        }
        for bucket in Vec::from_iter(self.checkers.keys().copied()) {
            while matches!(self.checkers[&bucket].useful_reads()[..], [Request::PollRewind, ..]) {
                self.read(&self.world.machines[0].wait_until_running().await, bucket, vec![Request::PollRewind]).await;
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Reads all buckets in full through one node.
    pub async fn verify(&mut self, running: &RunningNode) {
        for bucket in Vec::from_iter(self.checkers.keys().copied()) {
            self.read(running, bucket, vec![Request::ListVersions, Request::ListUploads, Request::ListObjects]).await;
            let (state, mut reads) = (self.checkers[&bucket].state(), Vec::new());
            let may_be_set = |name: &&str| self.generator.has(Kind::Configure) || state.configs.contains_key(name);
            reads.extend(CONFIGS.iter().map(|(name, _)| *name).filter(may_be_set).map(Request::GetConfig));
            reads.extend(self.reads_of_versions(state));
            for &snapshot in state.snapshots.keys() {
                let past = [vec![Request::ListVersions], self.reads_of_versions(&state.at(snapshot).unwrap())].concat();
                reads.extend(past.into_iter().map(|read| Request::At(snapshot, Box::new(read))));
            }
            let uploads = state.uploads.iter().filter_map(|upload| Some((upload.key, upload.id.as_ref()?.to_string())));
            reads.extend(uploads.map(Request::ListParts));
            self.read(running, bucket, reads).await;
        }
    }

    fn reads_of_versions(&self, state: &State) -> Vec<Request> {
        let mut reads = Vec::new();
        for (key, version) in state.versions.iter().filter(|(_, version)| version.object.is_some()) {
            let target = (*key, version.id.as_deref().map(Into::into));
            reads.push(Request::Get(target.clone(), None));
            if self.generator.has(Kind::TagsAndAcls) {
                reads.extend([Request::GetTag(target.clone()), Request::GetAcl(target)]);
            }
        }
        reads
    }

    async fn read(&mut self, running: &RunningNode, bucket: usize, reads: Vec<Request>) {
        for reads in reads.chunks(CONCURRENT_READS) {
            let exchanges = reads.iter().map(async |read| {
                let call = wire::encode(&bucket_name(bucket), read);
                let response = send(running, &call, Deadline::Time(REQUEST_TIMEOUT)).await;
                assert!(
                    response.as_ref().is_some_and(|it| it.0 < 500),
                    "{read:?} fails after the faults: {response:?}"
                );
                (read.clone(), response)
            });
            self.check(bucket, join_all(exchanges).await);
        }
    }
}

fn describe(response: Option<&Response>) -> &'static str {
    match response {
        Some((..300, ..)) => "ok",
        Some((..=499 | 501 | 507, ..)) => "rejected",
        _ => "unknown",
    }
}
