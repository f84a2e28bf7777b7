//! Header values that s3s cannot parse. They bypass it in the extensions of the request.

use http::{HeaderMap, HeaderName, header};
use s3s::S3Request;

use crate::s3::object::attributes::HasObjectHeaders;

/// Headers that are kept as they are and given back. Their text may go beyond ASCII, as names of files do; s3s refuses that.
pub const CONTENT_HEADERS: [HeaderName; 6] = [
    header::CACHE_CONTROL,
    header::CONTENT_DISPOSITION,
    header::CONTENT_ENCODING,
    header::CONTENT_LANGUAGE,
    header::CONTENT_TYPE,
    header::EXPIRES,
];

/// Headers beyond ASCII, on their way around s3s to whoever keeps them or answers with them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NonAsciiHeaders(pub Vec<(HeaderName, String)>);

impl NonAsciiHeaders {
    /// Takes them out of the headers, if there are any.
    pub fn take(headers: &mut HeaderMap) -> Option<Self> {
        let texts: Vec<_> =
            CONTENT_HEADERS.iter().filter_map(|name| Some((name.clone(), non_ascii_value(headers, name)?))).collect();
        texts.iter().for_each(|(name, _)| drop(headers.remove(name)));
        (!texts.is_empty()).then_some(Self(texts))
    }

    /// Says them where s3s would have said them.
    pub fn restore<T: HasObjectHeaders>(request: &mut S3Request<T>) {
        for (name, text) in request.extensions.remove::<Self>().map(|texts| texts.0).unwrap_or_default() {
            if let Some(kept) = request.input.kept(name.as_str()) {
                *kept = Some(text);
            }
        }
    }

    /// Each with its name.
    pub fn iter(&self) -> impl Iterator<Item = (HeaderName, String)> {
        self.0.iter().cloned()
    }
}

/// The headers of a read as they were sent, for whoever answers it.
#[derive(Debug, Clone)]
pub struct OriginalHeaders(pub HeaderMap);

/// The text of a header that comes once and goes beyond ASCII.
pub fn non_ascii_value(headers: &HeaderMap, name: &HeaderName) -> Option<String> {
    let mut values = headers.get_all(name).iter();
    let (Some(only), None) = (values.next(), values.next()) else { return None };
    if only.as_bytes().is_ascii() {
        return None;
    }
    std::str::from_utf8(only.as_bytes()).ok().map(str::to_owned)
}
