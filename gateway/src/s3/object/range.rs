//! Parses and resolves the `Range` header.

use core::ops::Range;

use http::{HeaderMap, header};
use s3s::dto::Range as S3Range;

use crate::protocol::error::GatewayError;

/// As on AWS, a malformed header or multiple ranges select the whole object.
pub fn from_headers(headers: &HeaderMap) -> Option<S3Range> {
    let mut values = headers.get_all(header::RANGE).iter();
    let (only, None) = (values.next()?, values.next()) else { return None };
    // Treat `bytes=-` as malformed. s3s would parse it as a suffix of 0 bytes.
    S3Range::parse(only.to_str().ok().filter(|text| *text != "bytes=-")?).ok()
}

/// Resolves a range against the object's size. `None` selects the whole object.
pub fn resolve(sent: Option<&S3Range>, size: u64) -> Result<Range<u64>, GatewayError> {
    let Some(sent) = sent else { return Ok(0..size) };
    if size == 0 {
        // A suffix range of an empty object is satisfiable, but a range with a start offset is not.
        return match sent {
            S3Range::Suffix { length: 1.. } => Ok(0..0),
            _ => Err(GatewayError::InvalidRange { size }),
        };
    }
    sent.check(size).map_err(|_| GatewayError::InvalidRange { size })
}

pub fn content_range(range: &Range<u64>, size: u64) -> String {
    format!("bytes {}-{}/{size}", range.start, range.end - 1)
}
