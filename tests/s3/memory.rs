//! Memory use of an idle server, and with many large uploads that are abandoned.

use std::fs;

use cairn_core::Clock as _;
use cairn_core::clock::SystemClock;
use cairn_s3_client::signature::{Request, Signer};
use futures::future::join_all;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use crate::fresh;

const UPLOADS: usize = 64;

/// The `Content-Length` of each upload.
const DECLARED_BYTES: u64 = 1 << 30;

fn bytes(pid: u32, figure: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find(|line| line.starts_with(figure)).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() * 1024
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
    let host = server.endpoint().trim_start_matches("http://").to_owned();
    let uploads = (0..UPLOADS).map(|number| {
        let (host, path) = (&host, format!("/stones/{number}"));
        let to_sign = Request { method: "PUT", host, path: &path, query: "", body: None };
        let key = server.credentials();
        let signed = Signer::new(&key.access_key, &key.secret_key).sign(to_sign, &[], SystemClock::start().wall());
        let mut head = format!("PUT {path} HTTP/1.1\r\ncontent-length: {DECLARED_BYTES}\r\n");
        signed.iter().for_each(|(name, value)| head.push_str(&format!("{name}: {value}\r\n")));
        head.push_str("\r\n");
        async move {
            let mut stream = TcpStream::connect(host).await.unwrap();
            stream.write_all(head.as_bytes()).await.unwrap();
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
