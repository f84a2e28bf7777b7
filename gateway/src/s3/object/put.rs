//! PutObject.

use cairn_core::VersionId;
use cairn_objects::encryption::WrappedDataKey;
use cairn_objects::encryption::digests::DigestView;
use cairn_objects::{Destination, NewEntry, Stored, UploadBody};
use cairn_state_machine::Outcome;
use cairn_state_machine::operation::VersionChoice;
use cairn_state_machine::rows::encryption::Encryption;
use cairn_state_machine::rows::object::Attributes;
use http::{Extensions, HeaderMap};
use s3s::dto::PutObjectInput;
use s3s::{TrailingHeaders, header, s3_error};

use crate::authz::authorized_write::AuthorizedWrite;
use crate::context::Context;
use crate::protocol::checksum_headers;
use crate::protocol::error::{GatewayError, unexpected};
use crate::s3::object::attributes::ObjectHeaders;
use crate::s3::object::request_body::{self, UnknownLength};
use crate::s3::object::response_headers::ResponseHeaders;
use crate::s3::object::{lock, preconditions, replica, storage_class};
use cairn_objects::ObjectError;

/// Stores an object and returns the response headers. Moves the body and attributes out of `input`.
pub async fn put(
    context: &Context,
    mut authorized: AuthorizedWrite,
    input: &mut PutObjectInput,
    headers: &HeaderMap,
    extensions: &Extensions,
    trailing: Option<TrailingHeaders>,
) -> Result<HeaderMap, GatewayError> {
    let body = input.body.take().ok_or_else(|| s3_error!(MissingRequestBodyError))?;
    let mut object_headers = ObjectHeaders::take(input)?;
    lock::require_future_date(object_headers.lock.as_ref(), context.clock.wall())?;
    let mut conditions = preconditions::for_put(input.if_match.as_ref(), input.if_none_match.as_ref())?;
    conditions.replica = replica::stamp(headers, context)?;
    let (upload, size) = match extensions.get::<UnknownLength>() {
        Some(unknown_length) => (
            UploadBody::with_unknown_length(
                Box::pin(body),
                unknown_length.bytes_max,
                checksum_headers::from_headers(headers)?,
            ),
            None,
        ),
        None => {
            let upload = request_body::with_declared_length(body, input.content_length, headers, trailing, extensions)?;
            let size = Some(upload.left());
            (upload, size)
        }
    };
    let decision = authorized.decide().await?;
    let (bucket, key) = (decision.bucket(), decision.target().key()?);
    let profile = storage_class::choose(decision.view(), bucket, &mut object_headers)?;
    let data_key = context.new_data_key(bucket, headers).await?;
    let (guard, acl) = (decision.guard()?, decision.new_object_acl(headers)?);
    drop(decision);
    let object_key = key.clone();
    let (cipher, encryption, encrypted) = WrappedDataKey::split(data_key);
    let digests = DigestView::new(encryption.as_ref(), cipher.as_ref());
    let (requested, target) = (conditions, (bucket, &object_key, VersionChoice::Newest));
    let conditions = context.objects.stored_conditions(requested.clone(), target, cipher.is_some()).await?;
    let weight = object_headers.weight() + encryption.as_ref().map_or(0, Encryption::weight);
    let to = Destination { bucket, key, profile, part: None, cipher, weight, guard, acl };
    let purpose = move |size, etag, checksum| NewEntry::Object {
        attributes: Attributes { encryption, ..object_headers.attributes(profile, size, etag, checksum) },
        conditions,
    };
    let Stored { outcome, etag, checksum } = match context.objects.put(&mut authorized, upload, to, purpose).await {
        Err(ObjectError::PreconditionFailed) => {
            Err(Box::pin(context.objects.precondition_error(&requested, target)).await)
        }
        stored => stored,
    }?;
    let (version, null) = version_of(outcome)?;
    let mut response_headers = ResponseHeaders::with_etag(&digests.etag(etag))?;
    response_headers
        .text(header::X_AMZ_EXPIRATION, context.new_object_expiration(bucket, &object_key, version).await.as_deref())?;
    response_headers.text(header::X_AMZ_VERSION_ID, (!null).then(|| version.to_string()).as_deref())?;
    if let Some(size) = size {
        // AWS sends this only for some buckets, but some clients rely on it.
        response_headers.0.insert(header::X_AMZ_OBJECT_SIZE, size.into());
    }
    response_headers.encryption(&encrypted)?;
    if let Some(checksum) = &digests.checksum(checksum) {
        response_headers.checksum(checksum, false)?;
    }
    Ok(response_headers.0)
}

/// Returns the new version, and whether it is the `null` version.
fn version_of(outcome: Outcome) -> Result<(VersionId, bool), GatewayError> {
    match outcome {
        Outcome::Put { version, null, .. } => Ok((version, null)),
        other => Err(unexpected("a PUT", &other)),
    }
}
