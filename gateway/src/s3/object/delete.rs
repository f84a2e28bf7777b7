//! DeleteObject and DeleteObjects.

use cairn_core::{BucketId, ObjectKey};
use cairn_metadata::query;
use cairn_objects::ObjectError;
use cairn_state_machine::operation::{Conditions, Guard, Operation, VersionChoice};
use cairn_state_machine::rows::lock::Bypass;
use cairn_state_machine::{Outcome, Rejection};
use s3s::dto::{
    DeleteObjectInput, DeleteObjectOutput, DeleteObjectsInput, DeleteObjectsOutput, DeletedObject, Error,
    ObjectIdentifier,
};
use s3s::{S3Error, s3_error};

use crate::authz::authorized_write::AuthorizedWrite;
use crate::authz::bucket_access::ObjectRef;
use crate::authz::decision::Decision;
use crate::authz::read_through::Dependency;
use crate::authz::request_context::RequestContext;
use crate::context::Context;
use crate::http::headers::text;
use crate::http::request_notes;
use crate::operations::requirements;
use crate::protocol::error::{GatewayError, unexpected};
use crate::protocol::{error_document, names};
use crate::s3::object::{lock, preconditions};

/// The S3 limit on the keys in one request.
const KEYS_MAX: usize = 1000;

/// The most bytes of keys and guards in one proposal. It is well below the size limit of a proposal.
const PROPOSAL_BYTES_MAX: usize = 512 * 1024;

#[derive(Debug, Default)]
struct DeleteResult {
    version_id: Option<String>,
    marker: bool,
}

struct Deletion {
    bucket: BucketId,
    key: ObjectKey,
    requested_version_id: Option<String>,
    version: VersionChoice,
    /// The conditions as the client sent them. `conditions` holds the form that the state machine compares.
    requested: Conditions,
    conditions: Conditions,
    bypass: Option<Bypass>,
}

impl Deletion {
    fn operation(&self) -> Operation {
        let Self { bucket, key, version, conditions, bypass, .. } = self;
        let (key, conditions) = (key.clone(), conditions.clone());
        Operation::DeleteObject { bucket: *bucket, key, version: *version, conditions, bypass: *bypass }
    }

    async fn interpret(&self, context: &Context, outcome: Outcome) -> Result<DeleteResult, GatewayError> {
        match outcome {
            Outcome::Deleted { null, marker, .. } => {
                // Deleting a missing version succeeds, and its id is echoed.
                let version_id = match &self.requested_version_id {
                    Some(_) if null => Some("null".to_owned()),
                    Some(requested) => Some(requested.clone()),
                    None if marker => outcome.version_id(),
                    None => None,
                };
                Ok(DeleteResult { version_id, marker })
            }
            Outcome::Rejected(Rejection::PreconditionFailed) => {
                let target = (self.bucket, &self.key, self.version);
                Err(context.objects.precondition_error(&self.requested, target).await.into())
            }
            Outcome::Rejected(Rejection::NoSuchKey) => self.on_missing_key(context).await,
            Outcome::Rejected(rejection) => Err(rejection.into()),
            other => Err(unexpected("a DELETE", &other)),
        }
    }

    /// Handles a conditional delete that found no object. The state machine does not distinguish a delete marker from a
    /// missing key, but S3 does. Nothing was deleted, so it is safe to check in a later view.
    async fn on_missing_key(&self, context: &Context) -> Result<DeleteResult, GatewayError> {
        let view = context.client.read().await?;
        if query::version(&view, self.bucket, &self.key, self.version)?.is_some() {
            return Err(ObjectError::PreconditionFailed.into());
        }
        match &self.conditions.if_match {
            Some(_) => Err(ObjectError::NoSuchKey.into()),
            // Size, time and revision conditions only identify the object. If it is already gone, the delete succeeds.
            None => Ok(DeleteResult { version_id: self.requested_version_id.clone(), marker: false }),
        }
    }
}

/// Deletes one object. Succeeds if it does not exist.
pub async fn delete(
    context: &Context,
    mut authorized: AuthorizedWrite,
    input: DeleteObjectInput,
) -> Result<DeleteObjectOutput, GatewayError> {
    let decision = authorized.peek().await?;
    let (bucket, key, version) = (decision.bucket(), decision.target().key()?, decision.version()?);
    let modified = input.if_match_last_modified_time.as_ref();
    let mut conditions = preconditions::for_delete(input.if_match.as_ref(), input.if_match_size, modified)?;
    let revision = text(authorized.headers(), "x-cairn-if-revision").map(str::parse).transpose();
    conditions.revision = revision.map_err(|_| s3_error!(InvalidArgument, "x-cairn-if-revision is not a revision."))?;
    let bypass = lock::bypass(input.bypass_governance_retention);
    let requested = conditions.clone();
    let conditions = context.objects.stored_conditions(conditions, (bucket, &key, version), false).await?;
    let deletion =
        Deletion { bucket, key, requested_version_id: input.version_id, version, requested, conditions, bypass };
    let outcome = authorized.propose(|_| Ok(deletion.operation())).await?;
    let DeleteResult { version_id, marker } = deletion.interpret(context, outcome).await?;
    Ok(DeleteObjectOutput { delete_marker: marker.then_some(true), version_id, ..DeleteObjectOutput::default() })
}

