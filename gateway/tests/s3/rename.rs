//! RenameObject.

use cairn_core::ObjectKey;
use cairn_state_machine::operation::{Conditions, NewContent};
use cairn_state_machine::rows::bucket::Quota;
use cairn_state_machine::rows::object::{Attributes, Etag};
use cairn_state_machine::{Operation, Table};
use cairn_test_support::memory_drives::seeded_bytes;
use http_body_util::Full;
use serde_json::json;

use crate::commit::{apply, bucket_id, configure, deny, server_with_users_bucket, versions};
use crate::encryption::{PLAIN, SSE_C, SSE_KMS, SSE_S3, read_headers, server, with_sse};
use crate::support::client::{HttpClient, RequestBuilder, as_user};

const VERSIONING: &str = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";

fn rename<'a>(http: &'a HttpClient, source: &str, destination: &str) -> RequestBuilder<'a> {
    http.request("PUT", &format!("/bucket/{destination}?renameObject=")).header("x-amz-rename-source", source)
}

#[tokio::test]
async fn multipart_and_encrypted_objects_keep_their_attributes_and_data() {
    let server = server().await;
    let (http, body) = (&server.http, seeded_bytes(1, 1_200_000));
    for sse in [PLAIN, SSE_S3, SSE_KMS, SSE_C] {
        let create = with_sse(http.request("POST", "/bucket/a?uploads="), sse).header("x-amz-tagging", "a=b");
        let create = create.header("x-amz-meta-colour", "red").header("x-amz-checksum-algorithm", "CRC32");
        let upload = create.send().await.ok().xml("UploadId").unwrap();
        let keyed = |method, target: String| with_sse(http.request(method, &target), read_headers(sse));
        let part = keyed("PUT", format!("/bucket/a?partNumber=1&uploadId={upload}")).body(body.clone()).send().await;
        let part = format!("<Part><PartNumber>1</PartNumber><ETag>{}</ETag></Part>", part.ok().header("etag"));
        let parts = format!("<CompleteMultipartUpload>{part}</CompleteMultipartUpload>");
        keyed("POST", format!("/bucket/a?uploadId={upload}")).body(parts).send().await.ok();
        let read = |key| async move {
            let mut read =
                keyed("GET", format!("/bucket/{key}")).header("x-amz-checksum-mode", "ENABLED").send().await.ok();
            for name in ["date", "last-modified", "x-amz-request-id", "x-amz-id-2", "x-cairn-revision"] {
                read.headers.remove(name);
            }
            read
        };
        let (before, extents) = (read("a").await, server.count_rows(Table::Extent));
        rename(http, "a", "b").send().await.ok();
        let after = read("b").await;
        assert_eq!(after.headers, before.headers);
        assert!(after.body == body && after.headers.contains_key("x-amz-checksum-crc32"));
        assert!(server.count_rows(Table::Extent) <= extents, "no data was written");
        http.get("/bucket/a").await.assert_error(404, "NoSuchKey");
    }
    server.check_invariants();
}

#[tokio::test]
async fn rename_succeeds_at_full_quota() {
    let server = server().await;
    server.http.put("/bucket/a", "text").await.ok();
    apply(&server, Operation::SetQuota(bucket_id(&server), Quota { bytes: Some(4), objects: Some(1) })).await;
    server.http.put("/bucket/b", "x").await.assert_error(403, "QuotaExceeded");
    rename(&server.http, "a", "b").send().await.ok();
    assert_eq!(server.http.get("/bucket/b").await.body, "text");
}

#[tokio::test]
async fn source_may_name_the_bucket_unless_that_is_ambiguous() {
    let server = server().await;
    let http = &server.http;
    http.put("/bucket/a%20b", "text").await.ok();
    for (source, destination) in [("/a%20b", "c"), ("bucket/c", "d"), ("/bucket/d", "e")] {
        rename(http, source, destination).send().await.ok();
    }
    http.put("/bucket/bucket/e", "nested").await.ok();
    rename(http, "bucket/e", "f").send().await.assert_error(400, "InvalidRequest");
    rename(http, "e", "e").send().await.assert_error(400, "InvalidRequest");
    rename(http, "missing", "f").send().await.assert_error(404, "NoSuchKey");
    rename(http, "bucket/bucket/e", "f").send().await.ok();
    assert_eq!(http.get("/bucket/f").await.body, "nested");
}

