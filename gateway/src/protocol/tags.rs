//! Parses and validates the tags of objects and buckets, from a header or an XML `TagSet`.
//!
//! Tags are stored sorted, so that equal sets are always returned in the same order.

use s3s::dto::Tag;
use s3s::{S3Result, s3_error};

use crate::http::url_encoding;
use crate::protocol::error::custom_error;

pub const OBJECT_TAGS_MAX: usize = 10;

pub const BUCKET_TAGS_MAX: usize = 50;

const NAME_CHARS_MAX: usize = 128;

const VALUE_CHARS_MAX: usize = 256;

/// The prefix that AWS reserves for system tags.
const RESERVED: &str = "aws:";

pub type Tags = Vec<(String, String)>;

/// Parses `x-amz-tagging`, which is formatted as a URL query.
pub fn from_header(text: &str) -> S3Result<Tags> {
    let malformed = || {
        s3_error!(
            InvalidArgument,
            "The header 'x-amz-tagging' shall be encoded as UTF-8 then URLEncoded URL query parameters without tag name \
             duplicates."
        )
    };
    let mut tags = Tags::new();
    // One tag more than the limit is enough to refuse the header, and bounds the search for duplicates.
    for pair in text.split('&').filter(|pair| !pair.is_empty()).take(OBJECT_TAGS_MAX + 1) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let name = url_encoding::decode(name).ok_or_else(malformed)?;
        let value = url_encoding::decode(value).filter(|_| !value.contains('=')).ok_or_else(malformed)?;
        if name.is_empty() || tags.iter().any(|(other, _)| *other == name) {
            return Err(malformed());
        }
        tags.push((name.into_owned(), value.into_owned()));
    }
    validate(tags, OBJECT_TAGS_MAX)
}

pub fn from_tag_set(set: Vec<Tag>, max: usize) -> S3Result<Tags> {
    let pair = |tag: Tag| match (tag.key, tag.value) {
        (Some(name), value) => Ok((name, value.unwrap_or_default())),
        (None, _) => Err(s3_error!(MalformedXML)),
    };
    validate(set.into_iter().map(pair).collect::<S3Result<_>>()?, max)
}

pub fn to_tag_set(tags: Tags) -> Vec<Tag> {
    tags.into_iter().map(|(name, value)| Tag { key: Some(name), value: Some(value) }).collect()
}

fn validate(mut tags: Tags, max: usize) -> S3Result<Tags> {
    for (name, value) in &tags {
        if name.is_empty() || name.chars().count() > NAME_CHARS_MAX || !name.chars().all(is_allowed) {
            return Err(s3_error!(InvalidTag, "The TagKey you have provided is invalid"));
        }
        if value.chars().count() > VALUE_CHARS_MAX || !value.chars().all(is_allowed) {
            return Err(s3_error!(InvalidTag, "The TagValue you have provided is invalid"));
        }
        if name.starts_with(RESERVED) {
            return Err(s3_error!(InvalidTag, "System tags cannot be added/updated by requester"));
        }
    }
    tags.sort_unstable();
    if tags.windows(2).any(|pair| pair[0].0 == pair[1].0) {
        return Err(s3_error!(InvalidTag, "Cannot provide multiple Tags with the same key"));
    }
    // Like AWS, check the number of tags last, and report too many tags as `BadRequest` instead of `InvalidTag`.
    if tags.len() > max {
        let of = if max == OBJECT_TAGS_MAX { "Object tags" } else { "Bucket tag count" };
        let message = format!("{of} cannot be greater than {max}");
        return Err(custom_error(http::StatusCode::BAD_REQUEST, "BadRequest", message));
    }
    Ok(tags)
}

/// Letters, digits and spaces of any script, and some punctuation.
fn is_allowed(char: char) -> bool {
    char.is_alphanumeric() || char == ' ' || (char.is_whitespace() && !char.is_control()) || "_.:/=+-@".contains(char)
}
