//! POST Object: browser-based form uploads.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;

use crate::support::client::{HttpClient, TestResponse};
use crate::support::{ACCESS_KEY, SECRET_KEY, Server, signer_v2};

const BOUNDARY: &str = "----boundary of a form";

/// Builds a form with these fields, then the file, then `suffix`.
pub fn form(fields: &[(&str, &str)], name: &str, file: &[u8], suffix: &str) -> Vec<u8> {
    let mut body = Vec::new();
    for (field, value) in fields {
        let part = format!("--{BOUNDARY}\r\nContent-Disposition: form-data; name=\"{field}\"\r\n\r\n{value}\r\n");
        body.extend_from_slice(part.as_bytes());
    }
    let head = "Content-Disposition: form-data; name=\"file\"; filename=";
    body.extend_from_slice(format!("--{BOUNDARY}\r\n{head}\"{name}\"\r\n\r\n").as_bytes());
    body.extend_from_slice(file);
    body.extend_from_slice(format!("\r\n--{BOUNDARY}{suffix}").as_bytes());
    body
}

pub async fn post(http: &HttpClient, target: &str, body: impl Into<Bytes>) -> TestResponse {
    let kind = format!("multipart/form-data; boundary=\"{BOUNDARY}\"");
    http.request("POST", target).anonymous().header("content-type", &kind).body(body).send().await
}

pub fn policy(conditions: &str) -> String {
    BASE64.encode(format!("{{\"expiration\": \"2100-01-01T00:00:00Z\", \"conditions\": {conditions}}}"))
}

/// Appends the SigV2 authentication fields.
fn signed<'a>(fields: &[(&'a str, &'a str)], policy: &'a str, signature: &'a str) -> Vec<(&'a str, &'a str)> {
    [fields, &[("AWSAccessKeyId", ACCESS_KEY), ("Policy", policy), ("signature", signature)]].concat()
}

const CONDITIONS: &str = r#"[{"bucket": "bucket"}, ["starts-with", "$key", "user/"], ["starts-with", "$Content-Type", "text/"],
    ["starts-with", "$x-amz-meta-colour", ""], ["starts-with", "$tagging", ""], ["starts-with", "$success_action_status", ""],
    ["content-length-range", 0, 3000000]]"#;

