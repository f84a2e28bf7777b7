//! Query parameters that presigners and web pages add: which are ignored, which stand for headers, and which are refused.

use std::time::UNIX_EPOCH;

use http::HeaderMap;
use serde_json::json;

use crate::support::client::{HttpClient, RequestBuilder};
use crate::support::signer::hash;
use crate::support::{ACCESS_KEY, SECRET_KEY, Server, signer_v2};

/// A request for a presigned URL. `extra` is signed too, and begins with `&`.
pub fn presigned<'a>(http: &'a HttpClient, method: &'a str, path: &str, extra: &str) -> RequestBuilder<'a> {
    let query = http.signer.presigned_with(method, &http.host, path, 3600, extra);
    http.request(method, &format!("{path}?{query}")).anonymous()
}

pub fn presigned_v2(http: &HttpClient, method: &str, path: &str) -> String {
    let expires = std::time::SystemTime::from(http.signer.time).duration_since(UNIX_EPOCH).unwrap().as_secs() + 3600;
    let (key, secret) = (&http.signer.access_key, &http.signer.secret_key);
    format!("{path}?{}", signer_v2::query(key, secret, expires, &format!("{method}\n\n\n{expires}\n{path}")))
}

async fn server_with_public_object() -> Server {
    let server = Server::start().await.with_bucket().await;
    let put = server.http.request("PUT", "/bucket/k").header("x-amz-acl", "public-read");
    put.body("content").send().await.ok();
    server
}

fn stable(mut headers: HeaderMap) -> HeaderMap {
    ["date", "x-amz-id-2", "x-amz-request-id"].into_iter().for_each(|name| drop(headers.remove(name)));
    headers
}

#[tokio::test]
async fn read_of_an_object_ignores_unknown_parameters() {
    let server = server_with_public_object().await;
    let http = &server.http;
    for method in ["GET", "HEAD"] {
        let plain = http.request(method, "/bucket/k").send().await.ok();
        for query in [
            "v=4.7.0",
            "_=1&_=2",
            "download=",
            "fbclid=a&utm_source=b",
            "id=7&prefix=a",
            "x-user=ann",
            "x-amz-made-up=1",
            "X-Amz-Acl=private",
            "response-made-up=1",
            "Content-Type=text%2Fhtml",
            "If-Match=other&Range=bytes%3D0-1",
        ] {
            let target = format!("/bucket/k?{query}");
            for request in [
                http.request(method, &target).anonymous(),
                http.request(method, &target),
                presigned(http, method, "/bucket/k", &format!("&{query}")),
            ] {
                let response = request.send().await;
                assert_eq!(response.status, 200, "{method} ?{query}: {response:?}");
                assert_eq!(
                    (stable(response.headers), response.body),
                    (stable(plain.headers.clone()), plain.body.clone())
                );
            }
        }
    }
}

#[tokio::test]
async fn read_of_an_object_refuses_a_subresource_that_it_does_not_have() {
    let server = server_with_public_object().await;
    for name in ["restore", "policy", "versions", "uploads"] {
        let refused = server.http.get(&format!("/bucket/k?v=2&{name}=")).await;
        refused.assert_error(501, "NotImplemented");
        assert!(refused.xml("Message").unwrap().contains(name), "{refused:?}");
    }
    let overridden = server.http.request("GET", "/bucket/k?v=2&response-content-type=text%2Fhtml").anonymous();
    overridden.send().await.assert_error(400, "InvalidRequest");
}

#[tokio::test]
async fn ignored_parameter_is_covered_by_sigv4_but_not_by_sigv2() {
    let server = Server::start().await.with_bucket().await;
    let http = &server.http;
    http.put("/bucket/k", "content").await.ok();
    let anonymous = |method, target: String| http.request(method, &target).anonymous().send();
    let query = http.signer.presigned_with("GET", &http.host, "/bucket/k", 3600, "&v=1");
    anonymous("GET", format!("/bucket/k?{query}")).await.ok();
    for changed in [format!("{query}&w=1"), query.replace("&v=1", "&v=2"), query.replace("&v=1", "")] {
        anonymous("GET", format!("/bucket/k?{changed}")).await.assert_error(403, "SignatureDoesNotMatch");
    }
    let url = presigned_v2(http, "GET", "/bucket/k");
    assert_eq!(anonymous("GET", format!("{url}&v=1&v=2")).await.ok().body, "content");
    anonymous("GET", format!("{url}&attributes")).await.assert_error(403, "AccessDenied");
    let url = presigned_v2(http, "DELETE", "/bucket/k");
    anonymous("DELETE", format!("{url}&madeUp")).await.assert_error(403, "AccessDenied");
}

