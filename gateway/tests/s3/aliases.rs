//! Reading the past through aliases.

use cairn_core::units::MIB;
use cairn_core::{BucketName, WallTime};
use cairn_gateway::GatewayConfig;
use cairn_metadata::query::Moment;
use cairn_state_machine::operation::HistoryChange;
use cairn_state_machine::rows::history::HistorySettings;
use cairn_test_support::memory_drives::seeded_bytes;

use crate::authorization_races::cases;
use crate::support::Server;
use crate::support::client::as_user;

const ALIAS: &str = "/bucket--old-s3alias";

/// Starts a server and takes the snapshot `old`, in which the keys `gone` and `k` contain `first`. Then deletes `gone`,
/// overwrites `k` and adds `new`. Returns the server and the snapshot's index.
async fn changed_bucket() -> (Server, u64) {
    let server = Server::start().await.with_bucket().await;
    server.http.put("/bucket/gone", "first").await.ok();
    server.enable_history("bucket").await;
    server.http.request("PUT", "/bucket/k").header("x-amz-tagging", "age=old").body("first").send().await.ok();
    let index = server.snapshot("bucket", "old").await;
    server.http.delete("/bucket/gone").await.ok();
    server.http.put("/bucket/k", "second").await.ok();
    server.http.put("/bucket/new", "second").await.ok();
    (server, index)
}

#[tokio::test]
async fn every_form_of_alias_shows_the_past() {
    let (server, index) = changed_bucket().await;
    let (http, id) = (&server.http, server.id_of("bucket"));
    for alias in [ALIAS.to_owned(), format!("/bucket--i{index}-s3alias"), format!("/b{id}-old-s3alias")] {
        let object = http.get(&format!("{alias}/k")).await.ok();
        assert_eq!((&object.body[..], object.header("x-cairn-index")), (&b"first"[..], &*index.to_string()));
        assert_eq!(http.get(&format!("{alias}/k?tagging=")).await.ok().xml("Value").unwrap(), "old");
        http.get(&format!("{alias}/new")).await.assert_error(404, "NoSuchKey");
        for listing in ["", "?list-type=2", "?versions="] {
            assert_eq!(http.get(&format!("{alias}{listing}")).await.ok().xml_all("Key"), ["gone", "k"]);
        }
    }
    let hosted = http.request("GET", "/gone").header("host", "bucket--old-s3alias.localhost");
    assert_eq!(hosted.send().await.ok().body, "first");
    let presigned = http.signer.presigned("GET", &http.host, &format!("{ALIAS}/k"), 600);
    let presigned = format!("{ALIAS}/k?{}", presigned.rsplit('?').next().unwrap());
    assert_eq!(http.request("GET", &presigned).anonymous().send().await.ok().body, "first");
    assert!(!http.get("/bucket/k").await.ok().headers.contains_key("x-cairn-index"));
}

#[tokio::test]
async fn unreadable_moments_have_their_own_errors() {
    let (server, index) = changed_bucket().await;
    let http = &server.http;
    http.put("/plain", "").await.ok();
    for (alias, status, code) in [
        ("bucket--i1", 410, "HistoryExpired"),
        (&format!("bucket--{}", Moment::Time(WallTime(1000))), 410, "HistoryExpired"),
        (&format!("bucket--i{}", index + 1_000_000), 400, "InvalidMoment"),
        ("bucket--29990101t000000z", 400, "InvalidMoment"),
        ("bucket--unknown", 404, "NoSuchSnapshot"),
        ("plain--old", 404, "NoSuchHistory"),
        ("absent--old", 404, "NoSuchBucket"),
        ("bucket--20269999t000000z", 400, "InvalidBucketName"),
        ("bucket", 400, "InvalidBucketName"),
    ] {
        http.get(&format!("/{alias}-s3alias/k")).await.assert_error(status, code);
    }
    let expired = http.request("HEAD", "/bucket--i1-s3alias").send().await;
    let oldest = http.get(&format!("/bucket--{}-s3alias", expired.header("x-cairn-oldest-moment"))).await;
    assert_eq!(oldest.ok().xml_all("Key"), ["gone"]);
    for header in ["x-tigris-snapshot-version", "x-tigris-fork-source-bucket", "x-tigris-enable-snapshot"] {
        http.request("GET", "/bucket/k").header(header, "1").send().await.assert_error(501, "NotImplemented");
    }
}

