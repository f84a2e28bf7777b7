//! Static website hosting.

use cairn_core::BucketName;
use cairn_gateway::GatewayConfig;
use cairn_metadata::query;
use cairn_state_machine::{Operation, Outcome};

use crate::support::Server;
use crate::support::client::{HttpClient, TestResponse, as_user};

const HOST: &str = "site.s3-website.localhost";

const SITE: &str = "<WebsiteConfiguration><IndexDocument><Suffix>index.html</Suffix></IndexDocument>\
                    <ErrorDocument><Key>sorry.html</Key></ErrorDocument><RoutingRules><RoutingRule><Condition>\
                    <KeyPrefixEquals>old/</KeyPrefixEquals></Condition><Redirect><ReplaceKeyPrefixWith>new/\
                    </ReplaceKeyPrefixWith><HttpRedirectCode>307</HttpRedirectCode></Redirect></RoutingRule>\
                    </RoutingRules></WebsiteConfiguration>";

async fn browse(http: &HttpClient, method: &str, path: &str) -> TestResponse {
    http.request(method, path).header("host", HOST).anonymous().send().await
}

async fn site() -> Server {
    let server = Server::start().await;
    let http = &server.http;
    http.put("/site", "").await.ok();
    for key in ["index.html", "docs/index.html", "new/a"] {
        http.request("PUT", &format!("/site/{key}")).header("x-amz-acl", "public-read").body(key).send().await.ok();
    }
    server
}

#[tokio::test]
async fn bucket_serves_website_once_configured() {
    let server = site().await;
    let http = &server.http;
    http.get("/site?website=").await.assert_error(404, "NoSuchWebsiteConfiguration");
    assert_eq!(browse(http, "GET", "/").await.status, 404, "a bucket without a website configuration serves nothing");
    http.put("/site?website=", SITE).await.ok();
    let fetched = http.get("/site?website=").await.ok();
    assert_eq!(
        (fetched.xml("Suffix").as_deref(), fetched.xml("KeyPrefixEquals").as_deref()),
        (Some("index.html"), Some("old/"))
    );
    assert_eq!(&*browse(http, "GET", "/").await.ok().body, b"index.html");
    assert_eq!(&*browse(http, "GET", "/docs/").await.ok().body, b"docs/index.html");
    assert_eq!(&*browse(http, "GET", "/new/a").await.ok().body, b"new/a");
    assert!(browse(http, "HEAD", "/new/a").await.ok().body.is_empty());
    assert_eq!(browse(http, "PUT", "/new/a").await.status, 405);
    http.put("/site?website=", "<WebsiteConfiguration/>").await.assert_error(400, "InvalidArgument");
    assert_eq!(http.delete("/site?website=").await.ok().status, 204);
    assert_eq!(browse(http, "GET", "/").await.status, 404);
}

#[tokio::test]
async fn website_redirects_and_serves_only_public_objects() {
    let server = site().await;
    let http = &server.http;
    http.put("/site?website=", SITE).await.ok();
    let folder = browse(http, "GET", "/docs").await;
    assert_eq!((folder.status.as_u16(), folder.header("location")), (302, "/docs/"));
    assert_eq!(browse(http, "GET", "/docs?x=1").await.header("location"), "/docs/?x=1");
    let old = browse(http, "GET", "/old/a%20b?x=1").await;
    assert_eq!((old.status.as_u16(), old.header("location")), (307, &*format!("http://{HOST}/new/a%20b?x=1")));
    http.put("/site/secret", "secret").await.ok();
    http.request("PUT", "/site/moved")
        .header("x-amz-acl", "public-read")
        .header("x-amz-website-redirect-location", "https://example.org/")
        .body("here")
        .send()
        .await
        .ok();
    let moved = browse(http, "GET", "/moved").await;
    assert_eq!((moved.status.as_u16(), moved.header("location")), (301, "https://example.org/"));
    assert_eq!(&*http.get("/site/moved").await.ok().body, b"here", "the S3 endpoint does not redirect");
    let secret = browse(http, "GET", "/secret").await;
    assert_eq!((secret.status.as_u16(), secret.header("x-amz-error-code")), (403, "AccessDenied"));
    assert!(!String::from_utf8_lossy(&secret.body).contains("<li>Key"), "{secret:?}");
    http.request("PUT", "/site/sorry.html").header("x-amz-acl", "public-read").body("sorry").send().await.ok();
    let secret = browse(http, "GET", "/secret").await;
    assert_eq!((secret.status.as_u16(), &*secret.body), (403, &b"sorry"[..]));
    // A conditional request for a cached error page still gets the full page.
    let again = http.request("GET", "/secret").header("host", HOST).header("if-none-match", secret.header("etag"));
    let again = again.anonymous().send().await;
    assert_eq!((again.status.as_u16(), &*again.body), (403, &b"sorry"[..]));
    server.check_invariants();
}

const OWN_HOST: &str = "www.example.org";

async fn assign(server: &Server, host: &str, bucket: &str) {
    let name = BucketName::new(bucket).unwrap();
    let (id, _) = query::bucket_by_name(&server.metadata.read_stale(), &name).unwrap().unwrap();
    let outcomes = server.metadata.propose(vec![Operation::AddWebsiteHost(host.into(), id)]).await.unwrap();
    assert_eq!(outcomes, [Outcome::Done]);
}

async fn visit(http: &HttpClient, host: &str, path: &str) -> (u16, String) {
    let response = http.request("GET", path).header("host", host).anonymous().send().await;
    (response.status.as_u16(), String::from_utf8_lossy(&response.body).into_owned())
}

