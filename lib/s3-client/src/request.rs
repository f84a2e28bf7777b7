//! Builds requests, and percent-encodes their parts.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use http::Method;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// The characters that SigV4 percent-encodes in a path.
pub const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/');

const QUERY_ESCAPED: &AsciiSet = &ESCAPED.add(b'/');

pub fn encode_path(path: &str) -> String {
    utf8_percent_encode(path, ESCAPED).collect()
}

pub fn encode_query_value(value: &str) -> String {
    utf8_percent_encode(value, QUERY_ESCAPED).collect()
}

/// A request before it is signed.
#[derive(Debug, Clone, Default)]
pub struct Request {
    pub(crate) method: Method,
    /// Not yet percent-encoded.
    pub(crate) path: String,
    pub(crate) query: Vec<String>,
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) body: Bytes,
    /// The number of object bytes that the response should have.
    pub(crate) download: u64,
    /// Whether the request names an object, so that a refusal may concern only that key.
    pub(crate) names_object: bool,
    pub(crate) signs_body: bool,
    pub(crate) timeout: Option<Duration>,
}

impl Request {
    /// `path` starts with a slash and is not percent-encoded.
    pub fn new(method: Method, path: impl Into<String>) -> Self {
        Self { method, path: path.into(), ..Self::default() }
    }

    pub fn query(mut self, name: &str, value: impl fmt::Display) -> Self {
        self.query.push(format!("{name}={}", encode_query_value(&value.to_string())));
        self
    }

    pub fn query_if(self, name: &str, value: Option<impl fmt::Display>) -> Self {
        value.into_iter().fold(self, |request, value| request.query(name, value))
    }

    /// Names must be in lower case.
    pub fn headers(mut self, headers: impl IntoIterator<Item = (impl Into<String>, String)>) -> Self {
        self.headers.extend(headers.into_iter().map(|(name, value)| (name.into(), value)));
        self
    }

    pub fn body(self, body: impl Into<Bytes>) -> Self {
        Self { body: body.into(), ..self }
    }

    /// Like [`Self::body`], but protected by the signature's SHA-256 instead of by Content-MD5.
    pub fn signed_body(self, body: Bytes) -> Self {
        Self { body, signs_body: true, ..self }
    }

    /// Accepts a response with up to this many bytes of an object.
    pub fn download(self, bytes: u64) -> Self {
        Self { download: bytes, ..self }
    }

    /// Replaces the timeout of each attempt, which otherwise grows with the size.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_encoding_follows_sigv4() {
        assert_eq!(encode_query_value("a/b+c=d e~f"), "a%2Fb%2Bc%3Dd%20e~f");
    }
}
