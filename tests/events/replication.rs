//! Replication to MinIO and to a second Cairn.

mod proxy;
mod restore;
mod rollbacks;

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_admin_api::api::jobs::JobList;
use cairn_core::clock::SystemClock;
use cairn_events::Properties;
use cairn_harness::server::{Launch, Server};
use cairn_harness::{Cluster, Minio, Seed, seed};
use cairn_http_client::Reach;
use cairn_jobs::JobState;
use cairn_node::config::credentials::Credentials;
use cairn_s3_client::{ListQuery, ObjectHead, ObjectRef, RemoteBucket, S3Access, S3Client};
use futures::{StreamExt, TryStreamExt, stream};
use http::Method;
use rand::RngExt;
use rand::rngs::StdRng;
use serde_json::{Value, json};
use tempfile::TempDir;

use self::proxy::{DELAYED_BODY, Proxy};
use crate::{CAIRN, eventually, long};

/// The bucket `data` of a server, below a prefix.
struct Bucket {
    s3: RemoteBucket,
    credentials: Credentials,
}

impl Bucket {
    fn open(endpoint: &str, credentials: Credentials, prefix: &str) -> Self {
        let (access_key, secret_key) = (credentials.access_key.clone(), credentials.secret_key.clone().into());
        let access = S3Access { access_key, secret_key, ..S3Access::default() };
        let url = format!("{}/data/{prefix}", endpoint.trim_end_matches('/'));
        Self { s3: S3Client::new(&url, access, Reach::Any, SystemClock::start()).unwrap().bucket("data"), credentials }
    }

    async fn create(self, is_locked: bool) -> Self {
        let lock = is_locked.then(|| ("x-amz-bucket-object-lock-enabled", "true".to_owned()));
        self.s3.client().send(self.s3.request(Method::PUT).headers(lock)).await.unwrap();
        self
    }

    async fn put(&self, key: &str, body: impl Into<Bytes>, headers: &[(&str, &str)]) {
        let headers = headers.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
        self.s3.put(key, headers, body.into()).await.unwrap();
    }

    async fn delete(&self, key: &str) {
        self.s3.delete(key, Vec::new()).await.unwrap();
    }

    async fn set_tag(&self, key: &str, value: &str) {
        let tags = format!("<Tagging><TagSet><Tag><Key>t</Key><Value>{value}</Value></Tag></TagSet></Tagging>");
        let request = self.s3.object_request(Method::PUT, key).query("tagging", "").body(tags);
        self.s3.client().send(request).await.unwrap();
    }

    async fn head(&self, key: &str) -> ObjectHead {
        self.s3.head(ObjectRef::current(key)).await.unwrap()
    }

    async fn status(&self, key: &str) -> String {
        let head = self.head(key).await;
        head.headers.get("x-amz-replication-status").map_or("", |status| status.to_str().unwrap()).to_owned()
    }

    /// Every key with the hash of its bytes, its metadata and its tags.
    async fn contents(&self) -> BTreeMap<String, String> {
        let (mut keys, mut token) = (Vec::new(), None);
        loop {
            let page = self.s3.list(ListQuery { token: token.as_deref(), ..ListQuery::default() }).await.unwrap();
            keys.extend(page.objects.into_iter().map(|object| object.key));
            let Some(next) = page.next else { break };
            token = Some(next);
        }
        let describe = |key: String| async move {
            let download = self.s3.get(ObjectRef::current(&key), None).await.unwrap();
            let hash = blake3::hash(&download.body.try_collect::<Vec<_>>().await.unwrap().concat());
            let (mut metadata, mut tags) = (download.head.metadata, Vec::new());
            metadata.retain(|(name, _)| name != "cairn-source");
            if download.head.tag_count.is_some() {
                tags = self.s3.tags(ObjectRef::current(&key)).await.unwrap();
            }
            (key, format!("{hash:.16} {metadata:?} {tags:?}"))
        };
        stream::iter(keys).map(describe).buffered(8).collect().await
    }
}

