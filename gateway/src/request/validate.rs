//! Rejects requests for anything that is not implemented, so that no subresource, condition or protection is silently ignored.
//!
//! s3s dispatches an unknown subresource to the nearest operation (`DELETE /bucket?madeUp` would delete the bucket),
//! and it accepts headers that no handler reads. Every authenticated request is therefore checked before its body is
//! read. The operation must be supported, and so must each `x-amz-*` header, and each query parameter that could change
//! its meaning. Anything else fails with NotImplemented.
//!
//! - [`query`]: parameters and subresources
//! - [`headers`]: `x-amz-*` headers and their values

pub mod headers;
pub mod query;

use http::{HeaderMap, Uri};
use s3s::S3Result;

use crate::operations::{self, OperationSpec};

pub fn validate(operation: &str, uri: &Uri, headers: &HeaderMap) -> S3Result<&'static OperationSpec> {
    let spec = operations::find(operation)?;
    query::validate(spec, uri.query().unwrap_or_default())?;
    headers::validate(spec, headers)?;
    Ok(spec)
}
