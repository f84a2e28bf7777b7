//! The response to a successful POST Object: empty, an XML document or a redirect, as the form specifies.

use http::header::{CONTENT_LENGTH, CONTENT_TYPE, ETAG, LOCATION};
use http::{HeaderValue, StatusCode, Uri};
use s3s::{Body, HttpResponse};

use crate::http::url_encoding;
use crate::protocol::form::Form;
use crate::protocol::{error_document, names};

#[derive(Debug, Clone, Copy)]
pub struct CreatedObject<'a> {
    pub bucket: &'a str,
    pub key: &'a str,
    pub location: &'a str,
}

/// Converts the response of the PUT, keeping its ETag, version id and checksum headers.
pub fn respond(mut response: HttpResponse, form: &Form, created: &CreatedObject<'_>) -> HttpResponse {
    let etag = response.headers().get(ETAG).and_then(|etag| etag.to_str().ok()).unwrap_or_default().to_owned();
    *response.body_mut() = Body::empty();
    response.headers_mut().remove(CONTENT_LENGTH);
    response.headers_mut().remove(CONTENT_TYPE);
    if let Some(page) = redirect(form, created, &etag) {
        *response.status_mut() = StatusCode::SEE_OTHER;
        response.headers_mut().insert(LOCATION, page);
        return response;
    }
    if let Ok(location) = HeaderValue::from_bytes(created.location.as_bytes()) {
        response.headers_mut().insert(LOCATION, location);
    }
    *response.status_mut() = match form.field("success_action_status") {
        Some("200") => StatusCode::OK,
        Some("201") => {
            *response.body_mut() = Body::from(document(created, &etag));
            response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/xml"));
            StatusCode::CREATED
        }
        // Other values are ignored, as in S3.
        _ => StatusCode::NO_CONTENT,
    };
    response
}

/// The redirect target that the form specifies. An invalid URL is ignored.
fn redirect(form: &Form, created: &CreatedObject<'_>, etag: &str) -> Option<HeaderValue> {
    let page = form.field("success_action_redirect").or_else(|| form.field("redirect"))?;
    let uri: Uri = page.parse().ok()?;
    uri.scheme_str().filter(|scheme| matches!(*scheme, "http" | "https"))?;
    let separator = if uri.query().is_some() { '&' } else { '?' };
    let [bucket, key, etag] = [created.bucket, created.key, etag].map(url_encoding::encode);
    HeaderValue::from_bytes(format!("{page}{separator}bucket={bucket}&key={key}&etag={etag}").as_bytes()).ok()
}

fn document(created: &CreatedObject<'_>, etag: &str) -> Vec<u8> {
    let mut xml = b"<?xml version=\"1.0\" encoding=\"UTF-8\"?><PostResponse>".to_vec();
    for (name, value) in
        [("Location", created.location), ("Bucket", created.bucket), ("Key", created.key), ("ETag", etag)]
    {
        xml.extend_from_slice(format!("<{name}>").as_bytes());
        error_document::escape(&names::xml_text(value.to_owned()), &mut xml);
        xml.extend_from_slice(format!("</{name}>").as_bytes());
    }
    xml.extend_from_slice(b"</PostResponse>");
    xml
}