#[tokio::test]
async fn no_operation_writes_through_an_alias() {
    let (server, _) = changed_bucket().await;
    let http = &server.http;
    for case in cases().filter(|case| !matches!(case.method, "GET" | "HEAD") && case.operation != "CreateBucket") {
        let mut request = http.request(case.method, &case.target.replace("/{b}", ALIAS).replace("{u}", "0"));
        if let Some((name, value)) = case.header {
            request = request.header(name, &value.replace("{b}", "bucket"));
        }
        let response = request.header("content-length", "0").send().await;
        assert_eq!(response.status, 405, "{}: {response:?}", case.operation);
    }
    http.put(ALIAS, "").await.assert_error(405, "MethodNotAllowed");
    http.get(&format!("{ALIAS}?cairn-changes=")).await.assert_error(501, "NotImplemented");

    let policy = r#"{"Statement": {"Effect": "Allow", "Principal": "*", "Action": "*", "Resource": "*"}}"#;
    http.put("/bucket?policy=", policy).await.ok();
    let form = "--b\r\nContent-Disposition: form-data; name=\"key\"\r\n\r\nk\r\n\
        --b\r\nContent-Disposition: form-data; name=\"file\"\r\n\r\nform\r\n--b--\r\n";
    let post = |target| http.request("POST", target).header("content-type", "multipart/form-data; boundary=b");
    post(ALIAS).anonymous().body(form).send().await.assert_error(405, "MethodNotAllowed");
    assert_eq!(http.get("/bucket/k").await.ok().body, "second");
    post("/bucket").anonymous().body(form).send().await.ok();
}

#[tokio::test]
async fn alias_needs_read_history_and_the_ordinary_permission() {
    let (server, _) = changed_bucket().await;
    let (http, bucket) = (&server.http, "arn:aws:s3:::bucket*");
    let s3_only = server.user_allowed(&["s3:*"], "*").await;
    let history_only = server.user_allowed(&["cairn:*"], "*").await;
    let elsewhere = server.user_allowed(&["*"], "arn:aws:s3:::other*").await;
    for target in [&format!("{ALIAS}/k"), ALIAS, "/bucket--unknown-s3alias/k", "/bucket--i1-s3alias"] {
        for user in [&s3_only, &history_only, &elsewhere] {
            user.get(target).await.assert_error(403, "AccessDenied");
        }
    }
    let copy = s3_only.request("PUT", "/bucket/k").header("x-amz-copy-source", &format!("{ALIAS}/k"));
    copy.send().await.assert_error(403, "AccessDenied");
    let reader = server.user_allowed(&["s3:GetObject", "cairn:ReadHistory"], bucket).await;
    assert_eq!(reader.get(&format!("{ALIAS}/k")).await.ok().body, "first");

    let public = r#"{"Statement": {"Effect": "Allow", "Principal": "*", "Action": "*", "Resource": "*"}}"#;
    http.put("/bucket?policy=", public).await.ok();
    let website = "<WebsiteConfiguration><IndexDocument><Suffix>k</Suffix></IndexDocument></WebsiteConfiguration>";
    http.put("/bucket?website=", website).await.ok();
    let get = || http.request("GET", &format!("{ALIAS}/k"));
    get().anonymous().send().await.assert_error(403, "AccessDenied");
    as_user(get()).send().await.assert_error(403, "AccessDenied");
    let page = http.request("GET", "/k").header("host", "bucket--old-s3alias.s3-website.localhost");
    assert_eq!(page.anonymous().send().await.status, 404);
}

