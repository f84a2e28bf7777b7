//! Replication and migration with a distant target, in simulated time. A node is its own remote site.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use cairn_admin_api::api::consumer::{Comparison, Consumer, ConsumerPage};
use cairn_core::Clock;
use cairn_core::clock::{SimulatedClock, SystemClock};
use cairn_core::share::{FairSemaphore, Share};
use cairn_events::window::{PERMIT_BYTES, Place, Window};
use cairn_gateway::Gateway;
use cairn_http_client::{HttpError, Reach};
use cairn_jobs::{JobSpec, catalog};
use cairn_metadata::query;
use cairn_node::environment::Environment;
use cairn_s3_client::{ObjectRef, RemoteBucket, S3Access, S3Client, S3Transport};
use cairn_state_machine::operation::{ConsumerChange, ConsumerProgress};
use cairn_state_machine::rows::change::end_of;
use cairn_state_machine::rows::session::SessionKind;
use cairn_state_machine::rows::upload::UploadRow;
use cairn_state_machine::{Operation, Row, Table};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use http::Method;
use http_body_util::{BodyExt, Full};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::eventually;
use crate::job_runtime::{Node, environment};

const ROUND_TRIP: Duration = Duration::from_millis(40);
const MIB: usize = 1 << 20;

#[derive(Debug, Default)]
struct Link {
    gateway: OnceLock<Gateway>,
    round_trip: Duration,
    /// The method, URI and range of each completed request, and its time.
    log: Mutex<Vec<(String, Range<Instant>)>>,
    /// Requests that contain this text get no response.
    stalls: Mutex<Option<&'static str>>,
    has_stalled: AtomicBool,
}

impl S3Transport for Link {
    fn send(&self, request: http::Request<Bytes>) -> BoxFuture<'_, Result<http::Response<Bytes>, HttpError>> {
        Box::pin(async move {
            let started = Instant::now();
            let head_only = request.method() == Method::HEAD;
            let line = format!("{} {} {:?}", request.method(), request.uri(), request.headers().get("range"));
            if self.stalls.lock().unwrap().is_some_and(|text| line.contains(text)) {
                self.has_stalled.store(true, Relaxed);
                return std::future::pending().await;
            }
            sleep(self.round_trip).await;
            let (head, body) = Box::pin(self.gateway.get().unwrap().handle(request.map(Full::new))).await.into_parts();
            let body = BodyExt::collect(body).await.unwrap().to_bytes();
            self.log.lock().unwrap().push((line, started..Instant::now()));
            Ok(http::Response::from_parts(head, if head_only { Bytes::new() } else { body }))
        })
    }
}

impl Link {
    /// Empties the log. Returns the number of requests that contain the text, and their rate per second.
    fn take(&self, text: &str) -> (usize, f64) {
        let mut log = std::mem::take(&mut *self.log.lock().unwrap());
        log.retain(|(line, _)| line.contains(text));
        let elapsed = log.first().zip(log.last()).map(|((_, first), (_, last))| last.end - first.start);
        (log.len(), elapsed.map_or(0.0, |elapsed| log.len() as f64 / elapsed.as_secs_f64()))
    }
}

async fn write(bucket: &RemoteBucket, key: &str, text: &'static str) {
    bucket.put(key, Vec::new(), text.into()).await.unwrap();
}

async fn read(bucket: &RemoteBucket, key: &str) -> String {
    let body = bucket.get(ObjectRef::current(key), None).await.unwrap().body;
    String::from_utf8(body.try_collect::<Vec<_>>().await.unwrap().concat()).unwrap()
}

/// Objects go from the bucket `data` to the bucket `copy`.
struct Sites {
    node: Node,
    link: Arc<Link>,
    data: RemoteBucket,
    copy: RemoteBucket,
}

impl Sites {
    async fn start() -> Self {
        let link = Arc::new(Link { round_trip: ROUND_TRIP, ..Link::default() });
        // Start the simulated clock at the real time, because `s3s` checks signatures against the system clock.
        let clock = SimulatedClock::at(SystemClock::start().wall());
        let env = Environment { clock, s3_transport: Some(link.clone()), ..environment() };
        let node = Node::start(&env).await;
        link.gateway.set(node.0.gateway().clone()).unwrap();
        let key = node.0.credentials().clone();
        let access = S3Access { access_key: key.access_key, secret_key: key.secret_key.into(), ..S3Access::default() };
        let direct = Arc::new(Link { gateway: link.gateway.clone(), ..Link::default() });
        let client =
            S3Client::new("http://localhost", access, Reach::Any, env.clock).unwrap().with_transport(Some(direct));
        let [data, copy] = ["data", "copy"].map(|name| client.bucket(name));
        for bucket in [&data, &copy] {
            client.send(bucket.request(Method::PUT)).await.unwrap();
        }
        Self { node, link, data, copy }
    }

