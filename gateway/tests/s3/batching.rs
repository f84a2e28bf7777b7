//! Batching and linger of small PUTs. The tests bypass the network and pause the clock, so timing is deterministic.

use std::time::Duration;

use bytes::Bytes;
use cairn_state_machine::Table;
use cairn_test_support::memory_drives::DriveFault;
use futures::future::join_all;
use http_body_util::Full;
use tokio::time::{Instant, sleep};

use crate::support::Server;

const CLIENTS: u32 = 40;
const MS: Duration = Duration::from_millis(1);

/// Raft waits for the next clock tick if two entries are written in the same microsecond.
const COMMIT: Duration = MS;

/// Puts a small object and returns the latency.
async fn put(server: &Server, key: u32) -> Duration {
    let body = Bytes::from(vec![key as u8; 4096]);
    let builder =
        server.http.request("PUT", &format!("/bucket/{key}")).header("content-length", "4096").body(body.clone());
    let (request, started) = (builder.signed().0.body(Full::new(body)).unwrap(), Instant::now());
    assert_eq!(server.gateway.handle(request).await.status(), 200);
    started.elapsed()
}

/// Starts a server that has just completed a large batch on slow drives.
async fn server_after_large_batch() -> Server {
    let server = Server::start().await.with_bucket().await;
    tokio::time::pause();
    server.set_drive_fault(1..=6, DriveFault::Holding);
    let release = async {
        sleep(20 * MS).await;
        server.set_drive_fault(1..=6, None);
    };
    tokio::join!(join_all((0..CLIENTS).map(|key| put(&server, key))), release);
    server
}

#[tokio::test]
async fn staggered_writers_share_one_stripe_after_large_batch() {
    let server = server_after_large_batch().await;
    let (stripes, inline) = (server.count_rows(Table::Stripe), server.count_rows(Table::InlineExtent));
    let second_round = (0..CLIENTS).map(async |client| {
        sleep(client % 3 * MS).await;
        put(&server, CLIENTS + client).await
    });
    join_all(second_round).await;
    assert_eq!((server.count_rows(Table::Stripe), server.count_rows(Table::InlineExtent)), (stripes + 1, inline));
    server.check_invariants();
}

#[tokio::test]
async fn single_writer_lingers_only_once() {
    let server = server_after_large_batch().await;
    let first = put(&server, 0).await;
    assert!((16 * MS..=17 * MS + 3 * COMMIT).contains(&first), "{first:?}");
    let mut prompt = 0;
    for key in 0..10 {
        prompt += u32::from(put(&server, key).await <= COMMIT);
    }
    // One of the node's periodic log entries may delay a PUT.
    assert!(prompt >= 8, "{prompt} of ten");
}
