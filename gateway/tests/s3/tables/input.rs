//! Bad requests, damaged objects, and paging.

use futures::{StreamExt, stream};
use serde_json::{Value, json};

use super::documents::{self, identifier, path};
use super::{
    ORDERS, ORDERS_ENTRY, TABLES, TRANSACTION, assert_refused, get, parse, post, prepare_append, purge, rest, start,
};
use crate::commit::versions;
use crate::indirect_access::commit;
use crate::support::client::HttpClient;

fn set_property(name: &str, value: &str) -> Value {
    json!({"action": "set-properties", "updates": {name: value}})
}

fn change(updates: Vec<Value>) -> Value {
    json!({"requirements": [], "updates": updates})
}

#[tokio::test]
async fn names_are_accepted_up_to_their_limits() {
    let (_server, user) = start().await;
    let level = "n".repeat(128);
    post(&user, "bucket/namespaces", &json!({"namespace": vec![&level; 5]})).await.ok();
    let tables = format!("bucket/namespaces/{}/tables", [level.as_str(); 5].join("%1F"));
    post(&user, &tables, &documents::table(&"t".repeat(255))).await.ok();
    get(&user, &format!("{tables}/{}", "t".repeat(255))).await.ok();
    let levels = ["", "..", ".a", "a/b", "a*", "é", "@tables", &"n".repeat(129)].map(|level| json!([level]));
    for namespace in levels.into_iter().chain([json!([]), json!(vec!["n"; 6])]) {
        assert_refused(&post(&user, "bucket/namespaces", &json!({"namespace": namespace})).await, 400, "levels");
    }
    for name in ["", "..", ".a", "a/b", "a%2Fb", "a\n", &"t".repeat(256)] {
        assert_refused(&post(&user, TABLES, &documents::table(name)).await, 400, "255 bytes");
    }
    for warehouse in [".cairn", "_iceberg", "bucket%3Fpolicy"] {
        assert_refused(&get(&user, &format!("{warehouse}/namespaces")).await, 400, "warehouse");
    }
    assert_refused(&get(&user, "config?warehouse=bucket%2Fkey").await, 400, "warehouse");
    assert_refused(&get(&user, "config?warehouse=none").await, 404, "warehouse");
}

#[tokio::test]
async fn invalid_commit_gets_400_and_changes_nothing() {
    let (_server, user) = start().await;
    let append = prepare_append(&user, "orders", 1).await;
    let other = prepare_append(&user, "items", 1).await;
    let other_list = &other["updates"][0]["snapshot"]["manifest-list"];
    let with_snapshot = |field: &str, value: Value| {
        let mut changed = append.clone();
        changed["updates"][0]["snapshot"][field] = value;
        changed
    };
    let before = versions(&user).await;
    for (document, message) in [
        (json!("text"), ""),
        (change(vec![json!({"action": "levitate"})]), "levitate"),
        (json!({"requirements": [{"type": "assert-luck"}], "updates": []}), "assert-luck"),
        (change(vec![json!({"action": "set-location", "location": "s3://bucket/elsewhere"})]), "location"),
        (change(vec![set_property("write.data.path", "s3://bucket/elsewhere")]), "write.data.path"),
        (change(vec![set_property("write.metadata.path", other_list.as_str().unwrap())]), "write.metadata.path"),
        (change(vec![set_property("k", "v"); 1001]), "updates"),
        (with_snapshot("manifest-list", other_list.clone()), "outside"),
        (append.to_string().replace("snap-1", "snap-2").parse().unwrap(), "manifest list"),
        (with_snapshot("sequence-number", json!(u64::MAX)), ""),
        (other.clone(), "sales.items"),
    ] {
        assert_refused(&post(&user, ORDERS, &document).await, 400, message);
    }
    let unchanged = |n| json!({"identifier": identifier(&format!("sales.t{n}")), "requirements": [], "updates": []});
    for (changes, message) in [(json!([append, append]), "twice"), ((0..26).map(unchanged).collect(), "25")] {
        assert_refused(&post(&user, TRANSACTION, &json!({"table-changes": changes})).await, 400, message);
    }
    assert_eq!(versions(&user).await, before);
    post(&user, ORDERS, &change(vec![set_property("k", "v"); 1000])).await.ok();
}

