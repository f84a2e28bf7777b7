//! CopyObject.
//!
//! Normally no data moves: the new version adds a reference to the source's extents or manifest. The data is rewritten
//! only if the copy has a different storage profile, or if exactly one side is encrypted. An encrypted copy of an
//! encrypted source shares the data key, wrapped as the request specifies.
//!
//! ```text
//! find the source version, check conditions -> propose an operation that names this version -> applied
//!        ^                                                     |
//!        +--- the source changed meanwhile: retry <------------+
//! ```
//!
//! A copy that shares data keeps the source's ETag and parts. AWS would compute a single-part ETag, but that needs a read of all
//! the data. A rewritten copy has a single-part ETag. As on AWS, the checksum of a copy is never composite.

use cairn_core::units::PUT_BYTES_MAX;
use cairn_core::{BucketId, DataKey, ObjectKey};
use cairn_metadata::query;
use cairn_objects::checksum::combine;
use cairn_objects::encryption::digests::DigestView;
use cairn_objects::encryption::{CustomerKey, EncryptionMode, EncryptionStatus, WrappedDataKey};
use cairn_objects::{Destination, NewEntry, ObjectError, ObjectVersion, Stored, checksum, rewrite};
use cairn_state_machine::operation::{Conditions, EtagCondition, VersionChoice};
use cairn_state_machine::rows::encryption::Encryption;
use cairn_state_machine::rows::object::{Attributes, Checksum, ChecksumKind, ContentHeaders};
use cairn_state_machine::{Outcome, Rejection};

use http::HeaderMap;
use s3s::dto::{CopyObjectInput, CopyObjectOutput, CopyObjectResult, CopySource, MetadataDirective, TaggingDirective};
use s3s::{S3Request, S3Result, s3_error};

use crate::authz::authorized_write::AuthorizedWrite;
use crate::authz::decision::Decision;
use crate::context::Context;
use crate::http::headers::text;
use crate::protocol::error::{GatewayError, unexpected};
use crate::protocol::{checksum_headers, names};
use crate::s3::object::attributes::ObjectHeaders;
use crate::s3::object::part::PART_NUMBER_MAX;
use crate::s3::object::preconditions::{self, ReadConditions};
use crate::s3::object::{lock, storage_class};
use crate::s3::sse;
use crate::s3::sse::request::COPY_SOURCE_KEY_HEADERS;
use crate::s3::sse::response::SetEncryption;

/// The S3 limit on the size of a copy source.
const SOURCE_BYTES_MAX: u64 = PUT_BYTES_MAX;

/// The maximum number of attempts when the source changes concurrently.
const ATTEMPTS_MAX: usize = 8;

/// The conditions and SSE-C key for the source of a copy.
#[derive(Debug)]
pub struct Source {
    names_version: bool,
    conditions: ReadConditions,
    customer: Option<CustomerKey>,
}

impl Source {
    /// Parses `x-amz-copy-source` and its related headers.
    pub fn new(source: &CopySource, headers: &http::HeaderMap) -> S3Result<Self> {
        let names_version = matches!(source, CopySource::Bucket { version_id: Some(_), .. });
        let conditions = ReadConditions::from_headers(headers, &preconditions::COPY_SOURCE_HEADERS);
        let customer = sse::request::customer_key(headers, &COPY_SOURCE_KEY_HEADERS)?;
        Ok(Self { names_version, conditions, customer })
    }

    pub async fn cipher(&self, context: &Context, found: &ObjectVersion) -> Result<Option<DataKey>, GatewayError> {
        Ok(context.objects.keys().unwrap_key(found.attributes.encryption.as_ref(), self.customer.as_ref()).await?)
    }