/// Given a list of content types, a browser would render the object as the last one.
#[tokio::test]
async fn every_item_of_a_content_type_must_have_the_prefix() {
    let server = Server::start().await.with_bucket().await;
    let policy = policy(r#"[{"bucket": "bucket"}, {"key": "k"}, ["starts-with", "$Content-Type", "image/"]]"#);
    let signature = signer_v2::sign(SECRET_KEY, &policy);
    for (kind, status) in [
        ("image/png,text/html", 403),
        ("image/png;a=b, text/html", 403),
        ("image/png, image/gif", 204),
        ("image/avif;codecs=a,b", 204),
        ("image", 403),
    ] {
        let body = form(&signed(&[("key", "k"), ("Content-Type", kind)], &policy, &signature), "name", b"x", "--\r\n");
        assert_eq!(post(&server.http, "/bucket", body).await.status, status, "{kind}");
    }
}

#[tokio::test]
async fn signed_form_creates_object() {
    let server = Server::start().await.with_bucket().await;
    let http = &server.http;
    let policy = policy(CONDITIONS);
    let signature = signer_v2::sign(SECRET_KEY, &policy);
    let tagging = "<Tagging><TagSet><Tag><Key>a b</Key><Value>1&amp;2</Value></Tag></TagSet></Tagging>";
    let no_tags = "<Tagging><TagSet/></Tagging>";
    let fields = |tagging| {
        [
            ("key", "user/${filename}"),
            ("Content-Type", "text/plain"),
            ("x-amz-meta-colour", "green"),
            ("tagging", tagging),
            ("success_action_status", "201"),
        ]
    };
    let body = form(&signed(&fields(no_tags), &policy, &signature), "C:\\it is.txt", b"the file", "--\r\n");
    let created = post(http, "/bucket", body).await.ok();
    assert_eq!((created.status.as_u16(), created.xml("Key").as_deref()), (201, Some("user/it is.txt")));
    assert_eq!(created.xml("Bucket").as_deref(), Some("bucket"));
    let read = http.get("/bucket/user/it%20is.txt").await.ok();
    assert_eq!((&*read.body, read.header("content-type")), (&b"the file"[..], "text/plain"));
    assert_eq!(read.header("x-amz-meta-colour"), "green");
    assert_eq!(
        (Some(read.header("etag")), created.header("etag")),
        (created.xml("ETag").as_deref(), read.header("etag"))
    );
    let rejected = form(&signed(&fields(tagging), &policy, &signature), "tags", b"x", "--");
    post(http, "/bucket", rejected).await.assert_error(400, "InvalidTag");
    let tagging = tagging.replace("1&amp;2", "ä+1");
    let body = form(&signed(&fields(&tagging), &policy, &signature), "tags", b"x", "--");
    post(http, "/bucket/", body).await.ok();
    let tags = http.get("/bucket/user/tags?tagging=").await.ok();
    assert_eq!((tags.xml_all("Key"), tags.xml_all("Value")), (vec!["a b".to_owned()], vec!["ä+1".to_owned()]));
    server.check_invariants();
}

#[tokio::test]
async fn policy_applies_to_key_after_filename_substitution() {
    let server = Server::start().await.with_bucket().await;
    let http = &server.http;
    let send = async |conditions: &str, key: &str, name: &str| {
        let policy =
            policy(&format!(r#"[{{"bucket": "bucket"}}, {conditions}, ["starts-with", "$x-amz-meta-of", ""]]"#));
        let signature = signer_v2::sign(SECRET_KEY, &policy);
        let fields = [("key", key), ("x-amz-meta-of", "${filename}")];
        post(http, "/bucket", form(&signed(&fields, &policy, &signature), name, b"x", "--")).await
    };
    let begins = r#"["starts-with", "$key", "foo"]"#;
    assert_eq!(send(begins, "${filename}", "foo.txt").await.ok().status, 204);
    assert_eq!(http.get("/bucket/foo.txt").await.ok().header("x-amz-meta-of"), "foo.txt");
    send(begins, "${filename}", "bar.txt").await.assert_error(403, "AccessDenied");
    send(r#"["starts-with", "$key", "${filename}"]"#, "${filename}", "bar.txt").await.assert_error(403, "AccessDenied");
    send(r#"{"key": "foo"}"#, "${filename}", "").await.assert_error(400, "InvalidArgument");
    http.get("/bucket/bar.txt").await.assert_error(404, "NoSuchKey");
    server.check_invariants();
}

#[tokio::test]
async fn metadata_fields_are_literal_and_tagging_may_be_empty() {
    let server = Server::start().await.with_bucket().await;
    let http = &server.http;
    let policy = policy(CONDITIONS);
    let signature = signer_v2::sign(SECRET_KEY, &policy);
    let send = |colour: &str, tagging: &str| {
        let fields =
            [("key", "user/k"), ("Content-Type", "text/plain"), ("x-amz-meta-colour", colour), ("tagging", tagging)];
        post(http, "/bucket", form(&signed(&fields, &policy, &signature), "f", b"x", "--"))
    };
    for (colour, returned) in [("a\r\nb", "=?UTF-8?B?YQ0KYg==?="), ("=?UTF-8?Q?red?=", "=?UTF-8?Q?red?="), ("", "")] {
        send(colour, "<Tagging><TagSet/></Tagging>").await.ok();
        assert_eq!(http.get("/bucket/user/k").await.ok().header("x-amz-meta-colour"), returned);
    }
    for tagging in ["<Tagging/>", "<Other></Other>"] {
        send("red", tagging).await.ok();
    }
    for tagging in ["text", "<Tagging><Tag><Key>a</Key><Value>1</Value></Tag></Tagging>"] {
        send("red", tagging).await.assert_error(400, "MalformedXML");
    }
}

#[tokio::test]
async fn form_encryption_without_key_is_rejected() {
    let server = Server::start().await.with_bucket().await;
    let http = &server.http;
    // SSE-S3 without master keys, and SSE-C without the key.
    for (name, status, code) in [
        ("x-amz-server-side-encryption", 501, "NotImplemented"),
        ("x-amz-server-side-encryption-customer-algorithm", 400, "InvalidArgument"),
    ] {
        let conditions = format!(r#"[{{"bucket": "bucket"}}, {{"key": "k"}}, ["starts-with", "${name}", ""]]"#);
        let policy = policy(&conditions);
        let signature = signer_v2::sign(SECRET_KEY, &policy);
        let body = form(&signed(&[("key", "k"), (name, "AES256")], &policy, &signature), "f", b"x", "--");
        post(http, "/bucket", body).await.assert_error(status, code);
    }
    http.get("/bucket/k").await.assert_error(404, "NoSuchKey");
    server.check_invariants();
}

#[tokio::test]
async fn files_of_every_length_round_trip() {
    let server = Server::start().await.with_bucket().await;
    let http = &server.http;
    let policy = policy(r#"[{"bucket": "bucket"}, ["starts-with", "$key", ""]]"#);
    let signature = signer_v2::sign(SECRET_KEY, &policy);
    let suffix = [
        "--\r\n".to_owned(),
        format!("\r\nContent-Disposition: form-data; name=\"submit\"\r\n\r\nsend\r\n--{BOUNDARY}--\r\n"),
        format!("\r\nContent-Disposition: form-data; name=\"x\"\r\n\r\n{}\r\n--{BOUNDARY}--", "x".repeat(2 << 20)),
    ];
    for length in [0, 1, 70_000, (1 << 20) - 1, 1 << 20, (1 << 20) + 1, 5 << 20] {
        let file: Vec<u8> = (0..length).map(|at: usize| (at * 31 % 251) as u8).collect();
        for suffix in &suffix {
            let body = form(&signed(&[("key", "k")], &policy, &signature), "f", &file, suffix);
            assert_eq!(post(http, "/bucket", body).await.ok().status, 204, "{length}");
            assert!(http.get("/bucket/k").await.ok().body == file, "{length} bytes with a suffix of {}", suffix.len());
        }
    }
    server.check_invariants();
}

#[tokio::test]
async fn form_fields_accept_non_ascii() {
    let server = Server::start().await.with_bucket().await;
    let http = &server.http;
    let policy = policy(
        r#"[{"bucket": "bucket"}, {"key": "k"}, ["starts-with", "$Content-Disposition", ""],
            ["starts-with", "$x-amz-meta-name", ""]]"#,
    );
    let signature = signer_v2::sign(SECRET_KEY, &policy);
    let disposition = "attachment; filename=\"é—.pdf\"";
    let fields = [("key", "k"), ("Content-Disposition", disposition), ("x-amz-meta-name", "é")];
    post(http, "/bucket", form(&signed(&fields, &policy, &signature), "f", b"x", "--")).await.ok();
    let read = http.get("/bucket/k").await.ok();
    assert_eq!(read.headers["content-disposition"].as_bytes(), disposition.as_bytes());
    assert_eq!(read.header("x-amz-meta-name"), "=?UTF-8?B?w6k=?=");
}

#[tokio::test]
async fn form_accepts_sigv4() {
    let server = Server::start().await.with_bucket().await;
    let http = &server.http;
    let credential = http.signer.credential();
    let (timestamp, algorithm) = (http.signer.timestamp(), "AWS4-HMAC-SHA256");
    let policy = policy(&format!(
        r#"[{{"bucket": "bucket"}}, {{"key": "k"}}, {{"x-amz-credential": "{credential}"}}, {{"x-amz-date": "{timestamp}"}},
            {{"x-amz-algorithm": "{algorithm}"}}]"#
    ));
    let signature = http.signer.sign(&policy);
    let fields = |signature| {
        [
            ("key", "k"),
            ("x-amz-credential", credential.as_str()),
            ("x-amz-date", &timestamp),
            ("x-amz-algorithm", algorithm),
            ("policy", &policy),
            ("x-amz-signature", signature),
        ]
    };
    post(http, "/bucket", form(&fields(&signature), "f", b"x", "--")).await.ok();
    assert_eq!(&*http.get("/bucket/k").await.ok().body, b"x");
    let wrong = "0".repeat(64);
    post(http, "/bucket", form(&fields(&wrong), "f", b"y", "--")).await.assert_error(403, "SignatureDoesNotMatch");
}

#[tokio::test]
async fn unauthorized_or_malformed_form_creates_nothing() {
    let server = Server::start().await.with_bucket().await;
    let http = &server.http;
    http.put("/other", "").await.ok();
    let policy = policy(CONDITIONS);
    let signature = signer_v2::sign(SECRET_KEY, &policy);
    let wrong = signer_v2::sign("another secret", &policy);
    let valid = [
        ("key", "user/k"),
        ("Content-Type", "text/plain"),
        ("x-amz-meta-colour", ""),
        ("tagging", "<Tagging><TagSet/></Tagging>"),
        ("success_action_status", "200"),
    ];
    let with = |fields: &[(&str, &str)], signature: &str| form(&signed(fields, &policy, signature), "f", b"x", "--");
    let changed = |name: &str, value: &'static str| {
        let fields = valid.map(|field| if field.0 == name { (field.0, value) } else { field });
        with(&fields, &signature)
    };
    post(http, "/bucket", form(&valid, "f", b"x", "--")).await.assert_error(403, "AccessDenied");
    post(http, "/bucket", with(&valid, &wrong)).await.assert_error(403, "SignatureDoesNotMatch");
    post(http, "/other", with(&valid, &signature)).await.assert_error(403, "AccessDenied");
    post(http, "/bucket", changed("key", "elsewhere/k")).await.assert_error(403, "AccessDenied");
    post(http, "/bucket", changed("Content-Type", "image/png")).await.assert_error(403, "AccessDenied");
    post(http, "/bucket", with(&valid[1..], &signature)).await.assert_error(400, "InvalidArgument");
    let misspelled = changed("tagging", "<Tagging><TagSet><tag/></TagSet></Tagging>");
    post(http, "/bucket", misspelled).await.assert_error(400, "MalformedXML");
    let conditional = form(&[("key", "user/k"), ("If-None-Match", "*")], "f", b"x", "--");
    post(http, "/bucket", conditional).await.assert_error(501, "NotImplemented");
    let more = [&valid[..], &[("acl", "private")]].concat();
    post(http, "/bucket", with(&more, &signature)).await.assert_error(403, "AccessDenied");
    let long = form(&signed(&valid, &policy, &signature), "f", &vec![7; 3_000_001], "--");
    post(http, "/bucket", long).await.assert_error(400, "EntityTooLarge");
    let truncated = with(&valid, &signature);
    post(http, "/bucket", truncated[..truncated.len() - 4].to_vec()).await.assert_error(400, "IncompleteBody");
    post(http, "/bucket", "no form").await.assert_error(400, "MalformedPOSTRequest");
    post(http, "/bucket/k", with(&valid, &signature)).await.assert_error(405, "MethodNotAllowed");
    post(http, "/bucket?uploads=", with(&valid, &signature)).await.assert_error(501, "NotImplemented");
    let oversized = form(&[("key", &"k".repeat(40_000))], "f", b"x", "--");
    post(http, "/bucket", oversized).await.assert_error(400, "MaxPostPreDataLengthExceededError");
    let listed = http.get("/bucket").await.ok();
    assert!(listed.xml_all("Key").is_empty(), "{listed:?}");
    post(http, "/bucket", with(&valid, &signature)).await.ok();
    server.check_invariants();
}
