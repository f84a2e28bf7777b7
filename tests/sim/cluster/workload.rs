//! Concurrent clients that send writes, conditional writes, deletes, reads and listings to all gateways. They contend
//! for a few keys, and record every operation for the linearizability check.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use cairn_harness::history::{History, OpResult, OperationId, Request};
use cairn_harness::seed;
use md5::{Digest, Md5};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use tokio::time::{Instant, sleep, timeout};

use super::machine::{Machine, RunningNode};
use super::trace::Trace;
use crate::coverage;

pub const BUCKET: &str = "simulated";

const KEYS: u64 = 6;

/// Longer than the gateways' own deadlines.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(40);

/// Delay after choosing a machine that is down.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Default)]
pub struct Workload {
    pub history: History,
    /// Every body ever sent, by ETag.
    contents: RefCell<BTreeMap<String, Bytes>>,
    sent: Cell<u64>,
    responses: Cell<u64>,
}

/// `None` if the outcome is unknown.
type HttpResponse = Option<(u16, http::HeaderMap, Bytes)>;

fn key(number: u64) -> String {
    format!("k{number}")
}

async fn send(
    running: &RunningNode,
    method: &str,
    key: &str,
    condition: Option<(&str, &str)>,
    body: Bytes,
) -> HttpResponse {
    let path = format!("/{BUCKET}/{key}");
    let request = Box::pin(running.s3.exchange_conditional(method, &path, "", condition, body));
    let response = tokio::select! {
        biased;
        () = running.power.wait_until_off() => None,
        reply = timeout(REQUEST_TIMEOUT, request) => reply.ok().filter(|(status, ..)| *status < 500),
    };
    let name = format!("{method} {}", condition.map_or(if key.is_empty() { "bucket" } else { "object" }, |it| it.0));
    coverage::request(&name, response.as_ref().map(|(status, ..)| *status));
    response
}

fn etag(head: &http::HeaderMap) -> String {
    head["etag"].to_str().unwrap().trim_matches('"').to_owned()
}

impl Workload {
    pub fn responses(&self) -> u64 {
        self.responses.get()
    }

    /// Generates a unique body and its ETag.
    fn content(&self, rng: &mut StdRng) -> (String, Bytes) {
        let number = self.sent.replace(self.sent.get() + 1);
        let length = *[0, 40, 700, 4_096, 9_000, 70_000, 150_000].choose(rng).unwrap();
        let mut body = format!("{number} ").into_bytes();
        body.extend_from_slice(&seed::bytes(rng, length));
        let (etag, body) = (hex::encode(Md5::digest(&body)), Bytes::from(body));
        self.contents.borrow_mut().insert(etag.clone(), body.clone());
        (etag, body)
    }

    /// Runs one client, which sends requests to random machines until the deadline.
    pub async fn run_client(
        &self,
        number: u64,
        machines: &[std::rc::Rc<Machine>],
        mut rng: StdRng,
        until: &Cell<Option<Instant>>,
        trace: &Trace,
    ) {
        let mut known: BTreeMap<String, String> = BTreeMap::new();
        while until.get().is_none_or(|until| Instant::now() < until) {
            let machine = machines.choose(&mut rng).unwrap();
            let Some(running) = machine.running() else {
                sleep(RETRY_INTERVAL).await;
                continue;
            };
            let key = key(rng.random_range(0..KEYS));
            let summary = match rng.random_range(0..20) {
                0..6 => self.get(number, &running, &key, Some(&mut known)).await,
                6..11 => {
                    let (etag, body) = self.content(&mut rng);
                    self.write(number, &running, &key, Request::Put(etag), body).await
                }
                11..14 => {
                    let (etag, body) = self.content(&mut rng);
                    self.write(number, &running, &key, Request::Create(etag), body).await
                }
                14..17 => {
                    let Some(expected) = known.get(&key).cloned() else { continue };
                    let (new, body) = self.content(&mut rng);
                    self.write(number, &running, &key, Request::Replace { expected, new }, body).await
                }
                17..19 => self.write(number, &running, &key, Request::Delete, Bytes::new()).await,
                _ => self.list(number, &running).await,
            };
            trace.note(&format!("client {number} to machine {}: {key} {summary}", machine.number));
            sleep(Duration::from_millis(rng.random_range(0..300))).await;
        }
    }

    fn record(&self, operation: OperationId, response: OpResult) -> String {
        if response != OpResult::Unknown {
            self.responses.set(self.responses.get() + 1);
        }
        let summary = format!("{response:?}");
        self.history.end(operation, response);
        summary
    }