/// Deletes up to 1,000 objects, each with its own outcome.
pub async fn delete_many(
    context: &Context,
    mut authorized: AuthorizedWrite,
    input: DeleteObjectsInput,
) -> Result<DeleteObjectsOutput, GatewayError> {
    let bypass = lock::bypass(input.bypass_governance_retention);
    let mut pending = input.delete.objects;
    if pending.is_empty() || pending.len() > KEYS_MAX {
        return Err(s3_error!(MalformedXML).into());
    }
    let mut report = Report { quiet: input.delete.quiet.unwrap_or(false), ..Report::default() };
    if authorized.peek().await?.involves_migration() {
        pending = import_each(context, &mut authorized, pending, &mut report).await?;
    }
    // Keys whose guard was rejected are authorized again in the next round.
    while !pending.is_empty() {
        if let Err(denial) = authorized.peek().await {
            // Other keys may have been deleted already, so the error belongs to the remaining keys and not to the request.
            let error = S3Error::from(denial);
            pending.iter().for_each(|object| report.record_error(object, &error));
            break;
        }
        for batch in authorize_each(context, &mut authorized, std::mem::take(&mut pending), bypass, &mut report).await?
        {
            pending.extend(report.propose(context, batch).await?);
        }
    }
    Ok(report.output())
}

/// In a bucket that is being migrated, first imports the keys that the deletions depend on from the source. Records an error for
/// each malformed or denied key in `report`, and returns the other keys.
async fn import_each(
    context: &Context,
    authorized: &mut AuthorizedWrite,
    objects: Vec<ObjectIdentifier>,
    report: &mut Report,
) -> Result<Vec<ObjectIdentifier>, GatewayError> {
    let mut admitted = Vec::new();
    let mut imports = Vec::new();
    for object in objects {
        let conditions = match parse_identifier(authorized.peek().await?, &object) {
            Ok((_, _, conditions)) => conditions,
            Err(error) => {
                report.record_error(&object, &error);
                continue;
            }
        };
        let version = object.version_id.as_deref();
        let required = &[requirements::DELETE];
        let dependency = Dependency::Key { key: &object.key, version, required, is_blind: conditions.is_empty() };
        match authorized.import_for(dependency).await {
            Err(denied @ GatewayError::Denied(_)) => {
                report.record_error(&object, &denied.into());
                continue;
            }
            import => imports.extend(import?),
        }
        admitted.push(object);
    }
    authorized.import(&context.sources, imports).await?;
    Ok(admitted)
}

/// Deletions that fit into one proposal.
type Batch = Vec<(ObjectIdentifier, Deletion, Guard)>;

