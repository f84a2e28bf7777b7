//! The replication configuration, and writes that release 0.2.0 marks as replicas. `tests/events` has the transfers.

use cairn_state_machine::Operation;
use cairn_state_machine::operation::TargetChange;
use cairn_state_machine::rows::target::{TargetKind, TargetRow};
use http_body_util::Full;

use crate::support::client::as_user;
use crate::support::{OTHER_ACCOUNT, Server};

const DESTINATION: &str = "<Destination><Bucket>arn:aws:s3:::site</Bucket></Destination>";

fn document(rule: &str) -> String {
    format!(
        "<ReplicationConfiguration><Role>r</Role><Rule><Status>Enabled</Status>{rule}</Rule></ReplicationConfiguration>"
    )
}

fn stamp(time: u64) -> String {
    format!("{time}-00000000000000010000")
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

    // A replication source that runs release 0.2.0 must not change keys that this bucket itself replicates.
    let receive = async |method: &str, target: &str| {
        http.request(method, target).header("content-length", "0").header("x-cairn-replica", &stamp(5)).send().await
    };
    for method in ["PUT", "DELETE"] {
        receive(method, "/bucket/in/other").await.assert_error(409, "OperationAborted");
    }
    receive("PUT", "/bucket/new").await.ok();
    // A replica that arrives late does not replace an object that a client wrote after the replica's stamp.
    receive("PUT", "/bucket/out").await.assert_error(409, "ReplicaSuperseded");

    assert_eq!(http.delete("/bucket?replication=").await.status, 204);
    receive("PUT", "/bucket/in/new").await.ok();
    assert_eq!(status("/bucket/in/k").await, None);
}

#[tokio::test]
async fn replica_needs_its_own_permission_and_a_signed_stamp() {
    let server = Server::start().await;
    let http = &server.http;
    http.put("/bucket", "").await.ok();
    let allow = async |actions: &str| {
        let statement = format!(r#""Effect": "Allow", "Principal": {{"AWS": "{OTHER_ACCOUNT}"}}, "Resource": "*""#);
        http.put("/bucket?policy=", format!(r#"{{"Statement": {{{statement}, "Action": [{actions}]}}}}"#)).await.ok();
    };
    let send = async |method: &str, target: &str, stamp: &str| {
        let request = as_user(http.request(method, target));
        let request = if method == "PUT" { request.header("x-amz-meta-cairn-source", "a/b/c") } else { request };
        request.header("content-length", "0").header("x-cairn-replica", stamp).send().await
    };
    allow(r#""s3:PutObject", "s3:DeleteObject""#).await;
    for method in ["PUT", "DELETE"] {
        send(method, "/bucket/k", &stamp(5)).await.assert_error(403, "AccessDenied");
    }
    allow(r#""s3:PutObject", "s3:DeleteObject*", "s3:ReplicateObject", "s3:ReplicateDelete""#).await;
    for time in [4, 5] {
        send("PUT", "/bucket/k", &stamp(time)).await.ok();
    }
    // When a client copies a replica, the copy has the replica's metadata. Replication must still not replace the copy.
    http.request("PUT", "/bucket/copy").header("x-amz-copy-source", "/bucket/k").send().await.ok();
    for method in ["PUT", "DELETE"] {
        // After the first refusal, release 0.2.0 tries again with the present time.
        for time in [6, std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64 + 1000] {
            send(method, "/bucket/copy", &stamp(time)).await.assert_error(409, "ReplicaSuperseded");
        }
    }
    for method in ["PUT", "DELETE"] {
        send(method, "/bucket/k", &stamp(u64::MAX)).await.assert_error(400, "InvalidArgument");
        send(method, "/bucket/k", "soon").await.assert_error(400, "InvalidArgument");
        let unsigned = http.request(method, "/bucket/k").header("content-length", "0").signed().0;
        let unsigned = unsigned.header("x-cairn-replica", stamp(6)).body(Full::default()).unwrap();
        http.send(unsigned).await.assert_error(403, "AccessDenied");
    }
    send("DELETE", "/bucket/k?versionId=null", &stamp(6)).await.assert_error(400, "InvalidArgument");
    assert_eq!(send("DELETE", "/bucket/k", &stamp(6)).await.status, 204);
    http.get("/bucket/k").await.assert_error(404, "NoSuchKey");
}