struct Site {
    server: Server,
    bucket: Bucket,
    home: TempDir,
}

impl Site {
    /// `is_locked` creates the bucket with Object Lock, which also enables versioning.
    async fn start(is_locked: bool) -> Self {
        let home = tempfile::tempdir().unwrap();
        let server = Launch::dev(CAIRN, home.path()).start();
        let bucket = Bucket::open(server.endpoint(), server.credentials(), "").create(is_locked).await;
        Self { server, bucket, home }
    }

    async fn standalone() -> Self {
        let home = tempfile::tempdir().unwrap();
        let drives = ["1", "2", "3"].map(|name| home.path().join(name));
        drives.iter().for_each(|drive| std::fs::create_dir(drive).unwrap());
        let launch =
            Launch::server(CAIRN, &home.path().join("state"), &drives).args(&["--backup-interval-seconds", "1"]);
        let server = launch.start();
        let bucket = Bucket::open(server.endpoint(), server.credentials(), "").create(false).await;
        Self { server, bucket, home }
    }

    fn kill_and_restart(self) -> Self {
        let server = self.server.kill().start();
        Self { bucket: Bucket::open(server.endpoint(), server.credentials(), ""), server, home: self.home }
    }

    async fn cli(&self, line: &str, code: i32) -> Value {
        let (output, actual) = self.server.cli_async(&line.split(' ').chain(["--json"]).collect::<Vec<_>>()).await;
        assert_eq!(actual, code, "{line}: {output}");
        serde_json::from_str(&output).unwrap()
    }

    async fn replicate_to(&self, name: &str, url: &str, replica: &Bucket, options: &str) {
        let secret = self.home.path().join("target.secret");
        std::fs::write(&secret, &replica.credentials.secret_key).unwrap();
        let (user, secret) = (&replica.credentials.access_key, secret.display());
        self.cli(&format!("target add {name} s3 {url} --user {user} --secret-file {secret}{options}"), 0).await;
        self.cli(&format!("replication add data {name} --deletes"), 0).await;
    }

    /// Waits until replication has caught up, and returns the first consumer's status. `code` is the expected exit code.
    async fn catch_up(&self, code: i32) -> Value {
        self.cli("replication status --wait", code).await[0].take()
    }

    /// Returns the keys that differ, and how.
    async fn verify(&self, options: &str, code: i32) -> Vec<String> {
        let consumer = self.cli(&format!("replication verify data copy --wait{options}"), code).await;
        let differences = consumer["comparison"]["differences"].as_array().unwrap().iter();
        differences.map(|it| format!("{} {}", it["kind"].as_str().unwrap(), it["key"].as_str().unwrap())).collect()
    }
}

pub fn everything_to(target: &str) -> String {
    format!(
        "<ReplicationConfiguration><Role/><Rule><Status>Enabled</Status><Prefix/>\
         <Destination><Bucket>arn:aws:s3:::{target}</Bucket></Destination></Rule></ReplicationConfiguration>"
    )
}

/// Writes objects with unusual keys, headers and sizes, and many plain ones.
async fn fill(source: &Bucket) {
    for key in ["a b+c", "percent %41?&=#", "ünï/çode", "control\u{1}\t", "empty"] {
        source.put(key, if key == "empty" { "" } else { key }, &[]).await;
    }
    let headers = [
        ("content-type", "text/x-test"),
        ("cache-control", "max-age=5"),
        ("x-amz-meta-color", "=?UTF-8?B?Z3LDvG4=?="),
        ("x-amz-tagging", "a%20b=c%2Bd"),
        ("x-amz-object-lock-mode", "GOVERNANCE"),
        ("x-amz-object-lock-retain-until-date", "2100-01-01T00:00:00Z"),
    ];
    source.put("described", "text", &headers).await;
    source.put("large", seed::bytes(&mut Seed(1).generator(), (8 << 20) + 1), &headers[..4]).await;
    stream::iter(0..130)
        .for_each_concurrent(16, |n| async move { source.put(&format!("n/{n}"), "n", &[]).await })
        .await;
}