#[tokio::test]
async fn conditions_on_source_and_destination_are_enforced() {
    let server = server().await;
    let http = &server.http;
    let (past, future) = ("Sun, 06 Nov 1994 08:49:37 GMT", "Fri, 31 Dec 9999 23:59:59 GMT");
    for prefix in ["x-amz-rename-source-", ""] {
        let (etag, other) = ("\"d41d8cd98f00b204e9800998ecf8427e\"", &*format!("\"{}\"", "0".repeat(32)));
        for (name, fails, holds) in [
            ("if-match", other, etag),
            ("if-none-match", "*", other),
            ("if-modified-since", future, past),
            ("if-unmodified-since", past, future),
        ] {
            http.put("/bucket/a", "").await.ok();
            http.put("/bucket/b", "").await.ok();
            let send = |value| rename(http, "a", "b").header(&format!("{prefix}{name}"), value).send();
            send(fails).await.assert_error(412, "PreconditionFailed");
            send(holds).await.ok();
        }
    }
    rename(http, "b", "c").header("if-match", "*").send().await.assert_error(412, "PreconditionFailed");
    rename(http, "b", "c").header("if-modified-since", past).send().await.assert_error(412, "PreconditionFailed");
    rename(http, "b", "c").header("if-unmodified-since", past).header("if-none-match", "*").send().await.ok();
}

#[tokio::test]
async fn locked_source_stays_below_a_delete_marker() {
    let server = server().await;
    let http = &server.http;
    configure(http, "versioning", VERSIONING).await;
    let lock = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled></ObjectLockConfiguration>";
    configure(http, "object-lock", lock).await;
    let put = http.request("PUT", "/bucket/a").header("x-amz-object-lock-legal-hold", "ON").body("text");
    let version = format!("/bucket/a?versionId={}", put.send().await.ok().header("x-amz-version-id"));
    rename(http, "a", "b").send().await.ok();
    assert_eq!(http.get("/bucket/a").await.header("x-amz-delete-marker"), "true");
    http.delete(&version).await.assert_error(403, "AccessDenied");
    assert_eq!((http.get(&version).await.body, http.get("/bucket/b").await.body), ("text".into(), "text".into()));
}

#[tokio::test]
async fn write_that_overtakes_a_rename_is_not_hidden() {
    for is_versioned in [false, true] {
        let server = server().await;
        let http = &server.http;
        if is_versioned {
            configure(http, "versioning", VERSIONING).await;
        }
        http.put("/bucket/a", "first").await.ok();
        let overwrite = Operation::PutObject {
            bucket: bucket_id(&server),
            key: ObjectKey::new("a").unwrap(),
            attributes: Attributes::new(0, Etag { md5: [0; 16], parts: None }),
            content: NewContent::Extents(Vec::new()),
            conditions: Conditions::default(),
            session: server.metadata.session(),
        };
        let request = rename(http, "a", "b").signed().0.body(Full::<bytes::Bytes>::default()).unwrap();
        // On a single-threaded runtime the rename reads the source before the log applies the write.
        let ((), response) = futures::join!(apply(&server, overwrite), server.gateway.handle(request));
        assert_eq!(response.status(), 200);
        assert_eq!(http.get("/bucket/b").await.ok().body, "", "the rename moved the later write");
        http.get("/bucket/a").await.assert_error(404, "NoSuchKey");
    }
}

#[tokio::test]
async fn retry_does_not_move_a_recreated_source() {
    let server = server().await;
    let http = &server.http;
    let send = |destination| rename(http, "a", destination).header("x-amz-client-token", "t").send();
    http.put("/bucket/a", "first").await.ok();
    send("b").await.ok();
    send("b").await.ok();
    http.put("/bucket/a", "second").await.ok();
    let before = versions(http).await;
    send("b").await.ok();
    send("c").await.assert_error(400, "IdempotencyParameterMismatch");
    assert_eq!(versions(http).await, before);
}

#[tokio::test]
async fn rename_needs_the_permissions_of_a_copy_and_a_delete() {
    let server = server_with_users_bucket().await;
    let http = &server.http;
    http.put("/bucket/denied/plain", "").await.ok();
    http.request("PUT", "/bucket/plain").header("x-amz-tagging", "level=high").send().await.ok();
    with_sse(http.request("PUT", "/bucket/encrypted"), SSE_S3).send().await.ok();
    let before = versions(http).await;
    for (action, condition, source, destination) in [
        ("s3:GetObject", json!({}), "denied/plain", "b"),
        ("s3:DeleteObject", json!({}), "denied/plain", "b"),
        ("s3:PutObject", json!({}), "plain", "denied/b"),
        ("s3:PutObject", json!({"StringEquals": {"s3:RequestObjectTag/level": "high"}}), "plain", "denied/b"),
        ("s3:PutObject", json!({"Null": {"s3:x-amz-server-side-encryption": "true"}}), "plain", "denied/b"),
    ] {
        deny(http, action, condition).await;
        as_user(rename(http, source, destination)).send().await.assert_error(403, "AccessDenied");
    }
    rename(http, "missing", "b").anonymous().send().await.assert_error(403, "AccessDenied");
    assert_eq!(versions(http).await, before);
    as_user(rename(http, "encrypted", "denied/b")).send().await.ok();
}
