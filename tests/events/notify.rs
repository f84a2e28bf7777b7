//! Notifications: what a webhook receives, whatever it responds, and what `mc` sees.

mod brokers;
mod crashes;

use std::collections::BTreeSet;
use std::process::Stdio;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use cairn_core::entropy::SeededEntropy;
use cairn_events::backoff::Breaker;
use cairn_harness::server::{Launch, Server};
use cairn_harness::webhook::{self, Reply};
use cairn_harness::{Response, S3, skip};
use hmac::{Hmac, KeyInit, Mac};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, BufReader};

use crate::{CAIRN, eventually, long};

const KEY: &[u8] = b"signing key";
const SECRET: &str = "whsec_c2lnbmluZyBrZXk=";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Behavior {
    #[default]
    Accept,
    /// Responds only after the test has set another behavior.
    Hang,
    Fail(Reply),
    /// Responds with 400 once, and then accepts.
    RefuseOnce,
    /// Takes the events, but closes the connection without a response.
    LoseResponse,
}

/// A webhook that checks signatures, and refuses every batch with a key that contains `poison`.
#[derive(Clone)]
struct Receiver {
    url: String,
    state: Arc<(Mutex<Behavior>, Condvar, Mutex<Vec<Value>>)>,
}

impl Receiver {
    fn start() -> Self {
        let state = Arc::<(Mutex<Behavior>, Condvar, Mutex<Vec<Value>>)>::default();
        let shared = state.clone();
        let url = webhook::serve(move |webhook::Request { headers, body }| {
            let (behavior, changed, records) = &*shared;
            let signed = format!("{}.{}.{body}", headers["webhook-id"], headers["webhook-timestamp"]);
            let mac = Hmac::<sha2::Sha256>::new_from_slice(KEY).unwrap().chain_update(signed).finalize().into_bytes();
            if headers["webhook-signature"] != format!("v1,{}", BASE64_STANDARD.encode(mac)) {
                return Reply::Status(401);
            }
            let behavior = *changed.wait_while(behavior.lock().unwrap(), |it| *it == Behavior::Hang).unwrap();
            match behavior {
                Behavior::Fail(reply) => return reply,
                Behavior::RefuseOnce => {
                    *shared.0.lock().unwrap() = Behavior::Accept;
                    return Reply::Status(400);
                }
                _ if body.contains("poison") => return Reply::Status(422),
                _ => records.lock().unwrap().extend(records_in(body.as_bytes())),
            }
            if behavior == Behavior::LoseResponse { Reply::Raw(b"") } else { Reply::Status(200) }
        });
        Self { url, state }
    }

    /// Starts a receiver, adds it as the target `name`, and subscribes it to all events of a new bucket `name`.
    async fn of_new_bucket(s3: &S3, name: &str) -> Self {
        let receiver = Self::start();
        add_target(s3, receiver.target(name)).await.ok();
        s3.make_bucket(name).await.ok();
        configure(s3, name, &rule(name, "")).await.ok();
        receiver
    }

    fn target(&self, name: &str) -> Value {
        json!({"name": name, "kind": "webhook", "url": self.url, "secret": SECRET})
    }

    fn set(&self, behavior: Behavior) {
        *self.state.0.lock().unwrap() = behavior;
        self.state.1.notify_all();
    }

    async fn until(&self, key: &str) -> Vec<Value> {
        let records = async || Some(self.state.2.lock().unwrap().clone()).filter(|it| keys(it).contains(&key));
        first_arrivals(eventually(&format!("{key} has arrived"), records).await)
    }
}

fn records_in(document: &[u8]) -> Vec<Value> {
    serde_json::from_slice::<Value>(document).unwrap()["Records"].as_array().unwrap().clone()
}

/// Drops events that were delivered again, and checks that the rest are in order.
fn first_arrivals(mut records: Vec<Value>) -> Vec<Value> {
    let (mut seen, sequencer) =
        (BTreeSet::new(), |it: &Value| it["s3"]["object"]["sequencer"].as_str().unwrap().to_owned());
    records.retain(|record| seen.insert(sequencer(record)));
    assert!(records.iter().map(sequencer).is_sorted(), "out of order: {:?}", keys(&records));
    records
}

fn keys(records: &[Value]) -> Vec<&str> {
    records.iter().map(|record| record["s3"]["object"]["key"].as_str().unwrap()).collect()
}

fn start() -> (TempDir, Server, S3) {
    let home = tempfile::tempdir().unwrap();
    let server = Launch::dev(CAIRN, &home.path().join("data")).start();
    let s3 = server.s3();
    (home, server, s3)
}

async fn add_target(s3: &S3, target: Value) -> Response {
    s3.request("POST", "/.cairn/v1/targets", "", &[], target.to_string().into()).await
}

