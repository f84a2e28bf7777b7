//! The settings with which buckets are commonly hardened: condition keys, and blocking SSE-C.

use std::time::Duration;

use serde_json::{Value, json};
use time::format_description::well_known::Rfc3339;

use crate::commit::{configure, deny, server_with_users_bucket};
use crate::encryption::{SSE_C, with_sse};
use crate::post_object::{form, policy, post};
use crate::query_parameters::{presigned, presigned_v2};
use crate::support::client::{HttpClient, TestResponse};
use crate::support::signer::Signer;
use crate::support::{OTHER_KEY, OTHER_SECRET, Server, md5};

const OTHER_ETAG: &str = "\"00000000000000000000000000000000\"";

/// A server, and a client of the account that owns its bucket. Policies apply to that client.
async fn server_and_owner() -> (Server, HttpClient) {
    let server = server_with_users_bucket().await;
    let owner = HttpClient { signer: Signer::new(OTHER_KEY, OTHER_SECRET), ..server.http.clone() };
    (server, owner)
}

#[track_caller]
fn is_allowed(response: TestResponse) -> bool {
    if !response.status.is_success() {
        response.assert_error(403, "AccessDenied");
    }
    response.status.is_success()
}

async fn post_signed_form(http: &HttpClient) -> TestResponse {
    let (credential, date) = (http.signer.credential(), http.signer.timestamp());
    let algorithm = "AWS4-HMAC-SHA256";
    let fields =
        [("key", "denied/k"), ("x-amz-algorithm", algorithm), ("x-amz-credential", &credential), ("x-amz-date", &date)];
    let conditions =
        fields.iter().chain(&[("bucket", "bucket")]).map(|(name, value)| json!({*name: value})).collect::<Value>();
    let policy = policy(&conditions.to_string());
    let signature = http.signer.sign(&policy);
    let fields = [&fields[..], &[("policy", &policy), ("x-amz-signature", &signature)]].concat();
    post(http, "/bucket", form(&fields, "name", b"x", "--\r\n")).await
}

#[tokio::test]
async fn policy_that_allows_everything_gives_no_access_to_itself() {
    let server = Server::start().await.with_bucket().await;
    let open =
        json!({"Statement": {"Effect": "Allow", "Principal": "*", "Action": "s3:*", "Resource": "*"}}).to_string();
    server.http.put("/bucket?policy=", open.clone()).await.ok();
    let other = HttpClient { signer: Signer::new(OTHER_KEY, OTHER_SECRET), ..server.http.clone() };
    other.get("/bucket").await.ok();
    for method in ["GET", "PUT", "DELETE"] {
        let body = if method == "PUT" { open.clone() } else { String::new() };
        other.request(method, "/bucket?policy=").body(body).send().await.assert_error(405, "MethodNotAllowed");
    }
    server.http.get("/bucket?policy=").await.ok();
}

#[tokio::test]
async fn conditions_see_how_and_when_a_request_was_signed() {
    let (_server, http) = server_and_owner().await;
    let mut earlier = http.clone();
    earlier.signer.time -= Duration::from_secs(1200);
    let path = "/bucket/denied/k";
    for (condition, expected) in [
        // The columns of `expected`: signed header, presigned URL, old URL, SigV2 URL, POST form, old POST form.
        (json!({"StringNotEquals": {"s3:authType": "REST-HEADER"}}), [true, false, false, false, false, false]),
        (json!({"StringEquals": {"s3:authType": "REST-QUERY-STRING"}}), [true, false, false, false, true, true]),
        (json!({"StringEquals": {"s3:authType": "POST"}}), [true, true, true, true, false, false]),
        (
            json!({"StringNotEquals": {"s3:signatureversion": "AWS4-HMAC-SHA256"}}),
            [true, true, true, false, true, true],
        ),
        (json!({"NumericGreaterThan": {"s3:signatureAge": 600_000}}), [true, true, false, false, true, false]),
        (
            json!({"StringEquals": {"s3:x-amz-content-sha256": "UNSIGNED-PAYLOAD"}}),
            [true, false, false, false, true, true],
        ),
        (json!({"Bool": {"aws:PrincipalIsAWSService": "false"}}), [false; 6]),
        (json!({"NumericLessThan": {"s3:TlsVersion": "1.2"}}), [true; 6]),
        (json!({"StringNotEquals": {"aws:SourceVpce": "vpce-1"}}), [false; 6]),
        (json!({"StringEquals": {"aws:PrincipalOrgID": "o-1"}}), [true; 6]),
    ] {
        deny(&http, "s3:PutObject", condition.clone()).await;
        let responses = [
            http.put(path, "x").await,
            presigned(&http, "PUT", path, "").send().await,
            presigned(&earlier, "PUT", path, "&x-amz-meta-normalized=1").send().await,
            http.request("PUT", &presigned_v2(&http, "PUT", path)).anonymous().send().await,
            post_signed_form(&http).await,
            post_signed_form(&earlier).await,
        ];
        assert_eq!(responses.map(is_allowed), expected, "{condition}");
    }
    deny(&http, "s3:PutObject", json!({"NumericGreaterThan": {"s3:signatureAge": 600_000}})).await;
    let mut later = http.clone();
    later.signer.time += Duration::from_secs(3600);
    assert!(!is_allowed(post_signed_form(&later).await));
}

