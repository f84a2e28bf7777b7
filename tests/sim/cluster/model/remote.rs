//! Replication and migration, with the simulated cluster as its own remote site.
//!
//! A migrated bucket starts from the model's state of its source. A replica must end with the current objects of its source. An
//! operator repairs the replica only after a recovery, or where a late request may have undone a newer one.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use cairn_core::BucketName;
use cairn_http_client::HttpError;
use cairn_metadata::query;
use cairn_s3_client::S3Transport;
use cairn_state_machine::Row;
use cairn_state_machine::rows::bucket::BucketLedgerRow;
use futures::StreamExt;
use futures::channel::{mpsc, oneshot};
use futures::future::BoxFuture;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::generator::{ENCRYPTIONS, Kind};
use super::request::{KEYS, Outcome, Request};
use super::wire::{self, Call, Response};
use super::{Deadline, ModelClient, admin, bucket_name, describe, random_node, send};
use crate::cluster::workload::REQUEST_TIMEOUT;
use crate::cluster::{POLL_INTERVAL, REPAIR_TIMEOUT, World, standby};
use crate::coverage;

/// How long a migration runs with a quota that is too small.
const QUOTA_TIME: Duration = Duration::from_secs(2);

type Exchange = (Call, oneshot::Sender<Response>);

/// The network between the nodes' S3 clients and the gateways. It delays requests, and loses some of them or their responses.
#[derive(Debug)]
pub struct RemoteSite {
    /// The connection to the standby site.
    pub standby: Arc<crate::pair::site::Link>,
    sender: mpsc::UnboundedSender<Exchange>,
    receiver: Mutex<Option<mpsc::UnboundedReceiver<Exchange>>>,
    /// The paths of the writes and deletes that may have taken effect after their sender had stopped waiting.
    late_writes: Mutex<BTreeSet<String>>,
}

impl RemoteSite {
    pub fn new() -> Arc<Self> {
        let (sender, receiver) = mpsc::unbounded();
        Arc::new(Self {
            standby: Arc::default(),
            sender,
            receiver: Mutex::new(Some(receiver)),
            late_writes: Mutex::default(),
        })
    }

    /// Delivers the requests to random gateways. Runs until it is dropped.
    pub(in crate::cluster) async fn serve(&self, world: &World) {
        let (requests, mut rng) =
            (self.receiver.lock().unwrap().take().unwrap(), StdRng::seed_from_u64(world.env.seed));
        let serve = |(call, responder): Exchange| {
            let machine = world.members().choose(&mut rng).unwrap();
            let (delay, fate) = rng.random::<(u8, u8)>();
            async move {
                // Delay a few requests so long that their retry arrives first.
                let is_late = fate < 6 && world.until.get().is_none();
                let responder = (!is_late).then_some(responder);
                sleep(Duration::from_millis(u64::from(delay) * if is_late { 16 } else { 1 } / 4)).await;
                let Some(running) = machine.running() else { return };
                let response = send(&running, &call, Deadline::Time(Duration::from_secs(5))).await;
                let status = response.as_ref().map_or(599, |it| it.0);
                let is_abandoned = responder.as_ref().is_none_or(oneshot::Sender::is_canceled);
                let is_write = call.method != "GET" && call.method != "HEAD";
                if is_write && (status >= 500 || (is_abandoned && status < 300)) {
                    self.late_writes.lock().unwrap().insert(call.path.clone());
                }
                coverage::operation("ReplicateOrMigrate", describe(response.as_ref()));
                world.note(&format!(
                    "remote: {} {}?{} -> {:?}",
                    call.method,
                    call.path,
                    call.query,
                    response.as_ref().map(|it| it.0)
                ));
                if let Some((responder, response)) = responder.zip(response).filter(|(_, it)| fate < 248 && it.0 != 599)
                {
                    // The node may have been stopped.
                    drop(responder.send(response));
                }
            }
        };
        requests.for_each_concurrent(None, serve).await;
    }
}