async fn assert_refused(s3: &S3, target: Value, reason: &str) {
    let Response::Received(status, body) = add_target(s3, target).await else { panic!("no response") };
    assert!(!status.is_success() && String::from_utf8_lossy(&body).contains(reason), "{reason}: {status} {body:?}");
}

fn rule(target: &str, more: &str) -> String {
    let events = "<Event>s3:ObjectCreated:*</Event><Event>s3:ObjectRemoved:*</Event>";
    format!("<QueueConfiguration><Queue>arn:cairn:sqs::{target}:queue</Queue>{events}{more}</QueueConfiguration>")
}

async fn configure(s3: &S3, bucket: &str, rules: &str) -> Response {
    let body = format!("<NotificationConfiguration>{rules}</NotificationConfiguration>");
    s3.request("PUT", &format!("/{bucket}"), "notification=", &[], body.into()).await
}

async fn put_all(s3: &S3, bucket: &str, keys: &[&str]) {
    for key in keys {
        s3.put(bucket, key, Bytes::from_static(b"data")).await.ok();
    }
}

/// The only consumer of a target, or null.
async fn consumer(s3: &S3, target: &str) -> Value {
    let page = s3.request("GET", "/.cairn/v1/consumers", &format!("target={target}"), &[], Bytes::new()).await.ok();
    serde_json::from_slice::<Value>(&page).unwrap()["consumers"][0].clone()
}

async fn consumer_until(s3: &S3, target: &str, condition: impl Fn(&Value) -> bool) -> Value {
    eventually(&format!("the consumer of {target} changes"), async || {
        Some(consumer(s3, target).await).filter(&condition)
    })
    .await
}

#[tokio::test]
async fn webhook_receives_the_selected_events_in_the_format_of_aws() {
    let ((_home, server, s3), receiver) = (start(), Receiver::start());
    let mut wrong = receiver.target("hook");
    wrong["secret"] = json!("another key");
    assert_refused(&s3, wrong, "401").await;
    add_target(&s3, receiver.target("hook")).await.ok();
    s3.make_bucket("photos").await.ok();
    put_all(&s3, "photos", &["in/earlier.jpg"]).await;
    let filter = "<Id>new</Id><Filter><S3Key><FilterRule><Name>Prefix</Name><Value>in/</Value></FilterRule>\
        <FilterRule><Name>suffix</Name><Value>.jpg</Value></FilterRule></S3Key></Filter>";
    configure(&s3, "photos", &rule("hook", filter)).await.ok();
    put_all(&s3, "photos", &["out/a.jpg", "in/a.txt", "in/a b+\"ü.jpg"]).await;
    let enable = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    s3.request("PUT", "/photos", "versioning=", &[], enable.into()).await.ok();
    let source = [("x-amz-copy-source", "/photos/in/a.txt")];
    s3.request("PUT", "/photos/in/copy.jpg", "", &source, Bytes::new()).await.ok();
    s3.request("DELETE", "/photos/in/copy.jpg", "tagging=", &[], Bytes::new()).await.ok();
    s3.delete("photos", "in/earlier.jpg").await.ok();

    let records = receiver.until("in/earlier.jpg").await;
    let names: Vec<_> = records.iter().map(|record| &record["eventName"]).collect();
    assert_eq!(names, ["ObjectCreated:Put", "ObjectCreated:Copy", "ObjectRemoved:DeleteMarkerCreated"]);
    let (put, object) = (&records[0], &records[0]["s3"]["object"]);
    let (key, etag) = ("in/a+b%2B%22%C3%BC.jpg", "8d777f385d3dfec8815d20f7496026dc");
    assert_eq!(object, &json!({"key": key, "size": 4, "eTag": etag, "sequencer": object["sequencer"]}));
    assert_eq!([&put["s3"]["configurationId"], &put["s3"]["bucket"]["arn"]], ["new", "arn:aws:s3:::photos"]);
    assert_eq!(put["userIdentity"]["principalId"], server.credentials().access_key);
    assert!(put["eventTime"].as_str().is_some_and(|time| time.len() == 24 && time.ends_with('Z')), "{put}");
    assert!(records[1]["s3"]["object"]["versionId"].is_string() && records[2]["s3"]["object"]["size"].is_null());
    consumer_until(&s3, "hook", |it| it["sent"] == 3 && it["lag_changes"] == 0).await;
}

#[tokio::test]
async fn event_is_delivered_if_the_webhook_is_repaired_just_after_refusing_it() {
    let (_home, _server, s3) = start();
    let receiver = Receiver::of_new_bucket(&s3, "repaired").await;
    receiver.set(Behavior::RefuseOnce);
    put_all(&s3, "repaired", &["1"]).await;
    let consumer = consumer_until(&s3, "repaired", |it| it["sent"] == 1 || it["failures"] == 1).await;
    assert_eq!(consumer["failures"], 0);
    receiver.until("1").await;
}

