//! Admission of connections at the limit.

use cairn_gateway::GatewayConfig;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::hostile;
use super::{metric, requests_seen, small_budget, start, until, within};
use crate::support::client::HttpClient;

const LIMIT: usize = 32;

fn few_connections() -> GatewayConfig {
    GatewayConfig { connections_max: LIMIT, ..small_budget() }
}

#[tokio::test(flavor = "multi_thread")]
async fn new_client_is_admitted_when_many_addresses_hold_all_connections() {
    let server = start(few_connections()).await;
    let head = hostile::head(server.http.request("PUT", "/open/k").anonymous(), 1000);
    let mut held = Vec::new();
    for source in 0..4 * LIMIT {
        held.push(hostile::send(&server, source, &head).await);
    }
    let new_client = HttpClient::new(server.address);
    within("the new client is served", new_client.get("/open/small")).await.ok();
    assert!(metric(&server, "evictions_total{resource=\"connection\"}") >= 3 * LIMIT as u64);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_address_may_use_every_free_connection_but_displaces_no_other() {
    let server = start(few_connections()).await;
    let head = hostile::head(server.http.request("PUT", "/open/k").anonymous(), 2);
    let mut modest = hostile::send(&server, 0, &head).await;
    let (before, mut held) = (requests_seen(&server), Vec::new());
    for _ in 0..LIMIT - 8 {
        held.push(hostile::send(&server, 1, &head).await);
    }
    until("all requests are in progress", || requests_seen(&server) >= before + held.len() as u64).await;
    assert_eq!(metric(&server, "evictions_total") + metric(&server, "rejections_total"), 0);

    for _ in 0..2 * LIMIT {
        held.push(hostile::connect(&server, 1).await);
    }
    let closed = || metric(&server, "evictions_total") + metric(&server, "rejections_total");
    until("the excess is closed", || closed() >= 2 * LIMIT as u64 - 8).await;
    modest.write_all(b"ok").await.unwrap();
    let mut status = [0; 12];
    within("the other address is served", modest.read_exact(&mut status)).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 200");
}

#[tokio::test(flavor = "multi_thread")]
async fn http2_preface_closes_the_connection() {
    let server = start(small_budget()).await;
    let mut stream = hostile::send(&server, 0, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await;
    assert_eq!(hostile::read_until_closed(&mut stream).await, b"");
    HttpClient::new(server.address).get("/open/small").await.ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn early_rejection_reaches_a_client_that_sends_its_whole_body_first() {
    let server = start(small_budget()).await;
    // Larger than the socket buffers, so the write completes only if the server discards the body.
    let body = vec![0; 32 << 20];
    let head = hostile::head(server.http.request("PUT", "/honest/k").anonymous(), body.len());
    let mut stream = hostile::send(&server, 0, &head).await;
    within("the body is sent", stream.write_all(&body)).await.unwrap();
    assert!(hostile::read_until_closed(&mut stream).await.starts_with(b"HTTP/1.1 403"));
}
