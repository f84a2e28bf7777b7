//! Server-side encryption over HTTP: who has the key reads what was written, and nobody else.

use std::ops::ControlFlow;

use cairn_core::units::{KIB, MIB};
use cairn_erasure::testing::bytes_of;
use cairn_gateway::GatewayConfig;
use cairn_objects::MasterKeys;
use cairn_state_machine::{RowSource, Table};

use crate::support::Server;
use crate::support::client::{Answer, Ask};

/// What a request says of encryption.
pub type Said = &'static [(&'static str, &'static str)];

pub const PLAIN: Said = &[];
pub const BY_SERVER: Said = &[("x-amz-server-side-encryption", "AES256")];
pub const BY_NAME: Said =
    &[("x-amz-server-side-encryption", "aws:kms"), ("x-amz-server-side-encryption-aws-kms-key-id", "key-2")];
pub const BY_CUSTOMER: Said = &[
    ("x-amz-server-side-encryption-customer-algorithm", "AES256"),
    ("x-amz-server-side-encryption-customer-key-md5", "DWygnHRtgiJ77HCm+1rvHw=="),
    ("x-amz-server-side-encryption-customer-key", "pO3upElrwuEXSoFwCfnZPdSsmt/xWeFa0N9KgDijwVs="),
];
pub const BY_OTHER: Said = &[
    ("x-amz-server-side-encryption-customer-algorithm", "AES256"),
    ("x-amz-server-side-encryption-customer-key-md5", "arxBvwY2V4SiOne6yppVPQ=="),
    ("x-amz-server-side-encryption-customer-key", "6b+WOZ1T3cqZMxgThRcXAQBrS5mXKdDUphvpxptl9/4="),
];

const KEYS: &str = "key-1 AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=\n\
                    key-2 //////////////////////////////////////////8=\n";

/// A server with two master keys, and extents of a MiB.
pub async fn server() -> Server {
    let master_keys = MasterKeys::parse(KEYS).unwrap();
    let bounds = GatewayConfig { memory_bytes_max: 64 * MIB, extent_bytes_max: MIB, ..GatewayConfig::default() };
    let server = Server::with(6, GatewayConfig { master_keys, ..bounds }).await;
    server.http.put("/bucket", "").await.ok();
    server
}

