//! POST Object: browser uploads with a multipart form.
//!
//! ```text
//! form -+-> fields (at most 32 KiB) -> verify the signature -> evaluate the policy --+
//!       |                                                                            v
//!       +-> file, streamed ----------------------------------------------------> PutObject
//! ```
//! Once its policy has been verified, the form is converted to the equivalent PUT, which passes the usual validation
//! and authorization. Only the fields are buffered.
//!
//! The file's length is unknown until it ends, because more fields may follow it. They are ignored, as in S3. The
//! request's length is an upper bound.

pub mod success;

use bytes::{Bytes, BytesMut};
use cairn_core::units::PUT_BYTES_MAX;
use http::header::HOST;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Uri, request};
use http_body_util::BodyExt;
use s3s::dto::Tagging;
use s3s::service::S3Service;
use s3s::xml::{DeError, Deserialize, Deserializer};
use s3s::{Body, HttpResponse, S3Error, S3Result, s3_error};

use crate::authn::Authenticator;
use crate::authn::session_token::{self, SessionToken};
use crate::authn::sigv4::UNSIGNED;
use crate::http::body::BodyError;
use crate::http::body::xml::check_xml;
use crate::http::headers::{CLIENT_HEADERS, content_length};
use crate::http::host::Hosts;
use crate::http::peer::scheme;
use crate::http::url_encoding;
use crate::protocol::form::{self, Form, FormProgress, HEAD_BYTES_MAX};
use crate::protocol::form_file::FileBody;
use crate::protocol::minio;
use crate::protocol::{response, tags};
use crate::s3::object::raw_headers::{NonAsciiHeaders, literal_metadata};
use crate::s3::object::request_body::UnknownLength;

/// Fields that become headers of the same name.
const HEADERS: &[&str] =
    &["cache-control", "content-disposition", "content-encoding", "content-language", "content-type", "expires"];

const SIGNATURE_FIELDS: &[&str] = &["x-amz-algorithm", "x-amz-credential", "x-amz-date", "x-amz-signature"];

pub async fn post(
    authenticator: &Authenticator,
    verified: &S3Service,
    request: Request<Body>,
) -> S3Result<HttpResponse> {
    let (mut head, mut body) = request.into_parts();
    let bucket = bucket_name(&authenticator.hosts, &head)?;
    let boundary = form::boundary(&head.headers)?;
    let declared = content_length(&head.headers).ok_or_else(|| s3_error!(MissingContentLength))?;
    let (form, rest) = read_fields(&mut body, &boundary).await?;
    let key = key_of(&form)?;
    let (caller, range) = match authenticator.verify_form(&form, &mut head.extensions).await? {
        Some((caller, policy)) => {
            policy.evaluate(&form, &bucket, authenticator.clock.wall())?;
            (Some(caller), policy.length)
        }
        None => (None, 0..=PUT_BYTES_MAX),
    };
    // The file is at most the declared length, less the fields before it and the closing delimiter after it.
    let bytes_max = declared.saturating_sub((form.consumed + boundary.len() + form::END_BYTES) as u64);
    if bytes_max < *range.start() {
        return Err(BodyError::TooSmall.into());
    }
    let file = FileBody::new(body, rest, &boundary, range);
    let mut put = Request::new(Body::http_body_unsync(file));
    *put.method_mut() = Method::PUT;
    *put.uri_mut() = target(&head.uri, &key)?;
    *put.headers_mut() = headers(&form, &head.headers)?;
    *put.extensions_mut() = head.extensions;
    put.extensions_mut().insert(UnknownLength { bytes_max });
    if let Some(texts) = NonAsciiHeaders::take(put.headers_mut()) {
        put.extensions_mut().insert(texts);
    }
    if let Some(caller) = caller {
        put.extensions_mut().insert(caller);
    }
    if let Some(token) = form.field(session_token::NAME).and_then(SessionToken::new) {
        put.extensions_mut().insert(token);
    }
    let host = head.headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let location = format!("{}://{host}{}", scheme(put.extensions()), put.uri().path());
    let put_response = response::call(verified, put).await;
    if !put_response.status().is_success() {
        return Ok(put_response);
    }
    Ok(success::respond(
        put_response,
        &form,
        &success::CreatedObject { bucket: &bucket, key: &key, location: &location },
    ))
}

/// The error for a POST that has no subresource and is not a form.
pub fn not_a_form(hosts: &Hosts, head: &request::Parts) -> S3Error {
    match bucket_name(hosts, head) {
        Ok(_) => s3_error!(PreconditionFailed, "The Content-Type of a POST to a bucket must be multipart/form-data."),
        Err(error) => error,
    }
}

/// The target bucket. The URL of a form never includes a key.
fn bucket_name(hosts: &Hosts, head: &request::Parts) -> S3Result<String> {
    if head.uri.query().is_some_and(|query| !query.is_empty()) {
        return Err(s3_error!(NotImplemented, "POST Object does not support query parameters."));
    }
    let path = head.uri.path().trim_matches('/');
    match hosts.bucket_name(&head.headers, &head.uri) {
        Some(bucket) if path.is_empty() => Ok(bucket),
        None if !path.is_empty() && !path.contains('/') => Ok(path.to_owned()),
        _ => Err(s3_error!(MethodNotAllowed)),
    }
}