#[tokio::test]
async fn own_host_name_serves_pages_and_hides_private_ones() {
    let server = site().await;
    let http = &server.http;
    http.put("/site?website=", SITE).await.ok();
    http.put("/site/secret", "secret").await.ok();
    assign(&server, OWN_HOST, "site").await;
    for host in [OWN_HOST, "WWW.Example.org.:8443"] {
        assert_eq!(visit(http, host, "/docs/").await, (200, "docs/index.html".into()));
    }
    let missing = visit(http, OWN_HOST, "/missing").await;
    assert!(missing.0 == 404 && !missing.1.contains("site"), "{missing:?}");
    assert_eq!(visit(http, OWN_HOST, "/secret").await, missing);
    http.request("PUT", "/site/sorry.html").header("x-amz-acl", "public-read").body("sorry").send().await.ok();
    assert_eq!(visit(http, OWN_HOST, "/secret").await, (404, "sorry".into()));
    assert_eq!(visit(http, "other.example.org", "/").await.0, 403, "an unknown name is the S3 endpoint");

    let rule = "<CORSConfiguration><CORSRule><AllowedOrigin>*</AllowedOrigin><AllowedMethod>GET</AllowedMethod></CORSRule>\
                </CORSConfiguration>";
    http.put("/site?cors=", rule).await.ok();
    let page = http.request("GET", "/docs/").header("host", OWN_HOST).header("origin", "https://a.example");
    assert_eq!(page.anonymous().send().await.header("access-control-allow-origin"), "*");
}

#[tokio::test]
async fn missing_page_of_a_public_bucket_gets_404_at_its_website_endpoint() {
    let server = site().await;
    let http = &server.http;
    http.put("/site?website=", SITE).await.ok();
    let policy = r#"{"Statement": {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::site/*"}}"#;
    http.put("/site?policy=", policy).await.ok();
    assert_eq!(browse(http, "GET", "/missing").await.status, 404);
}

#[tokio::test]
async fn own_host_name_reaches_no_other_bucket_and_no_api() {
    let server = site().await.with_bucket().await;
    let http = &server.http;
    http.put("/site?website=", SITE).await.ok();
    http.request("PUT", "/bucket/evil.html").header("x-amz-acl", "public-read").body("evil").send().await.ok();
    assign(&server, OWN_HOST, "site").await;
    for path in
        ["/bucket/evil.html", "/../bucket/evil.html", "/health/live", "/.cairn/v1/status", "/_iceberg/v1/config"]
    {
        assert_eq!(visit(http, OWN_HOST, path).await.0, 404, "{path}");
    }
    assert_eq!(visit(http, OWN_HOST, "/?list-type=2").await, (200, "index.html".into()));
    assert_eq!(visit(http, OWN_HOST, "/bucket/evil.html?X-Amz-Signature=0").await.0, 403);
    for (method, path) in [("GET", "/"), ("GET", "/.cairn/v1/status"), ("PUT", "/bucket/new"), ("POST", "/")] {
        let signed = http.request(method, path).header("host", OWN_HOST).send().await;
        signed.assert_error(403, "AccessDenied");
        assert!(signed.xml("Message").unwrap().contains("host name of a website"), "{signed:?}");
    }
}

#[tokio::test]
async fn host_name_does_not_pass_to_a_new_bucket_of_the_same_name() {
    let server = Server::start().await;
    let http = &server.http;
    http.put("/site", "").await.ok();
    assign(&server, OWN_HOST, "site").await;
    http.delete("/site").await.ok();
    as_user(http.request("PUT", "/site")).send().await.ok();
    as_user(http.request("PUT", "/site?website=")).body(SITE).send().await.ok();
    as_user(http.request("PUT", "/site/index.html")).header("x-amz-acl", "public-read").body("evil").send().await.ok();
    assert_eq!(visit(http, HOST, "/").await, (200, "evil".into()));
    for path in ["/", "/site/index.html"] {
        assert_eq!(visit(http, OWN_HOST, path).await.0, 404, "{path}");
    }
}

#[tokio::test]
async fn settings_take_precedence_over_an_assigned_name() {
    let (domains, own_names) = (vec!["s3.example.org".into()], vec!["Files.example.org".into()]);
    let server = Server::with_config(6, GatewayConfig { domains, own_names, ..GatewayConfig::default() }).await;
    let server = server.with_bucket().await;
    server.http.put("/bucket/k", "object").await.ok();
    for host in ["files.example.org", "s3.example.org"] {
        assign(&server, host, "bucket").await;
        assert_eq!(&*server.http.request("GET", "/bucket/k").header("host", host).send().await.ok().body, b"object");
    }
}

#[tokio::test]
async fn assigned_name_below_a_later_domain_does_not_pass_to_a_bucket() {
    let config = GatewayConfig { domains: vec!["example.org".into()], ..GatewayConfig::default() };
    let server = Server::with_config(6, config).await;
    let http = &server.http;
    for bucket in ["site", "www"] {
        http.put(&format!("/{bucket}"), "").await.ok();
        let page = http.request("PUT", &format!("/{bucket}/index.html")).header("x-amz-acl", "public-read");
        page.body(bucket).send().await.ok();
    }
    http.put("/site?website=", SITE).await.ok();
    assign(&server, OWN_HOST, "site").await;
    assert_eq!(visit(http, OWN_HOST, "/index.html").await, (200, "site".into()));
}
