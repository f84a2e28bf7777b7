//! A client that sends every kind of S3 request through random gateways, and checks each response against a reference model.
//!
//! ```text
//! generator -> a round of concurrent requests -> wire -> gateways -> wire -> checker, with the reference
//!     ^                                                                         |
//!     +------------------------------ a possible state -------------------------+
//! ```
//!
//! Meanwhile it changes what must not affect any response: the bucket's history, profile and replication. [`remote`] connects
//! replication and migration to the same cluster.

mod checker;
mod generator;
mod reference;
pub mod remote;
mod request;
pub mod wire;

use std::cell::Cell;
use std::collections::VecDeque;
use std::time::Duration;

use futures::future::{OptionFuture, join, join_all};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use self::checker::Checker;
use self::generator::{Generator, Kind};
use self::reference::State;
use self::request::{Condition, KEYS, Outcome, Request};
use self::wire::{CONFIGS, Call, Response};
use super::machine::RunningNode;
use super::workload::REQUEST_TIMEOUT;
use super::{POLL_INTERVAL, REPAIR_TIMEOUT, World};
use crate::coverage;

/// The possible states multiply with each write that may still take effect. After this many, the client goes on in a new bucket.
const UNDECIDED_MAX: usize = 4;

/// Rounds that fill the source of a migration.
const SOURCE_ROUNDS: usize = 16;

const PAUSE_MILLIS_MAX: u64 = 700;

/// When the client gives up on a request.
#[derive(Debug, Clone, Copy)]
enum Deadline {
    Time(Duration),
    /// It disconnects after other tasks have had this many turns, which take no simulated time.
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
    /// One for each bucket. The last is in use.
    checkers: Vec<Checker>,
    /// Requests that set up replication. Each is repeated until it succeeds.
    setup: VecDeque<Call>,
    replicated: Vec<usize>,
    migrated: Option<usize>,
}

impl<'w> ModelClient<'w> {
    pub fn new(world: &'w World) -> Self {
        coverage::declare(&generator::OPERATIONS);
        coverage::declare(&[
            "PutHistory",
            "PutProfile",
            "ApplyProfile",
            "SetCompression",
            "StartMigration",
            "ReplicateOrMigrate",
        ]);
        let generator = Generator::new(StdRng::seed_from_u64(world.env.seed.rotate_left(16)));
        world.note(&format!("model: {:?}", generator.kinds));
        Self {
            world,
            generator,
            checkers: vec![Checker::new()],
            setup: VecDeque::new(),
            replicated: Vec::new(),
            migrated: None,
        }
    }

    fn bucket(&self) -> usize {
        self.checkers.len() - 1
    }

    fn state(&self) -> &State {
        self.checkers[self.bucket()].state()
    }

    pub async fn run(&mut self, until: &Cell<Option<Instant>>) {
        let is_over = || until.get().is_some_and(|until| Instant::now() >= until);
        if self.generator.has(Kind::Migration) {
            for _ in 0..SOURCE_ROUNDS {
                self.turn(false).await;
            }
            self.start_migration().await;
        }
        while !is_over() {
            self.turn(true).await;
            sleep(Duration::from_millis(self.generator.rng.random_range(0..PAUSE_MILLIS_MAX))).await;
        }
    }

    async fn turn(&mut self, may_disconnect: bool) {
        if self.checkers[self.bucket()].undecided() >= UNDECIDED_MAX {
            self.checkers.push(Checker::new());
        }
        let (bucket, state) = (self.bucket(), self.state().clone());
        if state.exists && self.generator.has(Kind::Replication) && !self.replicated.contains(&bucket) {
            self.replicated.push(bucket);
            self.setup.extend(remote::replication_setup(&bucket_name(bucket)));
        }
        let (mut requests, mut key) = (Vec::new(), KEYS[0]);
        for _ in 0..self.generator.rng.random_range(1..=3) {
            if requests.is_empty() || self.generator.one_in(3) {
                key = self.generator.key(&state);
            }
            let kind = self.generator.kind();
            requests.push(self.generator.request(kind, key, &state));
        }
        if requests.iter().any(|it| matches!(it, Request::DeleteBucket)) && self.generator.one_in(2) {
            for (key, id) in state.versions.iter().filter_map(|(key, version)| Some((*key, version.id.as_deref()?))) {
                let delete =
                    Request::Delete { target: (key, Some(id.into())), bypass: true, condition: Condition::Always };
                if !self.round(vec![delete], false).await.is_empty() {
                    break;
                }
            }
        }
        let mut unknown = self.round(requests, may_disconnect).await;
        if !unknown.is_empty() {
            // These requests promise that a retry has no second effect.
            unknown.retain(|it| matches!(it, Request::Rename { .. } | Request::Commit { .. } | Request::Complete(..)));
            self.wait_for_quorum().await;
            self.round(unknown, false).await;
        }
        let checker = &self.checkers[bucket];
        if checker.is_ambiguous() || checker.state().versions.iter().any(|(_, version)| version.id.is_none()) {
            self.round(vec![Request::ListVersions], false).await;
        }
    }

