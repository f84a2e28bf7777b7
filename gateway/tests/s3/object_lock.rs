//! Object Lock: retention and legal holds (invariant 12).

use crate::support::client::{HttpClient, TestResponse};
use crate::support::{Server, md5};

const UNTIL: &str = "2093-01-01T00:00:00Z";

async fn server() -> Server {
    let server = Server::start().await;
    let created = server.http.request("PUT", "/bucket").header("x-amz-bucket-object-lock-enabled", "true");
    created.send().await.ok();
    server
}

async fn put(http: &HttpClient, target: &str, body: &str) -> TestResponse {
    http.request("PUT", target).header("content-md5", &md5(body)).body(body.to_owned()).send().await
}

fn retention(mode: &str, until: &str) -> String {
    format!("<Retention><Mode>{mode}</Mode><RetainUntilDate>{until}</RetainUntilDate></Retention>")
}

fn configuration(rule: &str) -> String {
    format!("<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>{rule}</ObjectLockConfiguration>")
}

const ONE_DAY: &str = "<Rule><DefaultRetention><Mode>GOVERNANCE</Mode><Days>1</Days></DefaultRetention></Rule>";

#[tokio::test]
async fn locked_bucket_enforces_versioning_and_default_retention() {
    let server = server().await;
    let http = &server.http;
    assert_eq!(http.get("/bucket?versioning=").await.ok().xml("Status").as_deref(), Some("Enabled"));
    let suspend = "<VersioningConfiguration><Status>Suspended</Status></VersioningConfiguration>";
    put(http, "/bucket?versioning=", suspend).await.assert_error(409, "InvalidBucketState");
    put(http, "/bucket?object-lock=", &configuration(ONE_DAY)).await.ok();
    let fetched = http.get("/bucket?object-lock=").await.ok();
    assert_eq!((fetched.xml("Mode").as_deref(), fetched.xml("Days").as_deref()), (Some("GOVERNANCE"), Some("1")));
    http.put("/bucket/k", "text").await.ok();
    let head = http.request("HEAD", "/bucket/k").send().await.ok();
    assert_eq!(head.header("x-amz-object-lock-mode"), "GOVERNANCE");
    // An unversioned bucket cannot be locked, and every lock request on it fails.
    http.put("/other", "").await.ok();
    http.put("/other/k", "text").await.ok();
    http.get("/other?object-lock=").await.assert_error(404, "ObjectLockConfigurationNotFoundError");
    put(http, "/other?object-lock=", &configuration("")).await.assert_error(409, "InvalidBucketState");
    let again = http.request("PUT", "/other").header("x-amz-bucket-object-lock-enabled", "true").send().await;
    again.assert_error(409, "BucketAlreadyOwnedByYou");
    put(http, "/other/k?retention=", &retention("GOVERNANCE", UNTIL)).await.assert_error(400, "InvalidRequest");
    put(http, "/other/k?legal-hold=", "<LegalHold><Status>ON</Status></LegalHold>")
        .await
        .assert_error(400, "InvalidRequest");
    http.get("/other/k?retention=").await.assert_error(400, "InvalidRequest");
    let held = http.request("PUT", "/other/k").header("x-amz-object-lock-legal-hold", "ON").body("x").send().await;
    held.assert_error(400, "InvalidRequest");
    assert_eq!(&*http.get("/other/k").await.ok().body, b"text");
    server.check_invariants();
}

