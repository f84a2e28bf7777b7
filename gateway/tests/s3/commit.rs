//! Atomic commits.

use cairn_core::{BucketId, BucketName};
use cairn_metadata::query;
use cairn_state_machine::operation::HistoryChange;
use cairn_state_machine::rows::bucket::Quota;
use cairn_state_machine::rows::history::HistorySettings;
use cairn_state_machine::{Operation, Outcome, Table};
use md5::{Digest as _, Md5};
use serde_json::{Value, json};

use crate::encryption::{SSE_S3, assert_sse_headers, server};
use crate::support::client::{HttpClient, RequestBuilder, TestResponse, as_user};
use crate::support::{Server, md5};

pub fn bucket_id(server: &Server) -> BucketId {
    query::bucket_by_name(&server.metadata.read_stale(), &BucketName::new("bucket").unwrap()).unwrap().unwrap().0
}

pub async fn apply(server: &Server, operation: Operation) {
    let outcomes = server.metadata.propose(vec![operation]).await.unwrap();
    assert!(!matches!(outcomes[0], Outcome::Rejected(_)), "{outcomes:?}");
}

pub async fn configure(http: &HttpClient, subresource: &str, document: &str) {
    let request = http.request("PUT", &format!("/bucket?{subresource}=")).header("content-md5", &md5(document));
    request.body(document.to_owned()).send().await.ok();
}

/// Denies one action to everyone, on the keys below `denied/`.
pub async fn deny(http: &HttpClient, action: &str, condition: Value) {
    let resource = "arn:aws:s3:::bucket/denied/*";
    let statement =
        json!({"Effect": "Deny", "Principal": "*", "Action": action, "Resource": resource, "Condition": condition});
    http.put("/bucket?policy=", json!({ "Statement": statement }).to_string()).await.ok();
}

/// A server whose bucket belongs to the other account. Policies apply to that account, unlike the cluster's root.
pub async fn server_with_users_bucket() -> Server {
    let server = server().await;
    server.http.delete("/bucket").await.ok();
    as_user(server.http.request("PUT", "/bucket")).send().await.ok();
    server
}

/// Every version with its ETag and time.
pub async fn versions(http: &HttpClient) -> bytes::Bytes {
    http.get("/bucket?versions=").await.ok().body
}

fn request<'a>(http: &'a HttpClient, document: &Value) -> RequestBuilder<'a> {
    http.request("POST", "/bucket?cairn-commit=").body(document.to_string())
}

async fn commit(http: &HttpClient, members: Value) -> TestResponse {
    request(http, &json!({ "members": members })).send().await
}

fn result(response: TestResponse) -> Value {
    serde_json::from_slice(&response.ok().body).unwrap()
}

fn put(key: &str, text: &str) -> Value {
    json!({"op": "put", "key": key, "text": text})
}

fn copy(key: &str, source: &str) -> Value {
    json!({"op": "copy", "key": key, "source": source})
}

fn delete(key: &str) -> Value {
    json!({"op": "delete", "key": key})
}

fn with(mut member: Value, field: &str, value: impl Into<Value>) -> Value {
    member[field] = value.into();
    member
}

#[track_caller]
fn assert_refused(response: &TestResponse, position: usize, status: u16, code: &str) {
    response.assert_error(status, code);
    assert_eq!(response.header("x-cairn-member"), position.to_string(), "{response:?}");
    assert!(response.xml("Message").unwrap().starts_with(&format!("members[{position}], key \"")), "{response:?}");
}

