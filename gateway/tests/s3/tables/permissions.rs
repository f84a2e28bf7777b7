//! The catalog and its vended keys can do nothing that their caller cannot do with S3 requests.

use cairn_state_machine::rows::identity::EntityId;
use serde_json::{Value, json};

use super::documents::{self, identifier, path};
use super::{
    ORDERS, ORDERS_ENTRY, TABLES, TRANSACTION, assert_refused, get, metadata, parse, post, prepare_append, purge, rest,
    start, vended,
};
use crate::commit::versions;
use crate::indirect_access::deny;
use crate::support::client::HttpClient;
use crate::support::signer::Signer;
use crate::support::{OTHER_KEY, OTHER_SECRET, Server};

async fn set_policy(server: &Server, bucket: &str, effect: &str, action: &str, resource: &str) {
    let statement = json!({"Effect": effect, "Principal": "*", "Action": action, "Resource": resource});
    server.http.put(&format!("/{bucket}?policy="), json!({ "Statement": statement }).to_string()).await.ok();
}

/// Imitates a fork by copying each object, because the job that fills a real fork is not part of the gateway.
async fn copy_to_fork(http: &HttpClient) {
    http.put("/fork", "").await.ok();
    for key in http.get("/bucket?encoding-type=url").await.ok().xml_all("Key") {
        http.put(&format!("/fork/{key}"), http.get(&format!("/bucket/{key}")).await.ok().body).await.ok();
    }
}

async fn orders_in(http: &HttpClient, warehouse: &str) -> Value {
    parse(get(http, &ORDERS.replace("bucket", warehouse)).await)
}

/// Returns the file's path.
async fn write_file(http: &HttpClient, table: &str) -> String {
    let file = format!("{}/data/1", path(&metadata(http, table).await["location"]));
    http.put(&file, "rows").await.ok();
    file
}

#[tokio::test]
async fn what_s3_denies_is_denied_through_the_catalog() {
    let (server, user) = start().await;
    let append = prepare_append(&user, "orders", 1).await;
    let rename = json!({"source": identifier("sales.orders"), "destination": identifier("sales.new")});
    let before = versions(&user).await;
    let writes = ["s3:GetObject", "s3:PutObject"].as_slice();
    for (method, route, body, actions) in [
        ("GET", "bucket/namespaces", None, ["s3:ListBucket"].as_slice()),
        ("GET", TABLES, None, &["s3:ListBucket"]),
        ("GET", ORDERS, None, &["s3:GetObject"]),
        ("GET", &format!("{ORDERS}/credentials"), None, &["s3:GetObject"]),
        ("POST", "bucket/namespaces", Some(json!({"namespace": ["new"]})), writes),
        ("POST", TABLES, Some(documents::table("new")), writes),
        ("POST", "bucket/namespaces/sales/views", Some(documents::view("new")), writes),
        ("POST", TRANSACTION, Some(json!({"table-changes": [append]})), writes),
        ("POST", ORDERS, Some(append), writes),
        ("POST", "bucket/tables/rename", Some(rename), &["s3:PutObject", "s3:DeleteObject"]),
        ("DELETE", ORDERS, None, &["s3:DeleteObject"]),
        ("DELETE", &format!("{ORDERS}?purgeRequested=true"), None, &["s3:DeleteObject"]),
    ] {
        for action in actions {
            // The `Deny` applies only to the caller's address, so it also checks that the catalog's S3 requests carry that
            // address.
            deny(&server, action, json!({"IpAddress": {"aws:SourceIp": "127.0.0.1/32"}})).await;
            let body = body.as_ref().map(Value::to_string).unwrap_or_default();
            let response = rest(&user, method, route).body(body).send().await;
            assert_eq!(response.status, 403, "{method} {route} without {action}: {response:?}");
        }
    }
    assert_eq!(versions(&user).await, before);
}

#[tokio::test]
async fn s3_actions_alone_allow_neither_commits_nor_the_past() {
    let (server, _) = start().await;
    server.snapshot("bucket", "old").await;
    let user = server.user_allowed(&["s3:*"], "*").await;
    assert_refused(&post(&user, ORDERS, &prepare_append(&user, "orders", 1).await).await, 403, "");
    assert_refused(&get(&user, &ORDERS.replace("bucket", "bucket--old-s3alias")).await, 403, "");
}