#[tokio::test]
async fn ignored_parameter_satisfies_no_condition() {
    let server = Server::start().await.with_bucket().await;
    let http = &server.http;
    http.put("/bucket/k", "content").await.ok();
    for (key, query) in [("s3:prefix", "prefix=private"), ("s3:x-amz-acl", "x-amz-acl=private")] {
        let statement = json!({"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject",
            "Resource": "arn:aws:s3:::bucket/*", "Condition": {"StringEquals": {key: "private"}}});
        http.put("/bucket?policy=", json!({"Statement": statement}).to_string()).await.ok();
        let read = http.request("GET", &format!("/bucket/k?{query}")).anonymous();
        read.send().await.assert_error(403, "AccessDenied");
    }
}

#[tokio::test]
async fn checksum_in_the_query_is_verified_unless_it_is_that_of_an_empty_body() {
    let server = Server::start().await.with_bucket().await;
    let http = &server.http;
    let put = async |extra: &str| presigned(http, "PUT", "/bucket/k", extra).body("123456789").send().await;
    let placeholder = "&x-amz-checksum-crc32=AAAAAA%3D%3D&x-amz-sdk-checksum-algorithm=CRC32";
    for extra in [
        placeholder,
        "&x-amz-checksum-sha256=47DEQpj8HBSa%2B%2FTImW%2B5JCeuQeRkm5NMpJWZG3hSuFU%3D",
        "&x-amz-sdk-checksum-algorithm=CRC32",
        "&Content-MD5=1B2M2Y8AsgTpgAmY7PhCfg%3D%3D",
        "&Content-MD5=JfnnlDI7RTiF9RgfG2JNCw%3D%3D",
        &format!("&X-Amz-Content-Sha256={}", hash(b"")),
        &format!("&X-Amz-Content-Sha256={}", hash(b"123456789")),
    ] {
        put(extra).await.ok();
        assert_eq!(http.get("/bucket/k").await.ok().body, "123456789");
        http.delete("/bucket/k").await.ok();
    }
    put("&x-amz-checksum-crc32=AAAAAQ%3D%3D").await.assert_error(400, "BadDigest");
    put("&Content-MD5=AAAAAAAAAAAAAAAAAAAAAA%3D%3D").await.assert_error(400, "BadDigest");
    put(&format!("&X-Amz-Content-Sha256={}", hash(b"else"))).await.assert_error(400, "XAmzContentSHA256Mismatch");
    http.get("/bucket/k").await.assert_error(404, "NoSuchKey");
    assert_eq!(put("&x-amz-checksum-crc32=y%2FQ5Jg%3D%3D").await.ok().header("x-amz-checksum-crc32"), "y/Q5Jg==");

    let create = http.request("POST", "/bucket/parts?uploads=").header("x-amz-checksum-algorithm", "SHA256");
    let upload = create.send().await.ok().xml("UploadId").unwrap();
    let part = presigned(http, "PUT", "/bucket/parts", &format!("&partNumber=1&uploadId={upload}{placeholder}"));
    assert!(part.body("a part").send().await.ok().headers.contains_key("x-amz-checksum-sha256"));
}

#[tokio::test]
async fn condition_in_the_query_is_evaluated() {
    let server = Server::start().await.with_bucket().await;
    let http = &server.http;
    let send = async |method, extra: &str, body| presigned(http, method, "/bucket/k", extra).body(body).send().await;
    let etag = send("PUT", "&If-None-Match=%2A", "first").await.ok().header("etag").replace('"', "%22");
    send("PUT", "&If-None-Match=%2A", "second").await.assert_error(412, "PreconditionFailed");
    send("PUT", "&if-match=other", "second").await.assert_error(412, "PreconditionFailed");
    send("DELETE", "&If-Match=other", "").await.assert_error(412, "PreconditionFailed");
    let contradicted = presigned(http, "PUT", "/bucket/k", "&If-Match=other").header("if-match", "*");
    contradicted.send().await.assert_error(400, "InvalidArgument");
    assert_eq!(http.get("/bucket/k").await.ok().body, "first");
    send("PUT", &format!("&If-Match={etag}"), "second").await.ok();
    assert_eq!(http.get("/bucket/k").await.ok().body, "second");
}

#[tokio::test]
async fn write_accepts_what_presigners_add() {
    let server = Server::start().await.with_bucket().await;
    let http = &server.http;
    let extra = "&Cache-Control=no-cache&Content-Type=image%2Fpng&response-content-type=a%2Fb&x-user=ann";
    presigned(http, "PUT", "/bucket/k", extra).header("content-type", "text/html").body("x").send().await.ok();
    let stored = http.get("/bucket/k").await.ok();
    assert_eq!((stored.header("content-type"), stored.header("cache-control")), ("image/png", "no-cache"));
    presigned(http, "DELETE", "/bucket/k", "&X-Amz-Acl=public-read").send().await.ok();
}