#[tokio::test]
async fn copies_get_their_sources_as_they_were_before_the_commit() {
    let server = server().await;
    let (http, large) = (&server.http, "large".repeat(500_000));
    http.put("/bucket/staged%20%3FversionId%3D", large.clone()).await.ok();
    http.put("/bucket/current", "old").await.ok();
    http.put("/bucket/note", "first").await.ok();
    let note = json!({"op": "put", "key": "note", "base64": "AP8=", "content_type": "a/b", "metadata": {"Colour": "red"},
        "tags": {"a b": "c=d"}});
    let members = json!([
        note,
        delete("staged ?versionId="),
        copy("current", "staged ?versionId="),
        copy("previous", "current"),
        copy("old-note", "note"),
        put("empty", ""),
    ]);
    let committed = result(commit(http, members).await);
    for (position, body) in [(0, &[0, 255][..]), (2, large.as_bytes()), (3, b"old"), (4, b"first"), (5, b"")] {
        let member = &committed["members"][position];
        let read = http.get(&format!("/bucket/{}", member["key"].as_str().unwrap())).await.ok();
        assert!(read.body == body, "{member}");
        assert_eq!(member["etag"], read.header("etag").trim_matches('"'));
        assert_eq!(member["revision"], read.header("x-cairn-revision"));
    }
    let note = http.get("/bucket/note").await;
    assert_eq!((note.header("content-type"), note.header("x-amz-meta-colour")), ("a/b", "red"));
    assert_eq!(http.get("/bucket/note?tagging=").await.xml("Value").unwrap(), "c=d");
    assert_eq!(http.get("/bucket?prefix=staged").await.ok().xml("Key"), None);
    server.check_invariants();
}

#[tokio::test]
async fn refusal_at_each_member_changes_nothing() {
    let server = server().await;
    let http = &server.http;
    for key in ["a", "b", "c", "d", "e"] {
        http.put(&format!("/bucket/{key}"), key).await.ok();
    }
    let check = json!({"op": "check", "key": "d", "if_match": "*"});
    let members = json!([put("a", &"x".repeat(100_000)), copy("b", "e"), delete("c"), check, put("e", "")]);
    let before = versions(http).await;
    for position in 0..5 {
        for (condition, value) in
            [("if_none_match", "*"), ("if_match", &"0".repeat(32)), ("if_revision", &"0".repeat(20))]
        {
            let mut members = members.clone();
            members[position][condition] = value.into();
            assert_refused(&commit(http, members).await, position, 412, "PreconditionFailed");
            assert_eq!(versions(http).await, before);
        }
    }
    assert_eq!(server.count_rows(Table::Stripe), 0);
    server.check_invariants();
    apply(&server, Operation::SetQuota(bucket_id(&server), Quota { bytes: Some(99_999), objects: None })).await;
    commit(http, members.clone()).await.assert_error(403, "QuotaExceeded");
    assert_eq!(versions(http).await, before);
    apply(&server, Operation::SetQuota(bucket_id(&server), Quota::default())).await;
    commit(http, members).await.ok();
    assert_eq!((http.get("/bucket/a").await.body.len(), server.count_rows(Table::Stripe)), (100_000, 1));
    server.check_invariants();
}

#[tokio::test]
async fn invalid_members_are_named() {
    let server = server().await;
    let http = &server.http;
    http.put("/bucket/a", "a").await.ok();
    server.add_class("THIN", "5+1").await;
    for (member, status, code) in [
        (delete("b"), 400, "InvalidRequest"),
        (json!({"op": "put", "key": "c"}), 400, "InvalidRequest"),
        (json!({"op": "check", "key": "c"}), 400, "InvalidRequest"),
        (with(delete("c"), "text", ""), 400, "InvalidRequest"),
        (with(put("c", ""), "if_revision", "1"), 400, "InvalidArgument"),
        (with(put("c", ""), "metadata", json!({"a": "\n"})), 400, "InvalidArgument"),
        (put(&"c".repeat(1025), ""), 400, "KeyTooLongError"),
        (copy("c", "missing"), 404, "NoSuchKey"),
        (with(copy("c", "a"), "storage_class", "THIN"), 400, "InvalidRequest"),
        (with(copy("c", "a"), "encryption", "AES256"), 400, "InvalidRequest"),
    ] {
        assert_refused(&commit(http, json!([copy("b", "a"), member])).await, 1, status, code);
    }
    assert_refused(&commit(http, json!([copy("b", "a"), copy("a", "b")])).await, 0, 400, "InvalidRequest");
    commit(http, json!([with(delete("a"), "if_matches", "*")])).await.assert_error(400, "InvalidRequest");
    commit(http, json!([put("c", &"x".repeat(1 << 20))])).await.assert_error(400, "EntityTooLarge");
    let copies = |count| Value::from_iter((0..count).map(|number| copy(&format!("copy-{number}"), "a")));
    commit(http, copies(101)).await.assert_error(400, "InvalidRequest");
    assert_eq!(http.get("/bucket").await.xml_all("Key"), ["a"]);
    commit(http, copies(100)).await.ok();
}

