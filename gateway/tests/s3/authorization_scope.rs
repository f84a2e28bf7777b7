//! ACL grants, policy conditions and signatures allow no more than they state.

use crate::support::client::{HttpClient, RequestBuilder, TestResponse, as_user};
use crate::support::{ACCESS_KEY, OTHER_ACCOUNT, SECRET_KEY, Server, md5, signer_v2};

const ENABLE_VERSIONING: &str = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";

async fn send(request: RequestBuilder<'_>, body: &str) -> TestResponse {
    request.header("content-md5", &md5(body)).body(body.to_owned()).send().await
}

/// A versioned bucket that belongs to root, and the id of the only version of its key `k`.
async fn versioned_bucket() -> (Server, String) {
    let server = Server::start().await.with_bucket().await;
    send(server.http.request("PUT", "/bucket?versioning="), ENABLE_VERSIONING).await.ok();
    let put = server.http.request("PUT", "/bucket/k").header("x-amz-tagging", "level=high").body("text");
    let version = put.send().await.ok().header("x-amz-version-id").to_owned();
    (server, version)
}

async fn grant_write(http: &HttpClient) {
    let grantee = format!("id=\"{}\"", OTHER_ACCOUNT);
    http.request("PUT", "/bucket?acl=").header("x-amz-grant-write", &grantee).send().await.ok();
}

/// Allows everything to everyone, except one action under a condition.
async fn deny_only(http: &HttpClient, action: &str, condition: &str) {
    let policy = format!(
        r#"{{"Statement": [{{"Effect": "Allow", "Principal": "*", "Action": "*", "Resource": "*"}},
        {{"Effect": "Deny", "Principal": "*", "Action": "{action}", "Resource": "*", "Condition": {{{condition}}}}}]}}"#
    );
    http.put("/bucket?policy=", policy).await.ok();
}

async fn delete_objects(http: &HttpClient, version: &str) -> TestResponse {
    let body = format!("<Delete><Object><Key>k</Key><VersionId>{version}</VersionId></Object></Delete>");
    send(as_user(http.request("POST", "/bucket?delete=")), &body).await
}

fn copy<'a>(http: &'a HttpClient, source: &str) -> RequestBuilder<'a> {
    as_user(http.request("PUT", "/bucket/copy")).header("x-amz-copy-source", source)
}

#[tokio::test]
async fn write_grant_does_not_delete_versions() {
    let (server, version) = versioned_bucket().await;
    let http = &server.http;
    grant_write(http).await;
    as_user(http.request("DELETE", &format!("/bucket/k?versionId={version}")))
        .send()
        .await
        .assert_error(403, "AccessDenied");
    delete_objects(http, &version).await.assert_error(200, "AccessDenied");
    as_user(http.request("DELETE", "/bucket/k")).send().await.ok();
    http.get(&format!("/bucket/k?versionId={version}")).await.ok();
}

#[tokio::test]
async fn write_grant_does_not_reach_uploads_of_others() {
    let (server, _) = versioned_bucket().await;
    let http = &server.http;
    grant_write(http).await;
    let create = || http.request("POST", "/bucket/k?uploads=");
    let foreign = create().send().await.ok().xml("UploadId").unwrap();
    let own = as_user(create()).send().await.ok().xml("UploadId").unwrap();
    for (method, query) in [("PUT", "partNumber=1&"), ("GET", ""), ("DELETE", "")] {
        let request = |upload| as_user(http.request(method, &format!("/bucket/k?{query}uploadId={upload}"))).send();
        request(&foreign).await.assert_error(403, "AccessDenied");
        request(&own).await.ok();
    }
    let complete = as_user(http.request("POST", &format!("/bucket/k?uploadId={foreign}")));
    send(complete, "<CompleteMultipartUpload></CompleteMultipartUpload>").await.assert_error(403, "AccessDenied");
}

#[tokio::test]
async fn version_id_condition_applies_to_copy_source_and_delete_objects() {
    let (server, version) = versioned_bucket().await;
    let http = &server.http;
    deny_only(http, "*", &format!(r#""StringEquals": {{"s3:VersionId": "{version}"}}"#)).await;
    copy(http, &format!("/bucket/k?versionId={version}")).send().await.assert_error(403, "AccessDenied");
    delete_objects(http, &version).await.assert_error(200, "AccessDenied");
    copy(http, "/bucket/k").send().await.ok();
}

#[tokio::test]
async fn copy_needs_permission_for_the_tags_it_carries() {
    let (server, _) = versioned_bucket().await;
    let http = &server.http;
    for (action, condition) in [
        ("s3:GetObjectTagging", ""),
        ("s3:PutObjectTagging", ""),
        ("s3:PutObject", r#""StringEquals": {"s3:RequestObjectTag/level": "high"}"#),
    ] {
        deny_only(http, action, condition).await;
        copy(http, "/bucket/k").send().await.assert_error(403, "AccessDenied");
        copy(http, "/bucket/k").header("x-amz-tagging-directive", "REPLACE").send().await.ok();
    }
}

#[tokio::test]
async fn only_a_source_ip_condition_makes_a_policy_private() {
    let (server, _) = versioned_bucket().await;
    let http = &server.http;
    let block =
        "<PublicAccessBlockConfiguration><BlockPublicPolicy>true</BlockPublicPolicy></PublicAccessBlockConfiguration>";
    send(http.request("PUT", "/bucket?publicAccessBlock="), block).await.ok();
    for (operator, key, status) in [
        ("ForAllValues:IpAddress", "aws:Referer", 403),
        ("IpAddress", "aws:Referer", 403),
        ("ForAllValues:IpAddress", "aws:SourceIp", 403),
        ("IpAddress", "aws:SourceIp", 204),
    ] {
        let policy = format!(
            r#"{{"Statement": {{"Effect": "Allow", "Principal": "*", "Action": "*", "Resource": "*",
            "Condition": {{"{operator}": {{"{key}": "10.0.0.0/8"}}}}}}}}"#
        );
        assert_eq!(http.put("/bucket?policy=", policy).await.status, status, "{operator} {key}");
    }
}