#[tokio::test]
async fn caller_without_permission_cannot_find_out_what_exists() {
    let (server, user) = start().await;
    let other_account = HttpClient { signer: Signer::new(OTHER_KEY, OTHER_SECRET), ..user };
    for http in [other_account, server.user_allowed(&["*"], "arn:aws:s3:::bucket/.iceberg/*/other/*").await] {
        for route in [ORDERS, &format!("{TABLES}/none"), "bucket/namespaces/sales", "bucket/namespaces/none"] {
            for method in ["GET", "HEAD", "DELETE"] {
                assert_eq!(rest(&http, method, route).send().await.status, 403, "{method} {route}");
            }
        }
    }
}

#[tokio::test]
async fn vended_key_reaches_only_its_table_whatever_the_bucket_policy_allows() {
    let (server, user) = start().await;
    let other_file = write_file(&user, "items").await;
    for caller in [&user, &server.http] {
        let table = orders_in(caller, "bucket").await;
        let directory = path(&table["metadata"]["location"]);
        let own_file = format!("{directory}/data/1");
        let owner_record = directory.replace("/sales/", "/sales/owners/");
        user.get(&owner_record).await.ok();
        let user_arn = format!("arn:aws:iam::{:012}:user/{}", EntityId::DEFAULT_ACCOUNT.0, user.signer.access_key);
        for principal in ["*", &user_arn] {
            let allow = json!({"Effect": "Allow", "Principal": {"AWS": principal}, "Action": "s3:*", "Resource": "*"});
            server.http.put("/bucket?policy=", json!({ "Statement": allow }).to_string()).await.ok();
            for method in ["PUT", "GET", "DELETE"] {
                vended(caller, &table, method, &own_file).send().await.ok();
                for target in [&other_file, &owner_record, ORDERS_ENTRY, &format!("{directory}0/k"), "/bucket?policy="]
                {
                    vended(caller, &table, method, target).send().await.assert_error(403, "AccessDenied");
                }
            }
        }
        let copy = vended(caller, &table, "PUT", &own_file).header("x-amz-copy-source", &other_file);
        copy.send().await.assert_error(403, "AccessDenied");
        let own_listing = format!("/bucket?prefix={}%2F", directory["/bucket/".len()..].replace('/', "%2F"));
        vended(caller, &table, "GET", &own_listing).send().await.ok();
        for target in ["/bucket?prefix=.iceberg", "/bucket", "/.cairn/v1/status"] {
            assert_eq!(vended(caller, &table, "GET", target).send().await.status, 403, "{target}");
        }
        let config = |name: &str| table["config"][name].as_str().unwrap();
        let signer = Signer::new(config("s3.access-key-id"), config("s3.secret-access-key"));
        let holder = HttpClient { signer, ..user.clone() };
        let load = rest(&holder, "GET", ORDERS).header("x-amz-security-token", config("s3.session-token"));
        assert_refused(&load.send().await, 403, "");
    }
}

#[tokio::test]
async fn vended_key_of_a_reader_cannot_write() {
    let (server, user) = start().await;
    let file = write_file(&user, "orders").await;
    let table = orders_in(&server.user_allowed(&["s3:GetObject"], "*").await, "bucket").await;
    for (method, status) in [("GET", 200), ("PUT", 403), ("DELETE", 403)] {
        assert_eq!(vended(&user, &table, method, &file).send().await.status, status, "{method}");
    }
}

#[tokio::test]
async fn redirect_reads_the_warehouse_under_its_policy() {
    let (server, user) = start().await;
    let file = write_file(&user, "orders").await;
    let other_file = write_file(&user, "items").await;
    server.snapshot("bucket", "old").await;
    copy_to_fork(&user).await;
    user.put(&file, "later").await.ok();
    for (warehouse, bucket) in [("fork", "fork"), ("bucket--old-s3alias", "bucket")] {
        let table = orders_in(&user, warehouse).await;
        assert_eq!(vended(&user, &table, "GET", &file).send().await.ok().body, "rows");
        assert_eq!(vended(&user, &table, "HEAD", &file).send().await.ok().header("content-length"), "4");
        vended(&user, &table, "GET", &other_file).send().await.assert_error(403, "AccessDenied");
        set_policy(&server, bucket, "Deny", "s3:GetObject", "*").await;
        vended(&user, &table, "GET", &file).send().await.assert_error(403, "AccessDenied");
        assert_refused(&get(&user, &ORDERS.replace("bucket", warehouse)).await, 403, "");
        server.http.delete(&format!("/{bucket}?policy=")).await.ok();
    }
}

