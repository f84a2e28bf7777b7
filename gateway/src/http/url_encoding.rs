//! Percent-encoding, as S3 uses it for keys in listings and URLs and for query strings.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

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
    // Decode by hand, because `percent_decode_str` would pass malformed escapes through instead of failing.
    let mut bytes = text.bytes();
    let mut decoded = Vec::with_capacity(text.len());
    while let Some(byte) = bytes.next() {
        let mut digit = || char::from(bytes.next()?).to_digit(16);
        decoded.push(match byte {
            b'%' => (16 * digit()? + digit()?) as u8,
            b'+' => b' ',
            _ => byte,
        });
    }
    String::from_utf8(decoded).ok().map(Cow::Owned)
}
