//! CopyObject: a copy shares the extents of its source but is an independent object.

use crate::support::Server;
use crate::support::client::{HttpClient, RequestBuilder, TestResponse};
use bytes::Bytes;
use cairn_core::units::{KIB, MIB};
use cairn_gateway::GatewayConfig;
use cairn_state_machine::rows::profile::ProfileId;
use cairn_test_support::memory_drives::seeded_bytes;

async fn server() -> Server {
    let server = Server::start().await.with_bucket().await;
    server.http.put("/other", "").await.ok();
    server
}

fn copy<'a>(http: &'a HttpClient, source: &str, target: &str) -> RequestBuilder<'a> {
    http.request("PUT", target).header("x-amz-copy-source", source)
}

async fn set_versioning(http: &HttpClient, bucket: &str, status: &str) {
    let body = format!("<VersioningConfiguration><Status>{status}</Status></VersioningConfiguration>");
    http.put(&format!("/{bucket}?versioning="), body).await.ok();
}

fn has_header(response: &TestResponse, header: &str) -> bool {
    response.headers.contains_key(header)
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_shares_extents_at_every_size() {
    let config = GatewayConfig { extent_bytes_max: MIB, memory_bytes_max: 64 * MIB, ..GatewayConfig::default() };
    let server = Server::with_config(6, config).await;
    let http = &server.http;
    http.put("/bucket", "").await.ok();
    http.put("/other", "").await.ok();
    // The sizes give an empty object, batched objects, one with a few extents, and one with a manifest.
    for size in [0, 100, 64 * KIB, 5 * MIB + 7, 40 * MIB + 1] {
        let body = seeded_bytes(size, size as usize);
        let put = http.put("/bucket/source", body.clone()).await.ok();
        let stripes = server.count_rows(cairn_state_machine::Table::Stripe);
        for target in ["/bucket/copy", "/other/copy"] {
            let copied = copy(http, "/bucket/source", target).send().await.ok();
            assert_eq!(copied.xml("ETag").unwrap().replace("&quot;", "\""), put.header("etag"), "{size}");
            assert!(copied.xml("LastModified").is_some());
            assert!(!has_header(&copied, "x-amz-version-id") && !has_header(&copied, "x-amz-copy-source-version-id"));
        }
        assert_eq!(server.count_rows(cairn_state_machine::Table::Stripe), stripes, "{size}: nothing was written");
        server.check_invariants();
        http.delete("/bucket/source").await.ok();
        for target in ["/bucket/copy", "/other/copy"] {
            let got = http.get(target).await.ok();
            assert!(got.body == body, "{size}: the copy outlives its source");
            assert_eq!(got.header("etag"), put.header("etag"));
            http.delete(target).await.ok();
        }
        server.check_invariants();
    }
}

#[tokio::test]
async fn directives_select_metadata_and_tags() {
    let server = server().await;
    let http = &server.http;
    let put = http.request("PUT", "/bucket/source").body("text");
    let put = put.header("content-type", "text/plain").header("cache-control", "no-store");
    put.header("x-amz-meta-colour", "green").header("x-amz-tagging", "a=1&b=2").send().await.ok();
    let tags = async |key: &str| http.get(&format!("/{key}?tagging=")).await.ok().xml_all("Key");

    // Without a directive, the source's metadata and tags are copied and the request's are ignored.
    let all = copy(http, "/bucket/source", "/other/all").header("content-type", "image/png");
    all.header("x-amz-meta-shape", "round").header("x-amz-tagging", "c=3").send().await.ok();
    let got = http.get("/other/all").await.ok();
    assert_eq!((got.header("content-type"), got.header("cache-control")), ("text/plain", "no-store"));
    assert_eq!((got.header("x-amz-meta-colour"), has_header(&got, "x-amz-meta-shape")), ("green", false));
    assert_eq!((got.header("x-amz-tagging-count"), tags("other/all").await), ("2", vec!["a".into(), "b".to_owned()]));

    let metadata = copy(http, "/bucket/source", "/other/metadata").header("x-amz-metadata-directive", "REPLACE");
    metadata.header("content-type", "image/png").header("x-amz-meta-shape", "round").send().await.ok();
    let got = http.get("/other/metadata").await.ok();
    assert_eq!((got.header("content-type"), has_header(&got, "cache-control")), ("image/png", false));
    assert_eq!((got.header("x-amz-meta-shape"), has_header(&got, "x-amz-meta-colour")), ("round", false));
    assert_eq!(tags("other/metadata").await, ["a", "b"]);

    let retagged = copy(http, "/bucket/source", "/other/tags").header("x-amz-tagging-directive", "REPLACE");
    retagged.header("x-amz-tagging", "c=3").send().await.ok();
    assert_eq!(tags("other/tags").await, ["c"]);
    assert_eq!(http.get("/other/tags").await.ok().header("x-amz-meta-colour"), "green");
    copy(http, "/bucket/source", "/other/none").header("x-amz-tagging-directive", "REPLACE").send().await.ok();
    assert!(tags("other/none").await.is_empty());

    for name in ["x-amz-metadata-directive", "x-amz-tagging-directive"] {
        let wrong = copy(http, "/bucket/source", "/other/wrong").header(name, "MOVE");
        wrong.send().await.assert_error(400, "InvalidArgument");
    }
    let class = |class: &str| copy(http, "/bucket/source", "/other/class").header("x-amz-storage-class", class);
    class("STANDARD").send().await.ok();
    class("STANDARD_IA").send().await.ok();
    assert_eq!(
        http.get("/other/class").await.ok().header("x-amz-storage-class"),
        "STANDARD_IA",
        "a class without a profile is stored as given"
    );
    assert_eq!(http.get("/other?prefix=class").await.ok().xml_all("StorageClass"), ["STANDARD_IA"]);
    copy(http, "/other/class", "/other/unnamed").send().await.ok();
    assert!(
        !has_header(&http.get("/other/unnamed").await.ok(), "x-amz-storage-class"),
        "a copy does not inherit the storage class"
    );
    class("GLACIER").send().await.assert_error(400, "InvalidStorageClass");
    server.check_invariants();
}

#[tokio::test]
async fn self_copy_must_change_something() {
    let server = server().await;
    let http = &server.http;
    http.put("/bucket/k", "text").await.ok();
    copy(http, "/bucket/k", "/bucket/k").send().await.assert_error(400, "InvalidRequest");
    let changed = copy(http, "/bucket/k", "/bucket/k").header("x-amz-metadata-directive", "REPLACE");
    changed.header("x-amz-meta-colour", "green").send().await.ok();
    let got = http.get("/bucket/k").await.ok();
    assert_eq!((&*got.body, got.header("x-amz-meta-colour")), (&b"text"[..], "green"));
    server.check_invariants();

    set_versioning(http, "bucket", "Enabled").await;
    let old = http.put("/bucket/k", "old").await.ok().header("x-amz-version-id").to_owned();
    http.put("/bucket/k", "new").await.ok();
    copy(http, "/bucket/k", "/bucket/k").send().await.assert_error(400, "InvalidRequest");
    let restored = copy(http, &format!("/bucket/k?versionId={old}"), "/bucket/k").send().await.ok();
    assert_eq!(restored.header("x-amz-copy-source-version-id"), old);
    assert_ne!(restored.header("x-amz-version-id"), old);
    assert_eq!(&*http.get("/bucket/k").await.ok().body, b"old", "the older version is restored");
    server.check_invariants();
}

#[tokio::test]
async fn versions_can_be_copied_but_delete_markers_cannot() {
    let server = server().await;
    let http = &server.http;
    http.put("/bucket/k", "null").await.ok();
    set_versioning(http, "bucket", "Enabled").await;
    let one = http.put("/bucket/k", "one").await.ok().header("x-amz-version-id").to_owned();
    let two = http.put("/bucket/k", "two").await.ok().header("x-amz-version-id").to_owned();
    for (id, body) in [("null", "null"), (one.as_str(), "one"), (two.as_str(), "two")] {
        let copied = copy(http, &format!("/bucket/k?versionId={id}"), "/other/k").send().await.ok();
        assert_eq!(
            (copied.header("x-amz-copy-source-version-id"), has_header(&copied, "x-amz-version-id")),
            (id, false)
        );
        assert_eq!(&*http.get("/other/k").await.ok().body, body.as_bytes());
    }
    let newest = copy(http, "/bucket/k", "/other/k").send().await.ok();
    assert_eq!(newest.header("x-amz-copy-source-version-id"), two);
    set_versioning(http, "other", "Enabled").await;
    assert!(has_header(&copy(http, "/bucket/k", "/other/k").send().await.ok(), "x-amz-version-id"));
    let marker = http.delete("/bucket/k").await.ok().header("x-amz-version-id").to_owned();
    copy(http, "/bucket/k", "/other/k").send().await.assert_error(404, "NoSuchKey");
    let named = copy(http, &format!("/bucket/k?versionId={marker}"), "/other/k").send().await;
    named.assert_error(400, "InvalidRequest");
    copy(http, "/bucket/k?versionId=made-up", "/other/k").send().await.assert_error(400, "InvalidArgument");
    copy(http, "/other/k?versionId=null", "/bucket/k").send().await.ok();
    server.check_invariants();
}

#[tokio::test]
async fn copy_source_accepts_all_client_encodings() {
    let server = server().await;
    let http = &server.http;
    for (path, source) in [
        ("/bucket/plain", "bucket/plain"),
        ("/bucket/plain", "/bucket/plain"),
        ("/bucket/plain", "%2Fbucket%2Fplain"),
        ("/bucket/a%20b%2Bc", "/bucket/a%20b%2Bc"),
        ("/bucket/a%2Bb", "/bucket/a%2Bb"),
        ("/bucket/a%20b", "/bucket/a+b"),
        ("/bucket/%C3%A4/x", "/bucket/%C3%A4/x"),
        ("/bucket/what%3Fx%3D1", "/bucket/what%3Fx%3D1"),
        ("/bucket/100%25", "/bucket/100%25"),
        ("/bucket//lead", "/bucket//lead"),
        ("/bucket/./dot/../x", "/bucket/./dot/../x"),
    ] {
        http.put(path, path.to_owned()).await.ok();
        copy(http, source, "/other/copy").send().await.ok();
        assert_eq!(&*http.get("/other/copy").await.ok().body, path.as_bytes(), "{source}");
    }
    copy(http, "/missing/k", "/other/k").send().await.assert_error(404, "NoSuchBucket");
    copy(http, "/bucket/plain", "/missing/k").send().await.assert_error(404, "NoSuchBucket");
    copy(http, "/bucket/never", "/other/k").send().await.assert_error(404, "NoSuchKey");
    for malformed in ["bucket", "/", "/bucket/%zz%ff"] {
        let response = copy(http, malformed, "/other/k").send().await;
        assert!(response.status.is_client_error(), "{malformed}: {response:?}");
    }
    let point = "arn:aws:s3:us-east-1:123456789012:accesspoint/point/object/k";
    copy(http, point, "/other/k").send().await.assert_error(501, "NotImplemented");
    // A header added after signing is rejected.
    let put = http.request("PUT", "/other/copy").body("");
    let (request, _) = put.signed();
    let request = request.header("x-amz-copy-source", "/bucket/plain");
    let response = http.send(request.body(http_body_util::Full::default()).unwrap()).await;
    assert_eq!(response.status, 403, "{response:?}");
}

#[tokio::test]
async fn source_and_destination_conditions_are_independent() {
    let server = server().await;
    let http = &server.http;
    let tag = http.put("/bucket/source", "text").await.ok().header("etag").to_owned();
    let (past, future) = ("Sun, 06 Nov 1994 08:49:37 GMT", "Fri, 06 Nov 2093 08:49:37 GMT");
    for (conditions, copied) in [
        (&[("x-amz-copy-source-if-match", tag.as_str())][..], true),
        (&[("x-amz-copy-source-if-match", "\"other\"")], false),
        (&[("x-amz-copy-source-if-none-match", tag.as_str())], false),
        (&[("x-amz-copy-source-if-none-match", "\"other\"")], true),
        (&[("x-amz-copy-source-if-modified-since", past)], true),
        (&[("x-amz-copy-source-if-unmodified-since", past)], false),
        (&[("x-amz-copy-source-if-unmodified-since", future)], true),
        (&[("x-amz-copy-source-if-match", &tag), ("x-amz-copy-source-if-unmodified-since", past)], true),
        (&[("x-amz-copy-source-if-none-match", &tag), ("x-amz-copy-source-if-modified-since", past)], false),
    ] {
        let request = conditions
            .iter()
            .fold(copy(http, "/bucket/source", "/other/copy"), |request, (name, value)| request.header(name, value));
        let response = request.send().await;
        if copied {
            response.ok();
        } else {
            response.assert_error(412, "PreconditionFailed");
        }
    }
    let target = |name: &str, value: &str| copy(http, "/bucket/source", "/other/copy").header(name, value);
    target("if-none-match", "*").send().await.assert_error(412, "PreconditionFailed");
    target("if-match", "\"other\"").send().await.assert_error(412, "PreconditionFailed");
    target("if-match", &tag).send().await.ok();
    copy(http, "/bucket/source", "/other/new").header("if-none-match", "*").send().await.ok();
    copy(http, "/bucket/source", "/other/never").header("if-match", "*").send().await.assert_error(404, "NoSuchKey");
    server.check_invariants();
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_computes_checksum_of_new_algorithm() {
    let server = server().await;
    let http = &server.http;
    let body = seeded_bytes(1, (3 * MIB + 5) as usize);
    let put = http.request("PUT", "/bucket/source").header("x-amz-checksum-algorithm", "CRC32").body(body.clone());
    let crc32 = put.send().await.ok().header("x-amz-checksum-crc32").to_owned();
    let kept = copy(http, "/bucket/source", "/other/kept").send().await.ok();
    assert_eq!(kept.xml("ChecksumCRC32").as_deref(), Some(crc32.as_str()));
    let requested =
        copy(http, "/bucket/source", "/other/asked").header("x-amz-checksum-algorithm", "SHA256").send().await;
    let sha256 = requested.ok().xml("ChecksumSHA256").unwrap();
    let expected = base64::Engine::encode(
        &base64::engine::general_purpose::STANDARD,
        <sha2::Sha256 as sha2::Digest>::digest(&body),
    );
    assert_eq!(sha256, expected);
    let got = http.request("GET", "/other/asked").header("x-amz-checksum-mode", "ENABLED").send().await.ok();
    assert_eq!(
        (got.header("x-amz-checksum-sha256"), has_header(&got, "x-amz-checksum-crc32")),
        (expected.as_str(), false)
    );
    assert!(got.body == body);
    let unknown = copy(http, "/bucket/source", "/other/k").header("x-amz-checksum-algorithm", "CRC9");
    unknown.send().await.assert_error(400, "InvalidRequest");
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_is_atomic_under_concurrent_overwrites() {
    let server = server().await;
    let http = server.http.clone();
    http.put("/bucket/source", "0".repeat(1000)).await.ok();
    let writer = tokio::spawn({
        let http = http.clone();
        async move {
            for round in 0..60 {
                http.put("/bucket/source", char::from(b'0' + round % 10).to_string().repeat(1000)).await.ok();
            }
        }
    });
    let mut copied = 0;
    while !writer.is_finished() {
        let response = copy(&http, "/bucket/source", "/other/copy").send().await;
        if response.status == 503 {
            continue;
        }
        let tag = response.ok().xml("ETag").unwrap().replace("&quot;", "\"");
        let got = http.get("/other/copy").await.ok();
        assert_eq!(got.header("etag"), tag);
        assert!(got.body.len() == 1000 && got.body.iter().all(|byte| *byte == got.body[0]), "{got:?}");
        copied += 1;
    }
    writer.await.unwrap();
    assert!(copied > 0);
    server.check_invariants();
}

#[tokio::test]
async fn copy_to_other_storage_class_is_reencoded() {
    let server = server().await;
    let http = &server.http;
    server.add_class("MIRRORS", "1+2").await;
    for (name, length, mirrored) in [("small", 200_000, 1), ("large", 3 << 20, 2)] {
        let body = Bytes::from(vec![7; length]);
        let source =
            http.request("PUT", &format!("/bucket/{name}")).header("x-amz-meta-colour", "green").body(body.clone());
        let etag = source.send().await.ok().header("etag").to_owned();
        let copied = copy(http, &format!("/bucket/{name}"), &format!("/other/{name}"));
        let copied = copied.header("x-amz-storage-class", "MIRRORS").send().await.ok();
        assert_eq!(copied.xml("ETag").unwrap().replace("&quot;", "\""), etag);
        let got = http.get(&format!("/other/{name}")).await.ok();
        assert_eq!((&got.body, got.header("x-amz-meta-colour")), (&body, "green"));
        assert_eq!(got.header("x-amz-storage-class"), "MIRRORS");
        let attributes =
            http.request("GET", &format!("/other/{name}?attributes")).header("x-amz-object-attributes", "StorageClass");
        assert_eq!(attributes.send().await.ok().xml("StorageClass").as_deref(), Some("MIRRORS"));
        assert!(server.count_stripes("1+2") >= mirrored, "{name}");
    }
    server.check_invariants();
}

/// Sharing extents that have less parity would give the copy less redundancy than its bucket requires.
#[tokio::test(flavor = "multi_thread")]
async fn copy_gets_redundancy_of_destination_bucket() {
    let server = server().await;
    let http = &server.http;
    let thin = server.add_class("THIN", "5+1").await;
    let stripes = || (server.count_stripes("4+2"), server.count_stripes("5+1"));
    for (name, length) in [("small", 200_000), ("large", 3 << 20)] {
        let body = Bytes::from(vec![7; length]);
        let (in_bucket, in_other) = (format!("/bucket/{name}"), format!("/other/{name}"));
        server.set_bucket_profile("bucket", ProfileId::STANDARD).await;
        http.put(&format!("{in_bucket}/early"), body.clone()).await.ok();
        server.set_bucket_profile("bucket", thin).await;
        let (standard, before) = stripes();
        http.put(&in_bucket, body.clone()).await.ok();
        let (same, written) = stripes();
        assert!(same == standard && written > before, "{name}: the source tolerates one lost drive");

        copy(http, &in_bucket, &in_other).send().await.ok();
        let (safe, thin_ones) = stripes();
        assert!(safe > standard && thin_ones == written, "{name}: the copy tolerates two");
        let got = http.get(&in_other).await.ok();
        assert!(got.body == body && !has_header(&got, "x-amz-storage-class"));

        // If the extents already match the bucket's profile, nothing is written.
        copy(http, &in_bucket, &format!("{in_bucket}/copy")).send().await.ok();
        copy(http, &in_other, &format!("{in_other}/copy")).send().await.ok();
        assert_eq!(stripes(), (safe, thin_ones), "{name}");

        // Copying an object onto itself rewrites it if it was stored before the bucket got its profile. A second copy writes
        // nothing.
        let early = format!("{in_bucket}/early");
        let renewed = || copy(http, &early, &early).header("x-amz-metadata-directive", "REPLACE").send();
        renewed().await.ok();
        let (_, renewed_once) = stripes();
        assert!(renewed_once > thin_ones, "{name}");
        renewed().await.ok();
        assert_eq!(stripes().1, renewed_once, "{name}");
        assert!(http.get(&early).await.ok().body == body);
    }
    server.check_invariants();
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_does_not_share_data_that_is_due_for_a_weaker_profile() {
    let server = server().await;
    let http = &server.http;
    let thin = server.add_class("THIN", "5+1").await;
    http.put("/bucket/k", vec![7; 200_000]).await.ok();
    let is_rewritten = async |target: &str| {
        let before = server.count_stripes("4+2");
        copy(http, "/bucket/k", target).send().await.ok();
        server.count_stripes("4+2") > before
    };
    for (year, is_due) in [(2001, true), (2999, false)] {
        let rules = format!(
            "<LifecycleConfiguration><Rule><Filter/><Status>Enabled</Status><Transition><Date>{year}-01-01T00:00:00Z</Date>\
             <StorageClass>THIN</StorageClass></Transition></Rule></LifecycleConfiguration>"
        );
        http.put("/bucket?lifecycle=", rules).await.ok();
        assert_eq!(is_rewritten(&format!("/other/{year}")).await, is_due);
    }
    server.set_bucket_profile("bucket", thin).await;
    assert!(is_rewritten("/other/during-the-change").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn self_copy_does_not_undo_concurrent_overwrite() {
    let server = server().await;
    let http = server.http.clone();
    server.add_class("MIRRORS", "1+2").await;
    http.put("/bucket/k", "first").await.ok();
    let writer = tokio::spawn({
        let http = http.clone();
        async move {
            for round in 0..100 {
                let body = format!("round {round}");
                http.put("/bucket/k", body.clone()).await.ok();
                // A self-copy may move the data but must never change it.
                for _ in 0..3 {
                    assert_eq!(http.get("/bucket/k").await.ok().body, body);
                }
            }
        }
    });
    let mut copied = 0;
    while !writer.is_finished() {
        // Each PUT resets the class to STANDARD, so the next copy is a rewrite.
        let response = copy(&http, "/bucket/k", "/bucket/k").header("x-amz-storage-class", "MIRRORS").send().await;
        if response.status != 503 {
            response.ok();
            copied += 1;
        }
    }
    writer.await.unwrap();
    assert!(copied > 0);
    server.check_invariants();
}

#[tokio::test]
async fn object_annotations_are_empty() {
    let server = server().await;
    let http = &server.http;
    http.put("/bucket/k", "text").await.ok();
    for directive in ["COPY", "EXCLUDE"] {
        copy(http, "/bucket/k", "/other/k").header("x-amz-object-annotation-directive", directive).send().await.ok();
    }
    let listed = http.get("/other/k?annotation").await.ok();
    assert_eq!((listed.xml("AnnotationCount").as_deref(), listed.xml_all("Annotation").len()), (Some("0"), 0));
    http.get("/other/none?annotation").await.assert_error(404, "NoSuchKey");
}
