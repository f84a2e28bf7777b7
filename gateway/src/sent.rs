//! Headers that few requests have, and all are asked for. Pure.
//!
//! A map checks and hashes a name before it looks, and S3's are long. To hold it against the few that were sent costs a tenth.

use http::{HeaderMap, HeaderValue};

/// The first value under a name, which is in lower case.
pub fn value<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h HeaderValue> {
    headers.get(headers.keys().find(|sent| sent.as_str() == name)?)
}

/// Whether there is one.
pub fn has(headers: &HeaderMap, name: &str) -> bool {
    value(headers, name).is_some()
}

/// The same as text. What is not ASCII is there, and says nothing.
pub fn text<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    value(headers, name).map(|value| value.to_str().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_finds_what_the_map_finds() {
        let mut headers = HeaderMap::new();
        for (name, value) in [("Host", "h"), ("X-Amz-Acl", "first"), ("x-amz-acl", "second"), ("x-amz-tagging", "ä")] {
            headers.append(name.parse::<http::HeaderName>().unwrap(), value.parse().unwrap());
        }
        for name in ["host", "x-amz-acl", "x-amz-tagging", "x-amz-ac", "x-amz-acls", "range"] {
            assert_eq!(value(&headers, name), headers.get(name), "{name}");
        }
        assert_eq!(text(&headers, "x-amz-tagging"), Some(""));
    }
}