    /// More writes would only add unknown outcomes.
    async fn wait_for_quorum(&mut self) {
        while !self.round(vec![Request::ListUploads], false).await.is_empty() {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Sends requests concurrently, together with a change of settings. Returns those whose outcome is unknown.
    async fn round(&mut self, requests: Vec<Request>, may_disconnect: bool) -> Vec<Request> {
        let (bucket, mut exchanges) = (self.bucket(), Vec::new());
        for request in &requests {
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

    async fn change_settings(&mut self) {
        let (bucket, rng) = (bucket_name(self.bucket()), &mut self.generator.rng);
        let geometry = ["1+2", "2+2"].choose(rng).unwrap();
        let history = if rng.random_ratio(1, 4) { json!({"off": true}) } else { json!({"window_seconds": 2}) };
        let (kind, name, path, body) = match rng.random_range(0..24) {
            0 | 1 => (Kind::History, "PutHistory", "history/settings", json!({"bucket": bucket, "settings": history})),
            2 | 3 => (Kind::Profile, "PutProfile", "profiles", json!({"class": "NARROW", "geometry": geometry})),
            4 | 5 => (Kind::Profile, "ApplyProfile", "profiles/bucket", json!({"bucket": bucket, "class": "NARROW"})),
            6 => (Kind::Profile, "ApplyProfile", "profiles/bucket", json!({"bucket": bucket, "class": "STANDARD"})),
            7..11 => {
                let compression = ["off", "on", "encrypted", "encrypted"].choose(rng).unwrap();
                let request = json!({"bucket": bucket, "compression": compression});
                (Kind::Compression, "SetCompression", "buckets/compression", request)
            }
            _ => {
                let first = self.setup.front().cloned();
                if let Some(Some((200 | 201, ..))) = OptionFuture::from(first.as_ref().map(|it| self.call(it))).await {
                    self.setup.pop_front();
                }
                return;
            }
        };
        if self.generator.has(kind) {
            let response = self.call(&admin("POST", path, &body)).await;
            coverage::operation(name, describe(response.as_ref()));
        }
    }

    /// Sends a request that the model does not describe.
    async fn call(&mut self, call: &Call) -> Option<Response> {
        let running = random_node(self.world, &mut self.generator.rng).await;
        let response = send(&running, call, Deadline::Time(Duration::from_secs(5))).await;
        let status = response.as_ref().map(|(status, ..)| status);
        self.world.note(&format!("model: {} {}?{} -> {status:?}", call.method, call.path, call.query));
        response
    }

    /// Returns the requests whose outcome is unknown.
    fn check(&mut self, bucket: usize, exchanges: Vec<(Request, Option<Response>)>) -> Vec<Request> {
        let (mut steps, mut unknown) = (Vec::new(), Vec::new());
        for (request, response) in exchanges {
            steps.extend(wire::decode(&request, response.as_ref()));
            let outcome = &steps.last().unwrap().1;
            self.world.note(&format!("model-{bucket}: {request:?} -> {outcome:?}"));
            coverage::operation(generator::name(&request), describe(response.as_ref()));
            unknown.extend(matches!(outcome, Outcome::Unknown).then_some(request));
        }
        if let Err(explanation) = self.checkers[bucket].round(steps) {
            panic!("invariant 3 (no order of the requests explains the responses in model-{bucket}):\n{explanation}");
        }
        unknown
    }

    /// After the faults, waits for migration and replication, and reads everything through every node.
    pub async fn finish(&mut self) {
        let finished = timeout(REPAIR_TIMEOUT, Box::pin(self.finish_migration())).await;
        assert!(
            finished.is_ok(),
            "the migration does not end: {:?}",
            self.call(&admin("GET", "migrations", &Value::Null)).await
        );
        // Only a completion makes the data of a part readable.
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
        Box::pin(self.check_replicas()).await;
    }

    /// Reads all buckets in full through one node.
    pub async fn verify(&mut self, running: &RunningNode) {
        for bucket in 0..self.checkers.len() {
            self.read(running, bucket, vec![Request::ListVersions, Request::ListUploads, Request::ListObjects]).await;
            let (state, mut reads) = (self.checkers[bucket].state(), Vec::new());
            let may_be_set = |name: &&str| self.generator.has(Kind::Configure) || state.configs.contains_key(name);
            reads.extend(CONFIGS.iter().map(|(name, _)| *name).filter(may_be_set).map(Request::GetConfig));
            for (key, version) in state.versions.iter().filter(|(_, version)| version.object.is_some()) {
                let target = (*key, version.id.as_deref().map(Into::into));
                reads.push(Request::Get(target.clone(), None));
                if self.generator.has(Kind::TagsAndAcls) {
                    reads.extend([Request::GetTag(target.clone()), Request::GetAcl(target)]);
                }
            }
            let uploads = state.uploads.iter().filter_map(|upload| Some((upload.key, upload.id.as_ref()?.to_string())));
            reads.extend(uploads.map(Request::ListParts));
            self.read(running, bucket, reads).await;
        }
    }

    async fn read(&mut self, running: &RunningNode, bucket: usize, reads: Vec<Request>) {
        for read in reads {
            let response =
                send(running, &wire::encode(&bucket_name(bucket), &read), Deadline::Time(REQUEST_TIMEOUT)).await;
            assert!(response.as_ref().is_some_and(|it| it.0 < 500), "{read:?} fails after the faults: {response:?}");
            self.check(bucket, vec![(read, response)]);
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
