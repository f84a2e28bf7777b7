//! The change feed over HTTP.

use cairn_gateway::GatewayConfig;
use cairn_state_machine::operation::{HistoryChange, IdentityChange};
use futures::future;
use serde_json::{Value, json};

use crate::support::client::{HttpClient, TestResponse};
use crate::support::{ACCESS_KEY, Server};

/// How many requests of one account may wait for changes at once, with the configuration below.
const WAITING_MAX: usize = 6;

async fn server() -> Server {
    let config = GatewayConfig { connections_max: 32, ..GatewayConfig::default() };
    let server = Server::with_config(6, config).await.with_bucket().await;
    server.change_history("bucket", HistoryChange::SetFeed(Some(3600))).await;
    server
}

async fn get(http: &HttpClient, query: &str) -> TestResponse {
    http.get(&format!("/bucket?cairn-changes=&{query}")).await
}

fn page(response: TestResponse) -> Value {
    serde_json::from_slice(&response.ok().body).unwrap()
}

fn keys(page: &Value) -> Vec<&str> {
    page["changes"].as_array().unwrap().iter().map(|change| change["key"].as_str().unwrap()).collect()
}

/// Runs `meanwhile` while a request waits for changes, and returns that request's response. To be sure that requests are waiting,
/// it sends `WAITING_MAX + 1` of them and waits until one is refused.
async fn wait_during(http: &HttpClient, query: &str, meanwhile: impl Future<Output = ()>) -> TestResponse {
    let query = format!("after=now&wait=20&{query}");
    let (refused, _, waiting) = future::select_all((0..=WAITING_MAX).map(|_| Box::pin(get(http, &query)))).await;
    refused.assert_error(503, "SlowDown");
    meanwhile.await;
    future::join_all(waiting).await.remove(0)
}

#[tokio::test]
async fn pages_list_each_effective_change_once() {
    let server = server().await;
    let http = &server.http;
    let etag = http.put("/bucket/a/1", "one").await.ok().header("etag").replace('"', "");
    let refused = http.request("PUT", "/bucket/a/1").header("if-none-match", "*").send().await;
    refused.assert_error(412, "PreconditionFailed");
    http.put("/bucket/b", "").await.ok();
    http.delete("/bucket/a/1").await.ok();

    let all = page(get(http, "after=earliest").await);
    let [put, _, delete] = &all["changes"].as_array().unwrap()[..] else { panic!("{all}") };
    assert_eq!([&put["event"], &put["access_key"], &delete["event"]], ["put", ACCESS_KEY, "delete"]);
    assert_eq!([&put["current"], &delete["current"]], [&json!({"id": "null", "size": 3, "etag": etag}), &Value::Null]);
    let after = |cursor: &Value| format!("after={}", cursor.as_str().unwrap());
    let first = page(get(http, "max=2").await);
    let second = page(get(http, &after(&first["cursor"])).await);
    assert_eq!((keys(&first), &first["more"]), (vec!["a/1", "b"], &json!(true)));
    assert_eq!((keys(&second), &second["more"]), (vec!["a/1"], &json!(false)));
    for (query, expected) in [
        (after(&second["cursor"]), &[][..]),
        (after(&put["cursor"]), &["b", "a/1"]),
        (format!("after=i{}", put["index"]), &["b", "a/1"]),
        ("prefix=a".into(), &["a/1", "a/1"]),
        ("after=now&wait=1".into(), &[]),
    ] {
        assert_eq!(keys(&page(get(http, &query).await)), expected, "{query}");
    }
    server.enable_history("bucket").await;
    server.snapshot("bucket", "listed").await;
    http.put("/bucket/c", "").await.ok();
    assert_eq!(keys(&page(get(http, "after=listed").await)), ["c"]);
}

#[tokio::test]
async fn unusable_cursors_and_parameters_are_errors() {
    let server = server().await;
    let http = &server.http;
    let expired = get(http, "after=i1").await;
    expired.assert_error(410, "CursorExpired");
    let oldest = format!("after={}", expired.header("x-cairn-oldest-cursor"));
    get(http, &oldest).await.ok();
    for query in ["after=i99999999", "after=a.b", "after="] {
        get(http, query).await.assert_error(400, "InvalidCursor");
    }
    for query in ["max=0", "wait=21", "wait=x", "prefix=a&prefix=b"] {
        get(http, query).await.assert_error(400, "InvalidArgument");
    }
    http.get("/bucket/k?cairn-changes=").await.assert_error(400, "InvalidRequest");
    http.delete("/bucket?cairn-changes=").await.assert_error(501, "NotImplemented");
    http.delete("/bucket").await.ok();
    http.put("/bucket", "").await.ok();
    get(http, "max=1").await.assert_error(404, "NoSuchChangeFeed");
    get(http, &oldest).await.assert_error(400, "InvalidCursor");
}

#[tokio::test]
async fn feed_needs_read_changes_and_list_bucket() {
    let server = server().await;
    let both = ["s3:ListBucket", "cairn:ReadChanges"];
    for (actions, status) in [(&["s3:*"][..], 403), (&["cairn:*"], 403), (&both, 200)] {
        let user = server.user_allowed(actions, "arn:aws:s3:::bucket").await;
        assert_eq!(get(&user, "max=1").await.status, status, "{actions:?}");
    }
    server.http.request("PUT", "/bucket?acl=").header("x-amz-acl", "public-read").send().await.ok();
    server.http.request("GET", "/bucket?cairn-changes=").anonymous().send().await.assert_error(403, "AccessDenied");
}

#[tokio::test]
async fn wait_ends_with_the_first_change_under_its_prefix() {
    let server = server().await;
    let http = &server.http;
    let writes = async {
        http.put("/bucket/other", "").await.ok();
        http.put("/bucket/mine", "").await.ok();
    };
    assert_eq!(keys(&page(wait_during(http, "prefix=m", writes).await)), ["mine"]);
}

#[tokio::test]
async fn only_changes_in_its_bucket_wake_a_reader() {
    let server = server().await;
    server.http.put("/busy", "").await.ok();
    server.enable_history("busy").await;
    let changes = server.metadata.watch_changes(server.id_of("bucket"));
    server.http.put("/busy/k", "").await.ok();
    assert!(!changes.has_changed());
    server.http.put("/bucket/k", "").await.ok();
    assert!(changes.has_changed());
}

#[tokio::test]
async fn waiting_request_is_authorized_again() {
    let server = server().await;
    let user = server.user_allowed(&["*"], "*").await;
    let revoke = async {
        let key = user.signer.credential().split('/').next().unwrap().to_owned();
        server.metadata.propose(vec![IdentityChange::RemoveKey(key).into()]).await.unwrap();
        server.http.put("/bucket/secret", "").await.ok();
    };
    wait_during(&user, "max=1", revoke).await.assert_error(403, "InvalidAccessKeyId");
}

#[tokio::test]
async fn shutdown_ends_a_wait() {
    let server = server().await;
    let waited = wait_during(&server.http, "max=1", async { server.gateway.begin_shutdown() });
    let response = tokio::time::timeout(std::time::Duration::from_secs(19), waited).await.unwrap();
    assert!(keys(&page(response)).is_empty());
    get(&server.http, "wait=20").await.assert_error(503, "ServiceUnavailable");
}
