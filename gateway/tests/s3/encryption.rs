//! Server-side encryption: SSE-S3, SSE-KMS and SSE-C.

use std::ops::ControlFlow;

use cairn_core::units::{KIB, MIB};
use cairn_gateway::GatewayConfig;
use cairn_objects::MasterKeys;
use cairn_state_machine::{RowSource, Table};
use cairn_test_support::memory_drives::seeded_bytes;

use crate::support::Server;
use crate::support::client::{RequestBuilder, TestResponse};

pub type SseHeaders = &'static [(&'static str, &'static str)];

pub const PLAIN: SseHeaders = &[];
pub const SSE_S3: SseHeaders = &[("x-amz-server-side-encryption", "AES256")];
pub const SSE_KMS: SseHeaders =
    &[("x-amz-server-side-encryption", "aws:kms"), ("x-amz-server-side-encryption-aws-kms-key-id", "key-2")];
pub const SSE_C: SseHeaders = &[
    ("x-amz-server-side-encryption-customer-algorithm", "AES256"),
    ("x-amz-server-side-encryption-customer-key-md5", "DWygnHRtgiJ77HCm+1rvHw=="),
    ("x-amz-server-side-encryption-customer-key", "pO3upElrwuEXSoFwCfnZPdSsmt/xWeFa0N9KgDijwVs="),
];
pub const SSE_C_OTHER_KEY: SseHeaders = &[
    ("x-amz-server-side-encryption-customer-algorithm", "AES256"),
    ("x-amz-server-side-encryption-customer-key-md5", "arxBvwY2V4SiOne6yppVPQ=="),
    ("x-amz-server-side-encryption-customer-key", "6b+WOZ1T3cqZMxgThRcXAQBrS5mXKdDUphvpxptl9/4="),
];

const KEYS: &str = "key-1 AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=\n\
                    key-2 //////////////////////////////////////////8=\n";

/// Starts a server with two master keys and 1 MiB extents.
pub async fn server() -> Server {
    let master_keys = MasterKeys::parse(KEYS).unwrap();
    let bounds = GatewayConfig { memory_bytes_max: 64 * MIB, extent_bytes_max: MIB, ..GatewayConfig::default() };
    Server::with_config(6, GatewayConfig { master_keys, ..bounds }).await.with_bucket().await
}

