//! Keeps signatures that were made for S3 out of the admin APIs, whose clients also sign for the service `s3` (ADR 0109).

use http::{header, request};
use percent_encoding::percent_decode_str;
use s3s::{S3Result, s3_error};
use s3s_sigv4::AuthorizationV4;

use super::{ADMIN_PREFIX, MINIO_ADMIN_PREFIX};
use crate::http::headers::text;
use crate::http::host::Hosts;

/// Refuses a request for an admin API unless it is signed as only a client of that API signs. The signature is verified later.
pub fn check(hosts: &Hosts, head: &request::Parts, bodiless: bool) -> S3Result<()> {
    let path = head.uri.path();
    // A signature covers the decoded path, so another encoding must not take it to S3.
    let is_below = |prefix: &&str| percent_decode_str(path).take(prefix.len()).eq(prefix.bytes());
    let prefix = [ADMIN_PREFIX, MINIO_ADMIN_PREFIX].into_iter().find(is_below);
    let Some(prefix) = prefix.filter(|_| hosts.bucket_name(&head.headers, &head.uri).is_none()) else { return Ok(()) };
    if !path.starts_with(prefix) {
        return Err(s3_error!(AccessDenied, "The prefix {prefix} must not be percent-encoded."));
    }
    let signature = text(&head.headers, header::AUTHORIZATION.as_str()).and_then(|it| AuthorizationV4::parse(it).ok());
    // Without the host, the signature could be that of a virtual-hosted request for a key.
    let Some(signature) = signature.filter(|it| it.signed_headers.contains(&"host")) else {
        return Err(s3_error!(
            AccessDenied,
            "An admin request needs Signature Version 4 in its Authorization header. It cannot be presigned."
        ));
    };
    let is_minio = prefix == MINIO_ADMIN_PREFIX;
    let payload = text(&head.headers, "x-amz-content-sha256").unwrap_or_default();
    let is_hash = payload.len() == 64 && payload.bytes().all(|byte| byte.is_ascii_hexdigit());
    if !is_hash && (is_minio || !bodiless) {
        return Err(s3_error!(AccessDenied, "An admin request needs the SHA-256 of its body in x-amz-content-sha256."));
    }
    // MinIO's admin clients sign without a region, and its S3 clients never do. Other S3 clients may, but have another name.
    let is_admin_client = signature.credential.aws_region.is_empty()
        && text(&head.headers, header::USER_AGENT.as_str()).is_some_and(|agent| agent.starts_with("MinIO ("));
    if is_minio && !is_admin_client {
        return Err(s3_error!(
            AccessDenied,
            "This path belongs to MinIO's admin API, which needs an empty region and the User-Agent of a MinIO client, as mc \
             admin sends them. For such a key in a bucket named minio, use a virtual-hosted request."
        ));
    }
    Ok(())
}