impl S3Transport for RemoteSite {
    fn send(&self, request: http::Request<Bytes>) -> BoxFuture<'_, Result<http::Response<Bytes>, HttpError>> {
        if request.uri().host() == Some("b.invalid") {
            return self.standby.send(request);
        }
        let (head, body) = request.into_parts();
        let mut call =
            Call::new(head.method.as_str(), head.uri.path().into(), head.uri.query().unwrap_or_default(), body);
        // The request is signed again, because signatures are checked against the real clock.
        let replaced = ["authorization", "host", "content-length", "x-amz-date", "x-amz-content-sha256"];
        let kept = head.headers.iter().filter(|(name, _)| !replaced.contains(&name.as_str()));
        call.headers.extend(kept.map(|(name, value)| (name.to_string(), value.to_str().unwrap().to_owned())));
        let (responder, response) = oneshot::channel();
        let is_sent = self.sender.unbounded_send((call, responder)).is_ok();
        Box::pin(async move {
            let lost = || HttpError::Transport(if is_sent { "connection reset" } else { "connection refused" }.into());
            let (status, headers, body) = response.await.map_err(|_| lost())?;
            let mut response = http::Response::new(body);
            (*response.status_mut(), *response.headers_mut()) = (status.try_into().unwrap(), headers);
            Ok(response)
        })
    }
}

fn add_target(name: &str, path: &str) -> Call {
    let url = format!("http://remote.invalid/{path}");
    admin(
        "POST",
        "targets",
        &json!({"name": name, "kind": "s3", "url": url, "user": "user", "secret": "secret", "replace": true}),
    )
}

pub fn replication_setup(bucket: &str) -> [Call; 4] {
    let (replica, versioning) = (format!("{bucket}-replica"), Request::Configure("versioning", Some("Enabled".into())));
    let rules = format!(
        "<ReplicationConfiguration><Role></Role><Rule><Priority>1</Priority><Status>Enabled</Status><Filter/>\
         <DeleteMarkerReplication><Status>Enabled</Status></DeleteMarkerReplication>\
         <Destination><Bucket>arn:aws:s3:::{replica}</Bucket></Destination></Rule></ReplicationConfiguration>"
    );
    [
        wire::encode(&replica, &Request::CreateBucket { lock: false }),
        wire::encode(&replica, &versioning),
        add_target(&replica, &replica),
        Call::new("PUT", format!("/{bucket}"), "replication=", rules),
    ]
}