#[tokio::test]
async fn token_returns_the_first_result_to_the_same_caller() {
    let server = server_with_users_bucket().await;
    let http = &server.http;
    http.put("/bucket/staged", "first").await.ok();
    let document = json!({"token": "t", "members": [put("a", "a"), delete("staged"), copy("b", "staged")]});
    let (first, second) = futures::join!(request(http, &document).send(), request(http, &document).send());
    let (first, second) = (result(first), result(second));
    assert_ne!(first["replayed"], second["replayed"]);
    assert_eq!(with(second, "replayed", true), with(first.clone(), "replayed", true));
    http.put("/bucket/staged", "second").await.ok();
    let before = versions(http).await;
    assert_eq!(result(request(http, &document).send().await), with(first, "replayed", true));
    let other = json!({"token": "t", "members": [delete("a")]});
    request(http, &other).send().await.assert_error(400, "IdempotencyParameterMismatch");
    assert_eq!(versions(http).await, before);
    assert_eq!(result(as_user(request(http, &other)).send().await)["replayed"], false);
    server.check_invariants();
}

#[tokio::test]
async fn default_encryption_applies_and_nothing_stored_identifies_the_content() {
    let server = server().await;
    let http = &server.http;
    let default = "<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault><SSEAlgorithm>AES256\
        </SSEAlgorithm></ApplyServerSideEncryptionByDefault></Rule></ServerSideEncryptionConfiguration>";
    configure(http, "encryption", default).await;
    let (text, digest) = ("a confidential text", Md5::digest("a confidential text"));
    let committed = result(request(http, &json!({"token": "t", "members": [put("a", text)]})).send().await);
    assert_eq!(committed["members"][0]["etag"], hex::encode(digest));
    commit(http, json!([copy("b", "a"), with(delete("a"), "if_match", hex::encode(digest))])).await.ok();
    let read = http.get("/bucket/b").await.ok();
    assert_sse_headers(&read, SSE_S3);
    assert_eq!((&read.body[..], read.header("etag").trim_matches('"')), (text.as_bytes(), &*hex::encode(digest)));
    for needle in [text.as_bytes(), &digest, hex::encode(digest).as_bytes()] {
        assert!(server.voter.file_contents().iter().all(|file| memchr::memmem::find(file, needle).is_none()));
    }
}

#[tokio::test]
async fn conditional_header_is_refused() {
    let server = server().await;
    let commit = request(&server.http, &json!({"members": [{"op": "delete", "key": "a"}]}));
    commit.header("if-none-match", "*").send().await.assert_error(400, "InvalidRequest");
}

#[tokio::test]
async fn commit_needs_its_own_action() {
    let server = server().await;
    let http = &server.http;
    let policy = r#"{"Statement": {"Effect": "Allow", "Principal": "*", "Action": "s3:*", "Resource": "*"}}"#;
    http.put("/bucket?policy=", policy).await.ok();
    // The body is invalid, so a 403 shows that the request was denied before the body was parsed.
    as_user(request(http, &Value::Null)).send().await.assert_error(403, "AccessDenied");
    request(http, &Value::Null).anonymous().send().await.assert_error(403, "AccessDenied");
}

