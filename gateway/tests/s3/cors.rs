//! CORS: configuration, preflight requests and response headers.

use cairn_core::BucketName;
use cairn_gateway::GatewayConfig;
use cairn_state_machine::Operation;
use cairn_state_machine::operation::HistoryChange;

use crate::support::client::{HttpClient, TestResponse};
use crate::support::signer::Signer;
use crate::support::{Server, md5};

const RULES: &str = "<CORSConfiguration><CORSRule><ID>one</ID><AllowedMethod>GET</AllowedMethod>\
    <AllowedOrigin>https://*.example.org</AllowedOrigin><AllowedHeader>x-amz-*</AllowedHeader>\
    <ExposeHeader>ETag</ExposeHeader><MaxAgeSeconds>60</MaxAgeSeconds></CORSRule><CORSRule><AllowedMethod>PUT</AllowedMethod>\
    <AllowedOrigin>*</AllowedOrigin></CORSRule></CORSConfiguration>";

async fn server() -> Server {
    let server = Server::start().await.with_bucket().await;
    server.http.put("/bucket/k", "text").await.ok();
    server
}

async fn put(http: &HttpClient, rules: &str) -> TestResponse {
    http.request("PUT", "/bucket?cors=").header("content-md5", &md5(rules)).body(rules.to_owned()).send().await
}

async fn preflight(http: &HttpClient, target: &str, headers: &[(&str, &str)]) -> TestResponse {
    let request = http.request("OPTIONS", target).anonymous();
    headers.iter().fold(request, |request, (name, value)| request.header(name, value)).send().await
}

fn header_value(response: &TestResponse, name: &str) -> Option<String> {
    response.headers.get(name).map(|value| value.to_str().unwrap().to_owned())
}

#[tokio::test]
async fn cors_configuration_round_trips() {
    let server = server().await;
    let http = &server.http;
    http.get("/bucket?cors=").await.assert_error(404, "NoSuchCORSConfiguration");
    put(http, RULES).await.ok();
    let fetched = http.get("/bucket?cors=").await.ok();
    assert_eq!(fetched.xml_all("AllowedMethod"), ["GET", "PUT"]);
    assert_eq!(fetched.xml_all("AllowedOrigin"), ["https://*.example.org", "*"]);
    assert_eq!((fetched.xml("ID").as_deref(), fetched.xml("MaxAgeSeconds").as_deref()), (Some("one"), Some("60")));
    put(http, &RULES.replace("PUT", "MADEUP")).await.assert_error(400, "InvalidRequest");
    put(http, "<CORSConfiguration></CORSConfiguration>").await.assert_error(400, "MalformedXML");
    assert_eq!(http.delete("/bucket?cors=").await.status, 204);
    http.get("/bucket?cors=").await.assert_error(404, "NoSuchCORSConfiguration");
    assert_eq!(http.delete("/bucket?cors=").await.status, 204);
    http.get("/missing?cors=").await.assert_error(404, "NoSuchBucket");
    server.check_invariants();
}

#[tokio::test]
async fn preflight_follows_rules() {
    let server = server().await;
    let http = &server.http;
    let origin = ("origin", "https://a.example.org");
    let method = |method| ("access-control-request-method", method);
    let get = preflight(http, "/bucket/k", &[origin, method("GET")]).await;
    get.assert_error(403, "AccessForbidden");
    put(http, RULES).await.ok();
    preflight(http, "/bucket/k", &[]).await.assert_error(400, "BadRequest");
    preflight(http, "/bucket/k", &[origin]).await.assert_error(400, "BadRequest");
    let wanted = ("access-control-request-headers", "X-Amz-Date, x-amz-meta-a");
    let allowed = preflight(http, "/bucket/k?X-Amz-Signature=x", &[origin, method("GET"), wanted]).await.ok();
    assert_eq!(header_value(&allowed, "access-control-allow-origin").as_deref(), Some("https://a.example.org"));
    assert_eq!(header_value(&allowed, "access-control-allow-methods").as_deref(), Some("GET"));
    assert_eq!(header_value(&allowed, "access-control-allow-headers").as_deref(), Some("x-amz-date, x-amz-meta-a"));
    assert_eq!(header_value(&allowed, "access-control-max-age").as_deref(), Some("60"));
    assert_eq!(header_value(&allowed, "access-control-allow-credentials").as_deref(), Some("true"));
    let any = preflight(http, "/bucket/k", &[("origin", "http://b"), method("PUT")]).await.ok();
    assert_eq!(header_value(&any, "access-control-allow-origin").as_deref(), Some("*"));
    assert_eq!(header_value(&any, "access-control-allow-credentials"), None);
    for rejected in [
        &[("origin", "https://example.org"), method("GET")][..],
        &[origin, method("DELETE")],
        &[origin, method("GET"), ("access-control-request-headers", "authorization")],
    ] {
        preflight(http, "/bucket/k", rejected).await.assert_error(403, "AccessForbidden");
    }
    preflight(http, "/missing/k", &[origin, method("GET")]).await.assert_error(403, "AccessForbidden");
}