#[tokio::test]
async fn faulty_webhooks_delay_only_their_own_events() {
    let (_home, _server, s3) = start();
    let faults = [
        ("dead", Behavior::Fail(Reply::Raw(b"")), "closed"),
        ("garbage", Behavior::Fail(Reply::Raw(b"\xff\x00 200 OK\r\n\r\n")), "HTTP"),
        ("misconfigured", Behavior::Fail(Reply::Status(400)), "400"),
        ("redirecting", Behavior::Fail(Reply::Status(302)), "302"),
        ("slow", Behavior::Hang, "timed out"),
    ];
    let (healthy, mut faulty) = (Receiver::of_new_bucket(&s3, "healthy").await, Vec::new());
    for (name, behavior, _) in faults {
        let receiver = Receiver::of_new_bucket(&s3, name).await;
        receiver.set(behavior);
        put_all(&s3, name, &["1", "2", "3"]).await;
        faulty.push(receiver);
    }
    for (name, _, reason) in faults.into_iter().filter(|(name, ..)| long() || *name != "slow") {
        let failing = consumer_until(&s3, name, |it| it["last_error"].is_string()).await;
        assert!(failing["last_error"].as_str().unwrap().contains(reason) && failing["lag_changes"] == 3, "{failing}");
    }
    put_all(&s3, "healthy", &["1"]).await;
    healthy.until("1").await;

    for key in ["1", "2", "3"] {
        s3.delete("dead", key).await.ok();
    }
    s3.request("DELETE", "/dead", "", &[], Bytes::new()).await.ok();
    faulty.iter().for_each(|receiver| receiver.set(Behavior::Accept));
    consumer_until(&s3, "dead", Value::is_null).await;
    assert_eq!(keys(&faulty[0].until("3").await), ["1", "2", "3", "1", "2", "3"], "events outlive their bucket");
    for ((name, ..), receiver) in faults.iter().zip(&faulty).skip(1) {
        assert_eq!(keys(&receiver.until("3").await), ["1", "2", "3"], "{name}");
        consumer_until(&s3, name, |it| it["last_error"].is_null() && it["sent"] == 3 && it["failures"] == 0).await;
    }
}

#[tokio::test(start_paused = true)]
async fn open_breaker_admits_one_probe_at_a_time_until_one_succeeds() {
    let (breaker, started) = (Breaker::new(SeededEntropy::new(1)), tokio::time::Instant::now());
    let (outage, failures) = (Duration::from_secs(600), std::cell::Cell::new(0));
    let worker = async || loop {
        let attempt = breaker.admit().await;
        tokio::time::sleep(Duration::from_millis(10)).await;
        if started.elapsed() > outage {
            return attempt.succeeded();
        }
        failures.set(failures.get() + 1);
        attempt.failed();
    };
    futures::future::join_all((0..50).map(|_| worker())).await;
    // Each worker fails once before the circuit breaker opens. The retry delay then grows to 15 to 30 seconds.
    assert!((50 + 20..=50 + 55).contains(&failures.get()), "{failures:?}");
    assert!(started.elapsed() < outage + Duration::from_secs(31));
}

#[tokio::test]
async fn refused_event_is_listed_and_does_not_block_its_batch() {
    let (_home, _server, s3) = start();
    let receiver = Receiver::of_new_bucket(&s3, "picky").await;
    receiver.set(Behavior::Hang);
    put_all(&s3, "picky", &["1", "2", "3", "poison", "4", "5", "6", "7"]).await;
    receiver.set(Behavior::Accept);
    assert_eq!(keys(&receiver.until("7").await), ["1", "2", "3", "4", "5", "6", "7"]);
    consumer_until(&s3, "picky", |it| it["sent"] == 7 && it["failures"] == 1).await;
    let path = "/.cairn/v1/consumers/failures";
    let failures = s3.request("GET", path, "bucket=picky&target=picky", &[], Bytes::new()).await.ok();
    assert_eq!(serde_json::from_slice::<Value>(&failures).unwrap()[0]["key"], "poison");
}

