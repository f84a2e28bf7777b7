//! Unsupported bucket configurations: reads report them as absent, and attempts to enable them fail.

use crate::support::Server;

#[tokio::test]
async fn unsupported_configurations_read_as_absent() {
    let server = Server::start().await;
    let http = &server.http;
    http.put("/bucket", "").await.ok();
    http.put("/bucket/k", "text").await.ok();
    http.get("/bucket?replication=").await.refused(404, "ReplicationConfigurationNotFoundError");
    assert_eq!(http.delete("/bucket?replication=").await.status, 204);
    http.get("/missing?replication=").await.refused(404, "NoSuchBucket");
    http.delete("/missing?replication=").await.refused(404, "NoSuchBucket");
    http.put("/bucket?replication=", "<Wish/>").await.refused(501, "NotImplemented");
    http.get("/bucket?object-lock=").await.refused(404, "ObjectLockConfigurationNotFoundError");
    http.get("/bucket/k?retention=").await.refused(400, "InvalidRequest");
    http.get("/bucket/k?legal-hold=").await.refused(400, "InvalidRequest");
    for what in ["logging", "notification", "accelerate"] {
        let answer = http.get(&format!("/bucket?{what}=")).await.ok();
        assert!(answer.all("Status").is_empty() && answer.all("LoggingEnabled").is_empty(), "{answer:?}");
    }
    for what in ["analytics", "intelligent-tiering", "inventory", "metrics"] {
        let answer = http.get(&format!("/bucket?{what}=")).await.ok();
        assert_eq!((answer.xml("IsTruncated").as_deref(), answer.all("Id").len()), (Some("false"), 0), "{answer:?}");
        http.get(&format!("/bucket?{what}=&id=x")).await.refused(404, "NoSuchConfiguration");
        http.delete(&format!("/bucket?{what}=&id=x")).await.refused(404, "NoSuchConfiguration");
        http.get(&format!("/missing?{what}=")).await.refused(404, "NoSuchBucket");
        http.put(&format!("/bucket?{what}=&id=x"), "<Wish/>").await.refused(501, "NotImplemented");
    }
    assert_eq!(http.get("/bucket?requestPayment=").await.ok().xml("Payer").as_deref(), Some("BucketOwner"));
    assert_eq!(http.get("/bucket?abac=").await.ok().xml("Status").as_deref(), Some("Disabled"));
    assert_eq!(http.get("/bucket?policyStatus=").await.ok().xml("IsPublic").as_deref(), Some("false"));
    http.get("/bucket?madeUp=").await.refused(501, "NotImplemented");
    assert_eq!(
        http.get("/bucket?list-type=2").await.ok().all("Key"),
        ["k"],
        "the bucket and its object are still there"
    );
}

#[tokio::test]
async fn unsupported_configurations_accept_only_disabled_state() {
    let server = Server::start().await;
    let http = &server.http;
    http.put("/bucket", "").await.ok();
    let target = "<TargetBucket>bucket</TargetBucket><TargetPrefix>logs/</TargetPrefix>";
    let queue = "<Queue>arn:aws:sqs:us-east-1:1:queue</Queue><Event>s3:ObjectCreated:*</Event>";
    for (what, element, nothing, something) in [
        ("logging", "BucketLoggingStatus", "", format!("<LoggingEnabled>{target}</LoggingEnabled>")),
        ("notification", "NotificationConfiguration", "", format!("<QueueConfiguration>{queue}</QueueConfiguration>")),
        ("accelerate", "AccelerateConfiguration", "<Status>Suspended</Status>", "<Status>Enabled</Status>".into()),
        ("abac", "AbacStatus", "<Status>Disabled</Status>", "<Status>Enabled</Status>".into()),
        (
            "requestPayment",
            "RequestPaymentConfiguration",
            "<Payer>BucketOwner</Payer>",
            "<Payer>Requester</Payer>".into(),
        ),
    ] {
        let document = |content: &str| format!("<{element}>{content}</{element}>");
        http.put(&format!("/bucket?{what}="), document(nothing)).await.ok();
        http.put(&format!("/missing?{what}="), document(nothing)).await.refused(404, "NoSuchBucket");
        http.put(&format!("/bucket?{what}="), document(&something)).await.refused(501, "NotImplemented");
        http.put(&format!("/bucket?{what}="), "<Wish/>").await.refused(400, "MalformedXML");
    }
}
