//! A server is told to end behind a balancer, which sends it requests by what `/health/ready` says. No client sees it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cairn_harness::s3::unsigned;
use cairn_harness::server::{Launch, Server};
use cairn_harness::{Answer, S3};
use rustix::process::{Pid, Signal, kill_process};
use tokio::task::JoinSet;

use crate::CAIRN;
use crate::workload::BUCKET;

/// How often the balancer asks, and how often it hears no until it takes the server out.
const POLL_EVERY: Duration = Duration::from_millis(200);
const NOES: u32 = 3;

/// How long balancers are given here. Nobody waits for the end of it: a second signal is.
const BALANCER_SECONDS: u64 = 120;

/// What the balancer has decided, and how much was done until then.
#[derive(Debug, Default)]
struct Balancer {
    out: AtomicBool,
    done: AtomicU32,
}

/// Sends one request after the other until the balancer has taken the server out.
async fn client(s3: S3, number: u8, balancer: Arc<Balancer>) {
    let (key, body) = (number.to_string(), Bytes::from(vec![number; 3000]));
    while !balancer.out.load(Ordering::Relaxed) {
        s3.put(BUCKET, &key, body.clone()).await.ok();
        assert_eq!(s3.get(BUCKET, &key).await.ok(), body);
        balancer.done.fetch_add(1, Ordering::Relaxed);
    }
}

/// Asks until it has heard no often enough; the last answer.
async fn poll(url: String, balancer: Arc<Balancer>) -> Answer {
    let mut noes = 0;
    loop {
        let answer = unsigned("GET", &url, Bytes::new()).await;
        noes = if answer.happened() { 0 } else { noes + 1 };
        if noes == NOES {
            balancer.out.store(true, Ordering::Relaxed);
            return answer;
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

fn tell_to_end(server: &Server) {
    let pid = i32::try_from(server.pid()).ok().and_then(Pid::from_raw).expect("a process has a number");
    kill_process(pid, Signal::TERM).expect("a child that was not waited for keeps its number");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_behind_a_balancer_ends_and_no_client_sees_it() {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("server.toml");
    std::fs::write(&file, format!("shutdown_delay_seconds = {BALANCER_SECONDS}\n")).unwrap();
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
        assert!(clients.try_join_next().is_none(), "a client has given up");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    tell_to_end(&server);
    let told = polling.await.unwrap();
    assert_eq!(told.status(), Some(503), "it goes on answering: {told:?}");
    clients.join_all().await;

    // Who does not want to wait for balancers says it once more.
    tell_to_end(&server);
    let patience = Duration::from_secs(BALANCER_SECONDS / 2);
    let status = tokio::task::spawn_blocking(move || server.wait_for_end(patience)).await.unwrap();
    assert!(status.success(), "{status}");
}
