//! Keeps signatures that were made for S3 out of the admin APIs, whose clients also sign for the service `s3` (`docs/design/identity.md#indirect-access`).

use cairn_metadata::View;
use http::{HeaderMap, header, request};
use percent_encoding::percent_decode_str;
use s3s::{S3Result, s3_error};
use s3s_sigv4::AuthorizationV4;

use super::{ADMIN_PREFIX, MINIO_ADMIN_PREFIX};
use crate::authz::decision::bucket_exists;
use crate::http::headers::text;
use crate::http::host::Hosts;

/// The prefixes of headers that S3 clients send, and admin clients do not.
const S3_HEADERS: [&str; 6] =
    ["amz-sdk-", "x-amz-acl", "x-amz-checksum-", "x-amz-meta-", "x-amz-sdk-", "x-amz-storage-class"];

/// Substrings of the `User-Agent` of S3 clients that may send none of the `S3_HEADERS`.
const S3_AGENTS: [&str; 3] = ["aws-sdk-", "Botocore/", "minio-go/"];

/// Refuses a request for an admin API that is presigned, has an unsigned body, or comes from an S3 client. The signature is verified later.
pub fn check(hosts: &Hosts, head: &request::Parts, bodiless: bool, has_public_key: bool) -> S3Result<()> {
    let path = head.uri.path();
    // Match the percent-decoded path, because that is what the signature covers. Otherwise an attacker could encode the prefix of
    // a signed admin request differently, and have it served as an S3 request.
    let is_below = |prefix: &&str| percent_decode_str(path).take(prefix.len()).eq(prefix.bytes());
    let prefix = [ADMIN_PREFIX, MINIO_ADMIN_PREFIX].into_iter().find(is_below);
    let Some(prefix) = prefix.filter(|_| hosts.bucket_name(&head.headers, &head.uri).is_none()) else { return Ok(()) };
    if !path.starts_with(prefix) {
        return Err(s3_error!(AccessDenied, "The prefix {prefix} must not be percent-encoded."));
    }
    // Require a signed `Host`. Otherwise the signature of a virtual-hosted S3 request for this path would be accepted.
    if !authorization(&head.headers).is_some_and(|it| it.signed_headers.contains(&"host")) {
        return Err(s3_error!(
            AccessDenied,
            "An admin request needs Signature Version 4 in its Authorization header. It cannot be presigned."
        ));
    }
    if !bodiless && !signs_body(&head.headers) {
        return Err(s3_error!(AccessDenied, "An admin request needs the SHA-256 of its body in x-amz-content-sha256."));
    }
    check_not_from_page(hosts, &head.headers, has_public_key)?;
    if head.headers.keys().any(|name| S3_HEADERS.iter().any(|start| name.as_str().starts_with(start)))
        || S3_AGENTS.iter().any(|name| user_agent(&head.headers).contains(name))
        || head.uri.query().is_some_and(|query| query.split('&').any(|pair| pair.starts_with("x-id=")))
    {
        return Err(s3_error!(AccessDenied, "The path {prefix} belongs to an admin API, but this is an S3 request."));
    }
    Ok(())
}

/// Refuses requests from web pages. Checking `Origin` is not enough, because a browser omits it from a same-origin GET.
/// `Sec-Fetch-Site` reveals a page that is stored as an object on this server. Only `Host` reveals a page that uses DNS
/// rebinding; it is checked while the root key is the well-known default (`has_public_key`). That check applies to every access
/// key, because the page could have used the root key to create others.
fn check_not_from_page(hosts: &Hosts, headers: &HeaderMap, has_public_key: bool) -> S3Result<()> {
    if headers.contains_key(header::ORIGIN) || headers.contains_key("sec-fetch-site") {
        return Err(s3_error!(AccessDenied, "An admin API cannot be used from a web page."));
    }
    if has_public_key && !text(headers, header::HOST.as_str()).is_some_and(|host| hosts.is_known(host)) {
        return Err(s3_error!(
            AccessDenied,
            "This server has the public default key, so its admin APIs refuse an unknown name in the Host header. Use its IP \
             address, or start it with this name in --domains or with a root key of your own."
        ));
    }
    Ok(())
}

/// If a bucket named `minio` exists, requests for its keys can look like MinIO's admin API. In that case, accepts only an admin
/// request that no S3 client would send.
pub fn check_unambiguous(view: &View, headers: &HeaderMap) -> S3Result<()> {
    // MinIO's admin clients sign with an empty region, and MinIO's S3 clients never do. Other S3 clients may, but they have a
    // different `User-Agent`.
    let is_admin_client = authorization(headers).is_some_and(|it| it.credential.aws_region.is_empty())
        && user_agent(headers).starts_with("MinIO (")
        && signs_body(headers);
    if !is_admin_client && bucket_exists(view, "minio")? {
        return Err(s3_error!(
            AccessDenied,
            "While a bucket named minio exists, MinIO's admin API needs an empty region, a payload hash and the User-Agent of a \
             MinIO client, as mc admin sends them. For such a key in that bucket, use a virtual-hosted request."
        ));
    }
    Ok(())
}

fn authorization(headers: &HeaderMap) -> Option<AuthorizationV4<'_>> {
    AuthorizationV4::parse(text(headers, header::AUTHORIZATION.as_str())?).ok()
}

fn user_agent(headers: &HeaderMap) -> &str {
    text(headers, header::USER_AGENT.as_str()).unwrap_or_default()
}

fn signs_body(headers: &HeaderMap) -> bool {
    text(headers, "x-amz-content-sha256")
        .is_some_and(|it| it.len() == 64 && it.bytes().all(|byte| byte.is_ascii_hexdigit()))
}