#[tokio::test]
async fn responses_carry_cors_headers() {
    let server = server().await;
    let http = &server.http;
    put(http, RULES).await.ok();
    let with = |origin: &'static str| http.request("GET", "/bucket/k").header("origin", origin);
    let seen = with("https://a.example.org").send().await.ok();
    assert_eq!(header_value(&seen, "access-control-allow-origin").as_deref(), Some("https://a.example.org"));
    assert_eq!(header_value(&seen, "access-control-expose-headers").as_deref(), Some("ETag"));
    assert!(header_value(&seen, "vary").unwrap().contains("Origin"));
    assert_eq!(header_value(&with("http://b").send().await.ok(), "access-control-allow-origin"), None);
    assert_eq!(header_value(&http.get("/bucket/k").await.ok(), "access-control-allow-origin"), None);
    // CORS rules grant no access, and they also apply to error responses.
    let denied = with("https://a.example.org").anonymous().send().await;
    denied.assert_error(403, "AccessDenied");
    assert_eq!(header_value(&denied, "access-control-allow-origin").as_deref(), Some("https://a.example.org"));
}

#[tokio::test]
async fn default_origins_apply_only_to_buckets_without_rules() {
    let config =
        GatewayConfig { cors_origins: vec!["*".into()], memory_bytes_max: 64 << 20, ..GatewayConfig::default() };
    let server = Server::with_config(6, config).await.with_bucket().await;
    let http = &server.http;
    let request = [
        ("origin", "http://app"),
        ("access-control-request-method", "DELETE"),
        ("access-control-request-headers", "authorization"),
    ];
    let allowed = preflight(http, "/bucket/k", &request).await.ok();
    assert_eq!(header_value(&allowed, "access-control-allow-headers").as_deref(), Some("authorization"));
    assert_eq!(header_value(&allowed, "access-control-allow-credentials"), None);
    let denied = http.request("GET", "/bucket/k").anonymous().header("origin", "http://app").send().await;
    assert_eq!(header_value(&denied, "access-control-allow-origin").as_deref(), Some("*"));
    denied.assert_error(403, "AccessDenied");

    // Create a bucket named `minio` by undeleting another under that name. CreateBucket refuses the name, but release 0.1.0
    // allowed it.
    http.put("/old", "").await.ok();
    server.enable_history("old").await;
    server.snapshot("old", "kept").await;
    let undelete = Operation::History(server.id_of("old"), HistoryChange::Undelete(BucketName::new("minio").unwrap()));
    http.delete("/old").await.ok();
    crate::commit::apply(&server, undelete).await;
    preflight(http, "/minio/k", &request).await.ok();
    for target in ["/", "/.cairn/v1/status", "/minio/admin/v3/info"] {
        let response = http.request("GET", target).header("origin", "http://app").send().await;
        for response in [response, preflight(http, target, &request).await] {
            assert_eq!(header_value(&response, "access-control-allow-origin"), None, "{target}");
        }
    }
    put(http, RULES).await.ok();
    preflight(http, "/bucket/k", &request).await.assert_error(403, "AccessForbidden");
}

#[tokio::test]
async fn rules_of_the_bucket_in_the_host_do_not_apply_to_iam_and_sts() {
    let server = server().await;
    put(&server.http, RULES).await.ok();
    for (service, target) in [
        ("s3", "/"),
        ("iam", "/?Action=ListUsers&Version=2010-05-08"),
        ("sts", "/?Action=GetCallerIdentity&Version=2011-06-15"),
    ] {
        let signer = Signer { service: service.into(), ..server.http.signer.clone() };
        let request = server.http.request("GET", target).signer(signer).header("host", "bucket.localhost");
        let response = request.header("origin", "https://a.example.org").send().await.ok();
        assert_eq!(response.headers.contains_key("access-control-allow-origin"), service == "s3", "{service}");
    }
}
