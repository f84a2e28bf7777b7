//! Resolves the `partNumber` parameter of a read to a byte range.

use core::ops::Range;

use cairn_metadata::query;
use cairn_objects::ObjectVersion;
use cairn_objects::encryption::digests::DigestView;
use cairn_state_machine::rows::object::Checksum;
use s3s::{S3Error, S3Result, s3_error};

use crate::protocol::error::{GatewayError, custom_error};

pub const PART_NUMBER_MAX: u16 = 10_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Part {
    pub range: Range<u64>,
    pub checksum: Option<Checksum>,
    /// The number of parts in the object, or `None` if it was not a multipart upload.
    pub parts_count: Option<u16>,
}

pub fn parse_number(sent: i32) -> S3Result<u16> {
    let number = u16::try_from(sent).ok().filter(|number| (1..=PART_NUMBER_MAX).contains(number));
    number.ok_or_else(|| {
        s3_error!(InvalidArgument, "Part number must be an integer between 1 and {PART_NUMBER_MAX}, inclusive")
    })
}

/// Finds a part of a version. A single-part object is its own part 1. The version's digests must already be decrypted.
pub fn find(found: &ObjectVersion, digests: &DigestView, number: u16) -> Result<Part, GatewayError> {
    let attributes = &found.attributes;
    let Some(parts) = query::parts(&found.view, &found.content, number - 1, 1)? else {
        return match number {
            1 => Ok(Part { range: 0..attributes.size, checksum: attributes.checksum.clone(), parts_count: None }),
            _ => Err(not_satisfiable().into()),
        };
    };
    // Part numbers may have gaps, so the query can return a later part.
    let part = parts.parts.into_iter().find(|part| part.number == number).ok_or_else(not_satisfiable)?;
    Ok(Part {
        range: part.offset..part.offset + part.size,
        checksum: digests.checksum(part.checksum),
        parts_count: Some(parts.count),
    })
}

pub fn range_conflict() -> GatewayError {
    s3_error!(InvalidRequest, "Cannot specify both Range header and partNumber query parameter").into()
}

pub fn not_satisfiable() -> S3Error {
    let message = "The requested partnumber is not satisfiable";
    custom_error(http::StatusCode::RANGE_NOT_SATISFIABLE, "InvalidPartNumber", message.into())
}
