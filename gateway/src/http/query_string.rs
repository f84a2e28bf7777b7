//! A request's query, pair by pair: as it was sent, and decoded as s3s decodes it. Pure.

use std::borrow::Cow;

use http::Uri;
use http::uri::PathAndQuery;
use s3s::{S3Result, s3_error};

use crate::http::url_encoding;

/// A signed address has six, and few have many more.
const PAIRS_USUAL: usize = 8;

/// One parameter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pair<'a> {
    /// As it was sent, value and all.
    pub raw: &'a str,
    /// Its name.
    pub name: Cow<'a, str>,
    /// Its value; empty where none was sent.
    pub value: Cow<'a, str>,
}

impl<'a> Pair<'a> {
    /// Name and value as they were sent.
    pub fn raw_parts(&self) -> (&'a str, &'a str) {
        cut(self.raw)
    }
}

fn cut(raw: &str) -> (&str, &str) {
    memchr::memchr(b'=', raw.as_bytes()).map_or((raw, ""), |at| (&raw[..at], &raw[at + 1..]))
}

/// All parameters, in the order in which they were sent.
pub fn pairs(query: &str) -> S3Result<Vec<Pair<'_>>> {
    if query.is_empty() {
        return Ok(Vec::new());
    }
    let mut pairs = Vec::with_capacity(PAIRS_USUAL);
    for raw in query.split('&').filter(|raw| !raw.is_empty()) {
        let (name, value) = cut(raw);
        pairs.push(Pair { raw, name: decode(name)?, value: decode(value)? });
    }
    Ok(pairs)
}

fn decode(text: &str) -> S3Result<Cow<'_, str>> {
    url_encoding::decode(text).ok_or_else(|| s3_error!(InvalidURI))
}

/// The same address with another query.
pub fn with_query(uri: &Uri, query: &str) -> Uri {
    let mark = if query.is_empty() { "" } else { "?" };
    let path = PathAndQuery::try_from([uri.path(), mark, query].concat()).expect("pieces of what was one before");
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(path);
    Uri::from_parts(parts).expect("only the query changed")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_are_decoded_and_what_cannot_be_is_refused() {
        let read = pairs("a=1&&b&c%3D=d+e%20f%C3%A4&=x").unwrap();
        let read: Vec<_> = read.iter().map(|pair| (pair.raw, &*pair.name, &*pair.value)).collect();
        assert_eq!(read, [("a=1", "a", "1"), ("b", "b", ""), ("c%3D=d+e%20f%C3%A4", "c=", "d e fä"), ("=x", "", "x")]);
        for malformed in ["a%2", "a=%", "a=%zz", "a=%FF", "%C3=x"] {
            assert_eq!(pairs(malformed).unwrap_err().code().as_str(), "InvalidURI", "{malformed}");
        }
    }
}
