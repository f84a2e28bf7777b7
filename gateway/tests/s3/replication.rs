//! The replication configuration, and writes from replication sources. `tests/events` has the transfers.

use cairn_state_machine::Operation;
use cairn_state_machine::operation::TargetChange;
use cairn_state_machine::rows::target::{TargetKind, TargetRow};

use crate::support::Server;

const DESTINATION: &str = "<Destination><Bucket>arn:aws:s3:::site</Bucket></Destination>";

fn document(rule: &str) -> String {
    format!(
        "<ReplicationConfiguration><Role>r</Role><Rule><Status>Enabled</Status>{rule}</Rule></ReplicationConfiguration>"
    )
}

#[tokio::test]
async fn configuration_is_validated_and_selects_the_pending_objects() {
    let server = Server::start().await;
    let http = &server.http;
    http.put("/bucket", "").await.ok();
    let filter = "<Filter><And><Prefix>in/</Prefix><Tag><Key>a</Key><Value>b</Value></Tag></And></Filter>";
    let valid = document(&format!("{filter}{DESTINATION}"));
    http.put("/bucket?replication=", valid.clone()).await.assert_error(400, "InvalidArgument");
    let target = TargetChange::Add(TargetRow::new(TargetKind::S3, "http://site/bucket".into(), vec![1]));
    server.metadata.propose(vec![Operation::Target("site".into(), target)]).await.unwrap();
    let deletes = "<DeleteMarkerReplication><Status>Enabled</Status></DeleteMarkerReplication>";
    for (rule, code) in [
        (DESTINATION.to_owned(), "MalformedXML"),
        (format!("{filter}{deletes}{DESTINATION}"), "InvalidRequest"),
        ("<Filter/><Destination><Bucket>site</Bucket></Destination>".to_owned(), "InvalidArgument"),
    ] {
        http.put("/bucket?replication=", document(&rule)).await.assert_error(400, code);
    }
    http.get("/bucket?replication=").await.assert_error(404, "ReplicationConfigurationNotFoundError");
    http.put("/bucket?replication=", valid).await.ok();
    let stored = http.get("/bucket?replication=").await.ok();
    let fields = ["Role", "ID", "Prefix", "Key", "Bucket"].map(|name| stored.xml(name).unwrap());
    assert_eq!(fields, ["r", "rule-1", "in/", "a", "arn:aws:s3:::site"]);

    let status = async |key: &str| http.get(key).await.ok().headers.get("x-amz-replication-status").cloned();
    for (key, tags) in [("/bucket/in/k", "a=b"), ("/bucket/in/other", "a=c"), ("/bucket/out", "a=b")] {
        http.request("PUT", key).header("x-amz-tagging", tags).body("text").send().await.ok();
    }
    assert_eq!(status("/bucket/in/k").await.unwrap(), "PENDING");
    assert_eq!([status("/bucket/in/other").await, status("/bucket/out").await], [None, None]);

    // A replication source must not change keys that this bucket itself replicates.
    let receive = async |method: &str, target: &str| {
        http.request(method, target).header("content-length", "0").header("cairn-replication", "1").send().await
    };
    for method in ["PUT", "DELETE"] {
        receive(method, "/bucket/in/other").await.assert_error(409, "OperationAborted");
    }
    receive("PUT", "/bucket/new").await.ok();

    assert_eq!(http.delete("/bucket?replication=").await.status, 204);
    receive("PUT", "/bucket/in/new").await.ok();
    assert_eq!(status("/bucket/in/k").await, None);
}

#[tokio::test]
async fn source_of_release_0_2_is_refused_and_changes_nothing() {
    let server = Server::start().await;
    let http = &server.http;
    http.put("/bucket", "").await.ok();
    http.put("/bucket/k", "text").await.ok();
    let upload = http.request("POST", "/bucket/k?uploads=").send().await.ok().xml("UploadId").unwrap();
    let complete = format!("/bucket/k?uploadId={upload}");
    let parts =
        "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>a</ETag></Part></CompleteMultipartUpload>";
    for (method, target, body) in
        [("PUT", "/bucket/k", "other"), ("DELETE", "/bucket/k", ""), ("POST", &complete, parts)]
    {
        let request = http.request(method, target).header("x-cairn-replica", "5-00000000000000010000");
        let refused = request.body(body).send().await;
        assert!(refused.xml("Message").unwrap_or_default().contains("Upgrade the source"), "{refused:?}");
        refused.assert_error(409, "OperationAborted");
    }
    assert_eq!(http.get("/bucket/k").await.ok().body, "text");
}
