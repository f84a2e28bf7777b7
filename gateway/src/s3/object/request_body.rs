//! Converts the body of a PutObject or UploadPart request into an upload for the object store.

use std::sync::Arc;

use cairn_core::units::PUT_BYTES_MAX;
use cairn_objects::UploadBody;
use futures::StreamExt as _;
use http::{Extensions, HeaderMap};
use s3s::dto::StreamingBlob;
use s3s::{TrailingHeaders, s3_error};

use crate::http::body::{BodyError, BodyMonitor};
use crate::http::headers::text;
use crate::protocol::anonymous_body;
use crate::protocol::checksum_headers;
use crate::protocol::error::GatewayError;

/// A request extension that marks a body whose length is not known in advance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnknownLength {
    pub bytes_max: u64,
}

/// A body with a declared length, which S3 requires. The trailers of a normalized request are in its `extensions`.
pub fn with_declared_length(
    stream: StreamingBlob,
    declared: Option<i64>,
    headers: &HeaderMap,
    trailers: Option<TrailingHeaders>,
    extensions: &Extensions,
) -> Result<UploadBody, GatewayError> {
    let declared = declared.ok_or_else(|| s3_error!(MissingContentLength))?;
    let length =
        u64::try_from(declared).map_err(|_| s3_error!(InvalidArgument, "The content length must not be negative."))?;
    // Check the size first, so that this error takes precedence over errors in the checksum headers.
    if length > PUT_BYTES_MAX {
        return Err(BodyError::TooLarge.into());
    }
    // If the lengths differ, the body has chunk framing that was not decoded, and would be stored as content.
    if text(headers, "x-amz-decoded-content-length").is_some_and(|decoded| decoded.parse() != Ok(length)) {
        let reason = "x-amz-decoded-content-length differs from the length of the body";
        return Err(s3_error!(InvalidRequest, "{reason}, and x-amz-content-sha256 declares no chunks.").into());
    }
    let monitor = extensions.get::<Arc<BodyMonitor>>().cloned().unwrap_or_default();
    monitor.record_decoded();
    let stream = stream.inspect(move |_| monitor.record_decoded());
    let body = UploadBody::new(Box::pin(stream), length, checksum_headers::from_headers(headers)?)?;
    let signed = trailers.or_else(|| extensions.get().cloned());
    let anonymous = extensions.get::<anonymous_body::Trailers>().cloned();
    if signed.is_none() && anonymous.is_none() {
        return Ok(body);
    }
    Ok(body.with_trailer(Box::new(move |kind| {
        let received = signed.as_ref().and_then(TrailingHeaders::take).or_else(|| anonymous?.0.get().cloned())?;
        let has_checksum = received.keys().any(|name| name.as_str().starts_with("x-amz-checksum-"));
        has_checksum.then(|| checksum_headers::from_trailers(&received, kind))
    })))
}
