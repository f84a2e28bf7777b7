//! Accessors for request headers.

use http::HeaderMap;

/// Headers that say something of a client, whatever it wants. Conditions ask for them, so whoever makes another request of one passes
/// them on.
pub const CLIENT_HEADERS: &[&str] = &["user-agent", "referer"];

/// How long a body is, as its client has declared.
pub fn content_length(headers: &HeaderMap) -> Option<u64> {
    headers.get(http::header::CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

/// Returns the first value of a header. A value that is not ASCII is returned as the empty string.
pub fn text<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    headers.get(name).map(|value| value.to_str().unwrap_or_default())
}
