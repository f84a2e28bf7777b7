//! OpenTelemetry traces, as a collector receives them.

mod collector;

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cairn_core::Clock as _;
use cairn_core::clock::SystemClock;
use cairn_harness::s3::unsigned;
use cairn_harness::server::Launch;
use cairn_harness::{Cluster, S3};
use cairn_http_client::{HttpClient, Reach, Trust};
use cairn_s3_client::signature;
use futures::future::join_all;

use self::collector::{Collector, Span};
use crate::fresh;

const PARENT: &str = "00000000000000b2";

/// Too large for the batcher.
const LARGE: usize = 2 << 20;

/// Small enough for the batcher, but too large to be stored inline.
const SMALL: usize = 80 << 10;

fn launch(home: &tempfile::TempDir, endpoint: &str, percent: &str) -> Launch {
    fresh(home).env("CAIRN_OTLP_ENDPOINT", endpoint).env("CAIRN_OTLP_SAMPLE_PERCENT", percent)
}

/// A new trace id, and the `traceparent` that continues it.
fn new_trace(flags: &str) -> (String, String) {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    let trace = format!("{:032x}", NEXT.fetch_add(1, Ordering::Relaxed));
    let header = format!("00-{trace}-{PARENT}-{flags}");
    (trace, header)
}

/// Sends a request with a sampled `traceparent`, and returns the trace id.
async fn traced(s3: &S3, method: &str, path: &str, bytes: usize) -> String {
    let (trace, header) = new_trace("01");
    s3.request(method, path, "", &[("traceparent", &header)], vec![7; bytes].into()).await.ok();
    trace
}

#[derive(Debug)]
struct Trace {
    server: Span,
    children: Vec<Span>,
}

impl Trace {
    /// Waits for a trace, and checks that it is a server span with children that lie within it.
    fn receive(collector: &Collector, id: &str) -> Self {
        let mut children = collector.wait(|received| {
            let spans = Vec::from_iter(received.spans.iter().filter(|span| span.trace == id).cloned());
            (!spans.is_empty()).then_some(spans)
        });
        assert_eq!(BTreeSet::from_iter(children.iter().map(|span| &span.id)).len(), children.len());
        let server = children.remove(children.iter().position(|span| span.parent == PARENT).unwrap());
        for child in &children {
            assert_eq!(child.parent, server.id);
            assert!([server.nanos.0, child.nanos.0, child.nanos.1, server.nanos.1].is_sorted(), "{child:?}");
        }
        Self { server, children }
    }

    fn named(&self, name: &str) -> impl Iterator<Item = &Span> {
        self.children.iter().filter(move |span| span.name == name)
    }

    fn values(&self, name: &str, attribute: &str) -> BTreeSet<&str> {
        self.named(name).map(|span| span.attributes[attribute].as_str()).collect()
    }

    fn assert_chunks_precede_commit(&self) {
        let commit = self.named("metadata commit").last().unwrap();
        assert!(self.values("chunk write", "cairn.drive.id").len() >= 3, "{self:#?}");
        assert!(self.named("chunk write").all(|write| write.nanos.0 <= commit.nanos.0), "{self:#?}");
    }
}

#[tokio::test]
async fn trace_shows_request_drives_and_commit() {
    let (home, collector) = (tempfile::tempdir().unwrap(), Collector::start(200));
    let server = launch(&home, &collector.endpoint, "0").start();
    let s3 = server.s3();
    s3.make_bucket("photos").await.ok();
    let (put, get) = (traced(&s3, "PUT", "/photos/large", LARGE).await, traced(&s3, "GET", "/photos/large", 0).await);

    let put = Trace::receive(&collector, &put);
    assert_eq!(put.server.name, "PutObject");
    for (key, value) in [
        ("service.name", "cairn"),
        ("http.request.method", "PUT"),
        ("http.response.status_code", "200"),
        ("aws.s3.bucket", "photos"),
        ("aws.s3.key", "large"),
    ] {
        assert_eq!(put.server.attributes[key], value);
    }
    assert_eq!(put.server.attributes["aws.request_id"].len(), 16);
    put.assert_chunks_precede_commit();

    let get = Trace::receive(&collector, &get);
    assert!(get.named("metadata read").next().is_some(), "{get:#?}");
    // Most of the object is read by a separate task, after the response has begun.
    let read = get.named("chunk read").map(|span| span.attributes["cairn.chunk.bytes"].parse::<usize>().unwrap());
    assert!(read.sum::<usize>() >= LARGE, "{get:#?}");

    for round in 0.. {
        assert!(round < 20, "concurrent writes were never batched");
        let paths = Vec::from_iter((0..16).map(|number| format!("/photos/{number}")));
        let ids = join_all(paths.iter().map(|path| traced(&s3, "PUT", path, SMALL))).await;
        let traces = Vec::from_iter(ids.iter().map(|id| Trace::receive(&collector, id)));
        traces.iter().for_each(Trace::assert_chunks_precede_commit);
        let stripes = BTreeSet::from_iter(traces.iter().map(|trace| trace.values("chunk write", "cairn.stripe.id")));
        if stripes.len() < traces.len() {
            assert!(traces.iter().any(|trace| !trace.values("packer flush", "cairn.flush.objects").contains("1")));
            break;
        }
    }
}

