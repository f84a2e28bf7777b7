//! The last touch on every answer: names for the request, and errors in the form that AWS gives them.
//!
//! s3s writes errors with code and message alone, some of them before any of our code ran. Here they become what AWS would
//! write ([`document`]); and an answer to HEAD never has a body. XML that says something else to its reader than it did to
//! its writer is put right.

use bytes::Bytes;
use http::header::{CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, SERVER, TRANSFER_ENCODING};
use http::{HeaderName, HeaderValue, Method, Request, StatusCode};
use s3s::service::S3Service;
use s3s::{Body, HttpResponse, S3Error, S3Response, s3_error};

use crate::protocol::error_document::{self, ResponseContext};

const REQUEST_ID: HeaderName = HeaderName::from_static("x-amz-request-id");
const EXTENDED_ID: HeaderName = HeaderName::from_static("x-amz-id-2");
const BUCKET_REGION: HeaderName = HeaderName::from_static("x-amz-bucket-region");

/// A document that an operation has written itself.
#[derive(Debug, Clone)]
pub struct PrebuiltBody(pub Bytes);

impl PrebuiltBody {
    /// An answer in which it takes the place of what s3s writes, once that is [finished](finish).
    pub fn into_response<T: Default>(self) -> S3Response<T> {
        let mut answer = S3Response::new(T::default());
        answer.extensions.insert(self);
        answer
    }
}

/// Writes an error as an answer. Falls back to a bare status where not even that can be written.
pub fn from_error(error: S3Error) -> HttpResponse {
    let status = error.status_code().unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    error.to_http_response().unwrap_or_else(|error| {
        tracing::error!(%error, "an error could not be written");
        let mut answer = HttpResponse::new(Body::empty());
        *answer.status_mut() = status;
        answer
    })
}

/// Finishes an answer. A status among its extensions is the one that it gets: s3s has one for each operation.
pub fn finish(mut answer: HttpResponse, asked: ResponseContext<'_>) -> HttpResponse {
    if let Some(status) = answer.extensions_mut().remove::<StatusCode>() {
        *answer.status_mut() = status;
    }
    if let Some(PrebuiltBody(document)) = answer.extensions_mut().remove() {
        answer.headers_mut().remove(CONTENT_LENGTH);
        *answer.body_mut() = Body::from(document);
    }
    if asked.request.method == Method::HEAD {
        if answer.status().is_client_error() || answer.status().is_server_error() {
            answer.headers_mut().remove(CONTENT_LENGTH);
            answer.headers_mut().remove(CONTENT_TYPE);
            // There is no document that could name the region. Clients ask like this for it, without a right to anything.
            if matches!(answer.status(), StatusCode::BAD_REQUEST | StatusCode::FORBIDDEN)
                && let Ok(region) = HeaderValue::try_from(asked.region)
            {
                answer.headers_mut().insert(BUCKET_REGION, region);
            }
        } else if answer.headers().contains_key(CONTENT_RANGE) {
            // s3s answers every HEAD with 200; one for a part is answered as the GET would be.
            *answer.status_mut() = StatusCode::PARTIAL_CONTENT;
        }
        *answer.body_mut() = Body::empty();
    } else if is_xml(&answer)
        && let Some(text) = answer.body().bytes()
    {
        let failed = answer.status().is_client_error() || answer.status().is_server_error();
        let completed = if failed { error_document::complete(&text, answer.headers(), asked) } else { None };
        let faithful = faithful(completed.as_ref().unwrap_or(&text));
        if let Some(text) = faithful.or(completed) {
            answer.headers_mut().remove(CONTENT_LENGTH);
            *answer.body_mut() = Body::from(text);
        }
    }
    let headers = answer.headers_mut();
    headers.remove(TRANSFER_ENCODING);
    headers.insert(SERVER, HeaderValue::from_static("Cairn"));
    let [id, extended] = asked.id.headers();
    headers.insert(REQUEST_ID, id);
    headers.insert(EXTENDED_ID, extended);
    answer
}

fn is_xml(answer: &HttpResponse) -> bool {
    answer.headers().get(CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(b"application/xml"))
}

