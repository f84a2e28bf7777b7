//! RenameObject: a copy that shares the source's data and a delete of the source, in one group.
//!
//! Neither the data key nor the encrypted digests depend on the object's name, so the attributes move unchanged and no data key
//! is unwrapped. The ACL and the Object Lock are those of a new object, as for CopyObject. A locked source stays as a noncurrent
//! version.

use cairn_core::{ObjectKey, WallTime};
use cairn_metadata::query;
use cairn_objects::ObjectError;
use cairn_objects::encryption::{AES256, EncryptionStatus};
use cairn_state_machine::Operation;
use cairn_state_machine::operation::{Conditions, EtagCondition, VersionChoice};
use cairn_state_machine::rows::object::{Attributes, ObjectRow};
use http::{HeaderMap, HeaderName};
use s3s::dto::{RenameObjectInput, StorageClass};
use s3s::s3_error;

use crate::authz::authorized_write::AuthorizedWrite;
use crate::authz::decision::Decision;
use crate::authz::read_through::{Dependency, Import};
use crate::context::Context;
use crate::http::headers::text;
use crate::http::{request_notes, url_encoding};
use crate::operations::requirements::{DELETE, GET, PUT};
use crate::protocol::error::GatewayError;
use crate::protocol::names;
use crate::s3::atomic::group::{self, ATTEMPTS_MAX, Data, Group, Verdict};
use crate::s3::object::preconditions::{READ_HEADERS, ReadConditions};
use crate::s3::object::storage_class;
use crate::s3::sse::request::{CUSTOMER_KEY_HEADERS, KEY_ID_HEADER, METHOD_HEADER};

static SOURCE_HEADERS: [HeaderName; 4] = [
    HeaderName::from_static("x-amz-rename-source-if-match"),
    HeaderName::from_static("x-amz-rename-source-if-none-match"),
    HeaderName::from_static("x-amz-rename-source-if-modified-since"),
    HeaderName::from_static("x-amz-rename-source-if-unmodified-since"),
];

struct Rename {
    source: ObjectKey,
    /// A source `BUCKET/KEY` could also mean a key that begins with the bucket's name. This is the key under that second reading.
    literal_source: Option<ObjectKey>,
    destination: ObjectKey,
    source_conditions: ReadConditions,
    conditions: ReadConditions,
    /// The header as it was sent, for policy conditions.
    if_match: Option<String>,
}

pub async fn rename(
    context: &Context,
    mut authorized: AuthorizedWrite,
    input: RenameObjectInput,
    headers: &HeaderMap,
) -> Result<(), GatewayError> {
    let decision = authorized.peek().await?;
    let rename = Rename::parse(decision, &input.rename_source, headers)?;
    let token = input.client_token.filter(|token| !token.is_empty());
    let token = token.map(|token| group::token(context, decision, &token, &rename.parameters(headers))).transpose()?;
    let imports = rename.imports(&mut authorized).await?;
    authorized.import(&context.sources, imports).await?;
    for _ in 0..ATTEMPTS_MAX {
        let mut group = Group::begin(context, &mut authorized, token).await?;
        if group.recorded()?.is_some() {
            return Ok(());
        }
        rename.add_to(context, &mut group).await?;
        match group.propose().await? {
            Verdict::Committed(_) => {
                request_notes::key_result("BATCH.DELETE.OBJECT", rename.source.as_str(), 204, None);
                return Ok(());
            }
            Verdict::Refused(_, error) => return Err(error),
            Verdict::Stale => {}
        }
    }
    Err(ObjectError::Busy.into())
}

impl Rename {
    /// AWS documents both `KEY` and `BUCKET/KEY` as the source, each with an optional leading slash.
    fn parse(decision: &Decision, source: &str, headers: &HeaderMap) -> Result<Self, GatewayError> {
        let path = url_encoding::decode(source.strip_prefix('/').unwrap_or(source))
            .ok_or_else(|| s3_error!(InvalidArgument, "x-amz-rename-source must be URL-encoded UTF-8."))?;
        let in_bucket = path.strip_prefix(decision.target().row.name.as_str()).and_then(|it| it.strip_prefix('/'));
        let rename = Self {
            source: names::key(in_bucket.unwrap_or(&path).to_owned())?,
            literal_source: in_bucket.and_then(|_| ObjectKey::new(path.to_string()).ok()),
            destination: decision.target().key()?,
            source_conditions: ReadConditions::from_headers(headers, &SOURCE_HEADERS),
            conditions: ReadConditions::from_headers(headers, &READ_HEADERS),
            if_match: text(headers, "if-match").map(str::to_owned),
        };
        if rename.source == rename.destination {
            return Err(s3_error!(InvalidRequest, "The source and the destination must be different keys.").into());
        }
        Ok(rename)
    }

    async fn imports(&self, authorized: &mut AuthorizedWrite) -> Result<Vec<Import>, GatewayError> {
        let is_blind = self.conditions == ReadConditions::default();
        let destination = Dependency::Key { key: self.destination.as_str(), version: None, required: &[PUT], is_blind };
        let source = |key| Dependency::Key { key, version: None, required: &[GET, DELETE], is_blind: false };
        let mut imports = Vec::from_iter(authorized.import_for(destination).await?);
        imports.extend(authorized.import_for(source(self.source.as_str())).await?);
        if let Some(literal) = &self.literal_source {
            match authorized.import_for(source(literal.as_str())).await {
                // The caller may not rename `literal_source`, so it cannot have meant that key. Ignore the denial.
                Err(GatewayError::Denied(_)) => {}
                import => imports.extend(import?),
            }
        }
        Ok(imports)
    }