#[tokio::test]
async fn grants_and_tags_that_were_taken_back_allow_nothing() {
    let server = Server::start().await.with_bucket().await;
    let http = &server.http;
    server.enable_history("bucket").await;
    let policy = r#"{"Statement": {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "*",
        "Condition": {"StringEquals": {"s3:ExistingObjectTag/level": "open"}}}}"#;
    http.put("/bucket?policy=", policy).await.ok();
    for (kind, header, value) in [("acl", "x-amz-acl", "public-read"), ("tag", "x-amz-tagging", "level=open")] {
        for fate in ["kept", "revoked", "deleted"] {
            http.request("PUT", &format!("/bucket/{kind}-{fate}")).header(header, value).send().await.ok();
        }
    }
    server.snapshot("bucket", "old").await;
    http.request("PUT", "/bucket/acl-revoked?acl=").header("x-amz-acl", "private").send().await.ok();
    for target in ["tag-revoked?tagging=", "acl-deleted", "tag-deleted"] {
        http.delete(&format!("/bucket/{target}")).await.ok();
    }
    let user = server.user_allowed(&["cairn:ReadHistory"], "*").await;
    for kind in ["acl", "tag"] {
        for (fate, status) in [("kept", 200), ("revoked", 403), ("deleted", 403)] {
            assert_eq!(user.get(&format!("{ALIAS}/{kind}-{fate}")).await.status, status, "{kind}-{fate}");
        }
    }
}

#[tokio::test]
async fn only_an_administrator_sees_a_removed_version_that_was_locked() {
    let server = Server::start().await;
    let http = &server.http;
    http.request("PUT", "/bucket").header("x-amz-bucket-object-lock-enabled", "true").send().await.ok();
    server.enable_history("bucket").await;
    let put = http.request("PUT", "/bucket/k").header("x-amz-object-lock-mode", "GOVERNANCE");
    let put = put.header("x-amz-object-lock-retain-until-date", "2999-01-01T00:00:00Z");
    let put = put.header("content-md5", &crate::support::md5("x")).body("x").send().await.ok();
    server.snapshot("bucket", "old").await;
    let delete = http.request("DELETE", &format!("/bucket/k?versionId={}", put.header("x-amz-version-id")));
    delete.header("x-amz-bypass-governance-retention", "true").send().await.ok();
    for (resource, status) in [("*", 200), ("arn:aws:s3:::bucket*", 404), ("arn:aws:s3:::*", 404)] {
        let user = server.user_allowed(&["*"], resource).await;
        assert_eq!(user.get(&format!("{ALIAS}/k")).await.status, status, "{resource}");
    }
}

