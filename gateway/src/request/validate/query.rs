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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::validate::operations::find;

    fn code(operation: &str, query: &str) -> Option<String> {
        validate(find(operation).unwrap(), query).err().map(|error| error.code().as_str().to_owned())
    }

    #[test]
    fn unknown_subresource_is_rejected() {
        let not_implemented = Some("NotImplemented".to_owned());
        for (operation, query) in [
            ("DeleteBucket", "madeUp"),
            ("DeleteBucket", "made%55p="),
            ("DeleteBucket", "policy"),
            ("PutObject", "renameObject"),
            ("PutObject", "x-id=PutObject&partNumber=1&uploadId=x"),
            ("GetObject", "acl"),
            ("ListObjectsV2", "list-type=2&allow-unordered=true"),
            ("GetObject", "metadata=true"),
            ("CreateBucket", "versioning"),
        ] {
            assert_eq!(code(operation, query), not_implemented, "{operation} ?{query}");
        }
    }

    #[test]
    fn supported_and_signature_parameters_pass() {
        for (operation, query) in [
            ("DeleteBucket", ""),
            ("DeleteObjects", "delete="),
            ("GetObject", "response-content-type=text%2Fplain&versionId=null&x-id=GetObject"),
            ("ListObjectsV2", "list-type=2&metadata=true&unsorted=true"),
            ("ListObjectsV2", "list-type=2&prefix=a&delimiter=%2F&encoding-type=url&continuation-token=x"),
            (
                "GetObject",
                "X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=a&X-Amz-Date=b&X-Amz-Expires=1\
                           &X-Amz-SignedHeaders=host&X-Amz-Signature=c",
            ),
        ] {
            assert_eq!(code(operation, query), None, "{operation} ?{query}");
        }
        assert_eq!(code("GetObject", "X-Amz-Security-Token=x"), None);
        assert_eq!(code("GetObject", "a%2").as_deref(), Some("InvalidURI"));
    }
}