    pub async fn find(&self, context: &Context, decision: &Decision) -> Result<ObjectVersion, GatewayError> {
        let found = decision.source().map_err(|error| match error {
            GatewayError::Object(ObjectError::DeleteMarker { named: Some(_), .. }) => s3_error!(
                InvalidRequest,
                "The source of a copy request may not specifically refer to a delete marker by version id."
            )
            .into(),
            error => error,
        })?;
        let etag = context.objects.keys().visible_etag(&found.attributes).await?;
        self.conditions.evaluate(&etag, found.modified.displayed(), context.clock.wall()).map_err(
            |error| match error {
                // A failed condition on a copy is always 412, never 304.
                GatewayError::NotModified { .. } => GatewayError::Object(ObjectError::PreconditionFailed),
                error => error,
            },
        )?;
        Ok(found)
    }
}

struct Copy {
    source: Source,
    object_headers: ObjectHeaders,
    replaces_metadata: bool,
    replaces_tags: bool,
    checksum: Option<ChecksumKind>,
    conditions: Conditions,
    encryption: Option<EncryptionMode>,
}

struct OpenedSource {
    found: ObjectVersion,
    cipher: Option<DataKey>,
}

impl OpenedSource {
    /// The checksum of all bytes, in its stored form. The data is read unless the checksums of the parts can be combined.
    async fn full_object_checksum(
        self,
        context: &Context,
        kind: ChecksumKind,
    ) -> Result<Option<Checksum>, GatewayError> {
        let Attributes { size, etag, .. } = self.found.attributes;
        let digests = DigestView::new(self.found.attributes.encryption.as_ref(), self.cipher.as_ref());
        // Listing all parts at once is safe: each but the last has at least 5 MiB, so a copy source has at most 1,025 parts.
        let parts = query::parts(&self.found.view, &self.found.content, 0, PART_NUMBER_MAX.into())?;
        let combined = parts.and_then(|listed| {
            let parts = listed.parts.into_iter().map(|part| {
                let checksum = digests.checksum(part.checksum).filter(|checksum| checksum.kind == kind)?;
                Some((checksum.digest, part.size))
            });
            let parts: Vec<_> = parts.collect::<Option<_>>()?;
            combine::full_object(kind, &Vec::from_iter(parts.iter().map(|(digest, size)| (&digest[..], *size))))
        });
        let checksum = match combined {
            Some(digest) => Checksum { kind, digest, parts: None },
            None => context.objects.compute_checksum(self.found.into_source(self.cipher), 0..size, kind).await?,
        };
        Ok(digests.stored(etag, Some(checksum)).1)
    }
}

pub async fn copy(
    context: &Context,
    mut authorized: AuthorizedWrite,
    request: S3Request<CopyObjectInput>,
) -> Result<CopyObjectOutput, GatewayError> {
    let S3Request { input, headers, .. } = request;
    let copy = Copy::from_s3(input, &headers)?;
    lock::require_future_date(copy.object_headers.lock.as_ref(), context.clock.wall())?;
    for _ in 0..ATTEMPTS_MAX {
        match copy.attempt(context, &mut authorized).await {
            Err(GatewayError::Object(ObjectError::UnexpectedRejection(Rejection::Conflict))) => {}
            result => return result,
        }
    }
    // The source keeps being overwritten.
    Err(ObjectError::Busy.into())
}

/// Returns the source and the new attributes for a copy in an atomic commit, which must share the source's data. The caller must
/// check that the source's extents have the copy's profile.
pub async fn prepare_shared(
    context: &Context,
    decision: &Decision,
    object_headers: ObjectHeaders,
    headers: &HeaderMap,
) -> Result<(ObjectVersion, Attributes), GatewayError> {
    let conditions = ReadConditions::from_headers(headers, &preconditions::COPY_SOURCE_HEADERS);
    let copy = Copy {
        source: Source { names_version: false, conditions, customer: None },
        object_headers,
        replaces_metadata: replaces(text(headers, "x-amz-metadata-directive"), "metadata")?,
        replaces_tags: replaces(text(headers, "x-amz-tagging-directive"), "tagging")?,
        checksum: None,
        conditions: Conditions::default(),
        encryption: sse::request::encryption_mode(headers)?,
    };
    let found = copy.source.find(context, decision).await?;
    let source = OpenedSource { cipher: copy.source.cipher(context, &found).await?, found };
    let (cipher, encryption, _) = WrappedDataKey::split(copy.data_key(context, &source, decision.bucket()).await?);
    let attributes = Attributes { encryption, ..copy.attributes(&source.found, decision.bucket())? };
    if source.cipher.is_some() != cipher.is_some() {
        return Err(needs_rewrite("encryption"));
    }
    Ok((source.found, attributes))
}