/// Reads the fields. Also returns the bytes of the file that were read with them.
async fn read_fields(body: &mut Body, boundary: &str) -> S3Result<(Form, Bytes)> {
    let (mut buffer, mut parsed_bytes, mut ended) = (BytesMut::new(), 0, false);
    while !ended {
        let frame = body.frame().await.transpose().map_err(|error| BodyError::classify(&*error))?;
        ended = frame.is_none();
        let mut data = frame.and_then(|frame| frame.into_data().ok()).unwrap_or_default();
        // Buffer no more than the limit on fields. The rest of the frame is not an error, because it may be the start of the
        // file.
        let kept = data.split_to(data.len().min(HEAD_BYTES_MAX - buffer.len()));
        buffer.extend_from_slice(&kept);
        // `form::read` always parses from the start. Call it again only when the buffer has doubled, so that many small frames
        // cannot make the total work quadratic.
        if !ended && buffer.len() < HEAD_BYTES_MAX.min(2 * parsed_bytes) {
            continue;
        }
        parsed_bytes = buffer.len();
        match form::read(&buffer, boundary)? {
            FormProgress::File(mut form) => {
                form.expand()?;
                let mut rest = buffer.split_off(form.consumed);
                rest.extend_from_slice(&data);
                return Ok((form, rest.freeze()));
            }
            FormProgress::Incomplete if buffer.len() == HEAD_BYTES_MAX => {
                return Err(s3_error!(MaxPostPreDataLengthExceededError));
            }
            FormProgress::Incomplete => {}
        }
    }
    Err(form::malformed())
}

fn key_of(form: &Form) -> S3Result<String> {
    let key = form.field("key").filter(|key| !key.is_empty());
    key.map(str::to_owned).ok_or_else(|| {
        s3_error!(
            InvalidArgument,
            "Bucket POST must contain a field named 'key'.  If it is specified, please check the order of the fields."
        )
    })
}

fn target(uri: &Uri, key: &str) -> S3Result<Uri> {
    let path = format!("{}/{}", uri.path().trim_end_matches('/'), url_encoding::encode(key));
    path.parse().map_err(|_| s3_error!(KeyTooLongError))
}

fn headers(form: &Form, sent: &HeaderMap) -> S3Result<HeaderMap> {
    minio::refuse_fan_out(form)?;
    let is_sent = |name: &&str| sent.contains_key(*name) || form.fields.iter().any(|(field, _)| field == name);
    if let Some(name) = ["if-match", "if-none-match", "if-unmodified-since"].into_iter().find(is_sent) {
        return Err(s3_error!(NotImplemented, "The condition {name} of PostObject is not implemented."));
    }
    let mut headers = HeaderMap::new();
    for name in ["host"].iter().chain(CLIENT_HEADERS) {
        for value in sent.get_all(*name) {
            headers.append(*name, value.clone());
        }
    }
    for (name, value) in &form.fields {
        let header = match name.as_str() {
            "acl" => "x-amz-acl",
            "tagging" => {
                let tags = tagging(value)?;
                headers.insert("x-amz-tagging", header_value("tagging", &tags)?);
                continue;
            }
            "success_action_status" | "success_action_redirect" | "policy" | "signature" => continue,
            "x-amz-content-sha256" if value != UNSIGNED => {
                return Err(s3_error!(InvalidArgument, "A form cannot have {name}. Use x-amz-checksum-sha256."));
            }
            name if HEADERS.contains(&name) => name,
            name if name.starts_with("x-amz-") && !SIGNATURE_FIELDS.contains(&name) => name,
            // Unknown fields are ignored. For a signed form, the policy has already rejected fields that it does not
            // allow.
            _ => continue,
        };
        let header = HeaderName::try_from(header)
            .map_err(|_| s3_error!(InvalidArgument, "{name} is not a valid header name."))?;
        // s3s decodes metadata headers as RFC 2047. A form field is plain text and may contain control characters, so encode it.
        let is_metadata = name.starts_with("x-amz-meta-");
        let value = if is_metadata { literal_metadata(value.as_bytes()) } else { header_value(name, value)? };
        headers.insert(header, value);
    }
    Ok(headers)
}

fn header_value(name: &str, value: &str) -> S3Result<HeaderValue> {
    HeaderValue::from_bytes(value.as_bytes())
        .map_err(|_| s3_error!(InvalidArgument, "The field {name} is not a valid header value."))
}

/// Converts the `tagging` XML field to an `x-amz-tagging` value.
fn tagging(document: &str) -> S3Result<String> {
    check_xml(document.as_bytes()).map_err(|_| s3_error!(MalformedXML))?;
    let malformed = |_| s3_error!(MalformedXML);
    // AWS accepts a document without a `TagSet`. Accept that only if the root element is empty, so that misplaced tags are not
    // silently dropped.
    let mut xml = Deserializer::new(document.as_bytes());
    let empty = xml.element(|root, _| root.for_each_element(|_, _| Err(DeError::UnexpectedStart)));
    if empty.is_ok() && xml.expect_eof().is_ok() {
        return Ok(String::new());
    }
    let mut xml = Deserializer::new(document.as_bytes());
    let tagging = Tagging::deserialize(&mut xml).map_err(malformed)?;
    xml.expect_eof().map_err(malformed)?;
    let pair =
        |(name, value): (String, String)| format!("{}={}", url_encoding::encode(&name), url_encoding::encode(&value));
    let pairs: Vec<_> = tags::from_tag_set(tagging.tag_set, tags::OBJECT_TAGS_MAX)?.into_iter().map(pair).collect();
    Ok(pairs.join("&"))
}
