//! Tests of requests that reach the gateway through the Iceberg catalog (`docs/design/history.md#the-iceberg-catalog`).

mod commits;
pub mod documents;
mod input;
mod logins;
mod permissions;

use serde_json::{Value, json};

use crate::support::Server;
use crate::support::client::{HttpClient, RequestBuilder, TestResponse};
use crate::support::signer::Signer;

const TABLES: &str = "bucket/namespaces/sales/tables";
const ORDERS: &str = "bucket/namespaces/sales/tables/orders";
const TRANSACTION: &str = "bucket/transactions/commit";
const ORDERS_ENTRY: &str = "/bucket/.iceberg/catalog/sales/%40tables/orders";

/// A request to the catalog, with SigV4.
pub fn rest<'a>(http: &'a HttpClient, method: &'a str, route: &str) -> RequestBuilder<'a> {
    let signer = Signer { service: "s3tables".into(), ..http.signer.clone() };
    http.request(method, &format!("/_iceberg/v1/{route}")).signer(signer)
}

async fn get(http: &HttpClient, route: &str) -> TestResponse {
    rest(http, "GET", route).send().await
}

pub async fn post(http: &HttpClient, route: &str, document: &Value) -> TestResponse {
    rest(http, "POST", route).body(document.to_string()).send().await
}

async fn purge(http: &HttpClient, route: &str) -> TestResponse {
    rest(http, "DELETE", &format!("{route}?purgeRequested=true")).send().await
}

#[track_caller]
fn parse(response: TestResponse) -> Value {
    serde_json::from_slice(&response.ok().body).unwrap()
}

/// Asserts the status and the message of an error. The body must repeat the status, because some clients read it from there.
#[track_caller]
fn assert_refused(response: &TestResponse, status: u16, message: &str) {
    let document: Value = serde_json::from_slice(&response.body).unwrap_or_default();
    assert!(response.status == status && document["error"]["code"] == status, "expected {status}: {response:?}");
    assert!(document["error"]["message"].as_str().unwrap().contains(message), "expected {message}: {response:?}");
}

/// A warehouse with history and the tables `sales.orders` and `sales.items`, and a user whose own policy allows everything.
async fn start() -> (Server, HttpClient) {
    let (server, user) = crate::indirect_access::start().await;
    post(&user, "bucket/namespaces", &json!({"namespace": ["sales"]})).await.ok();
    for name in ["orders", "items"] {
        post(&user, TABLES, &documents::table(name)).await.ok();
    }
    (server, user)
}

async fn metadata(http: &HttpClient, name: &str) -> Value {
    parse(get(http, &format!("{TABLES}/{name}")).await)["metadata"].take()
}

/// Writes the manifest list of a new table snapshot, and returns the commit request that adds the snapshot.
async fn prepare_append(http: &HttpClient, name: &str, snapshot: u64) -> Value {
    let metadata = metadata(http, name).await;
    http.put(&documents::manifest_list(&metadata, snapshot), "rows").await.ok();
    documents::append(&format!("sales.{name}"), &metadata, snapshot)
}

/// A request with the key that was vended with a table.
fn vended<'a>(http: &'a HttpClient, table: &Value, method: &'a str, target: &str) -> RequestBuilder<'a> {
    let [key, secret, token] = ["s3.access-key-id", "s3.secret-access-key", "s3.session-token"]
        .map(|it| table["config"][it].as_str().unwrap());
    http.request(method, target).signer(Signer::new(key, secret)).header("x-amz-security-token", token)
}

/// Without a location, Trino creates a table before it runs the query that fills it.
#[tokio::test]
async fn namespace_reports_a_location_unless_a_client_has_set_one() {
    let (_server, user) = start().await;
    let location = async |name: &str| {
        parse(get(&user, &format!("bucket/namespaces/{name}")).await)["properties"]["location"].clone()
    };
    assert_eq!(location("sales").await, "s3://bucket/sales");
    let own = json!({"namespace": ["own"], "properties": {"location": "s3://bucket/elsewhere"}});
    post(&user, "bucket/namespaces", &own).await.ok();
    assert_eq!(location("own").await, "s3://bucket/elsewhere");
}
