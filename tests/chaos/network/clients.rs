//! The workload. Each client stays with one node, so that a node that is cut off or paused keeps getting requests.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use cairn_harness::history::{OpResult, Request};
use cairn_harness::{Response, S3, seed};
use futures::future::join_all;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::json;

use super::nodes::{endpoint, root_key};
use super::round::{ACCOUNT_BYTES, ACCOUNTS, Round};
use crate::checked_client::{Client, Listed, PART_BYTES, etag};
use crate::timeline::{Failure, Timeline};
use crate::workload::BUCKET;

/// The first client of each node only reads, so that it can catch stale reads from a deposed leader while the other clients wait
/// for a quorum.
pub const CLIENTS_PER_NODE: usize = 3;

/// The request timeout. It is longer than a node waits for a quorum, so the response after that wait is checked too.
const TIMEOUT: Duration = Duration::from_secs(12);
const ROUND_LENGTH: Duration = Duration::from_secs(10);

/// The number of rounds (sets of keys) that are kept. The round to delete is chosen at random, so some data outlives many faults.
const ROUNDS_KEPT: usize = 24;

/// Upper bounds of object sizes, and their weights: inline, packed, in a stripe of its own, and in two parts.
const SIZES: [(usize, u32); 4] = [(2000, 100), (200 << 10, 90), (2 << 20, 9), (2 * PART_BYTES, 1)];

/// What the fault injector and the clients' thread share.
pub struct Progress {
    /// The number of acknowledged writes through each node.
    pub writes: Vec<AtomicU64>,
    /// Set when the cluster has recovered from the last fault.
    pub finished: AtomicBool,
}

struct Workload {
    progress: Arc<Progress>,
    /// For each node, the checked client, and a plain client for the atomic commits that the first cannot send.
    nodes: Vec<(Client, S3)>,
    /// The last one is the current round.
    rounds: RefCell<Vec<Rc<Round>>>,
}

/// Runs the clients until the test is finished, and then reads everything through every node. Panics on a violation.
pub async fn run(progress: Arc<Progress>, timeline: Arc<Timeline>, mut generator: StdRng) {
    let connect = |url: String| (Client::new(&url, root_key(), TIMEOUT, timeline.clone()), S3::new(&url, root_key()));
    let nodes: Vec<_> = (1..=progress.writes.len()).map(endpoint).map(connect).collect();
    nodes[0].1.make_bucket(BUCKET).await.ok();
    let workload = Workload { progress, nodes, rounds: RefCell::new(vec![Rc::new(Round::new(0))]) };
    let session =
        |number: usize| Session { workload: &workload, number: number as u64, node: number % workload.nodes.len() };
    let sessions: Vec<_> = (0..workload.nodes.len() * CLIENTS_PER_NODE).map(session).collect();
    let one_per_node = &sessions[..workload.nodes.len()];
    let clients = join_all(sessions.iter().map(|session| session.run(StdRng::seed_from_u64(generator.random()))));
    tokio::join!(clients, workload.rotate(one_per_node, &mut generator));
    for round in workload.rounds.take() {
        let results = join_all(one_per_node.iter().map(|session| session.read_all(&round))).await;
        assert!(results.iter().all(Result::is_ok), "not every node can read {}: {results:?}", round.prefix);
        check(&round);
    }
    for (client, _) in &workload.nodes {
        let body = seed::bytes(&mut generator, 2 << 20);
        client.put("last", body.clone(), &Request::Put(etag(&body, false))).await.expect("every node writes stripes");
    }
}

fn check(round: &Round) {
    round.history.check().unwrap_or_else(|violation| panic!("{violation}"));
}

impl Workload {
    fn is_finished(&self) -> bool {
        self.progress.finished.load(Ordering::Relaxed)
    }

    /// Starts new rounds, each with its own keys, and checks and deletes old rounds.
    async fn rotate(&self, sessions: &[Session<'_>], generator: &mut StdRng) {
        for number in (1..).take_while(|_| !self.is_finished()) {
            tokio::time::sleep(ROUND_LENGTH).await;
            // Check the latest rounds early, to report a violation soon after its cause. Each round is checked again at its end.
            self.rounds.borrow().iter().rev().take(2).for_each(|round| check(round));
            self.rounds.borrow_mut().push(Rc::new(Round::new(number)));
            while self.rounds.borrow().len() > ROUNDS_KEPT {
                let (at, session) = (generator.random_range(0..ROUNDS_KEPT / 2), sessions.choose(generator).unwrap());
                let round = self.rounds.borrow()[at].clone();
                if session.read_all(&round).await.is_err() {
                    break;
                }
                self.rounds.borrow_mut().remove(at);
                // Wait for the round's operations to finish or time out, so that they do not see the deletes below.
                while Rc::strong_count(&round) > 1 {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
                check(&round);
                // Ignore failed deletes: a leftover object only takes space.
                join_all(round.keys.iter().map(|key| session.client().delete(key))).await;
            }
        }
    }
}

/// One client of one node.
struct Session<'a> {
    workload: &'a Workload,
    number: u64,
    /// The index of the client's node, counted from 0.
    node: usize,
}

impl Session<'_> {
    fn client(&self) -> &Client {
        &self.workload.nodes[self.node].0
    }