pub fn with(ask: Ask<'_>, said: Said) -> Ask<'_> {
    said.iter().fold(ask, |ask, (name, value)| ask.header(name, value))
}

/// What whoever reads something says again.
pub fn of_reader(said: Said) -> Said {
    if said.len() == BY_CUSTOMER.len() { said } else { PLAIN }
}

/// The same of the source of a copy.
pub fn with_source(ask: Ask<'_>, said: Said) -> Ask<'_> {
    of_reader(said).iter().fold(ask, |ask, (name, value)| {
        ask.header(&name.replace("x-amz-server-side", "x-amz-copy-source-server-side"), value)
    })
}

/// Asserts that an answer says how something is encrypted, and never with which key of a customer's.
#[track_caller]
pub fn shown(answer: &Answer, said: Said) {
    let shown = answer.headers.keys().filter(|name| name.as_str().starts_with("x-amz-server-side-encryption"));
    assert_eq!(shown.count(), said.len().min(2), "{answer:?}");
    for (name, value) in &said[..said.len().min(2)] {
        assert_eq!(answer.header(name), *value);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_of_every_size_and_any_range_of_them_come_back() {
    let server = server().await;
    let http = &server.http;
    // Nothing, in the log, in a stripe of its own, a few extents, a manifest.
    for size in [0, 100, 100 * KIB, 5 * MIB + 7, 12 * MIB + 1] {
        let body = bytes_of(size, size as usize);
        for said in [BY_SERVER, BY_NAME, BY_CUSTOMER] {
            let put = with(http.ask("PUT", "/bucket/k"), said).body(body.clone()).send().await.ok();
            shown(&put, said);
            let got = with(http.ask("GET", "/bucket/k"), of_reader(said)).send().await.ok();
            shown(&got, said);
            assert!(got.body == body, "{size} {said:?}");
            assert_eq!(got.header("etag"), put.header("etag"));
            let head = with(http.ask("HEAD", "/bucket/k"), of_reader(said)).send().await.ok();
            shown(&head, said);
            for (from, to) in [(1, 17), (size / 2, size / 2 + 70_000), (size.saturating_sub(3), size)] {
                if from < to && to <= size {
                    let range = format!("bytes={from}-{}", to - 1);
                    let ask = with(http.ask("GET", "/bucket/k"), of_reader(said)).header("range", &range);
                    let part = ask.send().await.ok();
                    assert!(part.body == body[from as usize..to as usize], "{size} {said:?} {range}");
                }
            }
        }
    }
    server.check();
}

#[tokio::test]
async fn nothing_is_read_without_its_key() {
    let server = server().await;
    let http = &server.http;
    with(http.ask("PUT", "/bucket/theirs"), BY_CUSTOMER).body("secret").send().await.ok();
    with(http.ask("PUT", "/bucket/ours"), BY_SERVER).body("secret").send().await.ok();
    http.put("/bucket/plain", "open").await.ok();
    for (target, said) in [
        ("/bucket/theirs", PLAIN),
        ("/bucket/theirs", BY_OTHER),
        ("/bucket/ours", BY_CUSTOMER),
        ("/bucket/plain", BY_CUSTOMER),
    ] {
        with(http.ask("GET", target), said).send().await.refused(400, "InvalidRequest");
        assert_eq!(with(http.ask("HEAD", target), said).send().await.status, 400);
        let attributes = http.ask("GET", &format!("{target}?attributes=")).header("x-amz-object-attributes", "ETag");
        with(attributes, said).send().await.refused(400, "InvalidRequest");
        let copy = http.ask("PUT", "/bucket/copy").header("x-amz-copy-source", target);
        with_source(copy, said).send().await.refused(400, "InvalidRequest");
    }
    with(http.ask("GET", "/bucket/ours"), BY_SERVER).send().await.refused(400, "InvalidArgument");
    let unknown = with(http.ask("PUT", "/bucket/new"), &BY_NAME[..1]);
    let unknown = unknown.header("x-amz-server-side-encryption-aws-kms-key-id", "key-3").body("x").send().await;
    unknown.refused(400, "KMS.NotFoundException");
    http.get("/bucket/new").await.refused(404, "NoSuchKey");
    http.get("/bucket/copy").await.refused(404, "NoSuchKey");
}

#[tokio::test]
async fn the_rows_have_neither_the_bytes_nor_the_key() {
    let server = server().await;
    let text = "what nobody finds in the log";
    for (key, said) in [("a", BY_SERVER), ("b", BY_NAME), ("c", BY_CUSTOMER), ("d", PLAIN)] {
        with(server.http.ask("PUT", &format!("/bucket/{key}")), said).body(text).send().await.ok();
    }
    // The first bytes of the customer's key.
    let (mut texts, mut keys) = (0, 0);
    let has = |value: &[u8], wanted: &[u8]| value.windows(wanted.len()).any(|window| window == wanted);
    let scanned = server.metadata.read_stale().scan(&[0], None, &mut |_, value| {
        texts += usize::from(has(value, text.as_bytes()));
        keys += usize::from(has(value, &[0xA4, 0xED, 0xEE, 0xA4, 0x49, 0x6B, 0xC2, 0xE1]));
        ControlFlow::Continue(())
    });
    scanned.unwrap();
    assert_eq!((texts, keys), (1, 0), "only what was put in plain lies in plain");
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_are_encrypted_as_they_ask() {
    let server = server().await;
    let http = &server.http;
    let body = bytes_of(1, 2 * MIB as usize + 5);
    for source in [PLAIN, BY_SERVER, BY_NAME, BY_CUSTOMER] {
        with(http.ask("PUT", "/bucket/source"), source).body(body.clone()).send().await.ok();
        for target in [PLAIN, BY_SERVER, BY_NAME, BY_OTHER] {
            let stripes = server.count(Table::Stripe);
            let copy = http.ask("PUT", "/bucket/copy").header("x-amz-copy-source", "/bucket/source");
            let copied = with(with_source(copy, source), target).send().await.ok();
            // What the server encrypts stays encrypted, unless another way is asked for.
            let kept = target == PLAIN && source != PLAIN && source != BY_CUSTOMER;
            let is = if kept { source } else { target };
            shown(&copied, is);
            let got = with(http.ask("GET", "/bucket/copy"), of_reader(is)).send().await.ok();
            shown(&got, is);
            assert!(got.body == body, "{source:?} to {target:?}");
            let shares = (source == PLAIN) == (is == PLAIN);
            assert_eq!(server.count(Table::Stripe) == stripes, shares, "{source:?} to {target:?}");
            http.delete("/bucket/copy").await.ok();
        }
    }
    // Onto itself, only the seal changes.
    with(http.ask("PUT", "/bucket/k"), BY_CUSTOMER).body("text").send().await.ok();
    let copy = http.ask("PUT", "/bucket/k").header("x-amz-copy-source", "/bucket/k");
    with(with_source(copy, BY_CUSTOMER), BY_OTHER).send().await.ok();
    with(http.ask("GET", "/bucket/k"), BY_CUSTOMER).send().await.refused(400, "InvalidRequest");
    assert_eq!(with(http.ask("GET", "/bucket/k"), BY_OTHER).send().await.ok().body, "text");
    server.check();
}

fn configuration(method: &str, key: &str) -> String {
    let chosen = format!("<SSEAlgorithm>{method}</SSEAlgorithm>{key}");
    let rule = format!("<ApplyServerSideEncryptionByDefault>{chosen}</ApplyServerSideEncryptionByDefault>");
    format!("<ServerSideEncryptionConfiguration><Rule>{rule}</Rule></ServerSideEncryptionConfiguration>")
}

#[tokio::test]
async fn a_bucket_says_it_for_whoever_says_nothing() {
    let server = server().await;
    let http = &server.http;
    let none = "ServerSideEncryptionConfigurationNotFoundError";
    http.get("/bucket?encryption=").await.refused(404, none);
    http.put("/bucket/before", "text").await.ok();
    for (sent, said) in [
        (configuration("AES256", ""), BY_SERVER),
        (configuration("aws:kms", "<KMSMasterKeyID>key-2</KMSMasterKeyID>"), BY_NAME),
    ] {
        http.put("/bucket?encryption=", sent).await.ok();
        assert_eq!(http.get("/bucket?encryption=").await.ok().xml("SSEAlgorithm").as_deref(), Some(said[0].1));
        shown(&http.put("/bucket/k", "text").await.ok(), said);
        shown(&http.ask("PUT", "/bucket/copy").header("x-amz-copy-source", "/bucket/before").send().await.ok(), said);
        for target in ["/bucket/k", "/bucket/copy"] {
            let got = http.get(target).await.ok();
            shown(&got, said);
            assert_eq!(got.body, "text");
        }
        // Whoever says another way is heard.
        shown(&with(http.ask("PUT", "/bucket/theirs"), BY_CUSTOMER).body("x").send().await.ok(), BY_CUSTOMER);
    }
    shown(&http.get("/bucket/before").await.ok(), PLAIN);
    assert_eq!(http.delete("/bucket?encryption=").await.status, 204);
    http.get("/bucket?encryption=").await.refused(404, none);
    shown(&http.put("/bucket/k", "text").await.ok(), PLAIN);
    http.put("/bucket?encryption=", configuration("aws:kms:dsse", "")).await.refused(501, "NotImplemented");
    http.put("/nobody?encryption=", configuration("AES256", "")).await.refused(404, "NoSuchBucket");
    let without = Server::start().await;
    without.http.put("/bucket", "").await.ok();
    without.http.put("/bucket?encryption=", configuration("AES256", "")).await.refused(501, "NotImplemented");
}
