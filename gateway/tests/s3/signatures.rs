//! SigV2, headers in presigned URLs, and the checks that precede authentication.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use cairn_gateway::GatewayConfig;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::support::client::TestResponse;
use crate::support::signer::hash;
use crate::support::signer_v2::{authorization, query};
use crate::support::{ACCESS_KEY, SECRET_KEY, Server};

async fn bucket() -> Server {
    let server = Server::start().await.with_bucket().await;
    server.http.put("/bucket/k", "hello").await.ok();
    server
}

fn now() -> SystemTime {
    cairn_core::Clock::wall(&*cairn_core::clock::SystemClock::start()).to_system()
}

fn seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap().as_secs()
}

/// Sends a request with a SigV2 `Authorization` header. `signed` is the part of the string to sign after the date.
async fn by_header(
    server: &Server,
    method: &str,
    target: &str,
    time: SystemTime,
    signed: &str,
    secret: &str,
) -> TestResponse {
    let date = httpdate::fmt_http_date(time);
    let authorization = authorization(ACCESS_KEY, secret, &format!("{method}\n\n\n{date}\n{signed}"));
    let request = server.http.request(method, target).anonymous();
    request.header("date", &date).header("authorization", &authorization).send().await
}

/// Sends a request to a SigV2 presigned URL. `extra` is appended to the query.
async fn send_presigned_v2(
    server: &Server,
    method: &str,
    path: &str,
    expires: u64,
    signed: &str,
    extra: &str,
) -> TestResponse {
    let query = query(ACCESS_KEY, SECRET_KEY, expires, &format!("{method}\n\n\n{expires}\n{signed}"));
    server.http.request(method, &format!("{path}?{query}{extra}")).anonymous().send().await
}

#[tokio::test]
async fn sigv2_header_is_verified() {
    let server = bucket().await;
    let get = |signed: &'static str, time, secret| by_header(&server, "GET", "/bucket/k", time, signed, secret);
    assert_eq!(get("/bucket/k", now(), SECRET_KEY).await.ok().body, "hello");
    let wrong = get("/bucket/k", now(), "wrong").await;
    wrong.assert_error(403, "SignatureDoesNotMatch");
    assert_eq!(wrong.xml("Resource").as_deref(), Some("/bucket/k"));
    get("/bucket/other", now(), SECRET_KEY).await.assert_error(403, "SignatureDoesNotMatch");
    let late = now() - Duration::from_secs(16 * 60);
    get("/bucket/k", late, SECRET_KEY).await.assert_error(403, "RequestTimeTooSkewed");
    let listed = by_header(&server, "GET", "/bucket?list-type=2&prefix=k", now(), "/bucket", SECRET_KEY).await.ok();
    assert_eq!(listed.xml_all("Key"), ["k"]);
    by_header(&server, "GET", "/bucket?location", now(), "/bucket?location", SECRET_KEY).await.ok();
    by_header(&server, "GET", "/bucket?location", now(), "/bucket", SECRET_KEY)
        .await
        .assert_error(403, "SignatureDoesNotMatch");
    let hidden = by_header(&server, "DELETE", "/bucket/k?tagging&tagging", now(), "/bucket/k", SECRET_KEY).await;
    hidden.assert_error(400, "InvalidArgument");
    let unsigned = by_header(&server, "GET", "/bucket/k?attributes", now(), "/bucket/k", SECRET_KEY).await;
    unsigned.assert_error(403, "AccessDenied");
    let date = httpdate::fmt_http_date(now());
    let signature = authorization(ACCESS_KEY, SECRET_KEY, &format!("GET\n\n\n{date}\n/bucket/k"));
    let request = server.http.request("GET", "/bucket/k").anonymous().header("date", &date);
    let got = request.header("authorization", &signature).header("cache-control", "é").send().await.ok();
    assert!(!got.headers.contains_key("cache-control"), "the request header must not be echoed: {got:?}");
    let admin = by_header(&server, "GET", "/.cairn/v1/status", now(), "/.cairn/v1/status", SECRET_KEY).await;
    assert!(admin.status.is_client_error(), "{admin:?}");
}

