//! Static website hosting.

use crate::support::Server;
use crate::support::client::{HttpClient, TestResponse};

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
