//! Graceful shutdown behind a load balancer that polls `/health/ready`. No client request may fail.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cairn_harness::s3::unsigned;
use cairn_harness::server::{Launch, Server};
use cairn_harness::{Response, S3};
use rustix::process::{Pid, Signal, kill_process};
use tokio::task::JoinSet;

use crate::CAIRN;
use crate::workload::BUCKET;

/// The health check interval, and the number of consecutive failures after which the balancer removes the server.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const FAILURE_THRESHOLD: u32 = 3;

/// The configured shutdown delay. The test cuts it short with a second signal.
const BALANCER_SECONDS: u64 = 120;

/// Whether the server was removed, and how many requests completed.
#[derive(Debug, Default)]
struct Balancer {
    removed: AtomicBool,
    done: AtomicU32,
}

/// Sends requests until the balancer removes the server.
async fn client(s3: S3, number: u8, balancer: Arc<Balancer>) {
    let (key, body) = (number.to_string(), Bytes::from(vec![number; 3000]));
    while !balancer.removed.load(Ordering::Relaxed) {
        s3.put(BUCKET, &key, body.clone()).await.ok();
        assert_eq!(s3.get(BUCKET, &key).await.ok(), body);
        balancer.done.fetch_add(1, Ordering::Relaxed);
    }
}

/// Polls until the failure threshold is reached. Returns the last response.
async fn poll(url: String, balancer: Arc<Balancer>) -> Response {
    let mut failures = 0;
    loop {
        let response = unsigned("GET", &url, Bytes::new()).await;
        failures = if response.is_success() { 0 } else { failures + 1 };
        if failures == FAILURE_THRESHOLD {
            balancer.removed.store(true, Ordering::Relaxed);
            return response;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn send_sigterm(server: &Server) {
    let pid = i32::try_from(server.pid()).ok().and_then(Pid::from_raw).expect("a valid pid");
    kill_process(pid, Signal::TERM).expect("an unreaped child keeps its pid");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_behind_load_balancer_fails_no_request() {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("server.toml");
    std::fs::write(&file, format!("timeouts.shutdown_delay_seconds = {BALANCER_SECONDS}\n")).unwrap();
    let drives = ["one", "two", "three"].map(|name| home.path().join(name));
    let launch = Launch::server(CAIRN, &home.path().join("state"), &drives);
    let server = launch.args(&["--form", "--config", file.to_str().unwrap()]).start();
    server.s3().make_bucket(BUCKET).await.ok();

    let (balancer, mut clients) = (Arc::new(Balancer::default()), JoinSet::new());
    let polling = tokio::spawn(poll(format!("{}/health/ready", server.endpoint()), balancer.clone()));
    for number in 0..4 {
        clients.spawn(client(server.s3(), number, balancer.clone()));
    }
    while balancer.done.load(Ordering::Relaxed) < 20 {
        assert!(clients.try_join_next().is_none(), "a client failed");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    send_sigterm(&server);
    let reported = polling.await.unwrap();
    assert_eq!(reported.status(), Some(503), "the server must keep responding: {reported:?}");
    clients.join_all().await;

    // A second SIGTERM skips the shutdown delay.
    send_sigterm(&server);
    let time_limit = Duration::from_secs(BALANCER_SECONDS / 2);
    let status = tokio::task::spawn_blocking(move || server.wait_for_exit(time_limit)).await.unwrap();
    assert!(status.success(), "{status}");
}