#[tokio::test]
async fn sigv2_presigned_url_is_verified() {
    let server = bucket().await;
    let soon = seconds(now()) + 60;
    assert_eq!(send_presigned_v2(&server, "GET", "/bucket/k", soon, "/bucket/k", "").await.ok().body, "hello");
    send_presigned_v2(&server, "DELETE", "/bucket/k", soon, "/bucket/other", "")
        .await
        .assert_error(403, "SignatureDoesNotMatch");
    let past = seconds(now()) - 60;
    send_presigned_v2(&server, "GET", "/bucket/k", past, "/bucket/k", "").await.assert_error(403, "AccessDenied");
    let overridden = "&response-content-type=text%2Fplain";
    let signed = "/bucket/k?response-content-type=text/plain";
    let got = send_presigned_v2(&server, "GET", "/bucket/k", soon, signed, overridden).await.ok();
    assert_eq!(got.header("content-type"), "text/plain");
    send_presigned_v2(&server, "GET", "/bucket/k", soon, "/bucket/k", overridden)
        .await
        .assert_error(403, "SignatureDoesNotMatch");
    send_presigned_v2(&server, "DELETE", "/bucket/k", soon, "/bucket/k", "&renameObject")
        .await
        .assert_error(403, "AccessDenied");
    // The headers of a PUT may be query parameters, and are signed like headers.
    let meta = "x-amz-meta-colour:green\n/bucket/new";
    send_presigned_v2(&server, "PUT", "/bucket/new", soon, meta, "&x-amz-meta-colour=green").await.ok();
    assert_eq!(server.http.get("/bucket/new").await.ok().header("x-amz-meta-colour"), "green");
    send_presigned_v2(&server, "PUT", "/bucket/new", soon, meta, "&x-amz-meta-colour=red")
        .await
        .assert_error(403, "SignatureDoesNotMatch");
    send_presigned_v2(&server, "PUT", "/second", soon, "/second", "").await.ok();
    // With a virtual host, the bucket is prepended to the signed path.
    let host = format!("bucket.localhost:{}", server.address.port());
    let query = query(ACCESS_KEY, SECRET_KEY, soon, &format!("GET\n\n\n{soon}\n/bucket/k"));
    let got = server.http.request("GET", &format!("/k?{query}")).anonymous().header("host", &host).send().await.ok();
    assert_eq!(got.body, "hello");
}

#[tokio::test]
async fn sigv2_parameter_cannot_be_removed_by_merging_it_into_another() {
    let server = bucket().await;
    let soon = seconds(now()) + 60;
    let get = async |signed: &str, sent: &str| {
        send_presigned_v2(&server, "GET", "/bucket/k", soon, &format!("/bucket/k?{signed}"), &format!("&{sent}")).await
    };
    for (signed, merged) in [
        ("response-content-disposition=a&versionId=null", "response-content-disposition=a%26versionId%3Dnull"),
        ("response-cache-control=a&response-content-type=b", "response-cache-control=a%26response-content-type%3Db"),
    ] {
        get(signed, signed).await.ok();
        get(signed, merged).await.assert_error(403, "AccessDenied");
    }
    get("response-content-disposition=R&D=1", "response-content-disposition=R%26D%3D1").await.ok();
}

#[tokio::test]
async fn sigv2_can_be_disabled() {
    let config = GatewayConfig { signature_v2: false, memory_bytes_max: 64 << 20, ..GatewayConfig::default() };
    let server = Server::with_config(6, config).await;
    by_header(&server, "GET", "/", now(), "/", SECRET_KEY).await.assert_error(400, "InvalidRequest");
    send_presigned_v2(&server, "GET", "/", seconds(now()) + 60, "/", "").await.assert_error(400, "InvalidRequest");
    server.http.get("/").await.ok();
}

