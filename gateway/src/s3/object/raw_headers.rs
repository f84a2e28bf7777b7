//! Header values that s3s cannot parse. They bypass it in the extensions of the request.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use http::{HeaderMap, HeaderName, HeaderValue, header};
use s3s::S3Request;

use crate::s3::object::attributes::HasObjectHeaders;

/// Headers that are stored and returned verbatim. They may contain non-ASCII text such as file names, which s3s
/// rejects.
pub const CONTENT_HEADERS: [HeaderName; 6] = [
    header::CACHE_CONTROL,
    header::CONTENT_DISPOSITION,
    header::CONTENT_ENCODING,
    header::CONTENT_LANGUAGE,
    header::CONTENT_TYPE,
    header::EXPIRES,
];

/// Non-ASCII header values that bypass s3s.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NonAsciiHeaders(pub Vec<(HeaderName, String)>);

impl NonAsciiHeaders {
    pub fn take(headers: &mut HeaderMap) -> Option<Self> {
        let texts: Vec<_> =
            CONTENT_HEADERS.iter().filter_map(|name| Some((name.clone(), non_ascii_value(headers, name)?))).collect();
        texts.iter().for_each(|(name, _)| drop(headers.remove(name)));
        (!texts.is_empty()).then_some(Self(texts))
    }

    /// Puts the values into the input fields that s3s would have filled.
    pub fn restore<T: HasObjectHeaders>(request: &mut S3Request<T>) {
        for (name, text) in request.extensions.remove::<Self>().map(|texts| texts.0).unwrap_or_default() {
            if let Some(field) = request.input.content_header_mut(name.as_str()) {
                *field = Some(text);
            }
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = (HeaderName, String)> {
        self.0.iter().cloned()
    }
}

/// The headers before normalization. Kept for reads, and for copies whose source alias is too long for s3s.
#[derive(Debug, Clone)]
pub struct OriginalHeaders(pub HeaderMap);

/// The value of a header that occurs once and is UTF-8 but not ASCII.
pub fn non_ascii_value(headers: &HeaderMap, name: &HeaderName) -> Option<String> {
    let mut values = headers.get_all(name).iter();
    let (Some(only), None) = (values.next(), values.next()) else { return None };
    if only.as_bytes().is_ascii() {
        return None;
    }
    std::str::from_utf8(only.as_bytes()).ok().map(str::to_owned)
}

/// A value for an `x-amz-meta-*` header that s3s decodes to exactly this text.
pub fn literal_metadata(text: &[u8]) -> HeaderValue {
    HeaderValue::try_from(format!("=?UTF-8?B?{}?=", BASE64.encode(text))).expect("base64 is a valid header value")
}

/// Whether a header is user metadata that resembles RFC 2047 but cannot be decoded. s3s rejects it, and AWS does not.
pub fn is_undecodable_metadata(name: &HeaderName, value: &HeaderValue) -> bool {
    name.as_str().starts_with("x-amz-meta-")
        && std::str::from_utf8(value.as_bytes()).is_ok_and(|text| s3s_rfc2047::decode(text).is_err())
}

/// Escapes user metadata that s3s cannot decode, so that it is stored as it was sent.
pub fn escape_metadata(headers: &mut HeaderMap) {
    for (_, value) in headers.iter_mut().filter(|(name, value)| is_undecodable_metadata(name, value)) {
        *value = literal_metadata(value.as_bytes());
    }
}
