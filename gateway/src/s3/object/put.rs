//! PutObject.

use std::sync::Arc;

use cairn_core::{BucketId, VersionId};
use cairn_objects::encryption::digests::DigestView;
use cairn_objects::encryption::{EncryptionStatus, WrappedDataKey};
use cairn_objects::{
    BATCHED_BYTES_MAX, Destination, NewEntry, ObjectError, Reauthorize, Stored, UploadBody, WritePlan,
};
use cairn_state_machine::Outcome;
use cairn_state_machine::operation::{Conditions, VersionChoice};
use cairn_state_machine::rows::encryption::Encryption;
use cairn_state_machine::rows::object::Attributes;
use futures::future::BoxFuture;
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
use crate::s3::object::{lock, preconditions, storage_class};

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
    let object_headers = ObjectHeaders::take(input)?;
    lock::require_future_date(object_headers.lock.as_ref(), context.clock.wall())?;
    let conditions = preconditions::for_put(input.if_match.as_ref(), input.if_none_match.as_ref())?;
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
    if upload.left() > BATCHED_BYTES_MAX {
        authorized.confirm().await?;
    }
    let mut request = PutRequest { context, authorized, headers, object_headers, conditions, chosen: None };
    let has_master_keys = !context.objects.keys().master_keys().is_empty();
    let is_provisional = request.authorized.is_provisional();
    let WritePlan { to, entry } = match request.plan().await {
        // A provisional plan is based on local rows that may be stale, and may miss a new default encryption of the bucket.
        // Confirm the plan before writing plaintext, because the data reaches the drives even if the commit is then rejected.
        Ok(plan) if is_provisional && has_master_keys && plan.to.cipher.is_none() => request.replan().await?,
        // Planning may have failed only because the local rows are stale. Authorize against current rows, and plan again.
        Err(_) if is_provisional => request.replan().await?,
        planned => planned?,
    };
    let object_key = to.key.clone();
    let stored = context.objects.put(&mut request, upload, to, move |size, etag, sum| entry(size, etag, sum)).await;
    let Chosen { bucket, digests, encrypted } = request.chosen.expect("the write was planned");
    let Stored { outcome, etag, checksum } = match stored {
        Err(ObjectError::PreconditionFailed) => {
            let target = (bucket, &object_key, VersionChoice::Newest);
            Err(Box::pin(context.objects.precondition_error(&request.conditions, target)).await)
        }
        stored => stored,
    }?;
    let (version, version_id) = version_of(outcome)?;
    let mut response_headers = ResponseHeaders::with_etag(&digests.etag(etag))?;
    response_headers
        .text(header::X_AMZ_EXPIRATION, context.new_object_expiration(bucket, &object_key, version).await.as_deref())?;
    response_headers.text(header::X_AMZ_VERSION_ID, version_id.as_deref())?;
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

/// The inputs for planning the write. They are kept so that a stale provisional plan can be made again.
struct PutRequest<'r> {
    context: &'r Context,
    authorized: AuthorizedWrite,
    headers: &'r HeaderMap,
    object_headers: ObjectHeaders,
    conditions: Conditions,
    chosen: Option<Chosen>,
}

/// What the response needs from the most recent `WritePlan`.
struct Chosen {
    bucket: BucketId,
    digests: DigestView,
    encrypted: EncryptionStatus,
}

impl PutRequest<'_> {
    async fn plan(&mut self) -> Result<WritePlan, GatewayError> {
        let decision = self.authorized.decide().await?;
        let (bucket, key) = (decision.bucket(), decision.target().key()?);
        let mut object_headers = self.object_headers.clone();
        let profile = storage_class::choose(decision.view(), bucket, &mut object_headers)?;
        let data_key = self.context.new_data_key(bucket, self.headers).await?;
        let (guard, acl) = (decision.guard()?, decision.new_object_acl(self.headers)?);
        drop(decision);
        let (cipher, encryption, encrypted) = WrappedDataKey::split(data_key);
        self.chosen =
            Some(Chosen { bucket, digests: DigestView::new(encryption.as_ref(), cipher.as_ref()), encrypted });
        let target = (bucket, &key, VersionChoice::Newest);
        let conditions =
            self.context.objects.stored_conditions(self.conditions.clone(), target, cipher.is_some()).await?;
        let weight = object_headers.weight() + encryption.as_ref().map_or(0, Encryption::weight);
        let entry = Arc::new(move |size, etag, checksum| {
            let attributes = object_headers.clone().attributes(profile, size, etag, checksum);
            let attributes = Attributes { encryption: encryption.clone(), ..attributes };
            NewEntry::Object { attributes, conditions: conditions.clone() }
        });
        Ok(WritePlan { to: Destination { bucket, key, profile, part: None, cipher, weight, guard, acl }, entry })
    }

    /// Confirms a provisional authorization, and plans the write again. Boxed, because it is rare and its future is large.
    fn replan(&mut self) -> BoxFuture<'_, Result<WritePlan, GatewayError>> {
        Box::pin(async {
            self.authorized.confirm().await?;
            self.plan().await
        })
    }
}

impl Reauthorize for PutRequest<'_> {
    fn reauthorize<'a>(&'a mut self, plan: &'a mut WritePlan) -> BoxFuture<'a, Result<(), ObjectError>> {
        if !self.authorized.is_provisional() {
            return self.authorized.reauthorize(plan);
        }
        Box::pin(async move {
            *plan = self.replan().await.map_err(|error| ObjectError::Unauthorized(Box::new(error)))?;
            Ok(())
        })
    }

    fn to_boxed(&self) -> Box<dyn Reauthorize> {
        self.authorized.to_boxed()
    }

    fn is_plan_provisional(&self) -> bool {
        self.authorized.is_provisional()
    }
}

/// Returns the new version, and its id unless it is the `null` version.
fn version_of(outcome: Outcome) -> Result<(VersionId, Option<String>), GatewayError> {
    match outcome {
        Outcome::Put { version, null, .. } => Ok((version, if null { None } else { outcome.version_id() })),
        other => Err(unexpected("a PUT", &other)),
    }
}