#[tokio::test]
async fn only_one_authentication_scheme_is_allowed() {
    let server = bucket().await;
    server.http.request("GET", "/bucket/k?Signature=x").send().await.assert_error(400, "InvalidArgument");
    let presigned = server.http.signer.presigned("GET", &server.http.host, "/bucket/k", 60);
    server.http.request("GET", &format!("/bucket/k?{presigned}")).send().await.assert_error(400, "InvalidArgument");
    let basic = server.http.request("GET", "/bucket/k").anonymous().header("authorization", "Basic eDp5").send().await;
    basic.assert_error(400, "InvalidArgument");
    let form =
        server.http.request("POST", "/bucket").anonymous().header("content-type", "multipart/form-data; boundary=x");
    form.body("--x--").send().await.assert_error(400, "IncorrectNumberOfFilesInPostRequest");
    let form = server.http.request("POST", "/bucket").header("content-type", "multipart/form-data; boundary=x");
    form.body("--x--").send().await.assert_error(400, "InvalidRequest");
}

#[tokio::test]
async fn region_is_checked_only_if_configured() {
    let config = GatewayConfig { memory_bytes_max: 64 << 20, ..GatewayConfig::default() };
    let anywhere = Server::with_config(6, config.clone()).await;
    let regional = Server::with_config(6, GatewayConfig { region: Some("eu-north-7".into()), ..config }).await;
    for (region, anywhere_ok, regional_ok) in
        [("us-east-1", true, false), ("eu-north-7", true, true), ("auto", true, false)]
    {
        for (server, expected) in [(&anywhere, anywhere_ok), (&regional, regional_ok)] {
            let mut signer = server.http.signer.clone();
            signer.region = region.into();
            let by_header = server.http.request("GET", "/").signer(signer.clone()).send().await;
            let query = signer.presigned("GET", &server.http.host, "/", 60);
            let presigned = server.http.request("GET", &format!("/?{query}")).anonymous().send().await;
            for response in [by_header, presigned] {
                if expected {
                    response.ok();
                } else {
                    response.assert_error(400, "AuthorizationHeaderMalformed");
                }
            }
        }
    }
}

#[tokio::test]
async fn sigv4_presigned_url_carries_headers() {
    let server = bucket().await;
    let presigned = |method: &'static str, path: &str, extra: &str| {
        let query = server.http.signer.presigned_with(method, &server.http.host, path, 60, extra);
        server.http.request(method, &format!("{path}?{query}")).anonymous()
    };
    // The URLs that the JavaScript SDK builds for a GET, and for a PUT with metadata and a checksum.
    let got = presigned("GET", "/bucket/k", "&x-amz-checksum-mode=ENABLED&x-id=GetObject").send().await.ok();
    assert!(got.headers.contains_key("x-amz-checksum-crc64nvme"));
    let extra =
        "&x-amz-meta-colour=dark%20green&x-amz-checksum-crc32=y%2FQ5Jg%3D%3D&x-amz-sdk-checksum-algorithm=CRC32";
    let put = presigned("PUT", "/bucket/new", extra).body("123456789").send().await.ok();
    assert_eq!(put.header("x-amz-checksum-crc32"), "y/Q5Jg==");
    presigned("PUT", "/bucket/new", extra).body("12345678").send().await.assert_error(400, "BadDigest");
    assert_eq!(server.http.get("/bucket/new").await.ok().header("x-amz-meta-colour"), "dark green");
    let acl = presigned("PUT", "/bucket/new", "&x-amz-acl=aws-exec-read").body("x").send().await;
    assert_eq!(acl.status.as_u16(), 501, "unimplemented values are rejected in the query too: {acl:?}");
    let query = server.http.signer.presigned_with("GET", &server.http.host, "/bucket/k", 60, "");
    let added =
        server.http.request("GET", &format!("/bucket/k?{query}&x-amz-checksum-mode=ENABLED")).anonymous().send().await;
    added.assert_error(403, "SignatureDoesNotMatch");
    // The signature is still verified when a header that s3s cannot parse is normalized.
    let ranged = presigned("GET", "/bucket/k", "").header("range", "bytes=3-1").send().await.ok();
    assert_eq!((ranged.status.as_u16(), &ranged.body[..]), (200, &b"hello"[..]));
    let forged = server.http.request("GET", "/bucket/k").header("range", "bytes=3-1");
    let forged = forged.signer(crate::support::signer::Signer::new(ACCESS_KEY, "wrong")).send().await;
    forged.assert_error(403, "SignatureDoesNotMatch");
    let anonymous = server.http.request("GET", "/bucket/k").header("range", "bytes=3-1").anonymous().send().await;
    anonymous.assert_error(403, "AccessDenied");
}