#[tokio::test]
async fn only_governance_retention_can_be_bypassed() {
    let server = server().await;
    let http = &server.http;
    let put_with = |mode: &'static str| {
        http.request("PUT", "/bucket/k")
            .header("x-amz-object-lock-mode", mode)
            .header("x-amz-object-lock-retain-until-date", UNTIL)
            .body("text")
    };
    let governance = put_with("GOVERNANCE").send().await.ok().header("x-amz-version-id").to_owned();
    let compliance = put_with("COMPLIANCE").send().await.ok().header("x-amz-version-id").to_owned();
    put_with("governance").send().await.assert_error(400, "InvalidArgument");
    let delete = |version: &str| http.request("DELETE", &format!("/bucket/k?versionId={version}"));
    let bypass = "x-amz-bypass-governance-retention";
    delete(&governance).send().await.assert_error(403, "AccessDenied");
    delete(&compliance).header(bypass, "true").send().await.assert_error(403, "AccessDenied");
    let fetched = http.get(&format!("/bucket/k?retention=&versionId={governance}")).await.ok();
    assert_eq!(fetched.xml("Mode").as_deref(), Some("GOVERNANCE"));
    // DeleteObjects reports an error for each locked version.
    let listed = format!(
        "<Delete><Object><Key>k</Key><VersionId>{governance}</VersionId></Object><Object><Key>other</Key></Object></Delete>"
    );
    let many = http.request("POST", "/bucket?delete=").header("content-md5", &md5(&listed)).body(listed);
    let many = many.send().await.ok();
    assert_eq!((many.xml_all("Code"), many.xml_all("DeleteMarker").len()), (vec!["AccessDenied".to_owned()], 1));
    let target = format!("/bucket/k?retention=&versionId={governance}");
    put(http, &target, &retention("GOVERNANCE", "2092-01-01T00:00:00Z")).await.assert_error(403, "AccessDenied");
    put(http, &target, &retention("GOVERNANCE", "2094-01-01T00:00:00Z")).await.ok();
    put(http, &target, &retention("GOVERNANCE", "2001-01-01T00:00:00Z")).await.assert_error(400, "InvalidArgument");
    put(http, &target, &retention("made up", UNTIL)).await.assert_error(400, "MalformedXML");
    assert_eq!(delete(&governance).header(bypass, "true").send().await.status, 204);
    http.get(&format!("/bucket/k?versionId={governance}")).await.assert_error(404, "NoSuchVersion");
    assert_eq!(&*http.get(&format!("/bucket/k?versionId={compliance}")).await.ok().body, b"text");
    http.delete("/bucket").await.assert_error(409, "BucketNotEmpty");
    server.check_invariants();
}

#[tokio::test]
async fn legal_hold_blocks_deletion_until_released() {
    let server = server().await;
    let http = &server.http;
    let hold = |status: &str| format!("<LegalHold><Status>{status}</Status></LegalHold>");
    let initiated =
        http.request("POST", "/bucket/k?uploads=").header("x-amz-object-lock-legal-hold", "ON").send().await.ok();
    let upload = initiated.xml("UploadId").unwrap();
    let part = http.put(&format!("/bucket/k?partNumber=1&uploadId={upload}"), "text").await.ok();
    let parts = format!(
        "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{}</ETag></Part></CompleteMultipartUpload>",
        part.header("etag").replace('"', "&quot;")
    );
    let done = http.request("POST", &format!("/bucket/k?uploadId={upload}")).body(parts).send().await.ok();
    let version = done.header("x-amz-version-id").to_owned();
    let target = format!("/bucket/k?versionId={version}");
    http.delete(&target).await.assert_error(403, "AccessDenied");
    assert_eq!(http.get("/bucket/k?legal-hold=").await.ok().xml("Status").as_deref(), Some("ON"));
    assert_eq!(http.get("/bucket/k").await.ok().header("x-amz-object-lock-legal-hold"), "ON");
    http.get("/bucket/k?retention=").await.assert_error(404, "NoSuchObjectLockConfiguration");
    put(http, "/bucket/k?legal-hold=", &hold("made up")).await.assert_error(400, "MalformedXML");
    put(http, "/bucket/k?legal-hold=", &hold("OFF")).await.ok();
    assert_eq!(http.get("/bucket/k?legal-hold=").await.ok().xml("Status").as_deref(), Some("OFF"));
    assert_eq!(http.delete(&target).await.status, 204);
    server.check_invariants();
}
