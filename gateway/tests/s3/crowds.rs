//! Who waits for whom among small PUTs. Past the network and on a clock that stands still, so that every moment is known.

use std::time::Duration;

use bytes::Bytes;
use cairn_erasure::testing::DriveFault;
use cairn_state_machine::Table;
use futures::future::join_all;
use http_body_util::Full;
use tokio::time::{Instant, sleep};

use crate::support::Server;

const CLIENTS: u32 = 40;
const MS: Duration = Duration::from_millis(1);

/// Raft waits for the clock's next step where two entries are written in the same microsecond.
const COMMIT: Duration = MS;

/// How long it took.
async fn put(server: &Server, key: u32) -> Duration {
    let body = Bytes::from(vec![key as u8; 4096]);
    let ask = server.http.ask("PUT", &format!("/bucket/{key}")).header("content-length", "4096").body(body.clone());
    let (request, began) = (ask.signed().0.body(Full::new(body)).unwrap(), Instant::now());
    assert_eq!(server.gateway.handle(request).await.status(), 200);
    began.elapsed()
}

/// A server that has just answered a crowd, over whose stripe its drives took a while.
async fn behind_a_crowd() -> Server {
    let server = Server::start().await;
    server.http.put("/bucket", "").await.ok();
    tokio::time::pause();
    server.fail(1..=6, DriveFault::Holding);
    let let_go = async {
        sleep(20 * MS).await;
        server.fail(1..=6, None);
    };
    tokio::join!(join_all((0..CLIENTS).map(|key| put(&server, key))), let_go);
    server
}

#[tokio::test]
async fn those_who_come_back_one_after_the_other_share_one_stripe() {
    let server = behind_a_crowd().await;
    let (stripes, here) = (server.count(Table::Stripe), server.count(Table::Here));
    let back = (0..CLIENTS).map(async |client| {
        sleep(client % 3 * MS).await;
        put(&server, CLIENTS + client).await
    });
    join_all(back).await;
    assert_eq!((server.count(Table::Stripe), server.count(Table::Here)), (stripes + 1, here));
    server.check();
}

#[tokio::test]
async fn who_comes_back_alone_waits_a_moment_once() {
    let server = behind_a_crowd().await;
    let first = put(&server, 0).await;
    assert!((16 * MS..=17 * MS + 3 * COMMIT).contains(&first), "{first:?}");
    let mut prompt = 0;
    for key in 0..10 {
        prompt += u32::from(put(&server, key).await <= COMMIT);
    }
    // The node's own entries come when they are due, and one may stand in the way.
    assert!(prompt >= 8, "{prompt} of ten");
}