/// Authorizes each key by itself, and reports those that are malformed or denied.
async fn authorize_each(
    context: &Context,
    authorized: &mut AuthorizedWrite,
    objects: Vec<ObjectIdentifier>,
    bypass: Option<Bypass>,
    report: &mut Report,
) -> Result<Vec<Batch>, GatewayError> {
    let decision = authorized.decide().await?;
    let (bucket, bucket_access, request_context) =
        (decision.bucket(), decision.bucket_access()?, authorized.request_context());
    let (mut batches, mut batch, mut bytes) = (Vec::new(), Batch::new(), 0);
    for object in objects {
        let (key, version, conditions) = match parse_identifier(&decision, &object) {
            Ok(parsed) => parsed,
            Err(error) => {
                report.record_error(&object, &error);
                continue;
            }
        };
        let mut required = vec![requirements::DELETE];
        required.extend(bypass.map(|_| requirements::BYPASS_GOVERNANCE));
        // A conditional delete also needs read permission, because its result reveals something about the existing object.
        required.extend((!conditions.is_empty()).then_some(requirements::GET));
        let object_ref = ObjectRef { key: &object.key, version: object.version_id.as_deref(), upload: None };
        // Pass the ETag of this entry as `If-Match`, so that policies can test it with the condition key `s3:if-match`.
        let headers = object.e_tag.as_ref().and_then(|etag| etag.to_http_header().ok()).map(|etag| {
            let mut headers = request_context.headers.clone();
            headers.insert(http::header::IF_MATCH, etag);
            headers
        });
        let headers = headers.as_ref().unwrap_or(request_context.headers);
        let of_key = RequestContext { headers, ..request_context.clone() };
        let guard = decision.authorize_key(&bucket_access, &required, object_ref, &of_key);
        if !decision.principal().is_root() {
            // Yield after each key, so that other requests do not wait while policies are evaluated for up to a thousand keys.
            tokio::task::yield_now().await;
            if !cairn_objects::transfer::throttle_between_evaluations().await {
                return Err(ObjectError::Busy.into());
            }
        }
        let guard = match guard {
            Err(denied @ GatewayError::Denied(_)) => {
                report.record_error(&object, &denied.into());
                continue;
            }
            other => other?,
        };
        let weight = object.key.len() + guard.weight();
        if bytes + weight > PROPOSAL_BYTES_MAX {
            batches.push(std::mem::take(&mut batch));
            bytes = 0;
        }
        bytes += weight;
        let requested_version_id = object.version_id.clone();
        let requested = conditions.clone();
        let conditions = context.objects.stored_conditions(conditions, (bucket, &key, version), false).await?;
        batch.push((
            object,
            Deletion { bucket, key, requested_version_id, version, requested, conditions, bypass },
            guard,
        ));
    }
    batches.push(batch);
    Ok(batches)
}

fn parse_identifier(
    decision: &Decision,
    object: &ObjectIdentifier,
) -> Result<(ObjectKey, VersionChoice, Conditions), S3Error> {
    let key = names::key(object.key.clone())?;
    // Unlike in DeleteObject, a malformed version id means NoSuchVersion.
    let version =
        decision.resolve_version(&key, object.version_id.as_deref())?.ok_or_else(|| s3_error!(NoSuchVersion))?;
    let tag = object.e_tag.as_ref().map(preconditions::from_etag).transpose()?;
    let conditions = preconditions::for_delete(tag.as_ref(), object.size, object.last_modified_time.as_ref())?;
    Ok((key, version, conditions))
}

#[derive(Debug, Default)]
struct Report {
    quiet: bool,
    deleted: Vec<DeletedObject>,
    errors: Vec<Error>,
}

impl Report {
    /// Proposes a batch and records the outcomes. Returns the objects that have to be authorized again.
    async fn propose(&mut self, context: &Context, batch: Batch) -> Result<Vec<ObjectIdentifier>, GatewayError> {
        let operations = batch.iter().map(|(_, deletion, guard)| guard.clone().protect(deletion.operation())).collect();
        let outcomes = context.client.propose(operations).await?;
        assert_eq!(outcomes.len(), batch.len(), "each operation has one outcome");
        let mut stale = Vec::new();
        for ((object, deletion, _), outcome) in batch.into_iter().zip(outcomes) {
            match deletion.interpret(context, outcome).await {
                Ok(done) => self.record_deleted(object, done),
                Err(GatewayError::Object(ObjectError::UnexpectedRejection(Rejection::AuthorizationChanged))) => {
                    stale.push(object)
                }
                Err(error) => self.record_error(&object, &error.into()),
            }
        }
        Ok(stale)
    }

    fn record_deleted(&mut self, object: ObjectIdentifier, done: DeleteResult) {
        request_notes::key_result("BATCH.DELETE.OBJECT", &object.key, 204, None);
        if self.quiet {
            return;
        }
        let delete_marker_version_id = done.version_id.filter(|_| done.marker);
        self.deleted.push(DeletedObject {
            delete_marker: done.marker.then_some(true),
            delete_marker_version_id,
            key: Some(names::xml_text(object.key)),
            version_id: object.version_id.map(names::xml_text),
        });
    }

    fn record_error(&mut self, object: &ObjectIdentifier, error: &S3Error) {
        let status = error.status_code().map_or(500, |status| status.as_u16());
        request_notes::key_result("BATCH.DELETE.OBJECT", &object.key, status, Some(error.code().as_str()));
        self.errors.push(Error {
            code: Some(error.code().as_str().to_owned()),
            key: Some(names::xml_text(object.key.clone())),
            message: error_document::message(error).map(str::to_owned),
            version_id: object.version_id.clone().map(names::xml_text),
        });
    }

    fn output(self) -> DeleteObjectsOutput {
        let some = |list: Vec<_>| (!list.is_empty()).then_some(list);
        DeleteObjectsOutput {
            deleted: some(self.deleted),
            errors: (!self.errors.is_empty()).then_some(self.errors),
            ..DeleteObjectsOutput::default()
        }
    }
}
