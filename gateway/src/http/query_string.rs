//! Parses a query string into raw and decoded pairs. Decoding matches that of s3s.

use std::borrow::Cow;

use http::Uri;
use http::uri::PathAndQuery;
use s3s::{S3Result, s3_error};

use crate::http::url_encoding;

/// Initial capacity. A presigned URL has six parameters, and few requests have many more.
const PAIRS_CAPACITY: usize = 8;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pair<'a> {
    /// The undecoded `name=value` text.
    pub raw: &'a str,
    pub name: Cow<'a, str>,
    /// Empty if the parameter has no value.
    pub value: Cow<'a, str>,
}

impl<'a> Pair<'a> {
    /// The undecoded name and value.
    pub fn raw_parts(&self) -> (&'a str, &'a str) {
        split_pair(self.raw)
    }
}

fn split_pair(raw: &str) -> (&str, &str) {
    memchr::memchr(b'=', raw.as_bytes()).map_or((raw, ""), |at| (&raw[..at], &raw[at + 1..]))
}

/// All parameters, in the order in which they were sent.
pub fn pairs(query: &str) -> S3Result<Vec<Pair<'_>>> {
    if query.is_empty() {
        return Ok(Vec::new());
    }
    let mut pairs = Vec::with_capacity(PAIRS_CAPACITY);
    for raw in query.split('&').filter(|raw| !raw.is_empty()) {
        let (name, value) = split_pair(raw);
        let malformed = || s3_error!(InvalidURI, "The parameter {} is not percent-encoded UTF-8.", name.escape_debug());
        let decode = |text| url_encoding::decode(text).ok_or_else(malformed);
        pairs.push(Pair { raw, name: decode(name)?, value: decode(value)? });
    }
    Ok(pairs)
}

pub fn with_query(uri: &Uri, query: &str) -> Uri {
    let separator = if query.is_empty() { "" } else { "?" };
    let path = PathAndQuery::try_from([uri.path(), separator, query].concat())
        .expect("the path and the query come from a valid URI");
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(path);
    Uri::from_parts(parts).expect("only the query changed")
}
