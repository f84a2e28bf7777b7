//! Percent-encoding, as S3 uses it for keys in listings and URLs and for query strings.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// The bytes that `encoding-type=url` escapes. A space becomes `%20` and not `+`, which decoders disagree about.
const ESCAPED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~').remove(b'*').remove(b'/');

pub fn encode(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).collect()
}

pub fn append(text: &str, encoded: &mut String) {
    encoded.extend(utf8_percent_encode(text, ESCAPED));
}

/// Decodes a name or value of a query, in which `+` is a space. Returns `None` for a malformed escape or invalid UTF-8.
pub fn decode(text: &str) -> Option<Cow<'_, str>> {
    if memchr::memchr2(b'%', b'+', text.as_bytes()).is_none() {
        return Some(Cow::Borrowed(text));
    }
    // `percent_decode_str` would pass malformed escapes through.
    let is_escape =
        |rest: &str| rest.as_bytes().get(..2).is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit));
    if !text.split('%').skip(1).all(is_escape) {
        return None;
    }
    String::from_utf8(percent_decode_str(&text.replace('+', " ")).collect()).ok().map(Cow::Owned)
}