#[tokio::test]
async fn referer_condition_applies_to_post_object() {
    let (server, _) = versioned_bucket().await;
    let http = &server.http;
    deny_only(http, "s3:PutObject", r#""StringEquals": {"aws:Referer": "blocked"}"#).await;
    let form = "--b\r\nContent-Disposition: form-data; name=\"key\"\r\n\r\nposted\r\n\
                --b\r\nContent-Disposition: form-data; name=\"file\"\r\n\r\ntext\r\n--b--\r\n";
    let post = |referer| {
        let request = http.request("POST", "/bucket").anonymous().header("referer", referer);
        request.header("content-type", "multipart/form-data; boundary=b").body(form).send()
    };
    post("blocked").await.assert_error(403, "AccessDenied");
    post("allowed").await.ok();
}

#[tokio::test]
async fn sigv2_presigned_url_rejects_repeated_header_parameters() {
    let (server, _) = versioned_bucket().await;
    let expires = 4_000_000_000;
    let signed = signer_v2::query(ACCESS_KEY, SECRET_KEY, expires, &format!("PUT\n\nimage/png\n{expires}\n/bucket/k"));
    let put = |extra| {
        let target = format!("/bucket/k?{signed}&content-type=image%2Fpng{extra}");
        server.http.request("PUT", &target).anonymous().body("text").send()
    };
    put("&content-type=text%2Fhtml").await.assert_error(400, "InvalidArgument");
    put("&Content-Type=text%2Fhtml").await.assert_error(400, "InvalidArgument");
    put("").await.ok();
}

#[tokio::test]
async fn for_any_value_does_not_hold_for_an_absent_key() {
    let (server, _) = versioned_bucket().await;
    let http = &server.http;
    deny_only(http, "s3:PutObject", r#""ForAnyValue:StringNotEquals": {"s3:RequestObjectTagKeys": "level"}"#).await;
    let put = || as_user(http.request("PUT", "/bucket/new"));
    put().send().await.ok();
    put().header("x-amz-tagging", "other=1").send().await.assert_error(403, "AccessDenied");
}

#[tokio::test]
async fn request_tag_condition_applies_to_the_body_of_put_object_tagging() {
    let (server, _) = versioned_bucket().await;
    let http = &server.http;
    deny_only(http, "s3:PutObjectTagging", r#""StringNotEquals": {"s3:RequestObjectTag/level": "low"}"#).await;
    for (key, level, status) in [("k", "low", 200), ("k", "high", 403), ("none", "low", 404), ("none", "high", 403)] {
        let body = format!("<Tagging><TagSet><Tag><Key>level</Key><Value>{level}</Value></Tag></TagSet></Tagging>");
        let request = as_user(http.request("PUT", &format!("/bucket/{key}?tagging=")));
        assert_eq!(send(request, &body).await.status, status, "{key} {level}");
    }
}

#[tokio::test]
async fn deny_on_the_bucket_itself_does_not_prevent_delete_objects() {
    let server = Server::start().await;
    let http = &server.http;
    as_user(http.request("PUT", "/bucket")).send().await.ok();
    let policy = r#"{"Statement": {"Effect": "Deny", "Principal": "*", "Action": "s3:Delete*", "Resource": "arn:aws:s3:::bucket"}}"#;
    http.put("/bucket?policy=", policy).await.ok();
    assert_eq!(delete_objects(http, "null").await.ok().xml("Code"), None);
}

#[tokio::test]
async fn get_object_attributes_needs_permission_to_read_the_object() {
    let (server, _) = versioned_bucket().await;
    deny_only(&server.http, "s3:GetObject", "").await;
    let request = as_user(server.http.request("GET", "/bucket/k?attributes="));
    request.header("x-amz-object-attributes", "ETag").send().await.assert_error(403, "AccessDenied");
}

#[tokio::test]
async fn headers_about_tags_and_locks_need_their_own_permissions() {
    let server = Server::start().await;
    let http = &server.http;
    http.request("PUT", "/bucket").header("x-amz-bucket-object-lock-enabled", "true").send().await.ok();
    let put = http.request("PUT", "/bucket/k").header("x-amz-tagging", "a=b");
    let put = put.header("x-amz-object-lock-legal-hold", "ON").header("x-amz-object-lock-mode", "GOVERNANCE");
    send(put.header("x-amz-object-lock-retain-until-date", "2100-01-01T00:00:00Z"), "text").await.ok();
    let headers = ["x-amz-tagging-count", "x-amz-object-lock-retain-until-date", "x-amz-object-lock-legal-hold"];
    for (withheld, action) in headers.into_iter().zip(["Tagging", "Retention", "LegalHold"]) {
        deny_only(http, &format!("s3:GetObject{action}"), "").await;
        let response = as_user(http.request("HEAD", "/bucket/k")).send().await.ok();
        assert_eq!(headers.map(|name| response.headers.contains_key(name)), headers.map(|name| name != withheld));
    }
}