    async fn post(&self, path: &str, body: Value) {
        self.node.call("POST", path, body.to_string()).await.expect(path);
    }

    async fn add_target(&self, name: &str, url: &str) {
        let key = self.node.0.credentials();
        let target = json!({"name": name, "kind": "s3", "url": url, "user": key.access_key, "secret": key.secret_key});
        self.post("targets", target).await;
    }

    async fn replicate(&self) {
        self.add_target("far", "http://localhost/copy").await;
        let rules = crate::replication::everything_to("far");
        self.data.client().send(self.data.request(Method::PUT).query("replication", "").body(rules)).await.unwrap();
    }

    async fn migrate(&self) {
        self.add_target("far", "http://localhost").await;
        self.post("migrations", json!({"bucket": "copy", "target": "far", "source_bucket": "data"})).await;
    }

    async fn fill(&self, keys: usize) {
        let put = async |number| self.data.put(&format!("k{number}"), Vec::new(), "text".into()).await.unwrap();
        stream::iter(0..keys).for_each_concurrent(256, put).await;
    }

    async fn replicated(&self) -> Consumer {
        eventually("replication is idle", async || {
            let page = self.node.call("GET", "consumers", String::new()).await?;
            serde_json::from_slice::<ConsumerPage>(&page)
                .unwrap()
                .consumers
                .pop()
                .filter(|it| it.lag_changes == 0 && !it.is_busy())
        })
        .await
    }

    /// Waits until the consumer of a bucket reports that it has stopped.
    async fn stopped(&self, bucket: &str) {
        eventually("replication stops", async || {
            let page = self.node.call("GET", "consumers", String::new()).await?;
            let consumers = serde_json::from_slice::<ConsumerPage>(&page).unwrap().consumers;
            consumers.into_iter().find(|it| it.bucket == bucket)?.last_error.filter(|error| error.contains("one-way"))
        })
        .await;
    }

    async fn migrated(&self) {
        eventually("the migration is verified", async || {
            let list = self.node.call("GET", "migrations", String::new()).await?;
            (serde_json::from_slice::<Value>(&list).unwrap()[0]["state"] == "verified").then_some(())
        })
        .await;
    }

    async fn verify(&self, deep: bool) -> Comparison {
        self.post("consumers/verify", json!({"bucket": "data", "target": "far", "deep": deep})).await;
        self.replicated().await.comparison.unwrap()
    }

    /// Pauses a job, and waits until its workers have been dropped.
    async fn pause(&self, job: &JobSpec) {
        assert!(self.node.control("pause", job).await);
        sleep(Duration::from_secs(5)).await;
    }

    /// Lets the job do everything but the stalled request, and then drops its worker.
    async fn interrupt(&self, job: &JobSpec) {
        eventually("a request stalls", async || self.link.has_stalled.load(Relaxed).then_some(())).await;
        sleep(Duration::from_secs(5)).await;
        self.pause(job).await;
        *self.link.stalls.lock().unwrap() = None;
        self.link.take("");
    }

    async fn assert_copy_has_only(&self, expected: &[u8]) {
        let body = self.copy.get(ObjectRef::current("large"), None).await.unwrap().body;
        assert!(body.try_collect::<Vec<_>>().await.unwrap().concat() == expected);
        let rows = self.node.0.metadata().client(SessionKind::Repair).await.unwrap().read().await.unwrap();
        UploadRow::scan(&rows, &[Table::Upload as u8], |id, _| panic!("the upload {id:?} remains")).unwrap();
    }
}

/// For comparison, release 0.1.0 was limited to 200 objects a second: 16 keys at a time, with two requests each.
#[tokio::test(start_paused = true)]
async fn small_objects_replicate_in_a_wide_window_and_are_verified_by_listings() {
    const KEYS: usize = 5000;
    let sites = Sites::start().await;
    sites.replicate().await;
    sites.replicated().await;
    sites.pause(catalog::REPLICATION).await;
    sites.fill(KEYS).await;
    assert!(sites.node.control("resume", catalog::REPLICATION).await);
    sites.replicated().await;
    let (sent, rate) = sites.link.take("PUT ");
    let pass = sites.verify(false).await;
    let (requests, _) = sites.link.take("");
    println!("{rate:.0} objects a second; {requests} requests to verify {KEYS} keys");
    assert!(sent == KEYS && rate >= 2000.0);
    assert_eq!((pass.by_listings, pass.compared, pass.different), (true, KEYS as u64, 0));
    assert!(requests < KEYS / 100);
}