/// A document that its reader reads as it was meant, where it would not: a carriage return becomes a line feed in every
/// reader unless it is escaped, and two characters that s3s lets pass are no XML at all.
fn faithful(text: &Bytes) -> Option<Bytes> {
    let noncharacter = |window: &[u8]| matches!(window, [0xEF, 0xBF, 0xBE | 0xBF]);
    // Nearly every document has neither, nor a character that begins as those two do.
    memchr::memchr2(b'\r', 0xEF, text)?;
    if !text.contains(&b'\r') && !text.windows(3).any(noncharacter) {
        return None;
    }
    let mut written = Vec::with_capacity(text.len() + 64);
    let mut rest = &text[..];
    while let [first, behind @ ..] = rest {
        rest = behind;
        match first {
            b'\r' => written.extend_from_slice(b"&#13;"),
            0xEF if noncharacter(&[0xEF, *behind.first().unwrap_or(&0), *behind.get(1).unwrap_or(&0)]) => {
                written.extend_from_slice("\u{FFFD}".as_bytes());
                rest = &behind[2..];
            }
            other => written.push(*other),
        }
    }
    Some(Bytes::from(written))
}

/// Has a request answered by s3s, whatever comes of it.
pub async fn call(s3: &S3Service, request: Request<Body>) -> HttpResponse {
    // In a box: every request is moved about with room for all that it may wait for.
    match Box::pin(s3.call(request)).await {
        Ok(answer) => answer,
        Err(error) => match error.into_std_error().downcast::<S3Error>() {
            Ok(error) => from_error(*error),
            Err(error) => {
                tracing::error!(%error, "a request could not be answered");
                from_error(s3_error!(InternalError))
            }
        },
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::NodeId;
    use cairn_core::entropy::SeededEntropy;
    use s3s::s3_error;

    use super::*;
    use crate::http::host::Hosts;
    use crate::http::request_id::RequestIds;
    use crate::protocol::error_document::RequestSummary;

    fn finished(method: &Method) -> HttpResponse {
        let id = RequestIds::new(NodeId(1), &*SeededEntropy::new(1)).next();
        let request = http::Request::builder().method(method).uri("/b/a&b").body(()).unwrap();
        let (request, hosts) = (RequestSummary::from_request(&request), Hosts::new(&[]));
        finish(
            from_error(s3_error!(NoSuchKey)),
            ResponseContext { request: &request, hosts: &hosts, region: "here", id },
        )
    }

    #[test]
    fn an_error_names_its_resource_and_request() {
        let answer = finished(&Method::GET);
        let id = answer.headers()["x-amz-request-id"].to_str().unwrap().to_owned();
        let text = String::from_utf8(answer.body().bytes().unwrap().to_vec()).unwrap();
        assert!(text.contains("<Code>NoSuchKey</Code>"), "{text}");
        assert!(text.contains("<Resource>/b/a&amp;b</Resource>"), "{text}");
        assert!(text.contains(&format!("<RequestId>{id}</RequestId>")), "{text}");
        assert!(text.ends_with("</HostId></Error>"), "{text}");
        assert_eq!((answer.status().as_u16(), &answer.headers()["server"]), (404, &HeaderValue::from_static("Cairn")));
    }

    #[test]
    fn an_error_for_head_has_no_body() {
        let answer = finished(&Method::HEAD);
        assert_eq!(answer.status(), 404);
        assert!(answer.body().bytes().unwrap().is_empty());
        assert!(answer.headers().contains_key("x-amz-id-2"));
    }

    #[test]
    fn xml_says_to_its_reader_what_it_did_to_its_writer() {
        for (written, expected) in [
            ("<a>b\nc\td</a>", None),
            ("<a>b\rc</a>", Some("<a>b&#13;c</a>")),
            ("<a>\u{FFFF}ä\u{FFFE}\u{FFFD}\r\n</a>", Some("<a>\u{FFFD}ä\u{FFFD}\u{FFFD}&#13;\n</a>")),
        ] {
            let faithful = faithful(&Bytes::from_static(written.as_bytes()));
            assert_eq!(faithful.as_deref(), expected.map(str::as_bytes), "{written:?}");
        }
    }
}
