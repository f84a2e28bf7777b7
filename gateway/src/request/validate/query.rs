//! Checks that the operation supports every query parameter. Otherwise, a request for a subresource that s3s does not
//! know would run the plain operation.

use s3s::{S3Result, s3_error};

use crate::http::query_string::{self, Pair};
use crate::protocol::names;
use crate::request::validate::operations::OperationSpec;

/// What a presigned URL adds, and the name of the operation that newer clients repeat in `x-id`.
const SIGNATURE_PARAMETERS: &[&str] = &[
    "X-Amz-Algorithm",
    "X-Amz-Content-Sha256",
    "X-Amz-Credential",
    "X-Amz-Date",
    "X-Amz-Expires",
    "X-Amz-Security-Token",
    "X-Amz-Signature",
    "X-Amz-SignedHeaders",
    "x-id",
];

/// Extensions that MinIO clients send to every server. Like AWS, the gateway ignores them. The response is still
/// correct, and those clients work without the extra data.
const IGNORED_EXTENSIONS: &[(&str, &str)] = &[
    ("GetBucketLifecycleConfiguration", "withUpdatedAt"),
    ("ListObjectVersions", "metadata"),
    ("ListObjectsV2", "metadata"),
    ("ListObjectsV2", "unsorted"),
];

pub fn validate(spec: &OperationSpec, query: &str) -> S3Result<()> {
    for Pair { name, .. } in query_string::pairs(query)? {
        let sent: &str = name.as_ref();
        let supported = spec.query.contains(&sent) || SIGNATURE_PARAMETERS.contains(&sent);
        if !supported && sent == "replication-metrics" {
            return Err(s3_error!(
                NotImplemented,
                "MinIO's replication metrics are not implemented. Use `cairn replication status`."
            ));
        }
        if !supported && !IGNORED_EXTENSIONS.contains(&(spec.name, sent)) {
            let (name, operation) = (names::xml_text(name.into_owned()), spec.name);
            return Err(s3_error!(NotImplemented, "The parameter {name} of {operation} is not implemented."));
        }
    }
    Ok(())
}
