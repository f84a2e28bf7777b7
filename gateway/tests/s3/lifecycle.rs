//! Lifecycle rules: their configuration, and the expiration headers that they produce.

use crate::support::Server;

fn rules(rules: &str) -> String {
    format!("<LifecycleConfiguration>{rules}</LifecycleConfiguration>")
}

const LOGS: &str = "<Rule><ID>old logs</ID><Filter><Prefix>logs/</Prefix></Filter><Status>Enabled</Status>\
                    <Expiration><Days>3</Days></Expiration></Rule>";

const TAGGED: &str = "<Rule><Filter><And><Prefix>logs/</Prefix><Tag><Key>keep</Key><Value>short</Value></Tag></And></Filter>\
                      <Status>Enabled</Status><Expiration><Days>1</Days></Expiration></Rule>";

const UPLOADS: &str = "<Rule><ID>u</ID><Prefix></Prefix><Status>Enabled</Status><AbortIncompleteMultipartUpload>\
                       <DaysAfterInitiation>2</DaysAfterInitiation></AbortIncompleteMultipartUpload></Rule>";

#[tokio::test]
async fn lifecycle_configuration_round_trips() {
    let server = Server::start().await.with_bucket().await;
    let http = &server.http;
    let target = "/bucket?lifecycle=";
    http.get(target).await.assert_error(404, "NoSuchLifecycleConfiguration");
    assert_eq!(http.delete(target).await.ok().status, 204);
    http.put(target, rules(&format!("{LOGS}{TAGGED}{UPLOADS}"))).await.ok();
    let fetched = http.get(target).await.ok();
    assert_eq!(fetched.xml_all("ID"), ["old logs", "rule-1", "u"]);
    assert_eq!(
        (fetched.xml_all("Days"), fetched.xml_all("DaysAfterInitiation")),
        (vec!["3".into(), "1".into()], vec!["2".into()])
    );
    assert_eq!(
        (fetched.xml_all("Prefix"), fetched.xml_all("And").len()),
        (vec!["logs/".into(), "logs/".into(), String::new()], 1)
    );
    for (rejected, status, code) in [
        ("", 400, "MalformedXML"),
        ("<Rule><Status>Enabled</Status><Expiration><Days>3</Days></Expiration></Rule>", 400, "MalformedXML"),
        (
            "<Rule><Filter/><Status>Enabled</Status><Transition><Days>3</Days><StorageClass>GLACIER</StorageClass>\
             </Transition></Rule>",
            400,
            "InvalidStorageClass",
        ),
    ] {
        http.put(target, rules(rejected)).await.assert_error(status, code);
    }
    assert_eq!(http.get(target).await.ok().xml_all("ID").len(), 3, "rejected requests changed nothing");
    http.delete(target).await.ok();
    http.get(target).await.assert_error(404, "NoSuchLifecycleConfiguration");
    http.put("/missing?lifecycle=", rules(LOGS)).await.assert_error(404, "NoSuchBucket");
}

#[tokio::test]
async fn responses_report_expiration_date_and_rule() {
    let server = Server::start().await.with_bucket().await;
    let http = &server.http;
    http.put("/bucket/logs/before", "x").await.ok();
    http.put("/bucket?lifecycle=", rules(&format!("{LOGS}{TAGGED}{UPLOADS}"))).await.ok();
    let put = http.put("/bucket/logs/a", "x").await.ok();
    let expiration = put.header("x-amz-expiration");
    assert!(
        expiration.starts_with("expiry-date=\"") && expiration.ends_with(" 00:00:00 GMT\", rule-id=\"old%20logs\""),
        "{expiration}"
    );
    for key in ["logs/a", "logs/before"] {
        assert_eq!(http.get(&format!("/bucket/{key}")).await.ok().header("x-amz-expiration"), expiration);
        assert_eq!(
            http.request("HEAD", &format!("/bucket/{key}")).send().await.ok().header("x-amz-expiration"),
            expiration
        );
    }
    let tagged =
        http.request("PUT", "/bucket/logs/b").header("x-amz-tagging", "keep=short").body("x").send().await.ok();
    assert!(tagged.header("x-amz-expiration").ends_with("rule-id=\"rule-1\""), "{tagged:?}");
    let named = http.get("/bucket/logs/a?versionId=null").await.ok();
    for response in [named, http.put("/bucket/other", "x").await.ok(), http.get("/bucket/other").await.ok()] {
        assert!(!response.headers.contains_key("x-amz-expiration"), "{response:?}");
    }
    let initiated = http.request("POST", "/bucket/logs/u?uploads=").send().await.ok();
    assert_eq!(initiated.header("x-amz-abort-rule-id"), "u");
    assert!(initiated.header("x-amz-abort-date").ends_with(" 00:00:00 GMT"), "{initiated:?}");
    server.check_invariants();
}

