//! Versioning: reading, listing and deleting versions, and delete markers.

use crate::support::Server;
use crate::support::client::{HttpClient, TestResponse};

fn versioning_document(status: &str) -> String {
    format!("<VersioningConfiguration><Status>{status}</Status></VersioningConfiguration>")
}

async fn versioned() -> Server {
    let server = Server::start().await.with_bucket().await;
    set_versioning(&server.http, "Enabled").await;
    server
}

async fn set_versioning(http: &HttpClient, status: &str) {
    http.put("/bucket?versioning=", versioning_document(status)).await.ok();
    assert_eq!(http.get("/bucket?versioning=").await.ok().xml("Status").as_deref(), Some(status));
}

async fn put(http: &HttpClient, key: &str, body: &str) -> String {
    http.put(&format!("/bucket/{key}"), body.to_owned()).await.ok().header("x-amz-version-id").to_owned()
}

fn has_header(response: &TestResponse, header: &str) -> bool {
    response.headers.contains_key(header)
}

/// The entries of a listing, as key, version id and `IsLatest`.
fn versions(listed: &TestResponse, element: &str) -> Vec<(String, String, bool)> {
    let field = |text: &str, name: &str| {
        let rest = text.split(&format!("<{name}>")).nth(1).unwrap();
        rest.split(&format!("</{name}>")).next().unwrap().to_owned()
    };
    let entry = |text: &String| (field(text, "Key"), field(text, "VersionId"), field(text, "IsLatest") == "true");
    listed.xml_all(element).iter().map(entry).collect()
}

#[tokio::test]
async fn versioning_can_be_enabled_and_suspended() {
    let server = Server::start().await;
    let http = &server.http;
    http.put("/bucket", "").await.ok();
    let never = http.get("/bucket?versioning=").await.ok();
    assert_eq!(never.xml("Status"), None, "versioning was never enabled");
    assert!(!has_header(&http.put("/bucket/k", "x").await.ok(), "x-amz-version-id"));
    assert!(!has_header(&http.get("/bucket/k").await.ok(), "x-amz-version-id"));
    assert!(!has_header(&http.delete("/bucket/k").await.ok(), "x-amz-version-id"));
    set_versioning(http, "Enabled").await;
    set_versioning(http, "Suspended").await;
    set_versioning(http, "Enabled").await;
    http.put("/bucket?versioning=", versioning_document("Off")).await.assert_error(400, "MalformedXML");
    let none = "<VersioningConfiguration></VersioningConfiguration>";
    http.put("/bucket?versioning=", none).await.assert_error(400, "IllegalVersioningConfigurationException");
    let mfa =
        "<VersioningConfiguration><Status>Enabled</Status><MfaDelete>Enabled</MfaDelete></VersioningConfiguration>";
    http.put("/bucket?versioning=", mfa).await.assert_error(501, "NotImplemented");
    http.put("/missing?versioning=", versioning_document("Enabled")).await.assert_error(404, "NoSuchBucket");
    http.get("/missing?versioning=").await.assert_error(404, "NoSuchBucket");
}

#[tokio::test]
async fn each_version_is_read_and_deleted_by_its_id() {
    let server = versioned().await;
    let http = &server.http;
    let ids = [put(http, "k", "one").await, put(http, "k", "two").await, put(http, "k", "three").await];
    for (id, body) in ids.iter().zip(["one", "two", "three"]) {
        let got = http.get(&format!("/bucket/k?versionId={id}")).await.ok();
        assert_eq!((&*got.body, got.header("x-amz-version-id")), (body.as_bytes(), id.as_str()));
    }
    assert_eq!(http.get("/bucket/k").await.ok().header("x-amz-version-id"), ids[2]);
    let gone = http.delete(&format!("/bucket/k?versionId={}", ids[2])).await.ok();
    assert_eq!((gone.header("x-amz-version-id"), has_header(&gone, "x-amz-delete-marker")), (ids[2].as_str(), false));
    assert_eq!(&*http.get("/bucket/k").await.ok().body, b"two", "the previous version is current again");
    http.get(&format!("/bucket/k?versionId={}", ids[2])).await.assert_error(404, "NoSuchVersion");
    let again = http.delete(&format!("/bucket/k?versionId={}", ids[2])).await.ok();
    assert_eq!(again.header("x-amz-version-id"), ids[2], "deleting a missing version still echoes its id");
    http.get("/bucket/k?versionId=made-up").await.assert_error(400, "InvalidArgument");
    http.delete("/bucket/k?versionId=made-up").await.assert_error(400, "InvalidArgument");
    http.get("/bucket/k?versionId=null").await.assert_error(404, "NoSuchVersion");
    server.check_invariants();
}

