//! GetObject and HeadObject: preconditions, ranges, parts and response headers.

use core::ops::Range;

use cairn_objects::encryption::digests::DigestView;
use cairn_objects::{ObjectBody, ObjectVersion};
use http::{HeaderMap, HeaderName, HeaderValue};
use s3s::dto::{
    GetObjectInput, GetObjectOutput, HeadObjectInput, HeadObjectOutput, StorageClass, StreamingBlob, TimestampFormat,
};
use s3s::{S3Request, S3Response, S3Result, header, s3_error};

use crate::authz::decision::Decision;
use crate::context::Context;
use crate::protocol::error::{GatewayError, http_date};
use crate::s3::object::part::{self, Part};
use crate::s3::object::preconditions::{self, ReadConditions};
use crate::s3::object::raw_headers::{NonAsciiHeaders, OriginalHeaders};
use crate::s3::object::response_headers::{self, ResponseHeaders};
use crate::s3::object::{range, replica, storage_class};
use crate::s3::sse;
use crate::s3::sse::request::CUSTOMER_KEY_HEADERS;

/// The header with the key's revision. Unlike the ETag, it changes with every write to the newest version.
const REVISION: HeaderName = HeaderName::from_static("x-cairn-revision");

/// The parameters of a read, other than the object.
#[derive(Debug, Clone, Copy)]
pub struct ReadRequest<'a> {
    /// The `partNumber` parameter.
    pub part: Option<i32>,
    /// Whether the response has a body: true for GET, and false for HEAD.
    pub with_bytes: bool,
    /// The original headers, because s3s loses information when it parses conditions and ranges.
    pub headers: &'a HeaderMap,
}

/// Returns the response headers and, for a GET, the body.
pub async fn read(
    context: &Context,
    mut decision: Decision,
    request: ReadRequest<'_>,
) -> Result<(HeaderMap, Option<StreamingBlob>), GatewayError> {
    let withheld = std::mem::take(&mut decision.withheld_headers);
    let redact = |mut headers: HeaderMap| {
        withheld.iter().for_each(|name| drop(headers.remove(*name)));
        headers
    };
    let customer = sse::request::customer_key(request.headers, &CUSTOMER_KEY_HEADERS)?;
    let number = request.part.map(part::parse_number).transpose()?;
    if let Some(remote) = decision.remote.take() {
        let (bucket, key) = (decision.bucket(), decision.target().key()?);
        drop(decision);
        context.objects.keys().check_access(None, customer.as_ref())?;
        let request = (request.headers, number, request.with_bytes);
        let (headers, body) = Box::pin(super::get_remote::read(context, (bucket, &key), *remote, request)).await?;
        return Ok((redact(headers), body));
    }
    let mut found = decision.object()?;
    let newest = decision.target().version_id().is_none();
    drop(decision);
    let digests = found.reveal_digests(context.objects.keys(), customer.as_ref()).await?;
    let encrypted = found.attributes.encryption.as_ref();
    context.objects.keys().check_access(encrypted, customer.as_ref())?;
    let (range, mut response_headers) = plan_response(context, &found, &digests, newest, number, request)?;
    response_headers.encryption(&cairn_objects::encryption::EncryptionStatus::new(encrypted, customer.as_ref()))?;
    if !request.with_bytes {
        return Ok((redact(response_headers.0), None));
    }
    let cipher = context.objects.keys().unwrap_key(encrypted, customer.as_ref()).await?;
    let body = match context.objects.read(found.into_source(cipher), range).await? {
        ObjectBody::Whole(bytes) => StreamingBlob::from_bytes(bytes),
        ObjectBody::Streaming(stream) => StreamingBlob::wrap(stream),
    };
    Ok((redact(response_headers.0), Some(body)))
}

