//! Header values that s3s cannot parse. They bypass it in the extensions of the request.

use http::{HeaderMap, HeaderName, header};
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
    /// Removes the non-ASCII content headers from `headers`, if there are any.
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

/// The headers of a read, or of a copy from a long alias, before normalization.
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