/// The error for a copy in an atomic commit that would have to rewrite its source's data instead of sharing it.
pub fn needs_rewrite(what: &str) -> GatewayError {
    let advice = "Use CopyObject to copy it to a temporary key first";
    s3_error!(InvalidRequest, "The source would have to be rewritten with another {what}. {advice}.").into()
}

impl Copy {
    fn from_s3(mut input: CopyObjectInput, headers: &HeaderMap) -> S3Result<Self> {
        let source = Source::new(&input.copy_source, headers)?;
        let object_headers = ObjectHeaders::take(&mut input)?;
        let metadata = input.metadata_directive.as_ref().map(MetadataDirective::as_str);
        let tagging = input.tagging_directive.as_ref().map(TaggingDirective::as_str);
        let checksum = input.checksum_algorithm.as_ref().map(|name| {
            checksum::parse_kind(name.as_str())
                .map(|(kind, _)| kind)
                .ok_or_else(checksum_headers::unsupported_algorithm)
        });
        Ok(Self {
            source,
            object_headers,
            replaces_metadata: replaces(metadata, "metadata")?,
            replaces_tags: replaces(tagging, "tagging")?,
            checksum: checksum.transpose()?,
            encryption: sse::request::encryption_mode(headers)?,
            conditions: preconditions::for_put(input.if_match.as_ref(), input.if_none_match.as_ref())?,
        })
    }

    async fn attempt(
        &self,
        context: &Context,
        authorized: &mut AuthorizedWrite,
    ) -> Result<CopyObjectOutput, GatewayError> {
        let decision = authorized.decide().await?;
        let found = self.source.find(context, &decision).await?;
        let (bucket, key) = (decision.bucket(), decision.target().key()?);
        // Copying a specific or a past version onto its own key restores it, and is always allowed.
        let in_place =
            (found.bucket, &found.key) == (bucket, &key) && !self.source.names_version && found.at().is_none();
        self.validate(&found, in_place)?;
        let copy_source_version_id = found.version_id.clone();
        let (guard, acl) = (decision.guard()?, decision.new_object_acl(authorized.headers())?);
        drop(decision);
        let source = OpenedSource { cipher: self.source.cipher(context, &found).await?, found };
        let (cipher, encryption, status) = WrappedDataKey::split(self.data_key(context, &source, bucket).await?);
        let digests = DigestView::new(encryption.as_ref(), cipher.as_ref());
        let attributes = Attributes { encryption, ..self.attributes(&source.found, bucket)? };
        // A self-copy must not overwrite a concurrent PUT, so it is conditional on the source's ETag and retries if
        // that fails.
        let guarded = in_place && self.conditions.is_empty();
        let conditions = match guarded {
            true => Conditions { if_match: Some(EtagCondition::OneOf(vec![attributes.etag])), ..Conditions::default() },
            false => {
                let target = (bucket, &key, VersionChoice::Newest);
                context.objects.stored_conditions(self.conditions.clone(), target, cipher.is_some()).await?
            }
        };
        let all = 0..attributes.size;
        let same_encryption = source.cipher.is_some() == cipher.is_some();
        let (profile, weight) = (attributes.profile, weight_of(&attributes));
        let to = Destination { bucket, key: key.clone(), profile, part: None, cipher, weight, guard, acl };
        let stored = if same_encryption
            && (source.found.bucket == bucket || !super::pending_move::is_excluded(context, &source.found)?)
            && !super::pending_move::weakens_source(context, &source.found, profile)?
            && rewrite::matches_profile(&source.found.view, &source.found.content, all, attributes.profile)?
        {
            self.share(context, authorized, source, to, attributes, conditions).await
        } else {
            self.copy_by_rewrite(context, authorized, source, to, attributes, conditions).await
        };
        if !guarded && matches!(stored, Err(GatewayError::Object(ObjectError::PreconditionFailed))) {
            let target = (bucket, &key, VersionChoice::Newest);
            return Err(context.objects.precondition_error(&self.conditions, target).await.into());
        }
        let stored = stored.map_err(|error| match error {
            GatewayError::Object(ObjectError::PreconditionFailed | ObjectError::NoSuchKey) if guarded => {
                GatewayError::Object(ObjectError::UnexpectedRejection(Rejection::Conflict))
            }
            error => error,
        })?;
        let mut output = response(context, bucket, &key, stored, &digests).await?;
        output.copy_source_version_id = copy_source_version_id;
        output.set_encryption(status);
        Ok(output)
    }

