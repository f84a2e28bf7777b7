//! Random power failures, partitions and message loss with clients on all nodes. The history must be linearizable, and
//! the cluster must recover promptly once the faults stop.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cairn_core::{BucketId, BucketName, ObjectKey, SessionId};
use cairn_metadata::{Client, MetadataNode, View, query};
use cairn_state_machine::operation::{Conditions, EtagCondition, NewContent};
use cairn_state_machine::rows::object::{Attributes, Etag};
use cairn_state_machine::rows::session::SessionKind;
use cairn_state_machine::{Operation, Outcome, Rejection};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

use super::cluster::{Cluster, LOSSY, RELIABLE};
use super::linearizability::{Event, Request, Response, is_linearizable};
use super::world::within;

const KEYS: u64 = 3;
const CLIENTS_PER_NODE: u64 = 2;
const FAULTS: usize = 6;

type Histories = Arc<Mutex<BTreeMap<u64, Vec<Event>>>>;

fn etag(value: u64) -> Etag {
    Etag { md5: u128::from(value).to_be_bytes(), parts: None }
}

fn key(number: u64) -> ObjectKey {
    ObjectKey::new(format!("k{number}")).unwrap()
}

fn value_of(view: &View, bucket: BucketId, number: u64) -> Option<u64> {
    let row = query::newest(view, bucket, &key(number)).unwrap()?;
    let (attributes, _) = row.object().expect("the test never deletes");
    Some(u128::from_be_bytes(attributes.etag.md5) as u64)
}

fn put(bucket: BucketId, number: u64, value: u64, conditions: Conditions, session: SessionId) -> Operation {
    let attributes = Attributes::new(0, etag(value));
    let content = NewContent::Extents(vec![]);
    Operation::PutObject { bucket, key: key(number), attributes, content, conditions, session }
}

/// A client that records its requests and responses until its node stops.
struct Workload {
    client: Client,
    bucket: BucketId,
    random: StdRng,
    histories: Histories,
    values: Arc<Mutex<u64>>,
}

impl Workload {
    async fn run(mut self, until: Instant) {
        while Instant::now() < until {
            let number = self.random.random_range(0..KEYS);
            let called = Instant::now();
            let (request, response, closed) = match self.random.random_range(0..3) {
                0 => self.read(number).await,
                1 => self.write(number, None).await,
                _ => {
                    let seen = match self.client.read().await {
                        Ok(view) => value_of(&view, self.bucket, number),
                        Err(_) => continue,
                    };
                    self.write(number, Some(seen)).await
                }
            };
            let completed = response.map(|response| (Instant::now(), response));
            self.histories.lock().unwrap().entry(number).or_default().push(Event { request, called, completed });
            if closed {
                return;
            }
            let pause = self.random.random_range(0..40);
            tokio::time::sleep(Duration::from_millis(pause)).await;
        }
    }

    async fn read(&mut self, number: u64) -> (Request, Option<Response>, bool) {
        match self.client.read().await {
            Ok(view) => (Request::Read, Some(Response::Value(value_of(&view, self.bucket, number))), false),
            Err(cairn_metadata::ReadError::Closed) => (Request::Read, None, true),
            Err(_) => (Request::Read, None, false),
        }
    }

    async fn write(&mut self, number: u64, seen: Option<Option<u64>>) -> (Request, Option<Response>, bool) {
        let value = {
            let mut values = self.values.lock().unwrap();
            *values += 1;
            *values
        };
        let (request, conditions) = match seen {
            None => (Request::Write(value), Conditions::default()),
            Some(None) => {
                let if_none_match = Some(EtagCondition::Any);
                (Request::Swap(None, value), Conditions { if_none_match, ..Conditions::default() })
            }
            Some(Some(old)) => {
                let if_match = Some(EtagCondition::OneOf(vec![etag(old)]));
                (Request::Swap(Some(old), value), Conditions { if_match, ..Conditions::default() })
            }
        };
        let session = self.client.session();
        let put = put(self.bucket, number, value, conditions, session);
        match self.client.propose(vec![put]).await.as_deref() {
            Ok([Outcome::Put { .. }]) => (request, Some(Response::Done), false),
            Ok([Outcome::Rejected(Rejection::PreconditionFailed | Rejection::NoSuchKey)]) => {
                (request, Some(Response::Mismatch), false)
            }
            Ok([Outcome::Rejected(Rejection::SessionEnded)]) => (request, None, false),
            Ok(other) => panic!("{other:?}"),
            Err(cairn_metadata::ProposeError::Closed) => (request, None, true),
            Err(_) => (request, None, false),
        }
    }
}

struct Chaos {
    bucket: BucketId,
    random: StdRng,
    histories: Histories,
    values: Arc<Mutex<u64>>,
    end: Instant,
}

impl Chaos {
    /// Starts the clients of a node that has just started.
    fn spawn_clients(&mut self, node: &MetadataNode) {
        for _ in 0..CLIENTS_PER_NODE {
            let (bucket, end) = (self.bucket, self.end);
            let (histories, values) = (self.histories.clone(), self.values.clone());
            let random = StdRng::seed_from_u64(self.random.random());
            let node = node.clone();
            let tasks = node.inner.tasks.clone();
            tasks.spawn(async move {
                let client = loop {
                    match node.client(SessionKind::Gateway).await {
                        Ok(client) => break client,
                        Err(cairn_metadata::ProposeError::Closed) => return,
                        Err(_) if Instant::now() >= end => return,
                        Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
                    }
                };
                drop(node);
                Workload { client, bucket, random, histories, values }.run(end).await;
            });
        }
    }

