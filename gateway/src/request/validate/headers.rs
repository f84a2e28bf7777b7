//! Checks that the operation supports every `x-amz-*` and `x-cairn-*` header of a request. Some headers are supported
//! only with their default value. Also rejects the HTTP conditions of a write that are empty or would be ignored.

use http::{HeaderMap, HeaderValue};
use s3s::{S3Result, s3_error};

use crate::operations::{ALL_CONDITIONS, BodyKind, OperationSpec};
use crate::protocol::minio;
use crate::s3::object::preconditions;
use crate::s3::sse::request::{KEY_ID_HEADER, METHOD_HEADER};

/// Prefixes of other vendors' snapshot and fork headers. If they were ignored, a read of a snapshot would return current data.
pub const FOREIGN_HEADERS: [&str; 3] = ["x-tigris-enable-snapshot", "x-tigris-fork-", "x-tigris-snapshot"];

/// Prefixes of the headers that make a request conditional.
const CONDITION_HEADERS: [&str; 4] = ["if-", "x-amz-if-", "x-amz-copy-source-if-", "x-amz-rename-source-if-"];

/// The values of ACL and expected-owner headers are checked during authorization.
pub fn validate(spec: &OperationSpec, headers: &HeaderMap) -> S3Result<()> {
    minio::refuse_extensions(spec.name, headers)?;
    for (name, value) in headers {
        let name = name.as_str();
        if FOREIGN_HEADERS.iter().any(|prefix| name.starts_with(prefix)) {
            return Err(s3_error!(
                NotImplemented,
                "The header {name} is not implemented. To create a snapshot, see `cairn snapshot add --help`. It is read as \
                 the bucket BUCKET--SNAPSHOT-s3alias."
            ));
        }
        if CONDITION_HEADERS.iter().any(|prefix| name.starts_with(prefix)) && !spec.is_read() {
            preconditions::require_value(name, value.as_bytes())?;
        }
        if !name.starts_with("x-amz-") && !name.starts_with("x-cairn-") {
            validate_standard(spec, name, value)?;
            continue;
        }
        if !spec.supports_header(name) {
            // As on AWS, encryption can be specified only when an object is created.
            if matches!(name, METHOD_HEADER | KEY_ID_HEADER) {
                return Err(s3_error!(InvalidArgument, "{name} header is not supported for this operation."));
            }
            if name == "x-amz-decoded-content-length" {
                return Err(s3_error!(InvalidRequest, "{name} can declare chunks only for an object or a part."));
            }
            return Err(s3_error!(NotImplemented, "The header {name} of {} is not implemented.", spec.name));
        }
        validate_value(spec, name, value.to_str().unwrap_or_default())?;
    }
    Ok(())
}

/// Rejects the HTTP headers that restrict a write, where the operation would ignore them and overwrite or delete the object.
fn validate_standard(spec: &OperationSpec, name: &str, value: &HeaderValue) -> S3Result<()> {
    let is_ignored = match name {
        "content-range" => spec.name == "PutObject" && is_whole_range(value) != Some(true),
        _ => ALL_CONDITIONS.contains(&name) && !spec.is_read() && !spec.conditions.contains(&name),
    };
    if is_ignored {
        return Err(s3_error!(NotImplemented, "The header {name} of {} is not implemented.", spec.name));
    }
    Ok(())
}

fn is_whole_range(content_range: &HeaderValue) -> Option<bool> {
    let (last, size) = content_range.to_str().ok()?.strip_prefix("bytes 0-")?.split_once('/')?;
    Some(last.parse::<u64>().ok()?.checked_add(1)? == size.parse::<u64>().ok()?)
}

/// Rejects non-default values of headers that are supported only with their default.
fn validate_value(spec: &OperationSpec, name: &str, value: &str) -> S3Result<()> {
    let invalid = || Err(s3_error!(InvalidArgument, "The value of {name} is not valid."));
    let default = match name {
        // Validate the number here, because s3s would parse its leading digits and ignore the rest.
        "x-amz-if-match-size" if value.parse::<i64>().is_err() => return invalid(),
        // A single-part object cannot have a composite checksum. On a part, this header repeats the upload's setting
        // and does not affect the part's checksum.
        "x-amz-checksum-type" if matches!(spec.body, BodyKind::Object) => value == "FULL_OBJECT",
        // The AWS SDK for C++, which Apache Arrow uses, sends this header. S3 has only this one API version.
        "x-amz-api-version" => value == "2006-03-01",
        // All accounts share one namespace of bucket names.
        "x-amz-bucket-namespace" => value == "global",
        "x-amz-request-payer" => value == "requester",
        // Objects have no annotations, so both directives are equivalent.
        "x-amz-object-annotation-directive" => matches!(value, "COPY" | "EXCLUDE"),
        // Objects are never archived, so there is no restore status to report.
        "x-amz-optional-object-attributes" => value == "RestoreStatus",
        "x-amz-transition-default-minimum-object-size" => {
            matches!(value, "all_storage_classes_128K" | "varies_by_storage_class")
        }
        "x-amz-checksum-mode" => value.eq_ignore_ascii_case("enabled"),
        _ => true,
    };
    if default {
        return Ok(());
    }
    Err(s3_error!(NotImplemented, "The value {value} of {name} is not implemented."))
}