    /// Refuses a source that is too large, and a copy onto itself that changes nothing.
    fn validate(&self, found: &ObjectVersion, in_place: bool) -> Result<(), GatewayError> {
        if found.attributes.size > SOURCE_BYTES_MAX {
            return Err(s3_error!(
                InvalidRequest,
                "The specified copy source is larger than the maximum allowable size for a copy source: \
                 {SOURCE_BYTES_MAX}"
            )
            .into());
        }
        // As on AWS, a bucket's default encryption counts as a requested change, so it allows a copy onto itself.
        if in_place && !self.changes_something() && EncryptionMode::bucket_default(&found.view, found.bucket)?.is_none()
        {
            return Err(s3_error!(
                InvalidRequest,
                "This copy request is illegal because it is trying to copy an object to itself without changing the \
                 object's metadata, storage class, website redirect location or encryption attributes."
            )
            .into());
        }
        Ok(())
    }

    /// The data key of the copy: the source's key, or a new one if the source is unencrypted, wrapped in the requested or the
    /// bucket's default mode. Without either mode, the copy keeps the source's encryption unless that is SSE-C.
    async fn data_key(
        &self,
        context: &Context,
        source: &OpenedSource,
        bucket: BucketId,
    ) -> Result<Option<WrappedDataKey>, GatewayError> {
        let mode = match &self.encryption {
            Some(mode) => Some(mode.clone()),
            None => EncryptionMode::bucket_default(&source.found.view, bucket)?,
        };
        Ok(match (mode, &source.cipher, &source.found.attributes.encryption) {
            (Some(mode), Some(data), _) => Some(context.objects.keys().wrap(&mode, data.clone()).await?),
            (Some(mode), None, _) => Some(context.objects.keys().generate(&mode).await?),
            (None, Some(data), Some(stored @ Encryption { master: Some(_), .. })) => Some(WrappedDataKey {
                data: data.clone(),
                encryption: stored.clone(),
                status: EncryptionStatus::new(Some(stored), None),
            }),
            (None, _, _) => None,
        })
    }

    /// Creates the copy by referencing the source's data.
    async fn share(
        &self,
        context: &Context,
        authorized: &mut AuthorizedWrite,
        source: OpenedSource,
        to: Destination,
        mut attributes: Attributes,
        conditions: Conditions,
    ) -> Result<Stored, GatewayError> {
        let content = source.found.shared();
        if let Some(kind) = self.checksum_kind(&attributes)
            && attributes.checksum.as_ref().is_none_or(|stored| stored.kind != kind || stored.parts.is_some())
        {
            attributes.checksum = source.full_object_checksum(context, kind).await?;
        }
        Ok(context.objects.share(authorized, to, attributes, conditions, content).await?)
    }

