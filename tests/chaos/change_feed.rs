//! `cairn bucket changes` against a real server, through a proxy that loses responses.

use std::process::Stdio;
use std::time::Duration;

use bytes::Bytes;
use cairn_harness::server::Launch;
use tokio::io::{self, AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::CAIRN;

/// Forwards connections, but closes every second one as soon as its response begins.
async fn lose_responses(listener: TcpListener, server: String) {
    for is_lost in [false, true].into_iter().cycle() {
        let (mut client, mut server) = (listener.accept().await.unwrap().0, TcpStream::connect(&server).await.unwrap());
        if is_lost {
            let (mut response, mut request) = server.split();
            tokio::select! {
                _ = io::copy(&mut client, &mut request) => {}
                _ = response.read_u8() => {}
            }
        } else {
            tokio::spawn(async move { io::copy_bidirectional(&mut client, &mut server).await });
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_neither_loses_nor_repeats_a_change() {
    let home = tempfile::tempdir().unwrap();
    let server = Launch::dev(CAIRN, &home.path().join("data")).start();
    let (s3, credentials) = (server.s3(), server.credentials());
    s3.make_bucket("photos").await.ok();
    assert_eq!(server.cli_async(&["bucket", "history", "photos", "--feed", "24h"]).await.1, 0);
    s3.put("photos", "a/0", Bytes::new()).await.ok();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(lose_responses(listener, server.endpoint().replace("http://", "")));

    let mut follower = tokio::process::Command::new(CAIRN);
    follower.args(["bucket", "changes", "photos", "--follow", "--json", "--prefix", "a/", "--endpoint", &endpoint]);
    follower.env("CAIRN_ROOT_ACCESS_KEY", credentials.access_key).env("CAIRN_ROOT_SECRET_KEY", credentials.secret_key);
    let mut follower = follower.stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
    let (mut lines, mut cursors) = (BufReader::new(follower.stdout.take().unwrap()).lines(), Vec::new());
    for number in 0..3 {
        let line = tokio::time::timeout(Duration::from_secs(60), lines.next_line()).await.unwrap().unwrap().unwrap();
        let change: serde_json::Value = serde_json::from_str(&line).unwrap();
        assert_eq!(change["key"], format!("a/{number}"));
        cursors.push(change["cursor"].as_str().unwrap().to_owned());
        s3.put("photos", "other", Bytes::new()).await.ok();
        s3.put("photos", &format!("a/{}", number + 1), Bytes::new()).await.ok();
    }
    let (text, code) = server.cli_async(&["bucket", "changes", "photos", "--after", &cursors[2]]).await;
    let keys: Vec<_> = text.lines().map(|line| line.split_whitespace().nth(3).unwrap()).collect();
    assert_eq!((keys, code), (vec!["other", "a/3"], 0), "{text}");
}