#[tokio::test]
async fn delete_creates_removable_marker() {
    let server = versioned().await;
    let http = &server.http;
    let id = put(http, "k", "one").await;
    let deleted = http.delete("/bucket/k").await.ok();
    let marker = deleted.header("x-amz-version-id").to_owned();
    assert_eq!((deleted.status.as_u16(), deleted.header("x-amz-delete-marker")), (204, "true"));
    for method in ["GET", "HEAD"] {
        let newest = http.request(method, "/bucket/k").send().await;
        assert_eq!((newest.status.as_u16(), newest.header("x-amz-delete-marker")), (404, "true"), "{method}");
        assert_eq!(newest.header("x-amz-version-id"), marker);
        let named = http.request(method, &format!("/bucket/k?versionId={marker}")).send().await;
        assert_eq!((named.status.as_u16(), named.header("x-amz-delete-marker")), (405, "true"), "{method}");
        assert_eq!((named.header("allow"), named.header("x-amz-version-id")), ("DELETE", marker.as_str()));
        assert!(has_header(&named, "last-modified"));
    }
    http.get("/bucket/k").await.assert_error(404, "NoSuchKey");
    http.get(&format!("/bucket/k?versionId={marker}")).await.assert_error(405, "MethodNotAllowed");
    assert_eq!(&*http.get(&format!("/bucket/k?versionId={id}")).await.ok().body, b"one");
    assert!(http.get("/bucket?list-type=2").await.ok().xml_all("Key").is_empty());
    http.delete("/bucket").await.assert_error(409, "BucketNotEmpty");
    let undone = http.delete(&format!("/bucket/k?versionId={marker}")).await.ok();
    assert_eq!((undone.header("x-amz-delete-marker"), undone.header("x-amz-version-id")), ("true", marker.as_str()));
    assert_eq!(&*http.get("/bucket/k").await.ok().body, b"one");
    http.delete(&format!("/bucket/k?versionId={id}")).await.ok();
    http.delete("/bucket").await.ok();
    server.check_invariants();
}

#[tokio::test]
async fn null_version_is_replaced_while_suspended() {
    let server = Server::start().await;
    let http = &server.http;
    http.put("/bucket", "").await.ok();
    http.put("/bucket/k", "before").await.ok();
    set_versioning(http, "Enabled").await;
    assert_eq!(http.get("/bucket/k").await.ok().header("x-amz-version-id"), "null");
    let kept = put(http, "k", "kept").await;
    set_versioning(http, "Suspended").await;
    assert!(!has_header(&http.put("/bucket/k", "null 1").await.ok(), "x-amz-version-id"));
    http.put("/bucket/k", "null 2").await.ok();
    let got = http.get("/bucket/k?versionId=null").await.ok();
    assert_eq!((&*got.body, got.header("x-amz-version-id")), (&b"null 2"[..], "null"));
    let listed = http.get("/bucket?versions=").await.ok();
    let expected = [("k".to_owned(), "null".to_owned(), true), ("k".to_owned(), kept.clone(), false)];
    assert_eq!(versions(&listed, "Version"), expected);
    let deleted = http.delete("/bucket/k").await.ok();
    assert_eq!((deleted.header("x-amz-delete-marker"), deleted.header("x-amz-version-id")), ("true", "null"));
    let listed = http.get("/bucket?versions=").await.ok();
    assert_eq!(versions(&listed, "DeleteMarker"), [("k".to_owned(), "null".to_owned(), true)]);
    assert_eq!(versions(&listed, "Version"), [("k".to_owned(), kept.clone(), false)]);
    http.delete("/bucket/k?versionId=null").await.ok();
    assert_eq!(&*http.get("/bucket/k").await.ok().body, b"kept");
    server.check_invariants();
}

