//! Idle connections, slow request bodies and stalled responses end; slow but steady clients do not.

use std::time::Duration;

use cairn_gateway::GatewayConfig;
use futures::future::join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::hostile;
use super::{LARGE_BYTES, metric, small_budget, start, until, within};

const TIMEOUT: Duration = Duration::from_secs(3);

fn short_transfers() -> GatewayConfig {
    GatewayConfig { transfer_timeout: TIMEOUT, idle_timeout: Duration::from_secs(600), ..small_budget() }
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_without_a_request_are_closed() {
    let server = start(GatewayConfig { idle_timeout: TIMEOUT, ..small_budget() }).await;
    let mut idle = hostile::connect(&server, 0).await;
    let mut kept_alive = hostile::send(&server, 0, b"GET /health/live HTTP/1.1\r\nhost: x\r\n\r\n").await;
    let endless_head = hostile::send(&server, 0, b"GET /open/small HTTP/1.1\r\nx-long: ").await;

    assert_eq!(within("the head times out", hostile::drip(endless_head, TIMEOUT / 10)).await, "");
    assert!(hostile::read_until_closed(&mut idle).await.is_empty());
    assert!(hostile::read_until_closed(&mut kept_alive).await.starts_with(b"HTTP/1.1 200"));
    assert!(metric(&server, "timeouts_total{phase=\"idle\"}") >= 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_kind_of_request_body_has_a_minimum_rate() {
    let server = start(short_transfers()).await;
    let http = &server.http;
    let requests = [
        http.request("PUT", "/open/k"),
        http.request("PUT", "/open?tagging"),
        http.request("POST", "/open/k?uploadId=1"),
        http.request("POST", "/open").header("content-type", "multipart/form-data; boundary=b").anonymous(),
    ];
    let admin = hostile::signed_head(http.request("POST", "/.cairn/v1/anything").body(vec![0; 50_000]), 50_000);
    let heads = requests.into_iter().map(|request| hostile::head(request, 50_000)).chain([admin]);
    let dripping = heads.map(async |head| {
        let stream = hostile::send(&server, 0, &head).await;
        hostile::drip(stream, TIMEOUT / 10).await
    });
    for response in within("the bodies time out", join_all(dripping)).await {
        assert!(response.starts_with("HTTP/1.1 400") && response.contains("RequestTimeout"), "{response}");
    }
    assert_eq!(metric(&server, "timeouts_total{phase=\"request_body\"}"), 5);
}

#[tokio::test(flavor = "multi_thread")]
async fn steady_upload_may_outlast_timeout() {
    let server = start(short_transfers()).await;
    let mut stream = hostile::send(&server, 0, &hostile::head(server.http.request("PUT", "/open/k"), 40 * 4096)).await;
    for _ in 0..40 {
        tokio::time::sleep(TIMEOUT / 20).await;
        stream.write_all(&[0; 4096]).await.unwrap();
    }
    let mut status = [0; 12];
    stream.read_exact(&mut status).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 200");
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_response_times_out() {
    let server = start(short_transfers()).await;
    let mut stream = hostile::send(&server, 0, &hostile::head(server.http.request("GET", "/open/large"), 0)).await;
    until("the response times out", || metric(&server, "timeouts_total{phase=\"response\"}") == 1).await;
    assert!(hostile::read_until_closed(&mut stream).await.len() < LARGE_BYTES);
    until("all memory is released", || metric(&server, "reserved_bytes") == 0).await;
}