    /// The request's parameters, serialized. Their hash shows whether a reused idempotency token is for the same request.
    fn parameters(&self, headers: &HeaderMap) -> Vec<u8> {
        let values = |name| Vec::from_iter(headers.get_all(name).iter().map(|value| value.as_bytes()));
        let conditions = Vec::from_iter(SOURCE_HEADERS.iter().chain(&READ_HEADERS).map(values));
        serde_json::json!(["rename", self.source.as_str(), self.destination.as_str(), conditions]).to_string().into()
    }

    async fn add_to(&self, context: &Context, group: &mut Group<'_>) -> Result<(), GatewayError> {
        let headers = self.copy_headers(group.decision())?;
        let copy = group.authorize("CopyObject", &self.destination, None, &headers).await?;
        let delete = group.authorize("DeleteObject", &self.source, None, &HeaderMap::new()).await?;
        let (view, bucket) = (copy.view(), copy.bucket());
        let newest = |key| query::newest(view, bucket, key).map(|row| row.filter(|row| row.object().is_some()));
        if self.literal_source.as_ref().map(newest).transpose()?.flatten().is_some() {
            let advice = "Send BUCKET/KEY for a key that starts with the bucket's name, and KEY for any other";
            return Err(s3_error!(InvalidRequest, "The source is ambiguous. {advice}.").into());
        }
        let source = copy.source()?;
        evaluate(context, &self.source_conditions, &source.attributes, source.modified.displayed()).await?;
        group.require_unchanged(&self.source)?;
        let ReadConditions { if_match, if_none_match, if_modified_since, if_unmodified_since } =
            self.conditions.clone();
        let mut conditions = Conditions { if_match, if_none_match, ..Conditions::default() };
        // The state machine cannot compare dates. Evaluate them here, and require that the destination stays unchanged.
        if if_modified_since.or(if_unmodified_since).is_some() {
            let row = newest(&self.destination)?;
            match row.as_ref().and_then(|row| Some((row.object()?.0, row.modified.displayed()))) {
                Some((attributes, modified)) => evaluate(context, &self.conditions, attributes, modified).await?,
                None if if_modified_since.is_some() || conditions.if_match.is_some() => {
                    return Err(ObjectError::PreconditionFailed.into());
                }
                None => {}
            }
            group.require_unchanged(&self.destination)?;
            conditions = Conditions::default();
        }
        let attributes = Attributes { lock: None, upload: None, ..source.attributes.clone() };
        group.put((&copy, &headers), attributes, &conditions, Data::Shared(&source)).await?;
        let (key, version) = (self.source.clone(), VersionChoice::Newest);
        let operation = |conditions| Operation::DeleteObject { bucket, key, version, conditions, bypass: None };
        group.add(&delete, &Conditions::default(), operation).await
    }

    /// The headers of a CopyObject request that would create the same object, so that a policy's conditions apply to what is moved.
    fn copy_headers(&self, decision: &Decision) -> Result<HeaderMap, GatewayError> {
        let row = query::newest(decision.view(), decision.bucket(), &self.source)?;
        let attributes = row.as_ref().and_then(ObjectRow::object).map(|(attributes, _)| attributes);
        let encryption = attributes.and_then(|attributes| attributes.encryption.as_ref());
        let status = EncryptionStatus::new(encryption, None);
        let class = attributes.map(|it| storage_class::header_value(decision.view(), it.profile, &it.headers));
        let class = class.transpose()?.flatten();
        let source = group::copy_source(decision.target().row.name.as_str(), self.source.as_str(), None);
        let ReadConditions { if_match, if_none_match, if_modified_since, if_unmodified_since } = &self.conditions;
        let reveals = if_match.is_some()
            || if_none_match.as_ref().is_some_and(|tags| *tags != EtagCondition::Any)
            || if_modified_since.or(*if_unmodified_since).is_some();
        Ok(group::headers([
            ("if-match", self.if_match.as_deref()),
            ("if-none-match", (*if_none_match == Some(EtagCondition::Any)).then_some("*")),
            // If a condition reveals something about the destination, this dummy header makes authorization require permission to
            // read it.
            ("x-cairn-if-revision", reveals.then_some("*")),
            ("x-amz-copy-source", Some(&source)),
            ("x-amz-storage-class", class.as_ref().map(StorageClass::as_str)),
            ("x-amz-website-redirect-location", attributes.and_then(|it| it.headers.website_redirect.as_deref())),
            (METHOD_HEADER, status.method),
            (KEY_ID_HEADER, status.key.as_deref()),
            (CUSTOMER_KEY_HEADERS[0], encryption.filter(|it| it.master.is_none()).map(|_| AES256)),
        ])?)
    }
}

async fn evaluate(
    context: &Context,
    conditions: &ReadConditions,
    attributes: &Attributes,
    modified: WallTime,
) -> Result<(), GatewayError> {
    if *conditions == ReadConditions::default() {
        return Ok(());
    }
    let etag = context.objects.keys().visible_etag(attributes).await?;
    // A read ignores a condition with a future date, but a write must not. With `LATEST` as the time, no date is in the future.
    conditions.evaluate(&etag, modified, WallTime::LATEST).map_err(|_| ObjectError::PreconditionFailed.into())
}