/// Evaluates the preconditions, resolves the byte range and builds the response headers.
fn plan_response(
    context: &Context,
    found: &ObjectVersion,
    digests: &DigestView,
    newest: bool,
    number: Option<u16>,
    request: ReadRequest<'_>,
) -> Result<(Range<u64>, ResponseHeaders), GatewayError> {
    let (attributes, modified) = (&found.attributes, found.modified.displayed());
    let (size, etag) = (attributes.size, attributes.etag);
    ReadConditions::from_headers(request.headers, &preconditions::READ_HEADERS).evaluate(
        &etag,
        modified,
        context.clock.wall(),
    )?;
    let sent = range::from_headers(request.headers);
    if sent.is_some() && number.is_some() {
        return Err(part::range_conflict());
    }
    let part = number.map(|number| part::find(found, digests, number)).transpose()?;
    let sent = sent.filter(|_| preconditions::range_applies(request.headers, &etag, modified));
    let range = match &part {
        Some(part) => part.range.clone(),
        None => range::resolve(sent.as_ref(), size)?,
    };
    let mut response_headers = ResponseHeaders::for_object(attributes, range.end - range.start)?;
    // `Content-Range` cannot express an empty range, so an empty part is returned like a whole object.
    if (sent.is_some() || part.is_some()) && !range.is_empty() {
        response_headers.text(header::CONTENT_RANGE, Some(&range::content_range(&range, size)))?;
    }
    if let Some(count) = part.as_ref().and_then(|part| part.parts_count) {
        response_headers.0.insert(header::X_AMZ_MP_PARTS_COUNT, count.into());
    }
    // Return a checksum only if it covers exactly the bytes being sent.
    let whole = attributes.checksum.as_ref();
    let checksum = match &part {
        Some(Part { checksum, .. }) => checksum.as_ref(),
        None => whole.filter(|_| range == (0..size)),
    };
    if let Some(checksum) = checksum.filter(|_| request.headers.contains_key(header::X_AMZ_CHECKSUM_MODE)) {
        response_headers.checksum(checksum, whole.is_some_and(|whole| whole.parts.is_some()))?;
    }
    // As on AWS, a request with a version id gets no expiration header, even for the current version. Nor does a read through an
    // alias.
    if newest && found.at().is_none() {
        let expiration =
            context.expiration(&found.view, found.bucket, &found.key, attributes, found.modified, found.version)?;
        response_headers.text(header::X_AMZ_EXPIRATION, expiration.as_deref())?;
    }
    response_headers.text(REVISION, newest.then(|| found.revision.to_string()).as_deref())?;
    response_headers.text(header::X_AMZ_REPLICATION_STATUS, replica::status(found)?)?;
    let class = storage_class::header_value(&found.view, attributes.profile, &attributes.headers)?;
    response_headers.text(header::X_AMZ_STORAGE_CLASS, class.as_ref().map(StorageClass::as_str))?;
    response_headers.0.insert(header::LAST_MODIFIED, http_date(modified));
    response_headers.text(header::X_AMZ_VERSION_ID, found.version_id.as_deref())?;
    Ok((range, response_headers))
}

/// Calls [`read`] with the s3s input of GetObject or HeadObject, which have the same fields.
macro_rules! read_for {
    ($context:ident, $decision:ident, $request:ident, with_bytes: $with_bytes:literal) => {{
        let S3Request { input, headers, extensions, .. } = $request;
        let expires = input
            .response_expires
            .map(|time| response_headers::format_timestamp(&time, TimestampFormat::HttpDate))
            .transpose()?;
        let parameters = [
            (header::CACHE_CONTROL, input.response_cache_control),
            (header::CONTENT_DISPOSITION, input.response_content_disposition),
            (header::CONTENT_ENCODING, input.response_content_encoding),
            (header::CONTENT_LANGUAGE, input.response_content_language),
            (header::CONTENT_TYPE, input.response_content_type),
            (header::EXPIRES, expires),
        ];
        let overrides = response_overrides(parameters, extensions.get())?;
        let read_request = ReadRequest {
            part: input.part_number,
            with_bytes: $with_bytes,
            headers: extensions.get::<OriginalHeaders>().map_or(&headers, |sent| &sent.0),
        };
        let (mut headers, bytes) = read($context, $decision, read_request).await?;
        headers.extend(overrides);
        (headers, bytes)
    }};
}

pub async fn get(
    context: &Context,
    decision: Decision,
    request: S3Request<GetObjectInput>,
) -> Result<S3Response<GetObjectOutput>, GatewayError> {
    let (headers, body) = read_for!(context, decision, request, with_bytes: true);
    // s3s derives status 206 from this field.
    let content_range = headers.get(header::CONTENT_RANGE).and_then(|range| range.to_str().ok()).map(str::to_owned);
    Ok(S3Response::with_headers(GetObjectOutput { body, content_range, ..GetObjectOutput::default() }, headers))
}

pub async fn head(
    context: &Context,
    decision: Decision,
    request: S3Request<HeadObjectInput>,
) -> Result<S3Response<HeadObjectOutput>, GatewayError> {
    let (headers, _) = read_for!(context, decision, request, with_bytes: false);
    Ok(S3Response::with_headers(HeadObjectOutput::default(), headers))
}

/// Collects the `response-*` overrides: those parsed by s3s, and the non-ASCII ones that bypassed it.
fn response_overrides(
    parameters: [(HeaderName, Option<String>); 6],
    texts: Option<&NonAsciiHeaders>,
) -> S3Result<HeaderMap> {
    let parameters = parameters.into_iter().filter_map(|(name, text)| Some((name, text?)));
    let mut overrides = HeaderMap::new();
    for (name, text) in texts.into_iter().flat_map(NonAsciiHeaders::iter).chain(parameters) {
        let value = HeaderValue::from_bytes(text.as_bytes())
            .map_err(|_| s3_error!(InvalidRequest, "response-{name} is not a valid header value."))?;
        overrides.insert(name, value);
    }
    Ok(overrides)
}