#[tokio::test]
async fn version_listing_is_paginated() {
    let server = versioned().await;
    let http = &server.http;
    let mut expected = Vec::new();
    for key in ["a", "b/1", "b/2", "c"] {
        let mut ids = Vec::new();
        for body in ["x", "y", "z"] {
            ids.insert(0, put(http, key, body).await);
        }
        expected.extend(ids.into_iter().enumerate().map(|(at, id)| (key.to_owned(), id, at == 0)));
    }
    let all = http.get("/bucket?versions=").await.ok();
    assert_eq!(versions(&all, "Version"), expected);
    assert_eq!(
        (all.xml_all("StorageClass").len(), all.xml_all("Owner").len(), all.xml_all("Size")[0].as_str()),
        (12, 12, "1")
    );
    for limit in 1..=13 {
        let (mut listed, mut next, mut pages) = (Vec::new(), String::new(), 0);
        loop {
            let page = http.get(&format!("/bucket?{next}max-keys={limit}&versions=")).await.ok();
            listed.extend(versions(&page, "Version"));
            pages += 1;
            let Some(key) = page.xml("NextKeyMarker") else { break };
            let version = page.xml("NextVersionIdMarker").unwrap();
            next = format!("key-marker={}&version-id-marker={version}&", key.replace('/', "%2F"));
        }
        assert_eq!(listed, expected, "{limit}");
        assert_eq!(pages, 12usize.div_ceil(limit));
    }
    let folded = http.get("/bucket?delimiter=%2F&max-keys=4&versions=").await.ok();
    assert_eq!((versions(&folded, "Version").len(), folded.xml_all("CommonPrefixes").len()), (3, 1));
    assert_eq!((folded.xml("NextKeyMarker").as_deref(), folded.xml("NextVersionIdMarker")), (Some("b/"), None));
    let rest = http.get("/bucket?delimiter=%2F&key-marker=b%2F&versions=").await.ok();
    assert_eq!(versions(&rest, "Version"), expected[9..]);
    let below = http.get("/bucket?prefix=b%2F&versions=").await.ok();
    assert_eq!(versions(&below, "Version"), expected[3..9]);
    let after = http.get("/bucket?key-marker=a&versions=").await.ok();
    assert_eq!(versions(&after, "Version"), expected[3..]);
    let none = http.get("/bucket?max-keys=0&versions=").await.ok();
    assert_eq!((versions(&none, "Version").len(), none.xml("IsTruncated").as_deref()), (0, Some("false")));
    http.get("/bucket?version-id-marker=x&versions=").await.assert_error(400, "InvalidArgument");
    http.get("/bucket?key-marker=a&version-id-marker=&versions=").await.assert_error(400, "InvalidArgument");
    http.get("/bucket?key-marker=a&version-id-marker=made-up&versions=").await.assert_error(400, "InvalidArgument");
    http.get("/missing?versions=").await.assert_error(404, "NoSuchBucket");
}

#[tokio::test]
async fn listing_resumes_after_null_version() {
    let server = versioned().await;
    let http = &server.http;
    let oldest = put(http, "a", "oldest").await;
    set_versioning(http, "Suspended").await;
    http.put("/bucket/a", "null").await.ok();
    http.put("/bucket/b", "null").await.ok();
    set_versioning(http, "Enabled").await;
    let newest = put(http, "a", "newest").await;
    let all = http.get("/bucket?versions=").await.ok();
    let null = |key: &str, latest| (key.to_owned(), "null".to_owned(), latest);
    let expected = [("a".into(), newest.clone(), true), null("a", false), ("a".into(), oldest, false), null("b", true)];
    assert_eq!(versions(&all, "Version"), expected);
    let page = http.get("/bucket?max-keys=2&versions=").await.ok();
    for marker in ["null".to_owned(), page.xml("NextVersionIdMarker").unwrap()] {
        let rest = http.get(&format!("/bucket?key-marker=a&version-id-marker={marker}&versions=")).await.ok();
        assert_eq!(versions(&rest, "Version"), expected[2..], "{marker}");
    }
    http.delete("/bucket/a?versionId=null").await.ok();
    let gone = http.get("/bucket?key-marker=a&version-id-marker=null&versions=").await.ok();
    let remaining = [&expected[..1], &expected[2..]].concat();
    assert_eq!(versions(&gone, "Version"), remaining, "no version is skipped when the marker's version is gone");
}

#[tokio::test]
async fn listing_resumes_at_a_version_that_has_become_the_newest() {
    let server = versioned().await;
    let http = &server.http;
    let [older, newer] = [put(http, "a", "older").await, put(http, "a", "newer").await];
    http.delete(&format!("/bucket/a?versionId={newer}")).await.ok();
    let rest = http.get(&format!("/bucket?key-marker=a&version-id-marker={newer}&versions=")).await.ok();
    assert_eq!(versions(&rest, "Version"), [("a".into(), older, true)]);
}