#[tokio::test]
async fn policy_that_needs_a_vpc_is_not_public_and_grants_nothing() {
    let (_server, http) = server_and_owner().await;
    http.put("/bucket/k", "x").await.ok();
    for (operator, is_public) in [("StringEquals", false), ("StringNotEquals", true), ("StringEqualsIfExists", true)] {
        let statement = json!({"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject",
            "Resource": "arn:aws:s3:::bucket/*", "Condition": {operator: {"aws:SourceVpce": "vpce-1"}}});
        http.put("/bucket?policy=", json!({"Statement": statement}).to_string()).await.ok();
        assert_eq!(http.get("/bucket?policyStatus=").await.ok().xml("IsPublic"), Some(is_public.to_string()));
        assert_eq!(is_allowed(http.request("GET", "/bucket/k").anonymous().send().await), is_public, "{operator}");
    }
}

#[tokio::test]
async fn policy_can_forbid_every_kind_of_overwrite() {
    let (_server, http) = server_and_owner().await;
    let condition = json!({"Null": {"s3:if-none-match": "true"}, "Bool": {"s3:ObjectCreationOperation": "true"}});
    deny(&http, "s3:PutObject", condition).await;
    // Only `*` may satisfy the policy: `If-None-Match` with a non-matching ETag would allow an overwrite.
    for (number, (tag, expected)) in
        [(None, false), (Some(OTHER_ETAG), false), (Some("*"), true)].into_iter().enumerate()
    {
        http.put("/bucket/source", "x").await.ok();
        let request = |method, name: &str, query: &str| {
            let request = http.request(method, &format!("/bucket/denied/{name}{number}{query}"));
            tag.into_iter().fold(request, |request, tag| request.header("if-none-match", tag))
        };
        let parts = format!("/bucket/denied/parts{number}");
        let upload = http.request("POST", &format!("{parts}?uploads=")).send().await.ok().xml("UploadId").unwrap();
        let part = http.put(&format!("{parts}?partNumber=1&uploadId={upload}"), "x").await.ok();
        let list = format!(
            "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{}</ETag></Part></CompleteMultipartUpload>",
            part.header("etag")
        );
        let mut member = json!({"op": "copy", "key": format!("denied/member{number}"), "source": "source"});
        tag.into_iter().for_each(|tag| member["if_none_match"] = tag.into());
        let responses = [
            request("PUT", "put", "").send().await,
            request("PUT", "copy", "").header("x-amz-copy-source", "bucket/source").send().await,
            request("POST", "parts", &format!("?uploadId={upload}")).body(list).send().await,
            http.request("POST", "/bucket?cairn-commit=").body(json!({"members": [member]}).to_string()).send().await,
            request("PUT", "rename", "?renameObject=").header("x-amz-rename-source", "source").send().await,
        ];
        assert_eq!(responses.map(is_allowed), [expected; 5], "{tag:?}");
    }
}