    async fn run(&self, mut generator: StdRng) {
        while !self.workload.is_finished() {
            let choice = generator.random_range(0..if self.number == self.node as u64 { 10 } else { 20 });
            let round = {
                let rounds = self.workload.rounds.borrow();
                if choice < 2 { rounds.choose(&mut generator) } else { rounds.last() }.unwrap().clone()
            };
            let key = round.keys[ACCOUNTS..].choose(&mut generator).unwrap();
            let result = match choice {
                0..7 => self.get(&round, key).await.map(drop),
                7..10 => self.list(&round).await.map(drop),
                10..13 => self.transfer(&round, &mut generator).await,
                _ => self.write(&round, key, &mut generator).await,
            };
            let pause = if matches!(result, Ok(()) | Err(Failure::Condition)) { 0..200 } else { 200..600 };
            tokio::time::sleep(Duration::from_millis(generator.random_range(pause))).await;
        }
    }

    async fn get(&self, round: &Round, key: &str) -> Result<Option<String>, Failure> {
        let operation = round.history.begin(self.number, key, Request::Get);
        let found = self.client().get(key).await?;
        round.history.end(operation, OpResult::Found(found.clone()));
        Ok(found)
    }

    async fn list(&self, round: &Round) -> Result<Vec<Listed>, Failure> {
        let reads = round.begin_listing(self.number);
        let listing = self.client().list(&round.prefix).await?;
        round.end_listing(reads, &listing).unwrap_or_else(|violation| panic!("{violation}"));
        Ok(listing)
    }

    async fn read_all(&self, round: &Round) -> Result<(), Failure> {
        for key in &round.keys {
            self.get(round, key).await?;
        }
        self.list(round).await.map(drop)
    }

    async fn write(&self, round: &Round, key: &str, generator: &mut StdRng) -> Result<(), Failure> {
        // At least 16 random bytes, so that every write has its own ETag.
        let size_max = SIZES.choose_weighted(generator, |size| size.1).unwrap().0;
        let size = generator.random_range(16..size_max);
        let (body, multipart) = (seed::bytes(generator, size), size > PART_BYTES || generator.random_ratio(1, 8));
        let new = etag(&body, multipart);
        let request = match generator.random_range(0..8) {
            0..3 => Request::Put(new),
            3..6 => match self.get(round, key).await? {
                Some(expected) => Request::Replace { expected, new },
                None => Request::Create(new),
            },
            6 => Request::Create(new),
            _ => Request::Delete,
        };
        let operation = round.history.begin(self.number, key, request.clone());
        let result = match request {
            Request::Delete => self.client().delete(key).await,
            _ if multipart => self.client().upload(key, body, &request).await,
            _ => self.client().put(key, body, &request).await,
        };
        round.end_write(operation, &result);
        if result.is_ok() && request != Request::Delete {
            self.workload.progress.writes[self.node].fetch_add(1, Ordering::Relaxed);
        }
        result
    }

    /// Creates all accounts in one commit, or moves an amount between two of them if neither has changed.
    async fn transfer(&self, round: &Round, generator: &mut StdRng) -> Result<(), Failure> {
        let mut accounts = self.list(round).await?;
        accounts.retain(|entry| round.keys[..ACCOUNTS].contains(&entry.key));
        let changes: Vec<(&String, Option<&String>, usize)> = match accounts.sample_array(generator) {
            None => round.keys[..ACCOUNTS].iter().map(|key| (key, None, ACCOUNT_BYTES)).collect(),
            Some::<[Listed; 2]>(pair) => {
                let amount = generator.random_range(0..=pair[0].size - 32);
                let sizes = [pair[0].size - amount, pair[1].size + amount];
                accounts = pair.into();
                accounts.iter().zip(sizes).map(|(entry, size)| (&entry.key, Some(&entry.etag), size)).collect()
            }
        };
        let (token, mut members, mut operations) = (format!("{:016x}", generator.random::<u64>()), vec![], vec![]);
        for (key, expected, size) in changes {
            let text = format!("{:.<size$}", format!("{token} {}", members.len()));
            let new = etag(text.as_bytes(), false);
            let (condition, value, request) = match expected {
                Some(etag) => ("if_match", etag.as_str(), Request::Replace { expected: etag.clone(), new }),
                None => ("if_none_match", "*", Request::Create(new)),
            };
            members.push(json!({ "op": "put", "key": key, "text": text, condition: value }));
            operations.push(round.history.begin(self.number, key, request));
        }
        let document = json!({ "token": token, "members": members }).to_string();
        let mut result = self.commit(self.node, &document).await;
        if matches!(result, Err(Failure::Unknown(_))) {
            // Retry to learn the outcome. If the first attempt succeeded, the token makes the retry succeed too. If the retry
            // fails on a condition, that condition never holds again, so the first attempt cannot succeed later either.
            let retried = self.commit(generator.random_range(0..self.workload.nodes.len()), &document).await;
            if matches!(retried, Ok(()) | Err(Failure::Condition)) {
                result = retried;
            }
        }
        // One failed condition rejects all writes of the commit, including those whose own conditions hold.
        let of_members = result.clone().map_err(|failure| match failure {
            Failure::Condition => Failure::Rejected(String::new()),
            other => other,
        });
        operations.into_iter().for_each(|operation| round.end_write(operation, &of_members));
        result
    }

    async fn commit(&self, node: usize, document: &str) -> Result<(), Failure> {
        let (client, s3) = &self.workload.nodes[node];
        let send = async || match s3
            .request("POST", &format!("/{BUCKET}"), "cairn-commit=", &[], document.to_owned().into())
            .await
        {
            Response::Received(status, _) if status.is_success() => Ok(()),
            Response::Received(status, body) => {
                let body = String::from_utf8_lossy(&body);
                let code = body.split("<Code>").nth(1).and_then(|rest| rest.split('<').next());
                Err(Failure::from_response(status.as_u16(), code.unwrap_or_default(), &body))
            }
            Response::Unknown(_) => Err(Failure::Unknown("connection lost".into())),
        };
        client.timed("commit", send).await
    }
}