#[tokio::test(start_paused = true)]
async fn difference_that_only_a_deep_comparison_finds_is_not_forgotten() {
    let sites = Sites::start().await;
    // More differences than fit in one report.
    sites.fill(300).await;
    sites.replicate().await;
    let first = sites.replicated().await.comparison.unwrap();
    assert_eq!((first.by_listings, first.compared, first.repaired), (false, 300, 300));
    sites.copy.put("k7", vec![("x-amz-meta-by".into(), "other".into())], "text".into()).await.unwrap();
    for (deep, expected) in [(false, (true, 0)), (true, (false, 1)), (false, (false, 1))] {
        let pass = sites.verify(deep).await;
        assert_eq!((pass.by_listings, pass.different), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn replica_with_other_bytes_and_the_same_metadata_is_different() {
    let sites = Sites::start().await;
    sites.data.put("key", Vec::new(), "text".into()).await.unwrap();
    sites.replicate().await;
    sites.replicated().await;
    let metadata = sites.copy.head(ObjectRef::current("key")).await.unwrap().metadata;
    let headers = metadata.into_iter().map(|(name, value)| (format!("x-amz-meta-{name}"), value)).collect();
    sites.copy.put("key", headers, "next".into()).await.unwrap();
    assert_eq!(sites.verify(false).await.different, 1);
}

#[tokio::test(start_paused = true)]
async fn repair_destroys_only_what_its_plan_has_found() {
    let sites = Sites::start().await;
    sites.fill(1).await;
    sites.replicate().await;
    sites.replicated().await;
    let repair = async |plan: Option<&str>| {
        let request = json!({"bucket": "data", "target": "far", "repair": true, "plan": plan});
        sites.node.call("POST", "consumers/verify", request.to_string()).await.is_some()
    };
    let result = async || sites.replicated().await.comparison.map(|it| (it.different, it.repaired)).unwrap();
    for key in ["shown", "rewritten"] {
        write(&sites.copy, key, "before").await;
    }
    let replaced = sites.verify(false).await;
    let plan = sites.verify(false).await;
    let spared = ["k0", "later", "rewritten"];
    for key in spared {
        write(&sites.copy, key, "after").await;
    }
    assert!(!repair(None).await && !repair(Some(&replaced.id)).await);
    assert!(repair(Some(&plan.id)).await);
    assert_eq!(result().await, (4, 1));

    // Pausing replaces the worker. The new one does not know the differences that the plan found, so it repairs nothing.
    let plan = sites.verify(false).await;
    sites.pause(catalog::REPLICATION).await;
    assert!(repair(Some(&plan.id)).await);
    assert!(sites.node.control("resume", catalog::REPLICATION).await);
    assert_eq!(result().await, (3, 0));
    for key in spared {
        assert_eq!(read(&sites.copy, key).await, "after", "{key}");
    }
}

#[tokio::test(start_paused = true)]
async fn backlog_spares_what_clients_wrote_at_the_replica_after_a_failover() {
    let sites = Sites::start().await;
    sites.fill(2).await;
    sites.replicate().await;
    sites.replicated().await;
    sites.pause(catalog::REPLICATION).await;
    write(&sites.data, "k0", "unsent").await;
    sites.data.delete("k1", Vec::new()).await.unwrap();
    // Wait so that the next writes get later dates: the target reports dates in whole seconds.
    sleep(Duration::from_secs(2)).await;
    for key in ["k0", "k1"] {
        write(&sites.copy, key, "only copy").await;
    }
    assert!(sites.node.control("resume", catalog::REPLICATION).await);
    assert_eq!(sites.replicated().await.failures, 2);
    sites.post("consumers/failures/retry", json!({"bucket": "data", "target": "far"})).await;
    assert_eq!(sites.replicated().await.failures, 2);

    write(&sites.data, "k0", "later").await;
    assert_eq!(sites.replicated().await.failures, 1);
    assert_eq!([read(&sites.copy, "k0").await, read(&sites.copy, "k1").await], ["later", "only copy"]);
}

#[tokio::test(start_paused = true)]
async fn backlog_spares_a_copy_that_a_client_made_at_the_replica() {
    assert_backlog_spares_a_copy(|source| source).await;
}

#[tokio::test(start_paused = true)]
async fn backlog_spares_a_copy_of_a_replica_that_the_previous_release_sent() {
    assert_backlog_spares_a_copy(|source| source.rsplit_once('/').unwrap().0).await;
}

async fn assert_backlog_spares_a_copy(stored_source: fn(&str) -> &str) {
    let sites = Sites::start().await;
    sites.fill(2).await;
    sites.replicate().await;
    sites.replicated().await;
    sites.pause(catalog::REPLICATION).await;
    sites.data.delete("k1", Vec::new()).await.unwrap();
    sleep(Duration::from_secs(2)).await;
    // Write `k1` at the target with the metadata of the replica `k0`, as a CopyObject there would.
    let metadata = sites.copy.head(ObjectRef::current("k0")).await.unwrap().metadata;
    let headers = metadata
        .into_iter()
        .map(|(name, value)| (format!("x-amz-meta-{name}"), stored_source(&value).to_owned()))
        .collect();
    sites.copy.put("k1", headers, "only copy".into()).await.unwrap();
    assert!(sites.node.control("resume", catalog::REPLICATION).await);
    assert_eq!(sites.replicated().await.failures, 1);
    sites.post("consumers/failures/retry", json!({"bucket": "data", "target": "far"})).await;
    assert_eq!(sites.replicated().await.failures, 1);
    assert_eq!(read(&sites.copy, "k1").await, "only copy");
}

#[tokio::test(start_paused = true)]
async fn missing_replica_is_not_completed_and_a_replaced_target_is_filled() {
    let sites = Sites::start().await;
    sites.fill(2).await;
    sites.replicate().await;
    sites.replicated().await;
    let status =
        async |key| sites.data.head(ObjectRef::current(key)).await.unwrap().headers["x-amz-replication-status"].clone();
    sites.copy.delete("k1", Vec::new()).await.unwrap();
    sites.verify(false).await;
    assert_eq!([status("k0").await, status("k1").await], ["COMPLETED", "PENDING"]);

    // The old worker and its supervisor race to notice a replaced target, so replace it repeatedly with varying delays.
    for number in 0..10 {
        sleep(Duration::from_millis(number * 70)).await;
        let name = format!("empty-{number}");
        let (empty, key) = (sites.data.client().bucket(&name), sites.node.0.credentials());
        empty.client().send(empty.request(Method::PUT)).await.unwrap();
        let target = json!({"name": "far", "kind": "s3", "url": format!("http://localhost/{name}"), "user": key.access_key, "secret": key.secret_key, "replace": true});
        sites.post("targets", target).await;
        sites.replicated().await;
        assert_eq!([read(&empty, "k0").await, read(&empty, "k1").await], ["text", "text"]);
    }
}

#[tokio::test(start_paused = true)]
async fn buckets_that_replicate_to_each_other_are_stopped_or_refused() {
    let sites = Sites::start().await;
    sites.replicate().await;
    sites.add_target("back", "http://localhost/data").await;
    let configure = async |method: Method, body: String| {
        sites.copy.client().send(sites.copy.request(method).query("replication", "").body(body)).await.map(drop)
    };
    let reverse = crate::replication::everything_to("back");
    // Give the target a rule in the reverse direction. It is accepted, because the bucket `data` is still empty and so cannot
    // reveal its own rule.
    configure(Method::PUT, reverse.clone()).await.unwrap();
    write(&sites.data, "key", "first").await;
    sites.stopped("data").await;
    // The object must not be replicated, or the reverse rule could bring it back after its deletion at the source.
    assert!(sites.copy.head(ObjectRef::current("key")).await.is_err_and(|error| error.status == 404));
    write(&sites.copy, "key", "second").await;
    write(&sites.data, "key", "third").await;
    sites.stopped("copy").await;
    assert_eq!([read(&sites.copy, "key").await, read(&sites.data, "key").await], ["second", "third"]);

    configure(Method::DELETE, String::new()).await.unwrap();
    assert_eq!(sites.replicated().await.last_error, None);
    assert_eq!(read(&sites.copy, "key").await, "third");
    let refusal = configure(Method::PUT, reverse).await.unwrap_err();
    assert!(refusal.status == 400 && refusal.to_string().contains("one-way"), "{refusal}");
}

#[tokio::test(start_paused = true)]
async fn existing_objects_replicate_in_a_wide_window() {
    if !crate::long() {
        return;
    }
    let sites = Sites::start().await;
    sites.fill(10_000).await;
    sites.replicate().await;
    sites.replicated().await;
    let (sent, rate) = sites.link.take("PUT ");
    println!("{rate:.0} existing objects a second");
    assert!(sent == 10_000 && rate >= 2000.0);
}

#[tokio::test(start_paused = true)]
async fn comparison_after_a_gap_requests_only_the_keys_that_changed() {
    let sites = Sites::start().await;
    sites.fill(20).await;
    sites.replicate().await;
    sites.replicated().await;
    sites.pause(catalog::REPLICATION).await;
    sites.data.put("k7", vec![("x-amz-tagging".into(), "a=b".into())], "text".into()).await.unwrap();

    let client = sites.node.0.metadata().client(SessionKind::Repair).await.unwrap();
    let ((bucket, target), row) = query::consumers(&client.read().await.unwrap(), None).unwrap().remove(0);
    let gap = ConsumerProgress { to: end_of(client.applied_index()), gap: true, ..ConsumerProgress::new(&row) };
    let skip = [ConsumerChange::Claim, ConsumerChange::Advance(Box::new(gap))];
    client.propose(skip.map(|change| Operation::Consumer(bucket, target.clone(), change)).into()).await.unwrap();
    sites.link.take("");
    assert!(sites.node.control("resume", catalog::REPLICATION).await);
    assert_eq!(sites.replicated().await.comparison.unwrap().repaired, 1);
    assert_eq!(sites.link.take("HEAD ").0, 1);
}

#[tokio::test(start_paused = true)]
async fn next_replication_worker_resumes_an_upload_unless_the_object_has_changed() {
    for (last_byte, parts) in [(1, 1), (2, 5)] {
        let sites = Sites::start().await;
        let put = async |byte| sites.data.put("large", Vec::new(), vec![byte; 33 * MIB].into()).await.unwrap();
        put(1).await;
        *sites.link.stalls.lock().unwrap() = Some("partNumber=3");
        sites.replicate().await;
        sites.interrupt(catalog::REPLICATION).await;
        if last_byte != 1 {
            put(last_byte).await;
        }
        assert!(sites.node.control("resume", catalog::REPLICATION).await);
        sites.replicated().await;
        assert_eq!(sites.link.take("PUT ").0, parts);
        sites.assert_copy_has_only(&vec![last_byte; 33 * MIB]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn next_migration_worker_resumes_an_upload_unless_the_object_has_changed() {
    for (last_byte, first_part_reads) in [(1, 0), (2, 1)] {
        let sites = Sites::start().await;
        let put = async |byte| {
            let upload = sites.data.create_upload("large", Vec::new()).await.unwrap();
            let first = upload.put_part(1, vec![byte; 5 * MIB].into()).await.unwrap();
            let second = upload.put_part(2, vec![byte].into()).await.unwrap();
            upload.complete(&[first, second], Vec::new()).await.unwrap();
        };
        put(1).await;
        *sites.link.stalls.lock().unwrap() = Some("bytes=5242880-");
        sites.migrate().await;
        sites.interrupt(catalog::MIGRATION).await;
        if last_byte != 1 {
            put(last_byte).await;
        }
        assert!(sites.node.control("resume", catalog::MIGRATION).await);
        sites.migrated().await;
        sites.assert_copy_has_only(&vec![last_byte; 5 * MIB + 1]).await;
        assert_eq!(sites.link.take("bytes=0-").0, first_part_reads);
    }
}

/// For comparison, release 0.1.0 was limited to 1,600 objects a second, because it copied 64 keys at a time.
#[tokio::test(start_paused = true)]
async fn small_objects_migrate_in_a_wide_window() {
    let sites = Sites::start().await;
    sites.fill(900).await;
    sites.migrate().await;
    sites.migrated().await;
    let (copied, rate) = sites.link.take("bytes=0-");
    println!("{rate:.0} objects a second");
    assert!(copied == 900 && rate >= 3200.0);
}

#[tokio::test(start_paused = true)]
async fn window_follows_the_latency_the_pool_and_saturation() {
    let sites = Sites::start().await;
    let fill = |window: &Arc<Window>, bytes| -> Vec<Place> {
        std::iter::from_fn(|| tokio::task::unconstrained(window.enter(bytes)).now_or_never()).collect()
    };
    let far = sites.data.client().clone().with_transport(Some(sites.link.clone()));
    let window = Window::new(16, Some(far.clone()), FairSemaphore::new(400), Share::SERVER);
    assert_eq!([0; 2].map(|bytes| fill(&window, bytes).len()), [16, 16]);
    // Wait until the latency that was measured for the direct requests has expired.
    sleep(Duration::from_secs(61)).await;
    far.check().await.unwrap();
    assert_eq!([0; 6].map(|bytes| fill(&window, bytes).len()), [16, 32, 64, 128, 256, 256]);
    assert_eq!([4 * PERMIT_BYTES, 5 << 20].map(|bytes| fill(&window, bytes).len()), [116, 16]);
    let slow = fill(&window, 0);
    sleep(Duration::from_secs(2)).await;
    drop(slow);
    assert_eq!(fill(&window, 0).len(), 16);
}