#[tokio::test]
async fn policy_can_require_the_etag_of_a_deleted_object() {
    let (_server, http) = server_and_owner().await;
    deny(&http, "s3:DeleteObject", json!({"Null": {"s3:if-match": "true"}})).await;
    let path = "/bucket/denied/k";
    let etag = http.put(path, "x").await.ok().header("etag").to_owned();
    let delete_many = async |condition: &str| {
        let list = format!("<Delete><Object><Key>denied/k</Key>{condition}</Object></Delete>");
        let request = http.request("POST", "/bucket?delete=").header("content-md5", &md5(&list));
        request.body(list).send().await.ok().xml("Code")
    };
    let commit = async |member: Value| {
        http.request("POST", "/bucket?cairn-commit=").body(json!({"members": [member]}).to_string()).send().await
    };
    assert!(!is_allowed(http.delete(path).await));
    assert_eq!(delete_many("").await.as_deref(), Some("AccessDenied"));
    assert!(!is_allowed(commit(json!({"op": "delete", "key": "denied/k", "if_none_match": OTHER_ETAG})).await));
    http.request("DELETE", path).header("if-match", &etag).send().await.ok();
    http.put(path, "x").await.ok();
    assert_eq!(delete_many(&format!("<ETag>{etag}</ETag>")).await, None);
    http.put(path, "x").await.ok();
    commit(json!({"op": "delete", "key": "denied/k", "if_match": etag})).await.ok();
}

#[tokio::test]
async fn conditions_see_the_lock_in_headers_and_in_bodies() {
    let (_server, http) = server_and_owner().await;
    configure(&http, "versioning", "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>").await;
    let enabled = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled></ObjectLockConfiguration>";
    configure(&http, "object-lock", enabled).await;
    let after = |days: u64| (http.signer.time + Duration::from_secs(days * 86_400)).format(&Rfc3339).unwrap();
    let put_document = async |subresource: &str, document: String| {
        http.put("/bucket/denied/k", "x").await.ok();
        let request = http.request("PUT", &format!("/bucket/denied/k?{subresource}="));
        is_allowed(request.header("content-md5", &md5(&document)).body(document).send().await)
    };
    let put = || http.request("PUT", "/bucket/denied/k").header("content-md5", &md5("x")).body("x");
    for (condition, refused) in [
        (json!({"StringNotEquals": {"s3:object-lock-mode": "GOVERNANCE"}}), ("COMPLIANCE", 10)),
        (json!({"NumericGreaterThan": {"s3:object-lock-remaining-retention-days": 10}}), ("GOVERNANCE", 11)),
        (json!({"DateGreaterThan": {"s3:object-lock-retain-until-date": after(10)}}), ("GOVERNANCE", 11)),
    ] {
        deny(&http, "s3:PutObjectRetention", condition.clone()).await;
        for ((mode, days), expected) in [(refused, false), (("GOVERNANCE", 10), true)] {
            let locked = put().header("x-amz-object-lock-mode", mode);
            let in_headers =
                is_allowed(locked.header("x-amz-object-lock-retain-until-date", &after(days)).send().await);
            let document =
                format!("<Retention><Mode>{mode}</Mode><RetainUntilDate>{}</RetainUntilDate></Retention>", after(days));
            assert_eq!([in_headers, put_document("retention", document).await], [expected; 2], "{condition}");
        }
    }
    deny(&http, "s3:PutObjectLegalHold", json!({"StringEquals": {"s3:object-lock-legal-hold": "OFF"}})).await;
    for (status, expected) in [("OFF", false), ("ON", true)] {
        let in_headers = is_allowed(put().header("x-amz-object-lock-legal-hold", status).send().await);
        let in_body = put_document("legal-hold", format!("<LegalHold><Status>{status}</Status></LegalHold>")).await;
        assert_eq!([in_headers, in_body], [expected; 2], "{status}");
    }
}

const DEFAULT: &str =
    "<ApplyServerSideEncryptionByDefault><SSEAlgorithm>AES256</SSEAlgorithm></ApplyServerSideEncryptionByDefault>";

fn blocked(kind: &str) -> String {
    format!("<BlockedEncryptionTypes><EncryptionType>{kind}</EncryptionType></BlockedEncryptionTypes>")
}

async fn put_encryption(http: &HttpClient, rule: &str) -> TestResponse {
    let document =
        format!("<ServerSideEncryptionConfiguration><Rule>{rule}</Rule></ServerSideEncryptionConfiguration>");
    http.put("/bucket?encryption=", document).await
}