    async fn write(&self, client: u64, running: &RunningNode, key: &str, kind: Request, body: Bytes) -> String {
        let summary = match &kind {
            Request::Put(_) => format!("put {}", body.len()),
            Request::Create(_) => format!("create {}", body.len()),
            Request::Replace { .. } => format!("replace {}", body.len()),
            Request::Delete | Request::Get => "delete".to_owned(),
        };
        let expected = match &kind {
            Request::Replace { expected, .. } => format!("\"{expected}\""),
            _ => "*".to_owned(),
        };
        let condition = match &kind {
            Request::Create(_) => Some(("if-none-match", expected.as_str())),
            Request::Replace { .. } => Some(("if-match", expected.as_str())),
            _ => None,
        };
        let method = if kind == Request::Delete { "DELETE" } else { "PUT" };
        let operation = self.history.begin(client, key, kind.clone());
        let response = match send(running, method, key, condition, body).await {
            None => OpResult::Unknown,
            Some((200 | 204, head, _)) => {
                if let Request::Put(sent) | Request::Create(sent) | Request::Replace { new: sent, .. } = &kind {
                    assert_eq!(etag(&head), *sent, "the ETag must match the body");
                }
                OpResult::Done
            }
            Some((412, ..)) => OpResult::ConditionFailed,
            Some((404, ..)) if matches!(kind, Request::Replace { .. }) => OpResult::ConditionFailed,
            Some((409, ..)) => OpResult::Unknown,
            Some((other, _, body)) => panic!("{method} {key}: {other} {}", String::from_utf8_lossy(&body)),
        };
        format!("{summary} -> {}", self.record(operation, response))
    }

    /// Reads a key and checks the body against the one that was written.
    pub async fn get(
        &self,
        client: u64,
        running: &RunningNode,
        key: &str,
        known: Option<&mut BTreeMap<String, String>>,
    ) -> String {
        let operation = self.history.begin(client, key, Request::Get);
        let response = match send(running, "GET", key, None, Bytes::new()).await {
            None => OpResult::Unknown,
            Some((200, head, body)) => {
                let etag = etag(&head);
                let contents = self.contents.borrow();
                let sent =
                    contents.get(&etag).unwrap_or_else(|| panic!("{key} has an ETag that was never written: {etag}"));
                assert!(*sent == body, "{key}: {} bytes came back that are not those of {etag}", body.len());
                if let Some(known) = known {
                    known.insert(key.to_owned(), etag.clone());
                }
                OpResult::Found(Some(etag))
            }
            Some((404, ..)) => OpResult::Found(None),
            Some((other, _, body)) => panic!("GET {key}: {other} {}", String::from_utf8_lossy(&body)),
        };
        format!("get -> {}", self.record(operation, response))
    }

    /// Lists the bucket, which is recorded as a read of every key.
    pub async fn list(&self, client: u64, running: &RunningNode) -> String {
        let reads: Vec<_> =
            (0..KEYS).map(key).map(|key| (self.history.begin(client, &key, Request::Get), key)).collect();
        let listed = match send(running, "GET", "", None, Bytes::new()).await {
            None => None,
            Some((200, _, body)) => Some(listed(&String::from_utf8_lossy(&body))),
            Some((other, _, body)) => panic!("GET of a listing: {other} {}", String::from_utf8_lossy(&body)),
        };
        for (operation, key) in reads {
            let response = match &listed {
                Some(listed) => OpResult::Found(listed.get(&key).cloned()),
                None => OpResult::Unknown,
            };
            self.record(operation, response);
        }
        format!("list -> {:?}", listed.map(|listed| listed.len()))
    }

    /// Reads every key through one node. Returns whether all reads got a response.
    pub async fn read_all(&self, client: u64, running: &RunningNode) -> bool {
        let mut all = true;
        for number in 0..KEYS {
            all &= !self.get(client, running, &key(number), None).await.contains("Unknown");
        }
        all && !self.list(client, running).await.contains("None")
    }
}

/// The keys of a listing with their ETags.
fn listed(text: &str) -> BTreeMap<String, String> {
    let part = |entry: &str, tag: &str| {
        let (_, rest) = entry.split_once(&format!("<{tag}>")).unwrap();
        rest.split_once(&format!("</{tag}>")).unwrap().0.replace("&quot;", "").trim_matches('"').to_owned()
    };
    text.split("<Contents>").skip(1).map(|entry| (part(entry, "Key"), part(entry, "ETag"))).collect()
}
