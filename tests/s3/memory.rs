//! Memory use of an idle server, and with many large uploads.

use std::fs;

use cairn_core::Clock as _;
use cairn_core::clock::SystemClock;
use cairn_s3_client::signature::{Request, Signer};
use futures::future::join_all;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::metrics::get_from_host;
use crate::{CAIRN, Launch, Server, fresh};

const UPLOADS: usize = 64;

/// The `Content-Length` of each upload.
const DECLARED_BYTES: u64 = 1 << 30;

fn bytes(pid: u32, figure: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find(|line| line.starts_with(figure)).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() * 1024
}

/// Sends the headers of an upload.
async fn begin_upload(server: &Server, number: usize, length: u64) -> TcpStream {
    let (host, path) = (server.endpoint().trim_start_matches("http://"), format!("/stones/{number}"));
    let to_sign = Request { method: "PUT", host, path: &path, query: "", body: None };
    let key = server.credentials();
    let signed = Signer::new(&key.access_key, &key.secret_key).sign(to_sign, &[], SystemClock::start().wall());
    let mut head = format!("PUT {path} HTTP/1.1\r\ncontent-length: {length}\r\n");
    signed.iter().for_each(|(name, value)| head.push_str(&format!("{name}: {value}\r\n")));
    head.push_str("\r\n");
    let mut stream = TcpStream::connect(host).await.unwrap();
    stream.write_all(head.as_bytes()).await.unwrap();
    stream
}

/// Counts only anonymous memory, and so excludes the mapped executable of about 20 MiB.
#[tokio::test]
async fn idle_server_uses_less_than_44_mib() {
    let home = tempfile::tempdir().unwrap();
    let server = fresh(&home).start();
    server.s3().make_bucket("stones").await.ok();
    let own = bytes(server.pid(), "RssAnon:");
    assert!(own < 44 << 20, "{} MiB", own >> 20);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn abandoned_large_uploads_use_less_than_one_gib() {
    // An upload reaches its peak memory use after a few extents.
    let sent_mib = if cairn_harness::long() { 64 } else { 6 };
    let home = tempfile::tempdir().unwrap();
    let server = fresh(&home).start();
    server.s3().make_bucket("stones").await.ok();
    let uploads = (0..UPLOADS).map(|number| {
        let server = &server;
        async move {
            let mut stream = begin_upload(server, number, DECLARED_BYTES).await;
            let piece = vec![number as u8; 1 << 20];
            for _ in 0..sent_mib {
                // The server closes the connection after `SlowDown`.
                if stream.write_all(&piece).await.is_err() {
                    break;
                }
            }
        }
    });
    join_all(uploads).await;
    let peak = bytes(server.pid(), "VmHWM:");
    assert!(peak < 1 << 30, "{} MiB", peak >> 20);
    // No partial object exists, and the memory is available again.
    let listed = server.s3().request("GET", "/stones", "", &[], bytes::Bytes::new()).await.ok();
    assert!(!String::from_utf8_lossy(&listed).contains("<Key>"), "a partial upload must not create an object");
    server.s3().put("stones", "whole", vec![7; 32 << 20].into()).await.ok();
}

#[tokio::test]
async fn twenty_uploads_of_10_mib_do_not_wait_for_a_budget_of_2_gib() {
    let home = tempfile::tempdir().unwrap();
    let drives = Vec::from_iter((0..12).map(|number| home.path().join(format!("drive-{number}"))));
    drives.iter().for_each(|drive| fs::create_dir(drive).unwrap());
    let launch = Launch::server(CAIRN, &home.path().join("state"), &drives);
    let server = launch.args(&["--memory", "2GiB", "--metrics", "127.0.0.1:0"]).start();
    assert!(server.cli(&["status", "--json"]).0.contains("\"8+4\""));
    server.s3().make_bucket("stones").await.ok();
    let body = vec![7; 10 << 20];
    // No upload can finish before all have been admitted.
    let uploads = (0..20).map(async |number| {
        let mut stream = begin_upload(&server, number, body.len() as u64).await;
        stream.write_all(&body[1..]).await.unwrap();
        stream
    });
    for mut stream in join_all(uploads).await {
        stream.write_all(&body[..1]).await.unwrap();
        let mut status = [0; 12];
        stream.read_exact(&mut status).await.unwrap();
        assert_eq!(&status, b"HTTP/1.1 200");
    }
    let (_, _, metrics) = get_from_host(&server.metrics(), "localhost", "GET", "/metrics");
    assert!(metrics.contains("cairn_wait_seconds_count{queue=\"memory\"} 0\n"), "{metrics}");
}