#[tokio::test]
async fn blocked_customer_keys_stop_writes_but_not_reads() {
    // This server has no master key.
    let server = Server::start().await.with_bucket().await;
    let http = &server.http;
    let request = |method, target: &str| with_sse(http.request(method, target), SSE_C);
    request("PUT", "/bucket/old").body("old").send().await.ok();
    http.put("/bucket/plain", "x").await.ok();
    let upload = request("POST", "/bucket/k?uploads=").send().await.ok().xml("UploadId").unwrap();
    let writes = async || {
        [
            request("PUT", "/bucket/k").body("x").send().await,
            request("PUT", "/bucket/k").header("x-amz-copy-source", "bucket/plain").send().await,
            request("POST", "/bucket/k?uploads=").send().await,
            request("PUT", &format!("/bucket/k?partNumber=1&uploadId={upload}")).body("x").send().await,
        ]
        .map(is_allowed)
    };
    put_encryption(http, &blocked("SSE-C")).await.ok();
    assert_eq!(writes().await, [false; 4]);
    assert_eq!(request("GET", "/bucket/old").send().await.ok().body, "old");
    http.put("/bucket/plain", "x").await.ok();
    put_encryption(http, &blocked("SSE-S3")).await.assert_error(400, "InvalidArgument");
    put_encryption(http, &blocked("NONE")).await.ok();
    assert_eq!(writes().await, [true; 4]);
}

#[tokio::test]
async fn encryption_rule_keeps_the_protection_that_it_omits() {
    let (_server, http) = server_and_owner().await;
    for (rule, expected) in [
        (DEFAULT, None),
        (&blocked("SSE-C"), Some("SSE-C")),
        (DEFAULT, Some("SSE-C")),
        (&blocked("NONE"), Some("NONE")),
    ] {
        put_encryption(&http, rule).await.ok();
        let stored = http.get("/bucket?encryption=").await.ok();
        assert_eq!(stored.xml("SSEAlgorithm").as_deref(), Some("AES256"));
        assert_eq!(stored.xml("EncryptionType").as_deref(), expected);
    }
}

const MFA_DELETE_DISABLED: &str =
    "<VersioningConfiguration><Status>Enabled</Status><MfaDelete>Disabled</MfaDelete></VersioningConfiguration>";
const ACCELERATION_SUSPENDED: &str = "<AccelerateConfiguration><Status>Suspended</Status></AccelerateConfiguration>";

async fn enable_logging(http: &HttpClient, format: &str) {
    http.request("PUT", "/bucket?acl=").header("x-amz-acl", "log-delivery-write").send().await.ok();
    let enabled = format!("<TargetBucket>bucket</TargetBucket><TargetPrefix>logs/</TargetPrefix>{format}");
    configure(
        http,
        "logging",
        &format!("<BucketLoggingStatus><LoggingEnabled>{enabled}</LoggingEnabled></BucketLoggingStatus>"),
    )
    .await;
}

/// Terraform reads each setting back, and reports a difference if it is not what Terraform wrote.
#[tokio::test]
async fn settings_without_an_effect_are_read_back_as_they_were_sent() {
    let server = Server::start().await.with_bucket().await;
    let http = &server.http;
    assert_eq!(http.get("/bucket?versioning=").await.ok().xml("MfaDelete"), None);
    configure(http, "versioning", MFA_DELETE_DISABLED).await;
    assert_eq!(http.get("/bucket?versioning=").await.ok().xml("MfaDelete").as_deref(), Some("Disabled"));
    configure(http, "accelerate", ACCELERATION_SUSPENDED).await;
    assert_eq!(http.get("/bucket?accelerate=").await.ok().xml("Status").as_deref(), Some("Suspended"));
    for format in ["", "<TargetObjectKeyFormat><SimplePrefix/></TargetObjectKeyFormat>"] {
        enable_logging(http, format).await;
        let stored = http.get("/bucket?logging=").await.ok();
        assert_eq!(String::from_utf8_lossy(&stored.body).contains("SimplePrefix"), !format.is_empty(), "{stored:?}");
    }
    server.check_invariants();
}