    /// Creates the copy by reading the source and writing it like a PUT.
    async fn copy_by_rewrite(
        &self,
        context: &Context,
        authorized: &mut AuthorizedWrite,
        source: OpenedSource,
        to: Destination,
        attributes: Attributes,
        conditions: Conditions,
    ) -> Result<Stored, GatewayError> {
        let kind = self.checksum_kind(&attributes);
        let body =
            rewrite::source_body(&context.objects, source.found.into_source(source.cipher), 0..attributes.size, kind)
                .await?;
        let purpose = move |size, etag, checksum| NewEntry::Object {
            attributes: Attributes { size, etag, checksum, ..attributes },
            conditions,
        };
        Ok(context.objects.put(authorized, body, to, purpose).await.map_err(rewrite::source_error)?)
    }

    /// The algorithm of the copy's checksum: the requested one, or else the source's.
    fn checksum_kind(&self, source: &Attributes) -> Option<ChecksumKind> {
        self.checksum.or(source.checksum.as_ref().map(|stored| stored.kind))
    }

    /// Whether a copy of an object onto itself would change anything.
    fn changes_something(&self) -> bool {
        let redirects = self.object_headers.headers.website_redirect.is_some();
        let requests_change =
            self.object_headers.class.is_some() || self.checksum.is_some() || self.encryption.is_some();
        // A copy of an SSE-C source always counts as a change, because it never inherits the customer's key.
        self.replaces_metadata || redirects || requests_change || self.source.customer.is_some()
    }

    /// The attributes of the copy: those of the source, unless the request replaces them.
    fn attributes(&self, found: &ObjectVersion, bucket: BucketId) -> Result<Attributes, GatewayError> {
        let source = found.attributes.clone();
        let mut object_headers = self.object_headers.clone();
        // As for a PUT, the default is the bucket's profile, so the copy is as durable as the rest of the bucket.
        let profile = storage_class::choose(&found.view, bucket, &mut object_headers)?;
        let (headers, metadata) = match self.replaces_metadata {
            true => (object_headers.headers, object_headers.metadata),
            // The website redirect and the storage class are never copied.
            false => {
                let ContentHeaders { website_redirect, class, .. } = object_headers.headers;
                (ContentHeaders { website_redirect, class, ..source.headers }, source.metadata)
            }
        };
        Ok(Attributes {
            size: source.size,
            etag: source.etag,
            profile,
            headers,
            metadata,
            checksum: source.checksum,
            tags: if self.replaces_tags { object_headers.tags } else { source.tags },
            upload: None,
            // Object Lock settings and the ACL come from the request, never from the source.
            lock: object_headers.lock,
            acl: None,
            encryption: None,
        })
    }
}

async fn response(
    context: &Context,
    bucket: BucketId,
    key: &ObjectKey,
    stored: Stored,
    digests: &DigestView,
) -> Result<CopyObjectOutput, GatewayError> {
    let Stored { outcome, etag, checksum } = stored;
    let Outcome::Put { version, null, modified, .. } = outcome else { return Err(unexpected("a COPY", &outcome)) };
    let mut result = CopyObjectResult {
        e_tag: Some(names::etag(&digests.etag(etag))),
        last_modified: Some(names::whole_seconds(modified)),
        ..CopyObjectResult::default()
    };
    if let Some(checksum) = &digests.checksum(checksum) {
        names::set_copy_checksum(checksum, &mut result);
    }
    Ok(CopyObjectOutput {
        expiration: context.new_object_expiration(bucket, key, version).await,
        copy_object_result: Some(result),
        version_id: outcome.version_id().filter(|_| !null),
        ..CopyObjectOutput::default()
    })
}

/// The approximate size that these attributes add to a log entry.
fn weight_of(attributes: &Attributes) -> usize {
    let Attributes { headers, metadata, tags, encryption, .. } = attributes.clone();
    let object_headers = ObjectHeaders { headers, metadata, tags, class: None, lock: None };
    object_headers.weight() + encryption.as_ref().map_or(0, Encryption::weight)
}

fn replaces(directive: Option<&str>, what: &str) -> S3Result<bool> {
    match directive {
        None | Some("COPY") => Ok(false),
        Some("REPLACE") => Ok(true),
        Some(_) => Err(s3_error!(InvalidArgument, "Unknown {what} directive.")),
    }
}