#[tokio::test]
async fn fork_and_alias_cannot_change_their_source() {
    let (server, user) = start().await;
    let file = write_file(&user, "orders").await;
    server.snapshot("bucket", "old").await;
    copy_to_fork(&user).await;
    set_policy(&server, "bucket", "Allow", "s3:*", "*").await;
    let before = versions(&user).await;
    let delete = format!("<Delete><Object><Key>{}</Key></Object></Delete>", &file["/bucket/".len()..]);
    for warehouse in ["fork", "bucket--old-s3alias"] {
        let table = orders_in(&server.http, warehouse).await;
        assert_eq!(table["metadata"]["properties"]["gc.enabled"], "false");
        let request = |method, target: &str| vended(&user, &table, method, target);
        for write in [
            request("PUT", &file),
            request("PUT", &format!("{file}0")).header("x-amz-copy-source", &file),
            request("PUT", &file.replace("bucket", "fork")),
            request("DELETE", &file),
            request("POST", &format!("{file}?uploads=")),
            request("POST", "/bucket?delete=")
                .header("content-md5", &crate::support::md5(&delete))
                .body(delete.clone()),
        ] {
            assert_eq!(write.send().await.xml("Code").as_deref(), Some("AccessDenied"));
        }
        let route = ORDERS.replace("bucket", warehouse);
        let append = documents::append("sales.orders", &table["metadata"], 1);
        assert_refused(&post(&user, &route, &append).await, 400, "read-only");
        assert_eq!(purge(&user, &route).await.status.is_success(), warehouse == "fork");
    }
    user.get(&file.replace("bucket", "fork")).await.assert_error(404, "NoSuchKey");
    assert_eq!(versions(&user).await, before);
}

#[tokio::test]
async fn forged_entry_gets_no_key_and_cannot_direct_a_purge() {
    let (_server, user) = start().await;
    let before = versions(&user).await;
    user.put(&ORDERS_ENTRY.replace("orders", "forged"), user.get(ORDERS_ENTRY).await.ok().body).await.ok();
    let forged = format!("{TABLES}/forged");
    assert_refused(&get(&user, &format!("{forged}/credentials")).await, 400, "owner record");
    assert_refused(&purge(&user, &forged).await, 400, "owner record");
    rest(&user, "DELETE", &forged).send().await.ok();
    assert_eq!(versions(&user).await, before);
}

#[tokio::test]
async fn directory_of_a_table_cannot_be_given_to_another() {
    let (_server, user) = start().await;
    prepare_append(&user, "orders", 1).await;
    let orders = orders_in(&user, "bucket").await;
    let register = json!({"name": "new", "metadata-location": orders["metadata-location"]});
    assert_refused(&post(&user, "bucket/namespaces/sales/register", &register).await, 400, "belongs to a table");
    let staged = documents::create_staged("sales.new", &orders["metadata"], 1);
    assert_refused(&post(&user, &format!("{TABLES}/new"), &staged).await, 400, "belongs to a table");
    let mut create = documents::table("new");
    create["location"] = orders["metadata"]["location"].clone();
    assert_ne!(parse(post(&user, TABLES, &create).await)["metadata"]["location"], create["location"]);
}

#[tokio::test]
async fn purge_keeps_the_files_that_its_caller_may_not_delete() {
    let (server, user) = start().await;
    let file = write_file(&user, "orders").await;
    set_policy(&server, "bucket", "Deny", "s3:DeleteObject", "arn:aws:s3:::bucket/*/data/*").await;
    purge(&user, ORDERS).await.ok();
    user.get(&file).await.ok();
}