    /// Starts or ends one fault.
    async fn inject_fault(&mut self, cluster: &mut Cluster, voters: usize) {
        let seed = cluster.seed;
        let down: Vec<_> = (0..voters).filter(|&n| cluster.machines[n].running.is_none()).collect();
        match self.random.random_range(0..8) {
            0 => cluster.net.set_faults(LOSSY),
            1 => cluster.net.set_faults(RELIABLE),
            2 => cluster.net.partition(&[]),
            3 => {
                let isolated = self.random.random_range(0..voters);
                cluster.net.partition(&[isolated]);
            }
            4 => {
                let leads = |n: &usize| {
                    let status = cluster.machines[*n].running.as_ref().map(MetadataNode::status);
                    status.is_some_and(|status| status.leader == Some(status.voter))
                };
                if let Some(leader) = (0..voters).find(leads) {
                    cluster.kill(leader).await;
                }
            }
            5 => cluster.kill(self.random.random_range(0..voters)).await,
            _ => {
                if let Some(&machine) = down.first() {
                    let node = cluster.start(machine).await.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
                    self.spawn_clients(&node);
                }
            }
        }
    }
}

async fn chaos(cluster: &mut Cluster, voters: usize) -> (u64, usize) {
    let seed = cluster.seed;
    let client = cluster.bootstrap(voters).await;
    let create = Operation::CreateBucket {
        name: BucketName::new("chaos").unwrap(),
        owner: "root".into(),
        lock: None,
        acl: None,
    };
    let outcomes = client.propose(vec![create]).await.unwrap();
    let [Outcome::BucketCreated(bucket)] = outcomes[..] else { panic!("seed {seed}: {outcomes:?}") };
    drop(client);
    let mut chaos = Chaos {
        bucket,
        random: StdRng::seed_from_u64(seed),
        histories: Histories::default(),
        values: Arc::default(),
        end: Instant::now() + Duration::from_secs(3 * FAULTS as u64 + 6),
    };
    for machine in 0..voters {
        chaos.spawn_clients(&cluster.node(machine));
    }
    for _ in 0..FAULTS {
        tokio::time::sleep(Duration::from_millis(chaos.random.random_range(100..3000))).await;
        chaos.inject_fault(cluster, voters).await;
    }
    // Stop the faults. Every node must now serve requests promptly.
    cluster.net.set_faults(RELIABLE);
    cluster.net.partition(&[]);
    for machine in 0..voters {
        if cluster.machines[machine].running.is_none() {
            cluster.start(machine).await.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        }
    }
    let healed = Instant::now();
    for machine in 0..voters {
        let node = cluster.node(machine);
        within(seed, "a node after the faults", node.ready()).await.unwrap_or_else(|e| panic!("seed {seed}: {e}"));
        let client = node.client(SessionKind::Gateway).await.unwrap_or_else(|e| panic!("seed {seed}: {e}"));
        client.read().await.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    }
    assert!(healed.elapsed() < Duration::from_secs(15), "seed {seed}: healed after {:?}", healed.elapsed());
    tokio::time::sleep_until(chaos.end + Duration::from_secs(6)).await;
    let histories = chaos.histories.lock().unwrap().clone();
    for (number, events) in histories.iter() {
        assert!(is_linearizable(events), "seed {seed}: the history of key {number} is not linearizable");
    }
    // All voters converge to the same state.
    let mut states = std::collections::BTreeSet::new();
    within(seed, "convergence of all voters", async {
        loop {
            let all: Vec<_> = (0..voters).map(|machine| cluster.node(machine).status()).collect();
            states = all.iter().map(|status| (status.applied_index, status.effects_hash)).collect();
            if states.len() == 1 {
                return;
            }
            let at: std::collections::BTreeSet<_> = all.iter().map(|status| status.applied_index).collect();
            assert!(at.len() > 1, "seed {seed}: different rows at the same index");
            tokio::time::sleep(Duration::from_millis(30)).await;
        }
    })
    .await;
    let hash = states.first().expect("there are voters").1;
    (u64::from_be_bytes(hash[..8].try_into().unwrap()), histories.values().map(Vec::len).sum())
}

#[test]
fn history_is_linearizable_under_faults() {
    let first: u64 = std::env::var("CAIRN_SEED").map_or(1, |seed| seed.parse().unwrap());
    let many = if std::env::var("CAIRN_LONG").is_ok() { 400 } else { 6 };
    let seeds = if std::env::var("CAIRN_SEED").is_ok() { 1 } else { many };
    let mut events = 0;
    for seed in first..first + seeds {
        let voters = if seed % 3 == 0 { 5 } else { 3 };
        let run = std::panic::catch_unwind(|| Cluster::run(seed, async |cluster| chaos(cluster, voters).await));
        events += run.unwrap_or_else(|_| panic!("CAIRN_SEED={seed} replays it")).1;
    }
    assert!(events as u64 > seeds * 300, "only {events} operations in {seeds} runs");
}

#[test]
fn chaos_run_is_deterministic() {
    let run = || Cluster::run(77, async |cluster| chaos(cluster, 3).await);
    assert_eq!(run(), run());
}
