//! No client can starve the others: connections, memory, timeouts, and input that is expensive or out of range.

mod accounts;
mod connections;
mod downloads;
mod flood;
mod hostile;
mod input;
mod memory;
mod shares;
mod tables;
mod timeouts;

use std::time::Duration;

use cairn_core::units::MIB;
use cairn_gateway::GatewayConfig;
use cairn_test_support::memory_drives::seeded_bytes;
use prometheus_client::registry::Registry;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::support::client::HttpClient;
use crate::support::signer::Signer;
use crate::support::{OTHER_KEY, OTHER_SECRET, Server};

/// How long a test waits for an event before it fails.
const DEADLINE: Duration = Duration::from_secs(50);

/// The size of `/open/large`: more than socket buffers hold.
const LARGE_BYTES: usize = 4 << 20;

fn small_budget() -> GatewayConfig {
    GatewayConfig { memory_bytes_max: 32 * MIB, ..GatewayConfig::default() }
}

fn user(server: &Server) -> HttpClient {
    HttpClient { signer: Signer::new(OTHER_KEY, OTHER_SECRET), ..HttpClient::new(server.address) }
}

/// Starts a gateway with root's bucket `honest` and the user's bucket `open`, which anonymous clients may read and write.
async fn start(config: GatewayConfig) -> Server {
    // Raise the limit on open files, often 1,024: both ends of hundreds of connections are in this process.
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
    let server = Server::with_config(6, config).await;
    server.http.put("/honest", "").await.ok();
    let user = user(&server);
    user.put("/open", "").await.ok();
    let policy =
        r#"{"Statement": {"Effect": "Allow", "Principal": "*", "Action": "s3:*", "Resource": "arn:aws:s3:::open/*"}}"#;
    user.put("/open?policy", policy).await.ok();
    user.put("/open/large", seeded_bytes(1, LARGE_BYTES)).await.ok();
    user.put("/open/small", seeded_bytes(2, 60_000)).await.ok();
    server
}

/// Creates the user's bucket `costly`, and returns a `Referer` that its policy allows. A backtracking matcher needs about 50
/// million steps to match that value against the policy's pattern.
async fn costly_policy(server: &Server) -> String {
    let user = user(server);
    user.put("/costly", "").await.ok();
    user.put("/costly/k", "data").await.ok();
    let pattern = format!("*{}b", "a?".repeat(3500));
    let policy = format!(
        r#"{{"Statement": {{"Effect": "Allow", "Principal": "*", "Action": "s3:*", "Resource": "arn:aws:s3:::costly/*",
            "Condition": {{"StringLike": {{"aws:Referer": ["cheap", "{pattern}"]}}}}}}}}"#
    );
    user.put("/costly?policy", policy).await.ok();
    format!("{}b", "a".repeat(15_000))
}

/// The sum of the samples whose lines begin with `prefix`.
fn metric(server: &Server, prefix: &str) -> u64 {
    let mut registry = Registry::default();
    server.gateway.metrics().register(&mut registry);
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
    let samples = text.lines().filter(|line| line.starts_with(prefix));
    samples.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
}

fn requests_seen(server: &Server) -> u64 {
    metric(server, "requests_total") + metric(server, "requests_in_flight")
}

async fn until(what: &str, condition: impl Fn() -> bool) {
    let polling = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    within(what, polling).await;
}

async fn within<T>(what: &str, event: impl Future<Output = T>) -> T {
    tokio::time::timeout(DEADLINE, event).await.unwrap_or_else(|_| panic!("timed out waiting until {what}"))
}

/// Small and large PUT and GET and a multipart upload, without retries.
async fn well_behaved(http: &HttpClient, bucket: &str) {
    for (name, length) in [("tiny", 100), ("medium", 300_000), ("big", 3 << 20)] {
        let (target, body) = (format!("/{bucket}/{name}"), seeded_bytes(3, length));
        within("a PUT completes", http.put(&target, body.clone())).await.ok();
        assert!(within("a GET completes", http.get(&target)).await.ok().body == body, "{target}");
    }
    let target = format!("/{bucket}/multipart");
    let created = within("an upload is created", http.request("POST", &format!("{target}?uploads")).send()).await.ok();
    let upload = format!("{target}?uploadId={}", created.xml("UploadId").unwrap());
    let parts = [seeded_bytes(4, 5 << 20), seeded_bytes(5, 1000)];
    // Pad the document, so that the gateway has to reserve memory to receive it.
    let mut document = format!("<CompleteMultipartUpload>{}", " ".repeat(100_000));
    for (number, part) in (1..).zip(&parts) {
        let put =
            within("a part is stored", http.put(&format!("{upload}&partNumber={number}"), part.clone())).await.ok();
        document += &format!("<Part><PartNumber>{number}</PartNumber><ETag>{}</ETag></Part>", put.header("etag"));
    }
    document += "</CompleteMultipartUpload>";
    within("the upload is completed", http.request("POST", &upload).body(document).send()).await.ok();
    assert!(within("a GET completes", http.get(&target)).await.ok().body == parts.concat());
}
