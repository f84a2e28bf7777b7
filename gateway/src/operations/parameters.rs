//! Classifies query parameters (`docs/design/gateway.md#routes`). Presigners move headers into the query, and links to objects gain parameters that mean
//! nothing to S3, such as `?v=2`.

use cairn_objects::checksum::BodyHasher;
use http::{HeaderMap, HeaderName, HeaderValue, Method};

use super::{ALL_CONDITIONS, all};
use crate::protocol::checksum_headers;

/// The parameters with which a signed read overrides headers of its response.
pub const RESPONSE_OVERRIDES: [&str; 6] = [
    "response-cache-control",
    "response-content-disposition",
    "response-content-encoding",
    "response-content-language",
    "response-content-type",
    "response-expires",
];

/// The parameters of a SigV4 signature, in lower case.
const SIGNATURE: &[&str] = &[
    "x-amz-algorithm",
    "x-amz-content-sha256",
    "x-amz-credential",
    "x-amz-date",
    "x-amz-expires",
    "x-amz-security-token",
    "x-amz-signature",
    "x-amz-signedheaders",
];

/// The headers of a write that presigners move into the query, other than `x-amz-*` and the conditions of HTTP.
const WRITE_HEADERS: &[&str] = &[
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-length",
    "content-md5",
    "content-type",
    "expires",
    "x-cairn-if-revision",
];

/// The subresources of S3 that no operation in the table has.
const UNIMPLEMENTED_SUBRESOURCES: &[&str] = &[
    "metadataConfiguration",
    "metadataInventoryTable",
    "metadataJournalTable",
    "metadataTable",
    "restore",
    "select",
    "session",
    "torrent",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Signature,
    /// The query parameter is treated as the header of the same name.
    Header,
    /// The parameter is dropped: it names a header that does not apply to this request, or is numeric and has an empty value.
    Discarded,
    /// The parameter stays in the query. Validation decides whether the operation supports, ignores or refuses it.
    Parameter,
}

pub fn role(method: &Method, name: &str, value: &str) -> Role {
    let name = name.to_ascii_lowercase();
    let name = name.as_str();
    if SIGNATURE.contains(&name) {
        return Role::Signature;
    }
    // Discard these parameters if they are empty: AWS treats them as absent, but s3s would reject them.
    if value.is_empty() && matches!(name, "max-parts" | "part-number-marker") {
        return Role::Discarded;
    }
    let is_amz = name.starts_with("x-amz-");
    let is_header = match *method {
        Method::GET | Method::HEAD => is_amz && all().any(|spec| spec.is_read() && spec.supports_header(name)),
        _ => is_amz || ALL_CONDITIONS.contains(&name) || WRITE_HEADERS.contains(&name),
    };
    if !is_header {
        return Role::Parameter;
    }
    // Discard the checksum of an empty body. The AWS SDK for JavaScript adds one when it presigns a URL, although it does not
    // know the body yet, and it would fail every real upload.
    let is_placeholder = name == "x-amz-sdk-checksum-algorithm" || is_digest_of_empty_body(name, value);
    // The S3 client of Bun adds its default ACL and storage class to every URL, even for a DELETE.
    let is_unused = *method == Method::DELETE && matches!(name, "x-amz-acl" | "x-amz-storage-class");
    if is_placeholder || is_unused { Role::Discarded } else { Role::Header }
}

fn is_digest_of_empty_body(name: &str, value: &str) -> bool {
    let is_digest = name == "content-md5" || checksum_headers::kind_of_header(name).is_some();
    let (true, Ok(name), Ok(value)) =
        (is_digest, HeaderName::try_from(name), HeaderValue::from_bytes(value.as_bytes()))
    else {
        return false;
    };
    checksum_headers::from_headers(&HeaderMap::from_iter([(name, value)]))
        .is_ok_and(|expected| expected.verify(&BodyHasher::new(&expected).finish(), None).is_ok())
}

/// Whether S3 or Cairn selects an operation by this parameter.
pub fn is_subresource(name: &str) -> bool {
    UNIMPLEMENTED_SUBRESOURCES.contains(&name) || all().any(|spec| spec.subresource == Some(name))
}

/// Whether an operation ignores every parameter that it does not define, unless that is a subresource.
pub fn ignores_unknown(operation: &str) -> bool {
    matches!(operation, "GetObject" | "HeadObject")
}
