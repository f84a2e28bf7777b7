//! GetObject and HeadObject for an object that is still at the source of a migration.

use cairn_core::{BucketId, ObjectKey};
use cairn_objects::remote::{BODY_BUFFER_BYTES, RemoteObject, RemoteRef, RemoteSelection};
use futures::TryStreamExt as _;
use http::{HeaderMap, header};
use s3s::dto::StreamingBlob;

use crate::context::Context;
use crate::protocol::error::{GatewayError, http_date};
use crate::s3::object::preconditions::{self, ReadConditions};
use crate::s3::object::response_headers::ResponseHeaders;
use crate::s3::object::{part, range};

/// Returns the response headers, and also the body if `with_bytes` is set.
pub async fn read(
    context: &Context,
    (bucket, key): (BucketId, &ObjectKey),
    RemoteObject { attributes, modified, version_id, encryption }: RemoteObject,
    (headers, number, with_bytes): (&HeaderMap, Option<u16>, bool),
) -> Result<(HeaderMap, Option<StreamingBlob>), GatewayError> {
    let (size, etag) = (attributes.size, attributes.etag);
    let conditions = ReadConditions::from_headers(headers, &preconditions::READ_HEADERS);
    conditions.evaluate(&etag, modified, context.clock.wall())?;
    let sent = range::from_headers(headers);
    match number {
        Some(_) if sent.is_some() => return Err(part::range_conflict()),
        Some(number) if number > etag.parts.unwrap_or(1) => return Err(part::not_satisfiable().into()),
        _ => {}
    }
    let sent = sent.filter(|_| preconditions::range_applies(headers, &etag, modified));
    let (mut range, mut body) = (range::resolve(sent.as_ref(), size)?, None);
    // Request a part by its number, because only the migration's source knows where the part begins.
    let part = number.filter(|_| etag.parts.is_some());
    if (with_bytes || part.is_some()) && !range.is_empty() {
        let memory = context.objects.read_budget().reserve((range.end - range.start).min(BODY_BUFFER_BYTES)).await?;
        let selection = part.map_or(RemoteSelection::Range(range), RemoteSelection::Part);
        let wanted = RemoteRef { key, version: version_id.as_deref() };
        let read =
            context.sources.with(|source| async move { Ok(source.read(bucket, wanted, etag, selection).await?) });
        let read = read.await?;
        let bytes = read.bytes.map_err(move |error| {
            // The stream holds the reservation until the client has consumed it or disconnected.
            let _memory = &memory;
            std::io::Error::other(error)
        });
        (range, body) = (read.range, with_bytes.then(|| StreamingBlob::wrap(bytes)));
    }
    let mut response = ResponseHeaders::for_object(&attributes, range.end - range.start)?;
    if (sent.is_some() || number.is_some()) && !range.is_empty() {
        response.text(header::CONTENT_RANGE, Some(&range::content_range(&range, size)))?;
    }
    response.0.extend(part.and(etag.parts).map(|count| (s3s::header::X_AMZ_MP_PARTS_COUNT, count.into())));
    response.text(s3s::header::X_AMZ_VERSION_ID, version_id.as_deref())?;
    response.encryption(&encryption)?;
    response.0.insert(header::LAST_MODIFIED, http_date(modified));
    Ok((response.0, body))
}