#[tokio::test]
async fn body_may_have_one_mib() {
    let (server, user) = start().await;
    for (length, status) in [(1 << 20, 200), ((1 << 20) + 1, 400)] {
        let mut body = change(Vec::new()).to_string().into_bytes();
        body.resize(length, b' ');
        // Call the gateway directly, because the server may close a socket while the client is still sending.
        let (request, _) = rest(&user, "POST", ORDERS).body(body.clone()).signed();
        let request = request.body(http_body_util::Full::<bytes::Bytes>::from(body)).unwrap();
        assert_eq!(Box::pin(server.gateway.handle(request)).await.status(), status);
    }
}

#[tokio::test]
async fn damaged_table_is_reported_by_key_and_can_be_dropped_but_not_purged() {
    let (_server, user) = start().await;
    let assert_damaged = async |path: &str| {
        let key = path["/bucket/".len()..].replace("%40", "@");
        assert_refused(&get(&user, ORDERS).await, 400, &key);
        assert_refused(&purge(&user, ORDERS).await, 400, &key);
        rest(&user, "DELETE", ORDERS).send().await.ok();
        post(&user, TABLES, &documents::table("orders")).await.ok();
    };
    let outside = r#"{"format": 1, "directory": "../..", "metadata": "k"}"#;
    for entry in ["", r#"{"format": 2}"#, outside, &" ".repeat(100_000)] {
        user.put(ORDERS_ENTRY, entry.to_owned()).await.ok();
        assert_damaged(ORDERS_ENTRY).await;
    }
    let properties = Vec::from_iter((0..=100_000).map(|number| format!(r#""{number}":"""#))).join(",");
    for fields in [
        "not JSON".to_owned(),
        " ".repeat(16 << 20),
        format!(r#""nested": {}{},"#, "[".repeat(65), "]".repeat(65)),
        format!(r#""properties": {{{properties}}},"#),
    ] {
        let mut table = parse(get(&user, ORDERS).await);
        table["metadata"].as_object_mut().unwrap().remove("properties");
        let file = path(&table["metadata-location"]);
        user.put(file, format!("{{{fields}{}", &table["metadata"].to_string()[1..])).await.ok();
        assert_damaged(file).await;
    }
}

async fn list_in_pages(http: &HttpClient, route: &str, field: &str, size: usize) -> Vec<Value> {
    let mut names = Vec::new();
    let mut next = Some(String::new());
    while let Some(token) = next {
        let page = parse(get(http, &format!("{route}pageSize={size}&pageToken={token}")).await);
        let items = page[field].as_array().unwrap();
        assert!(items.len() <= size);
        names.extend_from_slice(items);
        next = page["next-page-token"].as_str().map(|token| cairn_s3_client::encode_query_value(token).to_string());
    }
    names
}

#[tokio::test]
async fn pages_list_each_name_once() {
    let (_server, user) = start().await;
    // The objects that store the namespace `sales` itself sort between its children `1` and `a`.
    let children = ["1", "a", "a-b", "b"].map(|child| json!(["sales", child]));
    for child in &children {
        post(&user, "bucket/namespaces", &json!({"namespace": child})).await.ok();
    }
    post(&user, TABLES, &documents::table("a b+é&")).await.ok();
    post(&user, "bucket/namespaces/sales/views", &documents::view("view")).await.ok();
    for size in 1..=4 {
        let mut namespaces = list_in_pages(&user, "bucket/namespaces?parent=sales&", "namespaces", size).await;
        namespaces.sort_by_key(Value::to_string);
        assert_eq!(namespaces, children);
        let tables = list_in_pages(&user, &format!("{TABLES}?"), "identifiers", size).await;
        assert_eq!(tables, ["sales.a b+é&", "sales.items", "sales.orders"].map(identifier));
    }
    for query in ["pageSize=-1", "pageToken=%00"] {
        assert_refused(&get(&user, &format!("{TABLES}?{query}")).await, 400, "");
    }
}

#[tokio::test]
async fn more_than_10000_names_need_paging() {
    let (_server, user) = start().await;
    let entry = |n| json!({"op": "put", "key": format!(".iceberg/catalog/sales/@tables/{n}"), "text": ""});
    let entries = Vec::from_iter((2..10_000).map(entry));
    let put = async |members: &[Value]| drop(commit(&user, members.into()).await.ok());
    stream::iter(entries.chunks(100)).for_each_concurrent(4, put).await;
    assert_eq!(parse(get(&user, TABLES).await)["identifiers"].as_array().unwrap().len(), 10_000);
    put(&[entry(10_000)]).await;
    assert_refused(&get(&user, TABLES).await, 400, "pageToken");
    assert_eq!(list_in_pages(&user, &format!("{TABLES}?"), "identifiers", 5000).await.len(), 10_001);
}
