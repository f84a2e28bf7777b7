//! Checks that the operation supports every query parameter. Otherwise, a request for a subresource that s3s does not
//! know would run the plain operation.

use s3s::{S3Result, s3_error};

use crate::http::query_string::{self, Pair};
use crate::operations::OperationSpec;
use crate::protocol::names;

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

pub fn validate(spec: &OperationSpec, query: &str) -> S3Result<()> {
    for Pair { name, .. } in query_string::pairs(query)? {
        let sent: &str = name.as_ref();
        let supported =
            spec.subresource == Some(sent) || spec.parameters.contains(&sent) || SIGNATURE_PARAMETERS.contains(&sent);
        if !supported && sent == "replication-metrics" {
            return Err(s3_error!(
                NotImplemented,
                "MinIO's replication metrics are not implemented. Use `cairn replication status`."
            ));
        }
        if !supported && !spec.ignored_parameters.contains(&sent) {
            let name = names::xml_text(name.into_owned());
            return Err(s3_error!(NotImplemented, "The parameter {name} of {} is not implemented.", spec.name));
        }
    }
    Ok(())
}
