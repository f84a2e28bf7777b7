//! Checks that the operation supports or may ignore every query parameter (`docs/design/gateway.md#routes`). Otherwise, a request for a subresource that s3s
//! does not know would run the plain operation.

use s3s::{S3Result, s3_error};

use crate::http::query_string;
use crate::operations::OperationSpec;
use crate::operations::parameters::{self, RESPONSE_OVERRIDES};
use crate::protocol::names;
use crate::request::normalize::payload_hash;
use crate::request::validate::headers::FOREIGN_HEADERS;

/// What a presigned URL adds.
const SIGNATURE_PARAMETERS: &[&str] = &[
    "X-Amz-Algorithm",
    "X-Amz-Content-Sha256",
    "X-Amz-Credential",
    "X-Amz-Date",
    "X-Amz-Expires",
    "X-Amz-Security-Token",
    "X-Amz-Signature",
    "X-Amz-SignedHeaders",
];

/// The prefixes with which servers extend S3. Any other name that starts with `x-` is the client's own, such as `x-id`.
const VENDOR_PREFIXES: [&str; 4] = ["x-amz-", "x-cairn-", "x-minio-", "x-tigris-"];

fn is_ignored(spec: &OperationSpec, name: &str) -> bool {
    let lower = name.to_ascii_lowercase();
    if parameters::ignores_unknown(spec.name) {
        return !parameters::is_subresource(name) && !FOREIGN_HEADERS.iter().any(|prefix| lower.starts_with(prefix));
    }
    let is_clients_own = lower.starts_with("x-") && !VENDOR_PREFIXES.iter().any(|prefix| lower.starts_with(prefix));
    // Ignore response overrides, because the S3 client of Bun adds `response-content-type` even to the URL of an upload.
    is_clients_own || RESPONSE_OVERRIDES.contains(&name) || spec.ignored_parameters.contains(&name)
}

pub fn validate(spec: &OperationSpec, query: &str) -> S3Result<()> {
    for pair in query_string::pairs(query)? {
        let sent: &str = pair.name.as_ref();
        // Normalization moves a payload hash from the query into a header. Refuse one that is still here, as it would not be
        // verified.
        let is_signature = SIGNATURE_PARAMETERS.contains(&sent) && payload_hash(&pair).is_none();
        let supported = spec.subresource == Some(sent) || spec.parameters.contains(&sent) || is_signature;
        if !supported && sent == "replication-metrics" {
            return Err(s3_error!(
                NotImplemented,
                "MinIO's replication metrics are not implemented. Use `cairn replication status`."
            ));
        }
        if !supported && !is_ignored(spec, sent) {
            let name = names::xml_text(pair.name.into_owned());
            return Err(s3_error!(NotImplemented, "The parameter {name} of {} is not implemented.", spec.name));
        }
    }
    Ok(())
}