#[tokio::test]
async fn trimmed_events_are_reported_as_a_gap() {
    let (_home, server, s3) = start();
    let receiver = Receiver::of_new_bucket(&s3, "small").await;
    receiver.set(Behavior::Fail(Reply::Status(503)));
    // Make the change feed drop changes by limiting the size of the history. Its other limits take too long to reach.
    let limit = ["bucket", "history", "small", "--window", "1h", "--guaranteed", "0s", "--limit", "16KiB"];
    assert_eq!(server.cli_async(&limit).await.1, 0);
    let mut written = Vec::new();
    eventually("changes are trimmed", async || {
        let key = format!("{:01000}", written.len());
        written.extend(s3.put("small", &key, Bytes::new()).await.is_success().then_some(key));
        (consumer(&s3, "small").await["has_gap"] == true).then_some(())
    })
    .await;
    assert_eq!(server.cli_async(&["bucket", "history", "small", "--limit", "1GiB"]).await.1, 0);
    put_all(&s3, "small", &["last"]).await;
    written.push("last".into());
    receiver.set(Behavior::Accept);

    let records = receiver.until("last").await;
    let after_gap = records.iter().rposition(|record| record["eventName"] == "cairn:Gap").expect("a gap event") + 1;
    let (rest, lost) = (keys(&records[after_gap..]), written.len() - records[after_gap..].len());
    assert!(lost > 0 && rest == written[lost..], "{rest:?}");
    consumer_until(&s3, "small", |it| it["gaps"].as_u64() >= Some(1) && it["has_gap"] == true).await;
}

#[tokio::test]
async fn mc_manages_rules_and_watches_events() {
    if std::process::Command::new("mc").arg("--version").output().is_err() {
        return skip("`mc` is not on PATH; install `minio-client` from conda-forge, as .ci/run does");
    }
    let ((home, server, s3), receiver) = (start(), Receiver::start());
    let key = server.credentials();
    let alias = server.endpoint().replace("://", &format!("://{}:{}@", key.access_key, key.secret_key));
    let mc = |line: &str| {
        let mut command = tokio::process::Command::new("mc");
        command.args(line.split(' ')).env("MC_CONFIG_DIR", home.path().join("mc")).env("MC_HOST_s", &alias);
        command.kill_on_drop(true);
        command
    };
    let run = async |line: &str| {
        let output = mc(line).output().await.unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    add_target(&s3, receiver.target("hook")).await.ok();
    s3.make_bucket("photos").await.ok();
    run("event add s/photos arn:minio:sqs::hook:webhook --suffix .jpg").await;
    run("event add s/photos arn:minio:sqs::hook:webhook --event delete --prefix old/").await;
    let listed = run("event ls s/photos").await;
    assert!(listed.lines().count() == 2 && listed.contains(r#"suffix=".jpg""#), "{listed}");
    put_all(&s3, "photos", &["a.txt", "a.jpg"]).await;
    assert_eq!(keys(&receiver.until("a.jpg").await), ["a.jpg"]);
    run("event rm s/photos arn:minio:sqs::hook:webhook --event delete --prefix old/").await;
    assert_eq!(run("event ls s/photos").await.lines().count(), 1);
    run("event rm s/photos --force").await;
    for (line, command) in
        [("replicate status s/photos", "cairn replication"), ("ilm tier ls s", "cairn drive set-class")]
    {
        let output = mc(line).output().await.unwrap();
        assert!(String::from_utf8_lossy(&output.stderr).contains(command), "{line}: {output:?}");
    }
    assert_eq!(consumer(&s3, "hook").await, Value::Null);

    run(&format!("mirror s/photos {}", home.path().join("copy").display())).await;
    assert_eq!(std::fs::read(home.path().join("copy/a.jpg")).unwrap(), b"data");

    let mut watch = mc("watch --json --prefix in/ s/photos").stdout(Stdio::piped()).spawn().unwrap();
    let (mut lines, seen) = (BufReader::new(watch.stdout.take().unwrap()).lines(), Mutex::new(Vec::new()));
    let collect = async {
        while let Some(line) = lines.next_line().await.unwrap() {
            let event = &serde_json::from_str::<Value>(&line).unwrap()["events"];
            let key = event["path"].as_str().and_then(|path| path.split_once("/photos/")).expect(&line).1;
            seen.lock().unwrap().push(format!("{} {key}", event["type"].as_str().unwrap()));
        }
    };
    let act = async {
        // `mc` does not report when it has connected, so write a probe object until `mc` prints an event.
        eventually("mc listens", async || {
            put_all(&s3, "photos", &["in/probe"]).await;
            (!seen.lock().unwrap().is_empty()).then_some(())
        })
        .await;
        put_all(&s3, "photos", &["out/a", "in/a b+c"]).await;
        s3.delete("photos", "in/a b+c").await.ok();
        let others = || seen.lock().unwrap().iter().filter(|it| !it.ends_with("probe")).cloned().collect::<Vec<_>>();
        eventually("mc has printed the events", async || Some(others()).filter(|it| it.len() >= 2)).await
    };
    tokio::select! {
        () = collect => panic!("mc has exited"),
        events = act => assert_eq!(events, ["s3:ObjectCreated:Put in/a b+c", "s3:ObjectRemoved:Delete in/a b+c"]),
    }
}
