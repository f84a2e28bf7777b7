//! Iceberg clients delete their files when a commit is refused, so a commit that may have taken effect is never refused.

use bytes::Bytes;
use cairn_core::clock::SystemClock;
use cairn_core::entropy::SystemEntropy;
use cairn_tables::rest::{Call, KeyVendor, Route, VendedKey};
use cairn_tables::restore::Restore;
use cairn_tables::{Catalog, Directory, Error, S3Request, Transport, TransportError};
use futures::future::BoxFuture;
use http::{Method, Response, StatusCode};
use serde_json::{Value, json};

use super::documents::{self, identifier, snapshots};
use super::{
    ORDERS, ORDERS_ENTRY, TABLES, TRANSACTION, assert_refused, get, metadata, parse, post, prepare_append, start,
};
use crate::commit::versions;
use crate::support::client::HttpClient;

#[tokio::test]
async fn repeated_commit_succeeds_without_a_change() {
    let (_server, user) = start().await;
    let single = prepare_append(&user, "orders", 1).await;
    post(&user, ORDERS, &single).await.ok();
    let mut stage = documents::table("new");
    stage["stage-create"] = true.into();
    let staged = &parse(post(&user, TABLES, &stage).await)["metadata"];
    user.put(&documents::manifest_list(staged, 2), "rows").await.ok();
    let changes = [prepare_append(&user, "orders", 2).await, documents::create_staged("sales.new", staged, 2)];
    let transaction = json!({"table-changes": changes});
    for response in futures::future::join_all((0..4).map(|_| post(&user, TRANSACTION, &transaction))).await {
        response.ok();
    }
    let before = versions(&user).await;
    assert_eq!(snapshots(&parse(post(&user, ORDERS, &single).await)["metadata"]), [1, 2]);
    post(&user, TRANSACTION, &transaction).await.ok();
    assert_eq!(versions(&user).await, before);
}

#[tokio::test]
async fn commit_that_is_repeated_after_a_rename_gets_500() {
    let (_server, user) = start().await;
    let append = prepare_append(&user, "orders", 1).await;
    post(&user, ORDERS, &append).await.ok();
    let uncommitted = prepare_append(&user, "orders", 2).await;
    let rename = json!({"source": identifier("sales.orders"), "destination": identifier("sales.new")});
    post(&user, "bucket/tables/rename", &rename).await.ok();
    assert_refused(&post(&user, ORDERS, &append).await, 500, "sales.new");
    assert_refused(&post(&user, ORDERS, &uncommitted).await, 404, "sales.orders");
}

#[tokio::test]
async fn commit_that_is_repeated_after_its_snapshot_has_expired_gets_500() {
    let (_server, user) = start().await;
    let mut expired = Vec::new();
    for snapshot in [1, 2] {
        let append = prepare_append(&user, "orders", snapshot).await;
        post(&user, ORDERS, &append).await.ok();
        expired.push(append);
    }
    let uncommitted = prepare_append(&user, "orders", 4).await;
    post(&user, ORDERS, &prepare_append(&user, "orders", 3).await).await.ok();
    post(&user, ORDERS, &json!({"updates": [{"action": "remove-snapshots", "snapshot-ids": [1, 2]}]})).await.ok();
    for append in &expired {
        assert_refused(&post(&user, ORDERS, append).await, 500, "expired");
    }
    assert_refused(&post(&user, ORDERS, &uncommitted).await, 409, "");
}

#[tokio::test]
async fn sibling_branch_does_not_hide_an_expired_commit() {
    let (_server, user) = start().await;
    let mut appends = Vec::new();
    for snapshot in 1..=4 {
        let append = prepare_append(&user, "orders", snapshot).await;
        post(&user, ORDERS, &append).await.ok();
        appends.push(append);
    }
    let mut sibling = prepare_append(&user, "orders", 5).await;
    sibling["updates"][0]["snapshot"]["parent-snapshot-id"] = json!(1);
    sibling["updates"][1]["ref-name"] = json!("audit");
    post(&user, ORDERS, &sibling).await.ok();
    post(&user, ORDERS, &json!({"updates": [{"action": "remove-snapshots", "snapshot-ids": [2, 3]}]})).await.ok();
    assert_refused(&post(&user, ORDERS, &appends[1]).await, 500, "expired");
}

#[tokio::test]
async fn conflict_in_one_table_changes_no_table_and_leaves_no_file() {
    let (_server, user) = start().await;
    let changes = [prepare_append(&user, "items", 1).await, prepare_append(&user, "orders", 1).await];
    post(&user, ORDERS, &prepare_append(&user, "orders", 2).await).await.ok();
    let before = versions(&user).await;
    assert_refused(&post(&user, TRANSACTION, &json!({"table-changes": changes})).await, 409, "");
    assert_eq!(versions(&user).await, before);
}

#[tokio::test]
async fn commit_without_a_quorum_gets_500_and_not_503() {
    let (server, user) = start().await;
    let append = prepare_append(&user, "orders", 1).await;
    server.voter.stop_log().await;
    assert_refused(&get(&user, ORDERS).await, 503, "");
    assert_refused(&post(&user, ORDERS, &append).await, 500, "");
    assert_refused(&post(&user, TRANSACTION, &json!({"table-changes": [append]})).await, 500, "");
}

