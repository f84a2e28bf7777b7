//! End-to-end PUT and GET in one process, without a socket: signing, erasure coding, six journals, the log and the
//! rows.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::Clock;
use cairn_core::clock::SystemClock;
use cairn_core::entropy::SystemEntropy;
use cairn_dev_deps::criterion::{Criterion, Throughput, criterion_group, criterion_main};
use cairn_gateway::GatewayConfig;
use cairn_journal::WriterMode;
use cairn_journal::files::real::RealFs;
use cairn_node::config::cluster_file::ClusterFile;
use cairn_node::drives::dev_layout;
use cairn_node::environment::Environment;
use cairn_node::start::NodeRuntime;
use cairn_node::start::root_key::RootKeySources;
use cairn_repair::RepairConfig;
use cairn_s3_client::signature::{Request, Signer};
use http_body_util::{BodyExt, Full};

#[global_allocator]
static ALLOCATOR: cairn_dev_deps::Allocator = cairn_dev_deps::Allocator;

async fn start(dir: &Path) -> NodeRuntime {
    let files = Arc::new(RealFs);
    let plan = dev_layout::plan(&*files, dir, None).expect("an empty directory");
    let env = Environment {
        state_dir: None,
        files,
        index_cache_mib: None,
        memory: cairn_node::memory::MemoryPlan::standard(),
        clock: SystemClock::start(),
        entropy: SystemEntropy::shared(),
        writer_mode: WriterMode::Thread,
        jobs: Default::default(),
        log_retention: cairn_node::config::log_retention::LogRetention::default(),
        backup: cairn_backup::BackupConfig::default(),
        webhooks: None,
        s3_transport: None,
        imports: Default::default(),
        faults: Default::default(),
        coding_pool: None,
        host: Default::default(),
        is_temporary: false,
    };
    let cluster = ClusterFile::generate(&SystemEntropy);
    NodeRuntime::start_dev(
        env,
        dir,
        &plan,
        &cluster,
        RootKeySources::default(),
        RepairConfig::default(),
        GatewayConfig::default(),
    )
    .await
    .expect("the server starts")
}

async fn send(node: &NodeRuntime, clock: &dyn Clock, method: &str, path: &str, body: Bytes) -> usize {
    let host = "127.0.0.1:9000";
    let to_sign = Request { method, host, path, query: "", body: body.is_empty().then_some(&[]) };
    let key = node.credentials();
    let request = Signer::new(&key.access_key, &key.secret_key)
        .build("", to_sign, &[], clock.wall())
        .header("content-length", body.len());
    let request = request.body(Full::new(body)).expect("a well-formed request");
    let response = node.gateway().handle(request).await;
    assert!(response.status().is_success(), "{method} {path}: {}", response.status());
    response.into_body().collect().await.expect("a complete response").to_bytes().len()
}

fn objects(criterion: &mut Criterion) {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let dir = tempfile::tempdir().expect("a directory");
    let clock = SystemClock::start();
    let node = runtime.block_on(start(dir.path()));
    runtime.block_on(send(&node, &*clock, "PUT", "/bench", Bytes::new()));
    for (name, length) in [("4 KiB", 4 << 10), ("1 MiB", 1 << 20), ("16 MiB", 16 << 20)] {
        let body = Bytes::from(vec![7; length]);
        let mut group = criterion.benchmark_group(name);
        group.throughput(Throughput::Bytes(length as u64)).sample_size(10);
        group.bench_function("put, one client", |bencher| {
            bencher.iter(|| runtime.block_on(send(&node, &*clock, "PUT", "/bench/key", body.clone())));
        });
        group.bench_function("get, one client", |bencher| {
            bencher.iter(|| runtime.block_on(send(&node, &*clock, "GET", "/bench/key", Bytes::new())));
        });
        group.finish();
    }
    runtime.block_on(node.stop()).expect("a clean stop");
}

criterion_group!(benches, objects);
criterion_main!(benches);
