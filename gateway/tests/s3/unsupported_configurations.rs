//! Unsupported bucket configurations: reads report them as absent, and attempts to enable them fail.

use crate::support::Server;

#[tokio::test]
async fn unsupported_configurations_read_as_absent() {
    let server = Server::start().await;
    let http = &server.http;
    http.put("/bucket", "").await.ok();
    http.put("/bucket/k", "text").await.ok();
    http.get("/bucket?object-lock=").await.assert_error(404, "ObjectLockConfigurationNotFoundError");
    http.get("/bucket/k?retention=").await.assert_error(400, "InvalidRequest");
    http.get("/bucket/k?legal-hold=").await.assert_error(400, "InvalidRequest");
    for subresource in ["notification", "accelerate"] {
        let response = http.get(&format!("/bucket?{subresource}=")).await.ok();
        assert!(response.xml_all("Status").is_empty(), "{response:?}");
    }
    for subresource in ["analytics", "intelligent-tiering", "inventory", "metrics"] {
        let response = http.get(&format!("/bucket?{subresource}=")).await.ok();
        assert_eq!(
            (response.xml("IsTruncated").as_deref(), response.xml_all("Id").len()),
            (Some("false"), 0),
            "{response:?}"
        );
        http.get(&format!("/bucket?{subresource}=&id=x")).await.assert_error(404, "NoSuchConfiguration");
        http.delete(&format!("/bucket?{subresource}=&id=x")).await.assert_error(404, "NoSuchConfiguration");
        http.get(&format!("/missing?{subresource}=")).await.assert_error(404, "NoSuchBucket");
        http.put(&format!("/bucket?{subresource}=&id=x"), "<Wish/>").await.assert_error(501, "NotImplemented");
    }
    assert_eq!(http.get("/bucket?requestPayment=").await.ok().xml("Payer").as_deref(), Some("BucketOwner"));
    assert_eq!(http.get("/bucket?abac=").await.ok().xml("Status").as_deref(), Some("Disabled"));
    assert_eq!(http.get("/bucket?policyStatus=").await.ok().xml("IsPublic").as_deref(), Some("false"));
    http.get("/bucket?madeUp=").await.assert_error(501, "NotImplemented");
    assert_eq!(
        http.get("/bucket?list-type=2").await.ok().xml_all("Key"),
        ["k"],
        "the bucket and its object are still there"
    );
}

#[tokio::test]
async fn unsupported_configurations_accept_only_disabled_state() {
    let server = Server::start().await;
    let http = &server.http;
    http.put("/bucket", "").await.ok();
    for (subresource, element, disabled, enabled) in [
        ("accelerate", "AccelerateConfiguration", "<Status>Suspended</Status>", "<Status>Enabled</Status>"),
        ("abac", "AbacStatus", "<Status>Disabled</Status>", "<Status>Enabled</Status>"),
        ("requestPayment", "RequestPaymentConfiguration", "<Payer>BucketOwner</Payer>", "<Payer>Requester</Payer>"),
    ] {
        let document = |content: &str| format!("<{element}>{content}</{element}>");
        http.put(&format!("/bucket?{subresource}="), document(disabled)).await.ok();
        http.put(&format!("/missing?{subresource}="), document(disabled)).await.assert_error(404, "NoSuchBucket");
        http.put(&format!("/bucket?{subresource}="), document(enabled)).await.assert_error(501, "NotImplemented");
        http.put(&format!("/bucket?{subresource}="), "<Wish/>").await.assert_error(400, "MalformedXML");
    }
}