/// What happens to each atomic commit.
#[derive(Clone, Copy, PartialEq)]
enum Fault<'a> {
    /// The commit is executed, but the client gets an empty response with this status, or no response for `None`.
    LostResponse(Option<StatusCode>),
    /// Another client has just rewritten the table's catalog entry.
    Contention,
    /// The file with this path has just been deleted.
    Deletion(&'a str),
}

struct FaultyTransport<'a> {
    http: &'a HttpClient,
    fault: Fault<'a>,
}

impl Transport for FaultyTransport<'_> {
    fn send(&self, request: S3Request) -> BoxFuture<'_, Result<Response<Bytes>, TransportError>> {
        Box::pin(async move {
            let fault = (request.method == Method::POST).then_some(self.fault);
            if fault == Some(Fault::Contention) {
                self.http.put(ORDERS_ENTRY, self.http.get(ORDERS_ENTRY).await.ok().body).await.ok();
            }
            if let Some(Fault::Deletion(path)) = fault {
                self.http.delete(path).await.ok();
            }
            let target = format!("{}?{}", request.path, request.query);
            let received = self.http.request(request.method.as_str(), &target).body(request.body).send().await;
            if let Some(Fault::LostResponse(substitute)) = fault {
                let status = substitute.ok_or(TransportError::Failed("connection reset".into()))?;
                return Ok(Response::builder().status(status).body(Bytes::new()).unwrap());
            }
            let mut response = Response::builder().status(received.status).body(received.body).unwrap();
            *response.headers_mut() = received.headers;
            Ok(response)
        })
    }
}

impl KeyVendor for FaultyTransport<'_> {
    fn vend<'a>(&'a self, _: &'a Directory, _: bool) -> BoxFuture<'a, cairn_tables::Result<VendedKey>> {
        unreachable!("a commit vends no key")
    }
}

/// Appends a snapshot to the table `orders` while `fault` is injected. Returns the error as a client sees it.
async fn append_with(fault: Fault<'_>, http: &HttpClient, snapshot: u64) -> Value {
    let route = Route::parse(&Method::POST, &format!("/v1/{ORDERS}"), "").unwrap();
    let clock = SystemClock::start();
    let transport = FaultyTransport { http, fault };
    let catalog = Catalog::new(&transport, "bucket", &*clock, &SystemEntropy).unwrap();
    let body = prepare_append(http, "orders", snapshot).await.to_string();
    let call = Call { route: &route, body: body.as_bytes(), catalog, vendor: &transport, delegation: None };
    Box::pin(call.execute()).await.unwrap_err().document()["error"].take()
}

async fn count_metadata_files(http: &HttpClient) -> usize {
    http.get("/bucket").await.ok().xml_all("Key").iter().filter(|key| key.ends_with(".metadata.json")).count()
}

#[tokio::test]
async fn lost_response_of_the_atomic_commit_gives_500_and_deletes_nothing() {
    let (_server, user) = start().await;
    let update = json!({"action": "set-properties", "updates": documents::short_metadata_log()});
    post(&user, ORDERS, &json!({"requirements": [], "updates": [update]})).await.ok();
    let files = count_metadata_files(&user).await;
    for (snapshot, substitute) in (1..).zip([None, Some(StatusCode::SERVICE_UNAVAILABLE), Some(StatusCode::OK)]) {
        let error = append_with(Fault::LostResponse(substitute), &user, snapshot).await;
        assert!(error["code"] == 500 && error["type"] == "CommitStateUnknownException", "{error}");
    }
    assert_eq!(snapshots(&metadata(&user, "orders").await), [1, 2, 3]);
    assert_eq!(count_metadata_files(&user).await, files + 3);
    post(&user, ORDERS, &prepare_append(&user, "orders", 4).await).await.ok();
    assert_eq!(count_metadata_files(&user).await, files + 3, "a commit that succeeds deletes an old file");
}

#[tokio::test]
async fn commit_that_always_loses_the_race_gets_429() {
    let (_server, user) = start().await;
    let files = count_metadata_files(&user).await;
    assert_eq!(append_with(Fault::Contention, &user, 1).await["code"], 429);
    assert_eq!(count_metadata_files(&user).await, files);
}

/// The delayed cleanup of an earlier commit can delete a metadata file after the restore has compared the files.
#[tokio::test]
async fn restore_does_not_name_a_metadata_file_that_was_just_deleted() {
    let (server, user) = start().await;
    let former = parse(get(&user, ORDERS).await);
    server.snapshot("bucket", "old").await;
    post(&user, ORDERS, &prepare_append(&user, "orders", 1).await).await.ok();
    let transport =
        FaultyTransport { http: &user, fault: Fault::Deletion(documents::path(&former["metadata-location"])) };
    let clock = SystemClock::start();
    let catalog = |warehouse| Catalog::new(&transport, warehouse, &*clock, &SystemEntropy).unwrap();
    let overwritten = &Default::default();
    let restore = Restore { present: catalog("bucket"), past: catalog("bucket--old-s3alias"), overwritten };
    let plan = Box::pin(restore.plan(None)).await.unwrap();
    assert_eq!(Box::pin(restore.execute(&plan, &|_| ())).await, Err(Error::Stale));
    assert_eq!(snapshots(&metadata(&user, "orders").await), [1]);
}