pub fn with_sse(request: RequestBuilder<'_>, sse: SseHeaders) -> RequestBuilder<'_> {
    sse.iter().fold(request, |request, (name, value)| request.header(name, value))
}

/// The headers that a read must repeat: those of SSE-C, and no others.
pub fn read_headers(sse: SseHeaders) -> SseHeaders {
    if sse.len() == SSE_C.len() { sse } else { PLAIN }
}

/// Adds the [`read_headers`] of `sse`, renamed so that they apply to the source of a copy.
pub fn with_source_sse(request: RequestBuilder<'_>, sse: SseHeaders) -> RequestBuilder<'_> {
    read_headers(sse).iter().fold(request, |request, (name, value)| {
        request.header(&name.replace("x-amz-server-side", "x-amz-copy-source-server-side"), value)
    })
}

/// Asserts that a response reports the encryption method, and never the customer key.
#[track_caller]
pub fn assert_sse_headers(response: &TestResponse, sse: SseHeaders) {
    let reported = response.headers.keys().filter(|name| name.as_str().starts_with("x-amz-server-side-encryption"));
    assert_eq!(reported.count(), sse.len().min(2), "{response:?}");
    for (name, value) in &sse[..sse.len().min(2)] {
        assert_eq!(response.header(name), *value);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn encrypted_objects_and_ranges_round_trip() {
    let server = server().await;
    let http = &server.http;
    // The sizes give an empty object, an inline one, one with one stripe, one with a few extents, and one with a manifest.
    for size in [0, 100, 100 * KIB, 5 * MIB + 7, 12 * MIB + 1] {
        let body = seeded_bytes(size, size as usize);
        for sse in [SSE_S3, SSE_KMS, SSE_C] {
            let put = with_sse(http.request("PUT", "/bucket/k"), sse).body(body.clone()).send().await.ok();
            assert_sse_headers(&put, sse);
            let got = with_sse(http.request("GET", "/bucket/k"), read_headers(sse)).send().await.ok();
            assert_sse_headers(&got, sse);
            assert!(got.body == body, "{size} {sse:?}");
            assert_eq!(got.header("etag"), put.header("etag"));
            let head = with_sse(http.request("HEAD", "/bucket/k"), read_headers(sse)).send().await.ok();
            assert_sse_headers(&head, sse);
            for (from, to) in [(1, 17), (size / 2, size / 2 + 70_000), (size.saturating_sub(3), size)] {
                if from < to && to <= size {
                    let range = format!("bytes={from}-{}", to - 1);
                    let request = with_sse(http.request("GET", "/bucket/k"), read_headers(sse)).header("range", &range);
                    let part = request.send().await.ok();
                    assert!(part.body == body[from as usize..to as usize], "{size} {sse:?} {range}");
                }
            }
        }
    }
    server.check_invariants();
}

#[tokio::test]
async fn read_requires_matching_key() {
    let server = server().await;
    let http = &server.http;
    with_sse(http.request("PUT", "/bucket/theirs"), SSE_C).body("secret").send().await.ok();
    with_sse(http.request("PUT", "/bucket/ours"), SSE_S3).body("secret").send().await.ok();
    http.put("/bucket/plain", "open").await.ok();
    for (target, sse, status, code) in [
        ("/bucket/theirs", PLAIN, 400, "InvalidRequest"),
        ("/bucket/theirs", SSE_C_OTHER_KEY, 403, "AccessDenied"),
        ("/bucket/ours", SSE_C, 400, "InvalidRequest"),
        ("/bucket/plain", SSE_C, 400, "InvalidRequest"),
    ] {
        with_sse(http.request("GET", target), sse).send().await.assert_error(status, code);
        assert_eq!(with_sse(http.request("HEAD", target), sse).send().await.status, status);
        let attributes =
            http.request("GET", &format!("{target}?attributes=")).header("x-amz-object-attributes", "ETag");
        with_sse(attributes, sse).send().await.assert_error(status, code);
        let copy = http.request("PUT", "/bucket/copy").header("x-amz-copy-source", target);
        with_source_sse(copy, sse).send().await.assert_error(status, code);
    }
    with_sse(http.request("GET", "/bucket/ours"), SSE_S3).send().await.assert_error(400, "InvalidArgument");
    let unknown = with_sse(http.request("PUT", "/bucket/new"), &SSE_KMS[..1]);
    let unknown = unknown.header("x-amz-server-side-encryption-aws-kms-key-id", "key-3").body("x").send().await;
    unknown.assert_error(400, "KMS.NotFoundException");
    http.get("/bucket/new").await.assert_error(404, "NoSuchKey");
    http.get("/bucket/copy").await.assert_error(404, "NoSuchKey");
}

#[tokio::test]
async fn metadata_contains_neither_plaintext_nor_key() {
    let server = server().await;
    let text = "plaintext that must not be in the log";
    for (key, sse) in [("a", SSE_S3), ("b", SSE_KMS), ("c", SSE_C), ("d", PLAIN)] {
        with_sse(server.http.request("PUT", &format!("/bucket/{key}")), sse).body(text).send().await.ok();
    }
    // Count the rows that contain the plaintext, and those that contain the first bytes of the customer's key.
    let (mut texts, mut keys) = (0, 0);
    let has = |value: &[u8], wanted: &[u8]| memchr::memmem::find(value, wanted).is_some();
    let scanned = server.metadata.read_stale().scan(&[0], None, &mut |_, value| {
        texts += usize::from(has(value, text.as_bytes()));
        keys += usize::from(has(value, &[0xA4, 0xED, 0xEE, 0xA4, 0x49, 0x6B, 0xC2, 0xE1]));
        ControlFlow::Continue(())
    });
    scanned.unwrap();
    assert_eq!((texts, keys), (1, 0), "only the unencrypted object is stored as plaintext");
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_uses_requested_encryption() {
    let server = server().await;
    let http = &server.http;
    let body = seeded_bytes(1, 2 * MIB as usize + 5);
    for source in [PLAIN, SSE_S3, SSE_KMS, SSE_C] {
        with_sse(http.request("PUT", "/bucket/source"), source).body(body.clone()).send().await.ok();
        for target in [PLAIN, SSE_S3, SSE_KMS, SSE_C_OTHER_KEY] {
            let stripes = server.count_rows(Table::Stripe);
            let copy = http.request("PUT", "/bucket/copy").header("x-amz-copy-source", "/bucket/source");
            let copied = with_sse(with_source_sse(copy, source), target).send().await.ok();
            // Server-managed encryption is inherited unless the request specifies another mode.
            let inherited = target == PLAIN && source != PLAIN && source != SSE_C;
            let effective = if inherited { source } else { target };
            assert_sse_headers(&copied, effective);
            let got = with_sse(http.request("GET", "/bucket/copy"), read_headers(effective)).send().await.ok();
            assert_sse_headers(&got, effective);
            assert!(got.body == body, "{source:?} to {target:?}");
            let shares = (source == PLAIN) == (effective == PLAIN);
            assert_eq!(server.count_rows(Table::Stripe) == stripes, shares, "{source:?} to {target:?}");
            http.delete("/bucket/copy").await.ok();
        }
    }
    // A self-copy only rewraps the data key.
    with_sse(http.request("PUT", "/bucket/k"), SSE_C).body("text").send().await.ok();
    let copy = http.request("PUT", "/bucket/k").header("x-amz-copy-source", "/bucket/k");
    with_sse(with_source_sse(copy, SSE_C), SSE_C_OTHER_KEY).send().await.ok();
    with_sse(http.request("GET", "/bucket/k"), SSE_C).send().await.assert_error(403, "AccessDenied");
    assert_eq!(with_sse(http.request("GET", "/bucket/k"), SSE_C_OTHER_KEY).send().await.ok().body, "text");
    server.check_invariants();
}

fn configuration(method: &str, key: &str) -> String {
    let chosen = format!("<SSEAlgorithm>{method}</SSEAlgorithm>{key}");
    let rule = format!("<ApplyServerSideEncryptionByDefault>{chosen}</ApplyServerSideEncryptionByDefault>");
    format!("<ServerSideEncryptionConfiguration><Rule>{rule}</Rule></ServerSideEncryptionConfiguration>")
}

#[tokio::test]
async fn self_copy_removes_customer_key_or_applies_bucket_default() {
    let server = server().await;
    let http = &server.http;
    let copy = || http.request("PUT", "/bucket/k").header("x-amz-copy-source", "/bucket/k");
    let assert_stored = async |sse| {
        let got = http.get("/bucket/k").await.ok();
        assert_sse_headers(&got, sse);
        assert_eq!(got.body, "text");
    };
    with_sse(http.request("PUT", "/bucket/k"), SSE_C).body("text").send().await.ok();
    with_source_sse(copy(), SSE_C_OTHER_KEY).send().await.assert_error(403, "AccessDenied");
    with_source_sse(copy(), SSE_C).send().await.ok();
    assert_stored(PLAIN).await;
    copy().send().await.assert_error(400, "InvalidRequest");
    http.put("/bucket?encryption=", configuration("AES256", "")).await.ok();
    copy().send().await.ok();
    assert_stored(SSE_S3).await;
    server.check_invariants();
}

#[tokio::test]
async fn bucket_default_encryption_applies_without_headers() {
    let server = server().await;
    let http = &server.http;
    let none = "ServerSideEncryptionConfigurationNotFoundError";
    http.get("/bucket?encryption=").await.assert_error(404, none);
    http.put("/bucket/before", "text").await.ok();
    for (sent, sse) in [
        (configuration("AES256", ""), SSE_S3),
        (configuration("aws:kms", "<KMSMasterKeyID>key-2</KMSMasterKeyID>"), SSE_KMS),
    ] {
        http.put("/bucket?encryption=", sent).await.ok();
        assert_eq!(http.get("/bucket?encryption=").await.ok().xml("SSEAlgorithm").as_deref(), Some(sse[0].1));
        assert_sse_headers(&http.put("/bucket/k", "text").await.ok(), sse);
        assert_sse_headers(
            &http.request("PUT", "/bucket/copy").header("x-amz-copy-source", "/bucket/before").send().await.ok(),
            sse,
        );
        for target in ["/bucket/k", "/bucket/copy"] {
            let got = http.get(target).await.ok();
            assert_sse_headers(&got, sse);
            assert_eq!(got.body, "text");
        }
        // Request headers override the default.
        assert_sse_headers(&with_sse(http.request("PUT", "/bucket/theirs"), SSE_C).body("x").send().await.ok(), SSE_C);
    }
    assert_sse_headers(&http.get("/bucket/before").await.ok(), PLAIN);
    assert_eq!(http.delete("/bucket?encryption=").await.status, 204);
    http.get("/bucket?encryption=").await.assert_error(404, none);
    assert_sse_headers(&http.put("/bucket/k", "text").await.ok(), PLAIN);
    http.put("/bucket?encryption=", configuration("aws:kms:dsse", "")).await.assert_error(501, "NotImplemented");
    http.put("/missing?encryption=", configuration("AES256", "")).await.assert_error(404, "NoSuchBucket");
    let without = Server::start().await;
    without.http.put("/bucket", "").await.ok();
    without.http.put("/bucket?encryption=", configuration("AES256", "")).await.assert_error(501, "NotImplemented");
}
