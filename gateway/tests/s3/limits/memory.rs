//! Memory is not reserved for bodies that have not arrived, and is taken back from stalled clients.

use std::time::Duration;

use bytes::Bytes;
use cairn_gateway::GatewayConfig;
use cairn_test_support::memory_drives::seeded_bytes;
use http_body_util::BodyExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::hostile;
use super::{LARGE_BYTES, metric, requests_seen, small_budget, start, until, user, well_behaved, within};
use crate::support::Server;
use crate::support::signer::Signer;

#[tokio::test(flavor = "multi_thread")]
async fn bodies_that_have_not_arrived_reserve_no_memory() {
    // With a zero timeout, a request fails instead of waiting for memory. A wrong reservation then shows as a failure, and is not
    // hidden by an eviction.
    let server = start(GatewayConfig { memory_timeout: Duration::ZERO, ..small_budget() }).await;
    let (user, before, mut held) = (user(&server), requests_seen(&server), Vec::new());
    let requests = [("POST", "/open/k?uploadId=1", 3 << 20), ("PUT", "/open/k", 1 << 30), ("PUT", "/open/k", 1 << 20)];
    for (method, target, length) in requests {
        for _ in 0..10 {
            for request in [user.request(method, target), user.request(method, target).anonymous()] {
                held.push(hostile::send(&server, 0, &[hostile::head(request, length), vec![b' '; 100]].concat()).await);
            }
        }
    }
    until("all requests have arrived", || requests_seen(&server) >= before + held.len() as u64).await;
    user.put("/open/mine", vec![7; 1 << 20]).await.ok();
    server.http.put("/honest/k", vec![7; 1 << 20]).await.ok();
    assert_eq!(metric(&server, "requests_in_flight"), held.len() as u64, "no request was rejected for lack of memory");
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_downloads_do_not_block_other_readers() {
    let server = start(small_budget()).await;
    let (user, before, mut held) = (user(&server), requests_seen(&server), Vec::new());
    for request in [user.request("GET", "/open/large").anonymous(), user.request("GET", "/open/large")] {
        let head = hostile::head(request, 0);
        for _ in 0..100 {
            held.push(hostile::send(&server, 0, &head).await);
        }
    }
    until("all requests have arrived", || requests_seen(&server) >= before + 200).await;
    well_behaved(&server.http, "honest").await;
    // From another address, both the same key and anonymous clients are still served.
    user.get("/open/large").await.ok();
    user.request("GET", "/open/large").anonymous().send().await.ok();
    assert!(metric(&server, "evictions_total{resource=\"memory\"}") > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_uploads_do_not_block_the_same_key_at_another_address() {
    let server = start(small_budget()).await;
    let (user, before, mut held) = (user(&server), requests_seen(&server), Vec::new());
    let partial_upload = [hostile::head(user.request("PUT", "/open/k"), 1 << 30), vec![0; 70_000]].concat();
    for source in 0..200 {
        held.push(hostile::send(&server, source % 3, &partial_upload).await);
    }
    until("all requests have arrived", || requests_seen(&server) >= before + 200).await;
    well_behaved(&user, "open").await;
}

/// The longest body that is never divided into two extents.
const ONE_EXTENT_BYTES: usize = (16 << 20) - 1;

/// Starts a PUT that reserves all the memory that its access key may use, and stalls. Returns the unsent bytes too.
async fn stall_upload(server: &Server, body: &Bytes) -> (TcpStream, Bytes) {
    let head = hostile::head(user(server).request("PUT", "/open/slow"), body.len());
    let stream = hostile::send(server, 0, &[&head, &body[..70_000]].concat()).await;
    until("the share is used up", || metric(server, "reserved_bytes") >= 24 << 20).await;
    (stream, body.slice(70_000..))
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_upload_gives_up_its_memory_and_completes() {
    let (server, body) = (start(small_budget()).await, seeded_bytes(6, ONE_EXTENT_BYTES));
    let (mut slow, rest) = stall_upload(&server, &body).await;
    within("a PUT completes", user(&server).put("/open/other", body.slice(..2 << 20))).await.ok();
    slow.write_all(&rest).await.unwrap();
    let mut status = [0; 12];
    within("the slow PUT completes", slow.read_exact(&mut status)).await.unwrap();
    assert_eq!((&status, metric(&server, "evictions_total")), (b"HTTP/1.1 200", 0));
    assert!(user(&server).get("/open/slow").await.ok().body == body);
}

#[tokio::test(flavor = "multi_thread")]
async fn small_uploads_do_not_wait_for_large_ones() {
    // With this timeout, the stalled upload keeps its memory for the whole test.
    let server = start(GatewayConfig { memory_timeout: Duration::from_secs(36_000), ..small_budget() }).await;
    let _slow = stall_upload(&server, &vec![0; ONE_EXTENT_BYTES].into()).await;
    within("a PUT completes", user(&server).put("/open/other", vec![7; 1 << 20])).await.ok();
    assert_eq!(metric(&server, "evictions_total"), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn client_waiting_for_its_own_memory_is_not_evicted() {
    let server = start(GatewayConfig { memory_timeout: Duration::from_secs(4), ..small_budget() }).await;
    let user = user(&server);
    let requests = (0..40).map(|_| hostile::request(&server, 0, user.request("GET", "/open/large")));
    let responses = futures::future::join_all(requests).await;
    let (served, rejected): (Vec<_>, Vec<_>) = responses.into_iter().partition(|response| response.status() == 200);
    assert!(!rejected.is_empty(), "the budget was not exhausted");
    assert_eq!(metric(&server, "evictions_total"), 0);
    let first = served.into_iter().next().unwrap();
    assert_eq!(first.into_body().collect().await.unwrap().to_bytes().len(), LARGE_BYTES);
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_listings_are_bounded_and_do_not_block_other_clients() {
    const KEYS: usize = 100;
    let server = start(small_budget()).await;
    let user = user(&server);
    // Each key takes 5 kB in a listing, so 60 listings exceed the key's share of 24 MiB.
    let targets: Vec<_> = (0..KEYS).map(|number| format!("/open/k{number}{}", "%26".repeat(1000))).collect();
    for response in futures::future::join_all(targets.iter().map(|target| user.put(target, ""))).await {
        response.ok();
    }
    let completed = metric(&server, "requests_total");
    let head = hostile::head(user.request("GET", "/open?prefix=k"), 0);
    let _unread = futures::future::join_all((0..60).map(|_| hostile::send(&server, 0, &head))).await;
    until("the share is used up", || metric(&server, "reserved_bytes") > (24 << 20) - 600_000).await;
    assert!(metric(&server, "requests_total") < completed + 60);
    // A listing with another access key gets memory at once. One with the same key, from another address, waits until an unread
    // listing is evicted, and is then executed again.
    for http in [&server.http, &user] {
        assert_eq!(within("a listing completes", http.get("/open?prefix=k")).await.ok().xml_all("Key").len(), KEYS);
    }
    assert!(metric(&server, "evictions_total{resource=\"memory\"}") > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn iam_listing_waits_for_the_memory_of_unread_ones() {
    const ROLES: usize = 40;
    let server = start(small_budget()).await;
    let user = user(&server);
    let iam = |body: String| {
        user.request("POST", "/").signer(Signer { service: "iam".to_owned(), ..user.signer.clone() }).body(body)
    };
    // Each role takes 57 kB in a listing, so 12 listings exceed the caller's memory share of 24 MiB.
    let trust = serde_json::json!({"Statement": {
        "Effect": "Allow", "Principal": {"AWS": "*"}, "Action": "sts:AssumeRole",
        "Condition": {"StringEquals": {"sts:ExternalId": "{".repeat(19_000)}},
    }});
    for number in 0..ROLES {
        iam(format!("Action=CreateRole&RoleName=r{number}&AssumeRolePolicyDocument={trust}")).send().await.ok();
    }
    let list = "Action=ListRoles";
    let request = [hostile::signed_head(iam(list.to_owned()), list.len()), list.into()].concat();
    let mut unread = Vec::new();
    for _ in 0..12 {
        unread.push(hostile::send(&server, 0, &request).await);
    }
    until("the share is used up", || metric(&server, "reserved_bytes") > 22_800_000).await;
    let listed = within("a listing completes", iam(list.to_owned()).send()).await.ok();
    assert_eq!(listed.xml_all("RoleName").len(), ROLES);
    until("memory is reclaimed", || metric(&server, "evictions_total{resource=\"memory\"}") > 0).await;
    drop(unread);
}