#[tokio::test]
async fn delete_objects_deletes_versions() {
    let server = versioned().await;
    let http = &server.http;
    let ids = [put(http, "k", "one").await, put(http, "k", "two").await];
    let request = |objects: String| {
        let body = format!("<Delete>{objects}</Delete>");
        let digest = crate::support::md5(&body);
        http.request("POST", "/bucket?delete=").header("content-md5", &digest).body(body)
    };
    let named = |id: &str| format!("<Object><Key>k</Key><VersionId>{id}</VersionId></Object>");
    let marked = request("<Object><Key>k</Key></Object>".into()).send().await.ok();
    let marker = marked.xml("DeleteMarkerVersionId").unwrap();
    assert_eq!((marked.xml("DeleteMarker").as_deref(), marked.xml("VersionId")), (Some("true"), None));
    for _ in 0..2 {
        let all = request([named(&ids[0]), named(&marker), named(&ids[1])].concat()).send().await.ok();
        assert_eq!(all.xml_all("VersionId"), [&ids[0], &marker, &ids[1]].map(Clone::clone));
        assert!(all.xml_all("Error").is_empty());
    }
    let bad = request(named("made-up")).send().await.ok();
    assert_eq!(
        (bad.xml_all("Code"), bad.xml_all("Message")),
        (vec!["NoSuchVersion".to_owned()], vec!["The specified version does not exist.".to_owned()])
    );
    assert!(versions(&http.get("/bucket?versions=").await.ok(), "Version").is_empty());
    http.delete("/bucket").await.ok();
    server.check_invariants();
}

#[tokio::test]
async fn delete_conditions_apply_to_selected_version() {
    let server = versioned().await;
    let http = &server.http;
    let old = http.put("/bucket/k", "one").await.ok();
    let (tag, id) = (old.header("etag").to_owned(), old.header("x-amz-version-id").to_owned());
    put(http, "k", "two two").await;
    let delete = |target: &str, name: &str, value: &str| http.request("DELETE", target).header(name, value);
    let named = format!("/bucket/k?versionId={id}");
    delete("/bucket/k", "if-match", &tag).send().await.assert_error(412, "PreconditionFailed");
    delete(&named, "x-amz-if-match-size", "7").send().await.assert_error(412, "PreconditionFailed");
    delete(&named, "if-match", &tag).send().await.ok();
    // For a missing version, size and time conditions succeed, but an ETag condition fails.
    delete(&named, "x-amz-if-match-size", "7").send().await.ok();
    delete(&named, "if-match", &tag).send().await.assert_error(404, "NoSuchKey");
    delete("/bucket/never", "if-match", "*").send().await.assert_error(404, "NoSuchKey");
    http.delete("/bucket/k").await.ok();
    for (name, value) in [("if-match", "*"), ("x-amz-if-match-size", "7")] {
        delete("/bucket/k", name, value).send().await.assert_error(412, "PreconditionFailed");
    }
    server.check_invariants();
}

#[tokio::test]
async fn listed_times_have_the_whole_seconds_of_last_modified() {
    let server = versioned().await;
    let http = &server.http;
    put(http, "source", "data").await;
    let copy = |target: &str| http.request("PUT", target).header("x-amz-copy-source", "/bucket/source").send();
    let copied = copy("/bucket/k").await;
    let modified = httpdate::parse_http_date(http.get("/bucket/k").await.ok().header("last-modified")).unwrap();
    let expected = humantime::format_rfc3339_millis(modified).to_string();
    assert_eq!(copied.ok().xml("LastModified").unwrap(), expected);
    for query in ["prefix=k", "list-type=2&prefix=k", "prefix=k&versions="] {
        assert_eq!(http.get(&format!("/bucket?{query}")).await.ok().xml("LastModified").unwrap(), expected, "{query}");
    }

    http.delete("/bucket/k").await.ok();
    let upload = http.request("POST", "/bucket/k?uploads=").send().await.ok().xml("UploadId").unwrap();
    for (response, element) in [
        (copy(&format!("/bucket/k?partNumber=1&uploadId={upload}")).await, "LastModified"),
        (http.get(&format!("/bucket/k?uploadId={upload}")).await, "LastModified"),
        (http.get("/bucket?uploads=").await, "Initiated"),
        (http.get("/bucket?versions=").await, "LastModified"),
        (http.get("/").await, "CreationDate"),
    ] {
        let times = response.ok().xml_all(element);
        assert!(!times.is_empty() && times.iter().all(|time| time.ends_with(".000Z")), "{element}: {times:?}");
    }
}