#[tokio::test]
async fn sigv4_accepts_date_header_without_x_amz_date() {
    let server = bucket().await;
    let (signer, host, payload) = (&server.http.signer, &server.http.host, hash(b""));
    let date = httpdate::fmt_http_date(signer.time.into());
    let (credential, names) = (signer.credential(), "date;host;x-amz-content-sha256");
    let scope = credential.strip_prefix(&format!("{ACCESS_KEY}/")).unwrap();
    let signed = format!("date:{date}\nhost:{host}\nx-amz-content-sha256:{payload}\n\n{names}\n{payload}");
    let get = |path: &str, date: &str| {
        let canonical = hash(format!("GET\n/bucket/k\n\n{signed}").as_bytes());
        let signature = signer.sign(&format!("AWS4-HMAC-SHA256\n{}\n{scope}\n{canonical}", signer.timestamp()));
        let authorization =
            format!("AWS4-HMAC-SHA256 Credential={credential}, SignedHeaders={names}, Signature={signature}");
        let request = server.http.request("GET", path).anonymous().header("date", date);
        request.header("x-amz-content-sha256", &payload).header("authorization", &authorization).send()
    };
    assert_eq!(get("/bucket/k", &date).await.ok().body, "hello");
    get("/bucket/other", &date).await.assert_error(403, "SignatureDoesNotMatch");
    let later = httpdate::fmt_http_date((signer.time + Duration::from_secs(1)).into());
    get("/bucket/k", &later).await.assert_error(403, "SignatureDoesNotMatch");
}

#[tokio::test]
async fn repeated_metadata_headers_are_signed_and_joined() {
    let server = bucket().await;
    let put = server.http.request("PUT", "/bucket/m").header("x-amz-meta-colour", "green,blue");
    let mut request = put.signed().0.body(http_body_util::Full::default()).unwrap();
    request.headers_mut().insert("x-amz-meta-colour", http::HeaderValue::from_static("green"));
    request.headers_mut().append("x-amz-meta-colour", http::HeaderValue::from_static("blue"));
    server.http.send(request).await.ok();
    assert_eq!(server.http.get("/bucket/m").await.ok().header("x-amz-meta-colour"), "green,blue");
}

#[tokio::test]
async fn anonymous_request_cannot_override_response_headers() {
    let server = bucket().await;
    let anonymous = server.http.request("GET", "/bucket/k?response-content-type=text%2Fhtml").anonymous().send().await;
    anonymous.assert_error(400, "InvalidRequest");
}

#[tokio::test]
async fn unknown_methods_are_rejected() {
    let server = bucket().await;
    for (method, status, code) in
        [("PATCH", 405, "MethodNotAllowed"), ("MADEUP", 405, "MethodNotAllowed"), ("OPTIONS", 400, "BadRequest")]
    {
        let response = server.http.request(method, "/bucket/k").send().await;
        response.assert_error(status, code);
        assert!(response.headers.contains_key("x-amz-request-id") && response.headers.contains_key("x-amz-id-2"));
    }
}

/// Sends raw bytes and reads until a response is complete, the connection closes, or a timeout expires.
async fn raw(server: &Server, bytes: &[u8]) -> String {
    let mut connection = tokio::net::TcpStream::connect(server.address).await.unwrap();
    connection.write_all(bytes).await.unwrap();
    let mut reply = vec![0; 64 * 1024];
    let mut length = 0;
    loop {
        let read = tokio::time::timeout(Duration::from_secs(5), connection.read(&mut reply[length..])).await;
        let Ok(Ok(extra)) = read else { break };
        length += extra;
        let text = String::from_utf8_lossy(&reply[..length]);
        if extra == 0
            || text.contains("</Error>")
            || text.contains("100 Continue")
            || text.contains("content-length: 0")
        {
            break;
        }
    }
    String::from_utf8_lossy(&reply[..length]).into_owned()
}

