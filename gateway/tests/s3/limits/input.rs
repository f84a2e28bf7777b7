//! Input that is expensive to evaluate or out of range, and handlers that panic.

use super::{costly_policy, hostile, metric};
use crate::support::{Server, md5};

#[tokio::test]
async fn policy_exceeding_step_budget_denies() {
    let server = Server::start().await;
    let costly = costly_policy(&server).await;
    let get = |referer| server.http.request("GET", "/costly/k").header("referer", referer).anonymous().send();
    get("cheap").await.ok();
    get(&costly).await.assert_error(403, "AccessDenied");
}

#[tokio::test]
async fn preflight_exceeding_step_budget_is_rejected() {
    let server = Server::start().await.with_bucket().await;
    let headers: String = (0..1000).map(|number| format!("<AllowedHeader>h{number}</AllowedHeader>")).collect();
    let rules = format!(
        "<CORSConfiguration><CORSRule><AllowedOrigin>*</AllowedOrigin><AllowedMethod>GET</AllowedMethod>{headers}</CORSRule>\
         </CORSConfiguration>"
    );
    server.http.request("PUT", "/bucket?cors").header("content-md5", &md5(&rules)).body(rules).send().await.ok();
    let preflight = |names: usize| {
        let request = server.http.request("OPTIONS", "/bucket/k").anonymous().header("origin", "http://example.org");
        let request = request.header("access-control-request-method", "GET");
        request.header("access-control-request-headers", &"h999,".repeat(names)).send()
    };
    preflight(10).await.ok();
    preflight(5000).await.assert_error(403, "AccessForbidden");
}

#[tokio::test]
async fn request_target_without_path_is_rejected() {
    let server = Server::start().await;
    for line in ["GET example.com:80", "CONNECT example.com:80", "GET *"] {
        let request = format!("{line} HTTP/1.1\r\nhost: x\r\nrange: x\r\nconnection: close\r\n\r\n");
        let response = hostile::read_until_closed(&mut hostile::send(&server, 0, request.as_bytes()).await).await;
        let response = String::from_utf8(response).unwrap();
        assert!(response.starts_with("HTTP/1.1 400") && response.contains("InvalidURI"), "{line}: {response}");
    }
}

#[tokio::test]
async fn query_with_too_many_parameters_is_rejected() {
    let server = Server::start().await;
    let request = format!("GET /?{}Action=x HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n", "a&".repeat(1000));
    let response = hostile::read_until_closed(&mut hostile::send(&server, 0, request.as_bytes()).await).await;
    assert!(String::from_utf8(response).unwrap().contains("InvalidURI"));
}

#[tokio::test]
async fn out_of_range_lifecycle_dates_are_rejected() {
    let server = Server::start().await.with_bucket().await;
    let put = |action: &str| {
        let rules = format!(
            "<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter/>{action}</Rule></LifecycleConfiguration>"
        );
        server.http.request("PUT", "/bucket?lifecycle").header("content-md5", &md5(&rules)).body(rules).send()
    };
    for action in [
        "<Expiration><Days>9999999</Days></Expiration>",
        "<Expiration><Date>9999-12-31T23:00:00-01:00</Date></Expiration>",
        "<NoncurrentVersionExpiration><NoncurrentDays>9999999</NoncurrentDays></NoncurrentVersionExpiration>",
        "<AbortIncompleteMultipartUpload><DaysAfterInitiation>9999999</DaysAfterInitiation></AbortIncompleteMultipartUpload>",
    ] {
        put(action).await.assert_error(400, "InvalidArgument");
    }
    put("<Expiration><Days>1000000</Days></Expiration>").await.ok();
    assert!(server.http.put("/bucket/k", "data").await.ok().header("x-amz-expiration").contains("expiry-date"));
}

#[tokio::test]
async fn out_of_range_retention_date_is_rejected() {
    let server = Server::start().await;
    server.http.request("PUT", "/bucket").header("x-amz-bucket-object-lock-enabled", "true").send().await.ok();
    let put = |until| {
        let request = server.http.request("PUT", "/bucket/k").header("content-md5", &md5("data")).body("data");
        request
            .header("x-amz-object-lock-mode", "GOVERNANCE")
            .header("x-amz-object-lock-retain-until-date", until)
            .send()
    };
    put("9999-12-31T23:59:59-23:00").await.assert_error(400, "InvalidArgument");
    put("9999-12-31T23:59:59Z").await.ok();
    let head = server.http.request("HEAD", "/bucket/k").send().await.ok();
    assert!(head.header("x-amz-object-lock-retain-until-date").starts_with("9999-12-31T23:59:59"));
}

#[tokio::test]
async fn handler_panic_returns_500_and_is_counted() {
    let server = Server::start().await;
    server.http.get("/.cairn/v1/panic").await.assert_error(500, "InternalError");
    assert_eq!(metric(&server, "handler_panics_total"), 1);
    server.http.get("/").await.ok();
}