#[tokio::test]
async fn only_signed_requests_force_sampling_and_no_secret_is_exported() {
    let (home, collector) = (tempfile::tempdir().unwrap(), Collector::start(200));
    let server = launch(&home, &collector.endpoint, "0").env("CAIRN_OTLP_HEADERS", "x-key=a%20b,x-org=7").start();
    let (key, host) = (server.credentials(), server.endpoint().trim_start_matches("http://"));
    server.s3().make_bucket("photos").await.ok();
    let presign = |secret: &str| {
        let request = signature::Request { method: "GET", host, path: "/photos", query: "", body: None };
        signature::Signer::new(&key.access_key, secret).presign(request, SystemClock::start().wall(), 3600)
    };
    let (client, valid) = (HttpClient::with_tls(Trust::plaintext(), Reach::Any), presign(&key.secret_key));
    let mut last = String::new();
    for (query, flags, status) in
        [("", "01", 403), (&presign("wrong"), "01", 403), (&valid, "00", 200), (&valid, "01", 200)]
    {
        let (trace, header) = new_trace(flags);
        let request = http::Request::get(format!("http://{host}/photos?{query}")).header("traceparent", header);
        let response = client.send(request.body(Bytes::new()).unwrap(), Duration::from_secs(60), 1 << 20).await;
        assert_eq!(response.unwrap().status(), status);
        last = trace;
    }
    // The last batch of spans is not due for export yet, so the shutdown must export it.
    assert!(server.stop().1.success());
    let (text, spans) = collector.wait(|received| Some((received.text.clone(), received.spans.clone())));
    assert_eq!(BTreeSet::from_iter(spans.iter().map(|span| &span.trace)), [&last].into());
    for expected in ["POST /v1/traces ", "content-type: application/x-protobuf\r", "x-key: a b\r", "x-org: 7\r"] {
        assert!(text.contains(expected), "{text}");
    }
    let signature = valid.split('&').find_map(|pair| pair.strip_prefix("X-Amz-Signature=")).unwrap();
    assert!([signature, "X-Amz-", &key.secret_key].iter().all(|secret| !text.contains(secret)), "{text}");
}

#[tokio::test]
async fn rejected_spans_are_counted() {
    let (home, collector) = (tempfile::tempdir().unwrap(), Collector::start(400));
    let server = launch(&home, &collector.endpoint, "100").args(&["--metrics", "127.0.0.1:0"]).start();
    // Span batches are sent one at a time, so once the second arrives, the metrics have counted the first.
    for batches in 1..=2 {
        assert_eq!(server.s3().get("missing", "key").await.status(), Some(404));
        collector.wait(|received| (received.text.matches("POST /v1/traces").count() >= batches).then_some(()));
    }
    let metrics = unsigned("GET", &server.metrics(), Bytes::new()).await.ok();
    let metrics = String::from_utf8_lossy(&metrics);
    let count = |name: &str| metrics.lines().find_map(|line| line.strip_prefix(name)).unwrap();
    assert_eq!(count("cairn_otlp_exported_spans_total "), "0");
    assert_ne!(count("cairn_otlp_dropped_spans_total "), "0");
}

#[tokio::test]
async fn silent_collector_blocks_neither_requests_nor_shutdown() {
    let (home, silent) = (tempfile::tempdir().unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
    let server = launch(&home, &format!("http://{}", silent.local_addr().unwrap()), "100").start();
    let s3 = server.s3();
    s3.make_bucket("photos").await.ok();
    let _export = silent.accept().unwrap();
    s3.put("photos", "key", vec![7; SMALL].into()).await.ok();
    assert!(server.stop().1.success());
}

#[tokio::test]
async fn trace_names_remote_drives_and_failed_reads() {
    let (home, collector) = (tempfile::tempdir().unwrap(), Collector::start(200));
    let mut cluster = Cluster::from_launch(launch(&home, &collector.endpoint, "0"), 3);
    let leader = cluster.leader();
    let s3 = cluster.s3(&leader);
    s3.make_bucket("photos").await.ok();
    // Repeat the PUT until the stripe's first data chunk is placed on a node other than the leader.
    let remote = loop {
        let put = Trace::receive(&collector, &traced(&s3, "PUT", "/photos/large", LARGE).await);
        assert_eq!(put.server.attributes["service.instance.id"], leader.id);
        assert!(put.values("chunk write", "cairn.node.id").len() > 1, "{put:#?}");
        let first = put.named("chunk write").filter(|write| write.attributes["cairn.chunk.position"] == "0").last();
        let holder = &first.unwrap().attributes["cairn.node.id"];
        if *holder != leader.id {
            break cluster.nodes().into_iter().find(|node| node.id == *holder).unwrap();
        }
    };
    cluster.kill(&remote);
    // Repeat until a trace shows the failed chunk read, because a hedged read may finish before the failure is noticed.
    for round in 0.. {
        let get = Trace::receive(&collector, &traced(&s3, "GET", "/photos/large", 0).await);
        if get.named("chunk read").any(|read| read.error.is_some() && read.attributes["cairn.node.id"] == remote.id) {
            break;
        }
        assert!(round < 60, "{get:#?}");
    }
    cluster.stop();
}