#[tokio::test]
async fn copy_from_a_long_alias_restores_a_large_object() {
    let server = Server::with_config(6, GatewayConfig { extent_bytes_max: MIB, ..GatewayConfig::default() }).await;
    let (http, name, data) = (&server.http, format!("a--{}", "b".repeat(60)), seeded_bytes(1, 10 << 20));
    let (live, past) = (format!("/{name}/k"), format!("/{name}--old-s3alias/k"));
    http.put(&format!("/{name}"), "").await.ok();
    server.enable_history(&name).await;
    http.put(&live, data.clone()).await.ok();
    server.snapshot(&name, "old").await;
    http.put(&live, "overwritten").await.ok();
    assert!(http.get(&past).await.ok().body == data);
    let chunks = server.chunk_contents().await.len();
    http.request("PUT", &live).header("x-amz-copy-source", &past).send().await.ok();
    assert!(http.get(&live).await.ok().body == data);

    // Copy the old version in two parts. The first has so many extents that it needs a manifest; the second does not.
    let upload = http.request("POST", &format!("{live}?uploads=")).send().await.ok().xml("UploadId").unwrap();
    let mut parts = String::new();
    for (number, range) in [(1, "bytes=0-10485000"), (2, "bytes=10485001-10485759")] {
        let copy = http.request("PUT", &format!("{live}?partNumber={number}&uploadId={upload}"));
        let copy = copy.header("x-amz-copy-source", &past).header("x-amz-copy-source-range", range);
        let etag = copy.send().await.ok().xml("ETag").unwrap();
        parts += &format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>");
    }
    let complete = http.request("POST", &format!("{live}?uploadId={upload}"));
    complete.body(format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>")).send().await.ok();
    assert!(http.get(&live).await.ok().body == data);
    assert_eq!(server.chunk_contents().await.len(), chunks);
    server.check_invariants();
}

#[tokio::test]
async fn deleted_bucket_is_read_by_its_id() {
    let (server, _) = changed_bucket().await;
    let (http, id) = (&server.http, server.id_of("bucket"));
    for target in ["/bucket/k", "/bucket/new", "/bucket"] {
        http.delete(target).await.ok();
    }
    as_user(http.request("PUT", "/bucket")).send().await.ok();
    let target = format!("/b{id}-old-s3alias/k");
    assert_eq!(server.user_allowed(&["*"], "arn:aws:s3:::bucket*").await.get(&target).await.ok().body, "first");
    let reader = server.user_allowed(&["s3:*", "cairn:ReadHistory"], "arn:aws:s3:::bucket*").await;
    reader.get(&target).await.assert_error(403, "AccessDenied");
    as_user(http.request("GET", &target)).send().await.assert_error(403, "AccessDenied");
    http.get(&format!("{ALIAS}/k")).await.assert_error(404, "NoSuchHistory");
}

#[tokio::test]
async fn continuation_token_is_bound_to_its_moment() {
    let (server, _) = changed_bucket().await;
    let http = &server.http;
    let token = http.get(&format!("{ALIAS}?list-type=2&max-keys=1")).await.ok().xml("NextContinuationToken").unwrap();
    let next = |bucket| format!("{bucket}?continuation-token={token}&list-type=2");
    assert_eq!(http.get(&next(ALIAS)).await.ok().xml_all("Key"), ["k"]);
    http.get(&next("/bucket")).await.assert_error(400, "InvalidArgument");
    server.change_history("bucket", HistoryChange::DeleteSnapshot { name: "old".into(), administrator: false }).await;
    server.snapshot("bucket", "old").await;
    http.get(&next(ALIAS)).await.assert_error(400, "InvalidArgument");
}

#[tokio::test]
async fn revision_changes_with_the_tags() {
    let (server, _) = changed_bucket().await;
    let revision = async |target| server.http.get(target).await.ok().header("x-cairn-revision").to_owned();
    let before = revision("/bucket/k").await;
    assert_eq!(server.http.request("HEAD", "/bucket/k").send().await.header("x-cairn-revision"), before);
    server
        .http
        .put("/bucket/k?tagging=", "<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>")
        .await
        .ok();
    assert!(revision("/bucket/k").await > before);
    let conditional = server.http.request("PUT", "/bucket/k").header("x-cairn-revision", &before);
    conditional.send().await.assert_error(501, "NotImplemented");
}

#[tokio::test]
async fn incomplete_fork_and_full_history_refuse_requests() {
    let (server, _) = changed_bucket().await;
    let (http, name) = (&server.http, BucketName::new("fork").unwrap());
    server.change_history("bucket", HistoryChange::Fork { name, index: None, administrator: false }).await;
    http.get("/fork").await.assert_error(503, "ServiceUnavailable");
    http.put("/fork/k", "").await.assert_error(503, "ServiceUnavailable");
    let copy = http.request("PUT", "/bucket/copy").header("x-amz-copy-source", "/fork/k");
    copy.send().await.assert_error(503, "ServiceUnavailable");
    as_user(http.request("GET", "/fork")).send().await.assert_error(403, "AccessDenied");

    let from = HistorySettings { window: 3600, ..HistorySettings::default() };
    let (from, to) = (Some(from), Some(HistorySettings { guaranteed: 3600, limit: Some(1), ..from }));
    server.change_history("bucket", HistoryChange::Configure { from, to, administrator: true }).await;
    http.put("/bucket/k", "third").await.assert_error(403, "QuotaExceeded");
}