#[tokio::test]
async fn members_are_authorized_as_their_s3_requests() {
    let server = server_with_users_bucket().await;
    let http = &server.http;
    http.request("PUT", "/bucket/tagged").header("x-amz-tagging", "level=high").send().await.ok();
    http.put("/bucket/denied/k", "").await.ok();
    http.put("/private", "").await.ok();
    let etag = http.put("/private/k", "").await.ok().header("etag").to_owned();
    let (new, always) = (|| put("denied/new", ""), || json!({}));
    let tag = || json!({"StringEquals": {"s3:RequestObjectTag/level": "high"}});
    let unencrypted = json!({"Null": {"s3:x-amz-server-side-encryption": "true"}});
    let referer = json!({"StringEquals": {"aws:Referer": "site"}});
    let check = json!({"op": "check", "key": "denied/k", "if_match": etag});
    for (action, condition, denied, allowed) in [
        ("s3:PutObject", unencrypted, new(), with(new(), "encryption", "AES256")),
        ("s3:PutObject", tag(), with(new(), "tags", json!({"level": "high"})), new()),
        ("s3:PutObject", tag(), copy("denied/new", "tagged"), with(copy("denied/new", "tagged"), "tags", json!({}))),
        ("s3:PutObject", referer, new(), put("k", "")),
        ("s3:PutObjectAcl", always(), with(new(), "acl", "public-read"), new()),
        ("s3:GetObject", always(), copy("k", "denied/k"), copy("k", "tagged")),
        ("s3:GetObject", always(), with(copy("k", "k"), "source_bucket", "private"), copy("k", "k")),
        ("s3:GetObject", always(), check, new()),
        ("s3:GetObject", always(), with(new(), "if_revision", "0".repeat(20)), new()),
        ("s3:DeleteObjectVersion", always(), with(delete("denied/new"), "version", "null"), delete("denied/new")),
        ("s3:DeleteObject", always(), delete("denied/k"), delete("k")),
    ] {
        deny(http, action, condition).await;
        let send = |member| {
            as_user(request(http, &json!({"members": [put("first", ""), member]}))).header("referer", "site").send()
        };
        let before = versions(http).await;
        assert_refused(&send(denied).await, 1, 403, "AccessDenied");
        assert_eq!(versions(http).await, before);
        send(allowed).await.ok();
    }
}

#[tokio::test]
async fn concurrent_transfers_keep_their_sum_at_every_index() {
    const ACCOUNTS: usize = 3;
    let server = server().await;
    let http = &server.http;
    let to = Some(HistorySettings { window: 3600, guaranteed: 0, limit: None, schedule: None });
    let enable = HistoryChange::Configure { from: None, to, administrator: true };
    apply(&server, Operation::History(bucket_id(&server), enable)).await;
    let opened = Value::from_iter((0..ACCOUNTS).map(|account| put(&account.to_string(), "100")));
    let first = result(commit(http, opened).await)["index"].as_u64().unwrap();
    let read = |bucket: String, account: usize| async move {
        let response = http.get(&format!("/{bucket}/{account}")).await.ok();
        let balance: i64 = str::from_utf8(&response.body).unwrap().parse().unwrap();
        (balance, response.header("x-cairn-revision").to_owned())
    };
    let transfer = |worker: usize| async move {
        let mut done = 0;
        while done < 5 {
            let mut members = Vec::new();
            for (account, amount) in [(worker + done, -1), (worker + done + 1, 1)] {
                let (balance, revision) = read("bucket".into(), account % ACCOUNTS).await;
                let member =
                    put(&(account % ACCOUNTS).to_string(), &(balance + amount * (worker as i64 + 1)).to_string());
                members.push(with(member, "if_revision", revision));
            }
            match commit(http, members.into()).await {
                response if response.status == 200 => done += 1,
                response => response.assert_error(412, "PreconditionFailed"),
            }
        }
    };
    futures::future::join_all((0..4).map(transfer)).await;
    let last = result(commit(http, json!([put("end", "")])).await)["index"].as_u64().unwrap();
    let mut states = std::collections::BTreeSet::new();
    for index in first..=last {
        let reads = (0..ACCOUNTS).map(|account| read(format!("bucket--i{index}-s3alias"), account));
        let state = futures::future::join_all(reads).await;
        assert_eq!(state.iter().map(|(balance, _)| balance).sum::<i64>(), 300, "at index {index}: {state:?}");
        states.insert(state);
    }
    assert_eq!(states.len(), 1 + 4 * 5, "any two transfers share an account, so each has an entry of its own");
    server.check_invariants();
}
