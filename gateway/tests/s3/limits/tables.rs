//! Clients of the Iceberg catalog that stall stay within the budgets, and do not block others.

use cairn_core::units::MIB;
use serde_json::json;

use super::hostile;
use super::{metric, requests_seen, small_budget, start, until, user, well_behaved, within};
use crate::support::client::HttpClient;
use crate::tables::{documents, post, rest};

/// Parsing table metadata of this length takes a user's whole share of the memory.
const WHOLE_SHARE_BYTES: usize = 400_000;

/// Creates a table so large that both the request and the metadata need memory reservations.
async fn create_large_table(http: &HttpClient, bucket: &str, bytes: usize) {
    post(http, &format!("{bucket}/namespaces"), &json!({"namespace": ["n"]})).await.ok();
    let mut table = documents::table("t");
    table["properties"] = json!({"comment": "c".repeat(bytes)});
    within("a table is created", post(http, &format!("{bucket}/namespaces/n/tables"), &table)).await.ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_bodies_stay_within_the_anonymous_share() {
    const BODIES: usize = 700;
    if !super::flood::has_enough_descriptors() {
        return;
    }
    let server = start(small_budget()).await;
    let before = requests_seen(&server);
    let head = hostile::signed_head(rest(&server.http, "POST", "honest/transactions/commit"), 1 << 20);
    let partial = [head, vec![b' '; 70_000]].concat();
    let mut held = Vec::new();
    for source in 0..BODIES {
        held.push(hostile::send(&server, source % 7, &partial).await);
    }
    until("all requests have arrived", || requests_seen(&server) >= before + BODIES as u64).await;
    until("the bodies are counted", || metric(&server, "reserved_bytes") >= 4 * MIB).await;
    assert!(metric(&server, "reserved_bytes") <= 24 * MIB);
    // The stalled requests name this client's access key, but are not verified, so they must not use up its share.
    create_large_table(&server.http, "honest", 100_000).await;
    well_behaved(&server.http, "honest").await;
    drop(held);
    until("all memory is released", || metric(&server, "reserved_bytes") == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_metadata_is_bounded_and_evicted() {
    let server = start(small_budget()).await;
    let user = user(&server);
    create_large_table(&user, "open", WHOLE_SHARE_BYTES).await;
    let load = || rest(&user, "GET", "open/namespaces/n/tables/t");
    let _unread = hostile::request(&server, 0, load()).await;
    let head = hostile::signed_head(load(), 0);
    let _waiting = futures::future::join_all((0..20).map(|_| hostile::send(&server, 0, &head))).await;
    within("the same key loads from another address", load().send()).await.ok();
    assert!(metric(&server, "evictions_total{resource=\"memory\"}") > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_metadata_keeps_only_the_memory_of_its_text() {
    let server = start(small_budget()).await;
    let user = user(&server);
    create_large_table(&user, "open", WHOLE_SHARE_BYTES).await;
    let unread = hostile::request(&server, 0, rest(&user, "GET", "open/namespaces/n/tables/t")).await;
    create_large_table(&server.http, "honest", WHOLE_SHARE_BYTES).await;
    assert_eq!(metric(&server, "evictions_total"), 0, "the other account had to wait for an eviction");
    let length: u64 = unread.headers()["content-length"].to_str().unwrap().parse().unwrap();
    until("only the text is reserved", || metric(&server, "reserved_bytes") == length).await;
}