#[tokio::test]
async fn transitions_are_validated_and_read_back() {
    let server = Server::start().await.with_bucket().await;
    server.add_class("COLD", "5+1").await;
    let (http, target) = (&server.http, "/bucket?lifecycle=");
    let rule = |actions: &[&str]| rules(&format!("<Rule><Filter/><Status>Enabled</Status>{}</Rule>", actions.concat()));
    let to = |class: &str, time: &str| format!("<Transition>{time}<StorageClass>{class}</StorageClass></Transition>");
    let (cold, date) = (to("COLD", "<Days>0</Days>"), "<Date>2030-01-01T00:00:00.000Z</Date>");
    let noncurrent = "<NoncurrentVersionTransition><NewerNoncurrentVersions>2</NewerNoncurrentVersions>\
        <NoncurrentDays>5</NoncurrentDays><StorageClass>COLD</StorageClass></NoncurrentVersionTransition>";
    let header = "x-amz-transition-default-minimum-object-size";
    for (current, minimum) in
        [(&cold, None), (&to("STANDARD_IA", date), None), (&to("COLD", date), Some("all_storage_classes_128K"))]
    {
        let request = http.request("PUT", target).body(rule(&[current, noncurrent]));
        minimum.into_iter().fold(request, |request, minimum| request.header(header, minimum)).send().await.ok();
        let fetched = http.get(target).await.ok();
        let text = String::from_utf8_lossy(&fetched.body);
        assert!(text.contains(current.as_str()) && text.contains(noncurrent), "{text}");
        assert_eq!(fetched.header(header), minimum.unwrap_or("varies_by_storage_class"));
    }
    let expiry = "<NoncurrentVersionExpiration><NoncurrentDays>5</NoncurrentDays></NoncurrentVersionExpiration>";
    for (actions, code) in [
        ([&to("COLD", ""), ""], "MalformedXML"),
        ([&to("COLD", "<Days>-1</Days>"), ""], "InvalidArgument"),
        ([&to("DEEP_ARCHIVE", date), ""], "InvalidStorageClass"),
        ([&cold, &to("COLD", "<Days>1</Days>")], "InvalidRequest"),
        ([&cold, &to("STANDARD", "<Days>0</Days>")], "InvalidArgument"),
        ([&cold, &to("STANDARD", date)], "InvalidRequest"),
        ([&cold, &format!("<Expiration>{date}</Expiration>")], "InvalidRequest"),
        ([noncurrent, expiry], "InvalidArgument"),
    ] {
        http.put(target, rule(&actions)).await.assert_error(400, code);
    }
    http.request("PUT", "/locked").header("x-amz-bucket-object-lock-enabled", "true").send().await.ok();
    http.put("/locked?lifecycle=", rule(&[&cold])).await.assert_error(400, "InvalidRequest");
}

#[tokio::test]
async fn only_a_catalog_exempts_keys_from_expiration_and_not_every_writer_can_start_one() {
    let server = Server::start().await.with_bucket().await;
    let all = "<Rule><Filter/><Status>Enabled</Status><Expiration><Days>3</Days></Expiration></Rule>";
    server.http.put("/bucket?lifecycle=", rules(all)).await.ok();
    let writer = server.user_allowed(&["s3:*"], "*").await;
    let expires = async |key: &str| {
        writer.put(&format!("/bucket/{key}"), "x").await.ok().headers.contains_key("x-amz-expiration")
    };
    assert!(expires(".iceberg/file").await);
    let record = "/bucket/.iceberg/catalog/sales/%40namespace";
    writer.put(record, "{}").await.assert_error(403, "AccessDenied");
    let copy = writer.request("PUT", record).header("x-amz-copy-source", "bucket/.iceberg/file");
    copy.send().await.assert_error(403, "AccessDenied");
    for (actions, status) in [(&["s3:PutObject"][..], 403), (&["s3:PutObject", "s3:ReplicateObject"][..], 200)] {
        let source = server.user_allowed(actions, "*").await;
        let replica = source.request("PUT", record).header("x-amz-meta-cairn-source", "a/b/c").body("{}");
        assert_eq!(replica.send().await.status, status, "{actions:?}");
    }
    server.http.delete(record).await.ok();
    let versioning = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    server.http.put("/bucket?versioning=", versioning).await.ok();
    writer.delete(record).await.assert_error(403, "AccessDenied");
    server.user_allowed(&["s3:PutObject", "cairn:Commit"], "*").await.put(record, "{}").await.ok();
    assert!(!expires(".iceberg/file").await && !expires(".iceberg/catalog/other").await && expires("file").await);
}