impl ModelClient<'_> {
    pub(super) async fn until_success(&mut self, call: &Call) -> Value {
        let started = Instant::now();
        loop {
            match self.call(call).await {
                Some((200..300, _, body)) => return serde_json::from_slice(&body).unwrap_or_default(),
                other => assert!(started.elapsed() < 2 * REPAIR_TIMEOUT, "{call:?} keeps failing: {other:?}"),
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Migrates the current bucket into a new one, and switches to it. Does nothing if the source may still change.
    pub(super) async fn start_migration(&mut self) {
        let (source, state) = (self.bucket, self.state().clone());
        if !state.exists || self.checker().reachable_states().iter().any(|other| other.versions != state.versions) {
            return;
        }
        self.use_new_bucket();
        let versioning = state.configs.get("versioning");
        while !self.state().exists
            || self.state().configs.get("versioning") != versioning
            || self.checker().is_ambiguous()
        {
            if self.checker().undecided() >= super::UNDECIDED_MAX {
                return;
            }
            let request = match self.state().exists {
                true => Request::Configure("versioning", versioning.cloned()),
                false => Request::CreateBucket { lock: state.configs.contains_key("object-lock") },
            };
            self.round(vec![request], false).await;
            sleep(Duration::from_millis(20)).await;
        }
        let quota = state.usage() / 2 + 1;
        let encryption = self.generator.pick(&ENCRYPTIONS).to_owned();
        for (kind, name, value) in
            [(Kind::Encryption, "encryption", encryption), (Kind::Quota, "quota", quota.to_string())]
        {
            if self.generator.has(kind) && self.generator.one_in(2) {
                self.round(vec![Request::Configure(name, Some(value))], false).await;
                if !self.checker().is_settled() {
                    return;
                }
            }
        }
        let bucket = bucket_name(self.bucket);
        self.until_success(&add_target("source", "")).await;
        let start = admin(
            "POST",
            "migrations",
            &json!({"bucket": bucket, "target": "source", "source_bucket": bucket_name(source)}),
        );
        // Check the report to see whether the migration has started: a retry can get 409 after a successful attempt.
        while !matches!(
            self.call(&admin("GET", &format!("migrations/report?bucket={bucket}"), &Value::Null)).await,
            Some((200, ..))
        ) {
            let response = self.call(&start).await;
            coverage::operation("StartMigration", describe(response.as_ref()));
            assert!(!matches!(response, Some((400..409, ..))), "{response:?}");
            if !matches!(response, Some((200..300, ..))) {
                sleep(POLL_INTERVAL).await;
            }
        }
        self.checkers.get_mut(&self.bucket).unwrap().import(&state);
        self.features.add(Kind::Migration, state.labels());
        self.migrating = Some(self.bucket);
        if self.state().configs.contains_key("quota") {
            self.check_and_remove_quota(quota as u64).await;
        }
    }

    /// Checks that a migration respects the quota, and then removes the quota. Until then the client only reads, because the
    /// model does not know which versions have been imported and so count against the quota.
    async fn check_and_remove_quota(&mut self, quota: u64) {
        sleep(QUOTA_TIME).await;
        self.round(KEYS.map(|key| Request::Get((key, None), None)).into(), false).await;
        let view = random_node(self.world, &mut self.generator.rng).await.log.read_stale();
        if let Ok(Some((id, _))) = query::bucket_by_name(&view, &BucketName::new(bucket_name(self.bucket)).unwrap())
            && let Ok(Some(ledger)) = BucketLedgerRow::get(&view, &id)
        {
            assert!(ledger.bytes <= quota, "a migration has exceeded the quota of {quota} bytes: {ledger:?}");
        }
        drop(view);
        while self.state().configs.contains_key("quota") || self.checker().is_ambiguous() {
            sleep(POLL_INTERVAL).await;
            self.wait_for_quorum().await;
            self.round(vec![Request::Configure("quota", None)], false).await;
        }
    }

    /// Finishes the migration once it is verified.
    pub(super) async fn poll_migration(&mut self) {
        let Some(bucket) = self.migrating.map(bucket_name) else { return };
        let report =
            self.until_success(&admin("GET", &format!("migrations/report?bucket={bucket}"), &Value::Null)).await;
        let migration = &report["migration"];
        match migration["state"].as_str().unwrap() {
            "finished" => self.migrating = None,
            "verified" => {
                // The machines' clocks differ, so the source's version of a key that the client has replaced may seem to have
                // been written after the migration began. Tolerate those findings: the model still checks the content of the
                // keys.
                let is_undecided = |finding: &&Value| {
                    finding["reason"].as_str().is_some_and(|it| it.contains("after the migration began"))
                };
                let undecided = report["findings"].as_array().unwrap().iter().filter(is_undecided).count() as u64;
                // Keys may fail while the source is unreliable. They are reported, and an administrator repairs them.
                let action = match undecided {
                    _ if migration["failed"] != 0 => "repair",
                    0 => "finish",
                    _ => "force_finish",
                };
                let differences: u64 =
                    ["missing", "extra", "different"].iter().map(|it| migration[it].as_u64().unwrap()).sum();
                assert!(action == "repair" || differences == undecided, "the migration is incomplete: {report}");
                self.call(&admin("POST", "migrations/control", &json!({"bucket": bucket, "action": action}))).await;
            }
            _ => {}
        }
    }

    pub(super) async fn check_replicas(&mut self) {
        for number in self.replicated.clone() {
            let bucket = bucket_name(number);
            let (replica, started) = (format!("{bucket}-replica"), Instant::now());
            let query = format!("bucket={bucket}&target={replica}");
            loop {
                let (wanted, found) = (self.current_objects(&bucket).await, self.current_objects(&replica).await);
                if wanted == found {
                    break;
                }
                let failures =
                    self.until_success(&admin("GET", &format!("consumers/failures?{query}"), &Value::Null)).await;
                let failed = failures.as_array().unwrap();
                // A real target would refuse the signatures of a node whose clock is far behind, until the operator has set it.
                if failed.iter().any(|failure| failure["reason"].as_str().unwrap().contains("the clocks were ahead")) {
                    standby::synchronize_clocks(self.world).await;
                }
                if !failed.is_empty() {
                    self.call(&admin(
                        "POST",
                        "consumers/failures/retry",
                        &json!({"bucket": bucket, "target": replica}),
                    ))
                    .await;
                }
                let status = self.until_success(&admin("GET", &format!("consumers?{query}"), &Value::Null)).await;
                let consumer = &status["consumers"][0];
                let comparison = &consumer["comparison"];
                // After a recovery, objects that exist only at the replica stay there until the operator discards them.
                let is_extra = |difference: &Value| difference["kind"] == "extra";
                // So does a version that the client has deleted by its id. The source then has an older version than the replica,
                // exactly as if the recovery had lost the newer one (invariant 27). That also holds for a rule that was added after
                // the recovery, because it may replace a rule that was lost.
                let seems_lost = |failure: &Value| {
                    failure["reason"].as_str().unwrap().contains("may have lost in a rollback")
                        && KEYS.iter().any(|key| failure["key"] == *key && self.deleted_by_id.contains(&(number, key)))
                };
                let has_extra = comparison["after_rollback"] == true
                    && comparison["differences"].as_array().is_some_and(|all| all.iter().any(is_extra));
                let is_recovered = self.generator.has(Kind::Recovery) && (has_extra || failed.iter().any(seems_lost));
                let is_late = consumer["lag_changes"] == 0 && self.differs_by_late_writes(&replica, &wanted, &found);
                if comparison["finished"] == true && (is_recovered || is_late) {
                    self.verify_or_repair(&bucket, comparison).await;
                }
                assert!(
                    started.elapsed() < REPAIR_TIMEOUT,
                    "{replica} has {found:?} instead of {wanted:?}: {status} {failures}"
                );
                sleep(Duration::from_secs(2)).await;
            }
        }
    }

    /// Whether late writes explain every difference. A delayed write still passes its condition if the key is absent again, or
    /// has the same ETag again.
    fn differs_by_late_writes(&self, replica: &str, wanted: &[String], found: &[String]) -> bool {
        let late_writes = self.world.remote_site.late_writes.lock().unwrap();
        let mut keys = KEYS.into_iter().zip(wanted.chunks(2).zip(found.chunks(2)));
        keys.all(|(key, (wanted, found))| wanted == found || late_writes.contains(&format!("/{replica}/{key}")))
    }

    /// Starts a repair if the last comparison found differences and did not repair them. Otherwise starts a new comparison.
    async fn verify_or_repair(&mut self, bucket: &str, last: &Value) {
        let mut request = json!({"bucket": bucket, "target": format!("{bucket}-replica"), "deep": true});
        if last["repair"] == false && last["different"] != 0 {
            request["repair"] = true.into();
            request["plan"] = last["id"].clone();
        }
        self.call(&admin("POST", "consumers/verify", &request)).await;
    }

    /// The properties that replication preserves. Each key has two entries: one for its object and one for its tag.
    async fn current_objects(&self, bucket: &str) -> Vec<String> {
        let (running, mut objects) = (self.world.machines[0].wait_until_running().await, Vec::new());
        for read in KEYS.into_iter().flat_map(|key| [Request::Get((key, None), None), Request::GetTag((key, None))]) {
            let response = send(&running, &wire::encode(bucket, &read), Deadline::Time(REQUEST_TIMEOUT)).await;
            let Some((_, Outcome::Replied(reply))) = wire::decode(&read, response.as_ref()).pop() else {
                panic!("{read:?} of {bucket} fails after the faults: {response:?}")
            };
            let field = |name| reply.fields.get(name);
            objects.push(format!(
                "{:?}",
                (&reply.error, field("contents"), field("label"), field("encryption").is_some())
            ));
        }
        objects
    }
}