/// Existing objects, later changes, a delayed write, and the repair of planted differences.
async fn replicate_and_verify(site: &Site, replica: &Bucket, (proxy, path): (&Proxy, &str)) {
    let source = &site.bucket;
    fill(source).await;
    replica.put("unrelated", "kept", &[]).await;
    site.replicate_to("copy", &format!("{}/{path}", proxy.endpoint), replica, "").await;
    source.put("delayed", DELAYED_BODY, &[]).await;
    site.catch_up(0).await;
    let mut copied = replica.contents().await;
    assert!(copied.remove("unrelated").is_some(), "the first comparison deletes nothing");
    assert_eq!(copied, source.contents().await);
    assert_eq!(source.status("large").await, "COMPLETED");
    assert_eq!(
        Properties::of(&replica.head("described").await).headers,
        Properties::of(&source.head("described").await).headers
    );

    source.put("delayed", "fresh contents", &[]).await;
    source.set_tag("empty", "changed").await;
    source.delete("a b+c").await;
    site.catch_up(0).await;
    assert_eq!(proxy.release().await, 412);

    replica.put("n/7", "m", &[]).await;
    replica.delete("n/99").await;
    replica.set_tag("large", "planted").await;
    let planted = ["different large", "different n/7", "missing n/99", "extra unrelated"];
    assert_eq!(site.verify("", 3).await, planted);
    site.catch_up(3).await;
    assert_eq!(site.verify(" --repair --yes", 0).await, planted);
    assert_eq!(replica.contents().await, source.contents().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn minio_becomes_an_equal_replica_and_a_refused_key_blocks_no_other() {
    let Some(minio) = Minio::start() else { return };
    let (site, proxy) = (Site::start(true).await, Proxy::start(&minio.endpoint()).await);
    let replica = Bucket::open(&minio.endpoint(), minio.credentials(), "below/").create(false).await;
    replicate_and_verify(&site, &replica, (&proxy, "data/below")).await;

    let customer_key = [
        ("x-amz-server-side-encryption-customer-algorithm", "AES256"),
        ("x-amz-server-side-encryption-customer-key", "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA="),
        ("x-amz-server-side-encryption-customer-key-md5", "cLyPS3KoaSFGi/joRB3OUQ=="),
    ];
    site.bucket.put("customer", "secret", &customer_key).await;
    site.bucket.put("no/../such/name", "text", &[]).await;
    site.bucket.put("later", "text", &[]).await;
    assert_eq!(site.catch_up(3).await["failures"], 2);
    assert_eq!(
        [site.bucket.status("no/../such/name").await, site.bucket.status("later").await],
        ["FAILED", "COMPLETED"]
    );
    site.bucket.put("customer", "plain", &[]).await;
    site.cli("target failures copy data --retry", 0).await;
    assert_eq!(site.catch_up(3).await["failures"], 1);
    assert_eq!(replica.head("customer").await.size, 5);

    // MinIO treats the key `/later` as `later`, so replicating it would overwrite another object.
    site.bucket.put("/later", "overwritten", &[]).await;
    assert_eq!(site.catch_up(3).await["failures"], 2);
    site.bucket.delete("/later").await;
    assert_eq!(site.catch_up(3).await["failures"], 1);
    assert_eq!(replica.head("later").await.size, 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn cairn_becomes_an_equal_replica_with_locks_and_encryption() {
    let (site, other) = (Site::start(true).await, Site::start(true).await);
    let proxy = Proxy::start(other.server.endpoint()).await;
    site.bucket.put("a//../encrypted", "text", &[("x-amz-server-side-encryption", "AES256")]).await;
    replicate_and_verify(&site, &other.bucket, (&proxy, "data")).await;
    assert_eq!(other.bucket.head("a//../encrypted").await.headers["x-amz-server-side-encryption"], "AES256");
    assert_eq!(other.bucket.head("described").await.retention.unwrap().until.0, 4_102_444_800_000);
}

/// Overwrites and deletes a few keys at random.
async fn churn(bucket: &Bucket, generator: &mut StdRng, changes: usize, has_large: bool) {
    for _ in 0..changes {
        let (key, length) = (format!("k{}", generator.random_range(0..24)), generator.random_range(0..100_000));
        let tags = format!("length={length}");
        match generator.random_range(0..40) {
            0..10 => bucket.delete(&key).await,
            10 if has_large => bucket.put(&key, seed::bytes(generator, (9 << 20) + length), &[]).await,
            _ => bucket.put(&key, seed::bytes(generator, length), &[("x-amz-tagging", &tags)]).await,
        }
    }
}

/// A MinIO and a Cairn as the replicas of one bucket.
struct Replicas {
    minio: Minio,
    in_minio: Bucket,
    cairn: Site,
    proxy: Proxy,
}

impl Replicas {
    async fn start() -> Option<Self> {
        let (minio, cairn) = (Minio::start()?, Site::start(false).await);
        let in_minio = Bucket::open(&minio.endpoint(), minio.credentials(), "").create(false).await;
        Some(Self { proxy: Proxy::start(cairn.server.endpoint()).await, minio, in_minio, cairn })
    }

    /// Replicates the source to both replicas. A bandwidth limit keeps a backlog, so that the kills interrupt transfers.
    async fn attach(&self, source: &cairn_harness::S3) {
        let mut rules = String::new();
        let (minio, cairn) =
            ((self.minio.endpoint(), &self.in_minio), (self.proxy.endpoint.clone(), &self.cairn.bucket));
        for (name, (endpoint, Bucket { credentials, .. })) in [("minio", minio), ("cairn", cairn)] {
            let (url, user, secret) = (format!("{endpoint}/data"), &credentials.access_key, &credentials.secret_key);
            let bandwidth = if long() { 8 << 20 } else { 1 << 20 };
            let target = json!({ "name": name, "kind": "s3", "url": url, "user": user, "secret": secret, "bandwidth": bandwidth });
            source.post_admin("targets", &target).await;
            rules += &format!(
                "<Rule><Status>Enabled</Status><Prefix/><Destination><Bucket>arn:aws:s3:::{name}</Bucket></Destination></Rule>"
            );
        }
        let document = format!("<ReplicationConfiguration><Role/>{rules}</ReplicationConfiguration>");
        source.request("PUT", "/data", "replication=", &[], document.into()).await.ok();
    }

    fn kill_and_restart(mut self, is_minio: bool) -> Self {
        if is_minio {
            self.minio.restart();
        } else {
            self.cairn = self.cairn.kill_and_restart();
            self.proxy.redirect(self.cairn.server.endpoint());
        }
        self
    }

    async fn assert_equal_to(&self, source: &Bucket) {
        let expected = source.contents().await;
        assert_eq!(self.in_minio.contents().await, expected);
        assert_eq!(self.cairn.bucket.contents().await, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_converge_after_the_source_and_each_target_were_killed() {
    let Some(mut replicas) = Replicas::start().await else { return };
    let (mut site, mut generator) = (Site::start(false).await, Seed::take("replication kills").generator());
    replicas.attach(&site.server.s3()).await;
    site.bucket.put("first", "text", &[]).await;
    eventually("replication runs", async || replicas.in_minio.s3.head(ObjectRef::current("first")).await.ok()).await;
    let first = generator.random_range(0..3);
    for victim in (first..first + 3).map(|victim| victim % 3) {
        churn(&site.bucket, &mut generator, 40, false).await;
        match victim {
            0 => site = site.kill_and_restart(),
            _ => replicas = replicas.kill_and_restart(victim == 1),
        }
    }
    let consumers = site.cli("replication status --wait", 0).await;
    assert!(consumers[0]["gaps"] == 0 && consumers[1]["gaps"] == 0, "a crash was taken for a rollback: {consumers}");
    replicas.assert_equal_to(&site.bucket).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_of_a_cluster_converge_while_nodes_and_targets_are_killed_at_random() {
    if !long() {
        return;
    }
    let Some(mut replicas) = Replicas::start().await else { return };
    let (home, mut generator) = (tempfile::tempdir().unwrap(), Seed::take("cluster replication kills").generator());
    let mut cluster = Cluster::start(CAIRN, home.path(), 3);
    let credentials = Credentials::read(home.path()).unwrap().unwrap();
    let open = |cluster: &Cluster| Bucket::open(&cluster.nodes()[0].s3, credentials.clone(), "");
    open(&cluster).create(true).await;
    replicas.attach(&cluster.s3(&cluster.nodes()[0])).await;
    for _ in 0..12 {
        let source = open(&cluster);
        eventually("the cluster accepts writes", async || source.s3.put("probe", Vec::new(), "text".into()).await.ok())
            .await;
        churn(&source, &mut generator, 60, true).await;
        match generator.random_range(0..5) {
            victim @ 0..3 => {
                let node = cluster.nodes().remove(victim);
                cluster.kill(&node);
                cluster.restart(&node);
            }
            victim => replicas = replicas.kill_and_restart(victim == 3),
        }
    }
    let (output, code) = cluster.cli_async(&["replication", "status", "--wait"]).await;
    assert_eq!(code, 0, "{output}");
    replicas.assert_equal_to(&open(&cluster)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn buckets_are_spread_over_the_nodes_and_move_when_one_stops() {
    let home = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(CAIRN, home.path(), 3);
    let replica = Site::start(false).await;
    let s3 = cluster.s3(&cluster.nodes()[0]);
    // With 16 buckets, only one run in 14 million assigns all of them to the same node.
    let buckets = Vec::from_iter((0..16).map(|number| format!("bucket-{number}")));
    for name in &buckets {
        let url = format!("{}/data/{name}", replica.server.endpoint().trim_end_matches('/'));
        let Credentials { access_key, secret_key, .. } = &replica.bucket.credentials;
        let target = json!({ "name": name, "kind": "s3", "url": url, "user": access_key, "secret": secret_key });
        s3.post_admin("targets", &target).await;
        s3.make_bucket(name).await.ok();
        s3.request("PUT", &format!("/{name}"), "replication=", &[], everything_to(name).into()).await.ok();
    }
    eventually("several nodes replicate", async || {
        let list: JobList = serde_json::from_str(&cluster.cli_async(&["jobs", "--json"]).await.0).unwrap();
        let job = list.jobs.into_iter().find(|job| job.status.name == "replication").unwrap();
        (job.nodes.iter().filter(|node| node.status.state == JobState::Running).count() > 1).then_some(())
    })
    .await;

    cluster.terminate(&cluster.nodes()[2]);
    for name in &buckets {
        eventually("a write succeeds", async || s3.put(name, "key", Bytes::new()).await.is_success().then_some(()))
            .await;
    }
    let (output, code) = cluster.cli_async(&["replication", "status", "--wait", "--json"]).await;
    assert_eq!(code, 0, "{output}");
    let consumers: Vec<Value> = serde_json::from_str(&output).unwrap();
    assert!(consumers.iter().all(|it| it["gaps"] == 0), "a move was taken for a rollback: {output}");
    assert_eq!(replica.bucket.contents().await.len(), buckets.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_takeover_reports_a_changed_replica_and_deletes_nothing() {
    let (site, other) = (Site::standalone().await, Site::start(false).await);
    let outside = tempfile::tempdir().unwrap();
    site.cli(&format!("backup enable {0}/backup --no-data --key-file {0}/key", outside.path().display()), 0).await;
    site.bucket.put("deleted", "text", &[]).await;
    let url = format!("{}/data", other.server.endpoint().trim_end_matches('/'));
    site.replicate_to("copy", &url, &other.bucket, "").await;
    site.catch_up(0).await;
    other.bucket.delete("deleted").await;
    other.bucket.put("added", "text", &[]).await;

    site.cli("backup take-over --yes", 0).await;
    assert_eq!(site.catch_up(3).await["comparison"]["differences"].as_array().unwrap().len(), 2);
    assert!(other.bucket.contents().await.contains_key("added"));
}
