//! Post-processing of every response.
//!
//! Adds the request ids, completes error documents (see [`error_document`]), removes the body from responses to HEAD,
//! and escapes characters that an XML parser would alter or reject.

use bytes::Bytes;
use http::header::{CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, SERVER, TRANSFER_ENCODING};
use http::{HeaderName, HeaderValue, Method, Request, StatusCode};
use s3s::service::S3Service;
use s3s::{Body, HttpResponse, S3Error, S3Response, s3_error};

use crate::http::{request_id, request_notes};
use crate::protocol::error_document::{self, ResponseContext};

const REQUEST_ID: HeaderName = HeaderName::from_static("x-amz-request-id");
const EXTENDED_ID: HeaderName = HeaderName::from_static("x-amz-id-2");
const BUCKET_REGION: HeaderName = HeaderName::from_static("x-amz-bucket-region");
const INDEX: HeaderName = HeaderName::from_static("x-cairn-index");

/// An XML body that an operation has serialized itself.
#[derive(Debug, Clone)]
pub struct PrebuiltBody(pub Bytes);

impl PrebuiltBody {
    /// A response whose body [`finish`] replaces with this one.
    pub fn into_response<T: Default>(self) -> S3Response<T> {
        let mut response = S3Response::new(T::default());
        response.extensions.insert(self);
        response
    }
}

/// Converts an error to a response. Falls back to a bare status if it cannot be serialized.
pub fn from_error(error: S3Error) -> HttpResponse {
    let status = error.status_code().unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    error.to_http_response().unwrap_or_else(|error| {
        tracing::error!(%error, "cannot serialize an error response");
        let mut response = HttpResponse::new(Body::empty());
        *response.status_mut() = status;
        response
    })
}

/// Finishes a response. A `StatusCode` in its extensions overrides the fixed status that s3s uses for the operation.
pub fn finish(mut response: HttpResponse, context: ResponseContext<'_>) -> HttpResponse {
    if let Some(status) = response.extensions_mut().remove::<StatusCode>() {
        *response.status_mut() = status;
    }
    if let Some(PrebuiltBody(document)) = response.extensions_mut().remove() {
        response.headers_mut().remove(CONTENT_LENGTH);
        *response.body_mut() = Body::from(document);
    }
    if response.status().is_client_error() || response.status().is_server_error() {
        request_notes::error_document(response.body().bytes());
    }
    if context.request.method == Method::HEAD {
        if response.status().is_client_error() || response.status().is_server_error() {
            response.headers_mut().remove(CONTENT_LENGTH);
            response.headers_mut().remove(CONTENT_TYPE);
            // An error response to HEAD has no document that could name the region, so send it in a header. Clients discover a
            // bucket's region this way, even without permissions.
            if matches!(response.status(), StatusCode::BAD_REQUEST | StatusCode::FORBIDDEN)
                && let Ok(region) = HeaderValue::try_from(context.region)
            {
                response.headers_mut().insert(BUCKET_REGION, region);
            }
        } else if response.headers().contains_key(CONTENT_RANGE) {
            // s3s returns 200 for every HEAD, but a partial one must have the same status as the GET.
            *response.status_mut() = StatusCode::PARTIAL_CONTENT;
        }
        *response.body_mut() = Body::empty();
    } else if response.status().is_client_error()
        && let Some(page) =
            response.body().bytes().and_then(|text| error_document::expired_link_page(&text, context.request))
    {
        response.headers_mut().remove(CONTENT_LENGTH);
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
        *response.body_mut() = Body::from(Bytes::from_static(page.as_bytes()));
    } else if is_xml(&response)
        && let Some(text) = response.body().bytes()
    {
        let failed = response.status().is_client_error() || response.status().is_server_error();
        let completed = if failed { error_document::complete(&text, response.headers(), context) } else { None };
        let sanitized = sanitize_xml(completed.as_ref().unwrap_or(&text));
        if let Some(text) = sanitized.or(completed) {
            response.headers_mut().remove(CONTENT_LENGTH);
            *response.body_mut() = Body::from(text);
        }
    }
    let headers = response.headers_mut();
    headers.remove(TRANSFER_ENCODING);
    headers.insert(SERVER, HeaderValue::from_static("Cairn"));
    let [id, extended] = request_id::headers(context.id);
    headers.insert(REQUEST_ID, id);
    headers.insert(EXTENDED_ID, extended);
    if let Some(index) = request_notes::alias_index() {
        headers.insert(INDEX, index.0.into());
    }
    response
}

fn is_xml(response: &HttpResponse) -> bool {
    response.headers().get(CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(b"application/xml"))
}

/// Escapes carriage returns, which XML parsers turn into line feeds, and replaces U+FFFE and U+FFFF, which s3s passes
/// through although XML forbids them. Returns `None` if nothing changes.
pub fn sanitize_xml(text: &Bytes) -> Option<Bytes> {
    let noncharacter = |window: &[u8]| matches!(window, [0xEF, 0xBF, 0xBE | 0xBF]);
    // Fast path: most documents contain neither a CR nor the first byte of those characters.
    memchr::memchr2(b'\r', 0xEF, text)?;
    if !text.contains(&b'\r') && !text.windows(3).any(noncharacter) {
        return None;
    }
    let mut written = Vec::with_capacity(text.len() + 64);
    let mut rest = &text[..];
    while let [first, after @ ..] = rest {
        rest = after;
        match first {
            b'\r' => written.extend_from_slice(b"&#13;"),
            0xEF if noncharacter(&[0xEF, *after.first().unwrap_or(&0), *after.get(1).unwrap_or(&0)]) => {
                written.extend_from_slice("\u{FFFD}".as_bytes());
                rest = &after[2..];
            }
            other => written.push(*other),
        }
    }
    Some(Bytes::from(written))
}

/// Passes a request to s3s and converts any failure to a response.
pub async fn call(s3: &S3Service, request: Request<Body>) -> HttpResponse {
    // Boxed, because this large future would otherwise be part of every request's future.
    match Box::pin(s3.call(request)).await {
        Ok(response) => response,
        Err(error) => match error.into_std_error().downcast::<S3Error>() {
            // s3s could not serialize an error as XML, because the error's message quotes a control character from the request.
            Ok(error) if error.message().is_some_and(|message| message.ends_with("control character")) => {
                from_error(s3_error!(InvalidArgument, "An invalid value contains a control character."))
            }
            Ok(error) => from_error(*error),
            Err(error) => {
                tracing::error!(%error, "s3s failed to handle a request");
                from_error(s3_error!(InternalError))
            }
        },
    }
}