fn head(method: &str, target: &str, headers: &http::HeaderMap, extra: &str) -> String {
    let mut head = format!("{method} {target} HTTP/1.1\r\n{extra}");
    for (name, value) in headers {
        head.push_str(&format!("{name}: {}\r\n", value.to_str().unwrap()));
    }
    head + "\r\n"
}

#[tokio::test]
async fn rejection_precedes_100_continue() {
    let server = bucket().await;
    let expect = "expect: 100-continue\r\ncontent-length: 1000000\r\n";
    let request =
        |payload: &str| server.http.request("PUT", "/bucket/k2").payload_hash(payload).signed().0.body(()).unwrap();
    let right = request("UNSIGNED-PAYLOAD");
    let reply = raw(&server, head("PUT", "/bucket/k2", right.headers(), expect).as_bytes()).await;
    assert!(reply.starts_with("HTTP/1.1 100 Continue"), "{reply}");
    let mut wrong = right.headers().clone();
    let forged = wrong["authorization"].to_str().unwrap().replace("Signature=", "Signature=0000");
    wrong.insert("authorization", forged.parse().unwrap());
    let reply = raw(&server, head("PUT", "/bucket/k2", &wrong, expect).as_bytes()).await;
    assert!(reply.starts_with("HTTP/1.1 403") && reply.contains("SignatureDoesNotMatch"), "{reply}");
    let anonymous = format!("host: {}\r\n{expect}", server.http.host);
    let reply = raw(&server, head("PUT", "/bucket/k2", &http::HeaderMap::new(), &anonymous).as_bytes()).await;
    assert!(reply.starts_with("HTTP/1.1 403") && reply.contains("<Code>AccessDenied</Code>"), "{reply}");
    // A request for an unimplemented feature is also rejected before its body is sent.
    let rejected =
        server.http.request("PUT", "/bucket/k2").header("x-amz-acl", "aws-exec-read").payload_hash("UNSIGNED-PAYLOAD");
    let rejected = rejected.signed().0.body(()).unwrap();
    let reply = raw(&server, head("PUT", "/bucket/k2", rejected.headers(), expect).as_bytes()).await;
    assert!(reply.starts_with("HTTP/1.1 501"), "{reply}");
}

#[tokio::test]
async fn oversized_request_heads_are_rejected() {
    let server = bucket().await;
    let host = format!("host: {}\r\n", server.http.host);
    let long = format!("{host}x-filler: {}\r\n", "x".repeat(20_000));
    let reply = raw(&server, head("GET", "/bucket/k", &http::HeaderMap::new(), &long).as_bytes()).await;
    assert!(reply.starts_with("HTTP/1.1 400") && reply.contains("RequestHeaderSectionTooLarge"), "{reply}");
    // Beyond these limits the HTTP layer closes the connection, with a status if it can.
    let many: String = (0..1000).map(|number| format!("x-{number}: y\r\n")).collect();
    let reply =
        raw(&server, head("GET", "/bucket/k", &http::HeaderMap::new(), &format!("{host}{many}")).as_bytes()).await;
    assert!(reply.is_empty() || reply.starts_with("HTTP/1.1 431"), "{reply}");
    let target = format!("/bucket/{}", "k".repeat(70_000));
    let reply = raw(&server, head("GET", &target, &http::HeaderMap::new(), &host).as_bytes()).await;
    assert!(reply.is_empty() || reply.starts_with("HTTP/1.1 414"), "{reply}");
    let metadata = (0..200)
        .fold(server.http.request("PUT", "/bucket/m"), |request, n| request.header(&format!("x-amz-meta-{n}"), "y"));
    metadata.send().await.ok();
    server.http.get("/bucket/k").await.ok();
}