#[tokio::test]
async fn unsigned_header_may_only_repeat_a_parameter() {
    let server = Server::start().await.with_bucket().await;
    let put = |name, value| presigned(&server.http, "PUT", "/bucket/k", "&x-amz-meta-a=1").header(name, value).send();
    for name in ["x-amz-meta-a", "x-amz-acl"] {
        let refused = put(name, "public-read").await;
        refused.assert_error(403, "AccessDenied");
        assert!(refused.xml("Message").unwrap().contains(name), "{refused:?}");
    }
    put("x-amz-meta-a", "1").await.ok();
    assert_eq!(server.http.get("/bucket/k").await.ok().header("x-amz-meta-a"), "1");
}

/// Version 2 of the AWS SDK for JavaScript presigns like this by default.
#[tokio::test]
async fn sigv2_accepts_a_parameter_for_a_header_that_it_does_not_sign() {
    let server = Server::start().await.with_bucket().await;
    let (http, url) = (&server.http, presigned_v2(&server.http, "PUT", "/bucket/k"));
    let put = async |extra| http.request("PUT", &format!("{url}&{extra}")).anonymous().send().await;
    put("X-Amz-Acl=public-read").await.assert_error(403, "AccessDenied");
    put("Cache-Control=no-cache").await.ok();
    assert_eq!(http.get("/bucket/k").await.ok().header("cache-control"), "no-cache");
}

#[tokio::test]
async fn parameter_that_describes_the_body_is_never_dropped() {
    let server = Server::start().await.with_bucket().await;
    let http = &server.http;
    let chunks = presigned(http, "PUT", "/bucket/k", "&content-encoding=aws-chunked&x-amz-decoded-content-length=1");
    chunks.body("1\r\nx\r\n0\r\n\r\n").send().await.assert_error(400, "InvalidRequest");
    let other_hash = hash(b"other");
    let commit = presigned(http, "POST", "/bucket", &format!("&cairn-commit=&X-Amz-Content-Sha256={other_hash}"));
    let members = json!({"members": [{"op": "put", "key": "k", "text": "x"}]});
    commit.body(members.to_string()).send().await.assert_error(501, "NotImplemented");
    let (expires, empty_md5) = (1u64 << 33, "1B2M2Y8AsgTpgAmY7PhCfg");
    for (signed, parameter, code) in [
        (format!("{empty_md5}==\n\n{expires}"), format!("content-md5={empty_md5}%3D%3D"), "BadDigest"),
        (
            format!("\n\n{expires}\nx-amz-content-sha256:{other_hash}"),
            format!("x-amz-content-sha256={other_hash}"),
            "InvalidRequest",
        ),
    ] {
        let signature = signer_v2::query(ACCESS_KEY, SECRET_KEY, expires, &format!("PUT\n{signed}\n/bucket/k"));
        let put = http.request("PUT", &format!("/bucket/k?{signature}&{parameter}")).anonymous();
        put.body("x").send().await.assert_error(400, code);
    }
    http.get("/bucket/k").await.assert_error(404, "NoSuchKey");
}

#[tokio::test]
async fn write_refuses_what_it_would_have_to_ignore_and_names_it() {
    let server = server_with_public_object().await;
    let http = &server.http;
    for (method, name) in [
        ("PUT", "append"),
        ("PUT", "if-unmodified-since"),
        ("PUT", "x-amz-server-side-encryption-context"),
        ("PUT", "x-amz-write-offset-bytes"),
        ("PUT", "x-cairn-replica"),
        ("DELETE", "if-none-match"),
        ("DELETE", "versionid"),
        ("GET", "x-tigris-snapshot-version"),
    ] {
        let refused = presigned(http, method, "/bucket/k", &format!("&{name}=1")).send().await;
        refused.assert_error(501, "NotImplemented");
        assert!(refused.xml("Message").unwrap().contains(name), "{refused:?}");
    }
    assert_eq!(http.get("/bucket/k").await.ok().body, "content");
}

/// If the parameter counted as a header, s3s would take the request for a POST form, and read its body into memory before the
/// request is authorized.
#[tokio::test]
async fn content_type_in_the_query_does_not_make_a_form() {
    let server = Server::start().await.with_bucket().await;
    let (kind, encoded) = ("multipart/form-data;boundary=x", "multipart%2Fform-data%3Bboundary%3Dx");
    let signature =
        signer_v2::query(ACCESS_KEY, SECRET_KEY, 1 << 33, &format!("POST\n\n{kind}\n{}\n/bucket", 1u64 << 33));
    for query in [format!("Content-Type={encoded}"), format!("content-type={encoded}&{signature}")] {
        let refused = server.http.request("POST", &format!("/bucket?{query}")).anonymous().body("--x--").send().await;
        refused.assert_error(400, "InvalidRequest");
        assert!(refused.xml("Message").unwrap().contains("POST form"), "{refused:?}");
    }
}
