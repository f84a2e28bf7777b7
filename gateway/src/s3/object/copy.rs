//! COPY: a version more of bytes that are there already. No byte moves: the log counts the source's extents, or its
//! manifest, once more. Only a copy whose bytes are to lie in another way, because its storage class or its bucket asks for
//! that, is written [anew].
//!
//! ```text
//! source: version at one index, its conditions judged -> that very version named in the operation -> applied
//!                                   ^                                                                |
//!                                   +--- the source changed meanwhile: look again, a few times <-----+
//! ```
//!
//! A copy that is to be encrypted, of a source that is, shares its bytes as well: it has the same data key, sealed in another way. Only
//! between plain and encrypted they are written anew.
//!
//! The copy keeps the source's ETag and checksum, parts included. S3 computes those of a single part anew, which means to
//! read all bytes; who compares ETags of source and copy is better served like this. Only a checksum that is asked for is
//! computed from the bytes, where the source has one of another kind or one of its parts' checksums. What is written anew is one
//! part, and has the ETag of one.

use cairn_core::units::PUT_BYTES_MAX;
use cairn_core::{BucketId, DataKey};
use cairn_objects::encryption::digests::{DigestKey, DigestView};
use cairn_objects::encryption::{CustomerKey, EncryptionMode, EncryptionStatus, WrappedDataKey};
use cairn_objects::{Destination, NewEntry, ObjectError, ObjectVersion, Stored, checksum, rewrite};
use cairn_state_machine::operation::{Conditions, EtagCondition, NewContent, VersionChoice};
use cairn_state_machine::rows::encryption::Encryption;
use cairn_state_machine::rows::object::{Attributes, ChecksumKind, ContentHeaders};
use cairn_state_machine::{Outcome, Refusal};

use http::HeaderMap;
use s3s::dto::{CopyObjectInput, CopyObjectOutput, CopyObjectResult, CopySource, MetadataDirective, TaggingDirective};
use s3s::{S3Request, S3Result, s3_error};

use crate::authz::authorized_write::AuthorizedWrite;
use crate::authz::decision::Decision;
use crate::context::Context;
use crate::protocol::error::{GatewayError, unexpected};
use crate::protocol::{checksum_headers, names};
use crate::s3::object::attributes::ObjectHeaders;
use crate::s3::object::preconditions::{self, ReadConditions};
use crate::s3::object::{lock, storage_class};
use crate::s3::sse;
use crate::s3::sse::request::COPY_SOURCE_KEY_HEADERS;
use crate::s3::sse::response::SetEncryption;

/// The longest source: what S3 copies at once.
const SOURCE_BYTES_MAX: u64 = PUT_BYTES_MAX;

/// How often the source is looked at again that changed before the copy was applied.
const ATTEMPTS_MAX: usize = 8;

/// What a request says about the source of a copy, other than its name.
#[derive(Debug)]
pub struct Source {
    names_version: bool,
    conditions: ReadConditions,
    customer: Option<CustomerKey>,
}

impl Source {
    /// Understands `x-amz-copy-source` and the conditions that go with it.
    pub fn new(source: &CopySource, headers: &http::HeaderMap) -> S3Result<Self> {
        let names_version = matches!(source, CopySource::Bucket { version_id: Some(_), .. });
        let conditions = ReadConditions::from_headers(headers, &preconditions::COPY_SOURCE_HEADERS);
        let customer = sse::request::customer_key(headers, &COPY_SOURCE_KEY_HEADERS)?;
        Ok(Self { names_version, conditions, customer })
    }

    /// What its bytes are encrypted with, for whoever sent this request.
    pub fn cipher(&self, context: &Context, found: &ObjectVersion) -> Result<Option<DataKey>, GatewayError> {
        Ok(context.objects.keys().unwrap_key(found.attributes.encryption.as_ref(), self.customer.as_ref())?)
    }

    /// The version that is meant now, if its conditions hold.
    pub fn find(&self, context: &Context, decision: &Decision) -> Result<ObjectVersion, GatewayError> {
        let found = decision.source().map_err(|fault| match fault {
            GatewayError::Object(ObjectError::DeleteMarker { named: Some(_), .. }) => s3_error!(
                InvalidRequest,
                "The source of a copy request may not specifically refer to a delete marker by version id."
            )
            .into(),
            fault => fault,
        })?;
        self.conditions
            .evaluate(&context.objects.keys().visible_etag(&found.attributes), found.modified, context.clock.wall())
            .map_err(|fault| match fault {
                // What a reader has already need not be sent again; what was to be copied was not.
                GatewayError::NotModified { .. } => GatewayError::Object(ObjectError::PreconditionFailed),
                fault => fault,
            })?;
        Ok(found)
    }
}

/// A COPY whose request was understood.
struct Copy {
    source: Source,
    described: ObjectHeaders,
    replaces_metadata: bool,
    replaces_tags: bool,
    checksum: Option<ChecksumKind>,
    conditions: Conditions,
    encryption: Option<EncryptionMode>,
}

/// A source that was found, and what it is read with.
struct Opened {
    found: ObjectVersion,
    cipher: Option<DataKey>,
}

/// Answers CopyObject.
pub async fn copy(
    context: &Context,
    mut authorized: AuthorizedWrite,
    request: S3Request<CopyObjectInput>,
) -> Result<CopyObjectOutput, GatewayError> {
    let S3Request { input, headers, .. } = request;
    let copy = Copy::understood(input, &headers)?;
    lock::require_future_date(copy.described.lock.as_ref(), context.clock.wall())?;
    for _ in 0..ATTEMPTS_MAX {
        match copy.attempt(context, &mut authorized).await {
            Err(GatewayError::Object(ObjectError::Refused(Refusal::Changed))) => {}
            answered => return answered,
        }
    }
    // Somebody overwrites the source faster than it can be looked at.
    Err(ObjectError::Busy.into())
}

impl Copy {
    fn understood(mut input: CopyObjectInput, headers: &HeaderMap) -> S3Result<Self> {
        let source = Source::new(&input.copy_source, headers)?;
        let described = ObjectHeaders::take(&mut input)?;
        let metadata = input.metadata_directive.as_ref().map(MetadataDirective::as_str);
        let tagging = input.tagging_directive.as_ref().map(TaggingDirective::as_str);
        let checksum = input.checksum_algorithm.as_ref().map(|name| {
            checksum::parse_kind(name.as_str())
                .map(|(kind, _)| kind)
                .ok_or_else(checksum_headers::unsupported_algorithm)
        });
        Ok(Self {
            source,
            described,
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
        let found = self.source.find(context, &decision)?;
        let (bucket, key) = (decision.bucket(), decision.target().key()?);
        if found.attributes.size > SOURCE_BYTES_MAX {
            return Err(s3_error!(
                InvalidRequest,
                "The specified copy source is larger than the maximum allowable size for a copy source: \
                 {SOURCE_BYTES_MAX}"
            )
            .into());
        }
        // Who names a version of the same key wants it to be the newest again.
        let in_place = (found.bucket, &found.key) == (bucket, &key) && !self.source.names_version;
        if in_place && !self.changes_something() {
            return Err(s3_error!(
                InvalidRequest,
                "This copy request is illegal because it is trying to copy an object to itself without changing the \
                 object's metadata, storage class, website redirect location or encryption attributes."
            )
            .into());
        }
        let copy_source_version_id = found.version_id.clone();
        let (guard, acl) = (decision.guard()?, decision.new_object_acl(authorized.headers())?);
        drop(decision);
        let source = Opened { cipher: self.source.cipher(context, &found)?, found };
        let (cipher, encryption, said) = WrappedDataKey::parts(self.key_of_copy(context, &source, bucket)?);
        let digests = DigestView::new(encryption.as_ref(), cipher.as_ref());
        let attributes = Attributes { encryption, ..self.attributes(&source.found, bucket)? };
        // What is put in place of an object while that is copied onto itself came later, and stays: the copy looks again.
        let guarded = in_place && self.conditions.is_empty();
        let conditions = match guarded {
            true => Conditions { if_match: Some(EtagCondition::OneOf(vec![attributes.etag])), ..Conditions::default() },
            false => {
                let target = (bucket, &key, VersionChoice::Newest);
                context.objects.stored_conditions(self.conditions.clone(), target, cipher.is_some()).await?
            }
        };
        let all = 0..attributes.size;
        let alike = source.cipher.is_some() == cipher.is_some();
        let (profile, weight) = (attributes.profile, weight_of(&attributes));
        let to = Destination { bucket, key: key.clone(), profile, part: None, cipher, weight, guard, acl };
        let stored =
            if alike && rewrite::matches_profile(&source.found.view, &source.found.content, all, attributes.profile)? {
                self.share(context, authorized, source, to, attributes, conditions).await
            } else {
                self.write_anew(context, authorized, source, to, attributes, conditions).await
            };
        let Stored { outcome, etag, checksum } = stored.map_err(|fault| match fault {
            GatewayError::Object(ObjectError::PreconditionFailed | ObjectError::NoSuchKey) if guarded => {
                GatewayError::Object(ObjectError::Refused(Refusal::Changed))
            }
            fault => fault,
        })?;
        let (version, null, modified) = match outcome {
            Outcome::Put { version, null, modified } => (version, null, modified),
            other => return Err(unexpected("a COPY", &other)),
        };
        let mut result = CopyObjectResult {
            e_tag: Some(names::etag(&digests.etag(etag))),
            last_modified: Some(names::timestamp(modified)),
            ..CopyObjectResult::default()
        };
        if let Some(checksum) = &digests.checksum(checksum) {
            names::set_copy_checksum(checksum, &mut result);
        }
        let mut output = CopyObjectOutput {
            expiration: context.new_object_expiration(bucket, &key, version).await,
            copy_object_result: Some(result),
            copy_source_version_id,
            version_id: (!null).then(|| version.to_string()),
            ..CopyObjectOutput::default()
        };
        output.set_encryption(said);
        Ok(output)
    }

    /// What the copy is encrypted with: the data key of its source, sealed as this request or the bucket wishes, or a new one where the
    /// source has none. Where nobody wishes anything, a copy of what the server encrypts is encrypted like that.
    fn key_of_copy(
        &self,
        context: &Context,
        source: &Opened,
        bucket: BucketId,
    ) -> Result<Option<WrappedDataKey>, GatewayError> {
        let wish = match &self.encryption {
            Some(wish) => Some(wish.clone()),
            None => EncryptionMode::bucket_default(&source.found.view, bucket)?,
        };
        Ok(match (wish, &source.cipher, &source.found.attributes.encryption) {
            (Some(wish), Some(data), _) => Some(context.objects.keys().wrap(&wish, data.clone())?),
            (Some(wish), None, _) => Some(context.objects.keys().generate(&wish)?),
            (None, Some(data), Some(kept @ Encryption { master: Some(_), .. })) => Some(WrappedDataKey {
                data: data.clone(),
                encryption: kept.clone(),
                status: EncryptionStatus::new(Some(kept), None),
            }),
            (None, _, _) => None,
        })
    }

    /// The source's bytes, counted once more.
    async fn share(
        &self,
        context: &Context,
        authorized: &mut AuthorizedWrite,
        source: Opened,
        to: Destination,
        mut attributes: Attributes,
        conditions: Conditions,
    ) -> Result<Stored, GatewayError> {
        let ObjectVersion { bucket: from, key, version, .. } = &source.found;
        let (from, key, version) = (*from, key.clone(), *version);
        let content = NewContent::Shared { bucket: from, key, version, range: None };
        if let Some(wanted) = self.checksum
            && attributes.checksum.as_ref().is_none_or(|kept| kept.kind != wanted || kept.parts.is_some())
        {
            let digest_key = source.cipher.as_ref().map(DigestKey::derive);
            let size = source.found.attributes.size;
            let checksum =
                context.objects.compute_checksum(source.found.into_source(source.cipher), 0..size, wanted).await?;
            attributes.checksum = Some(match digest_key {
                Some(key) => key.encrypt_checksum(checksum),
                None => checksum,
            });
        }
        let (etag, checksum) = (attributes.etag, attributes.checksum.clone());
        let purpose = NewEntry::Object { attributes, conditions };
        let outcome = context.objects.commit(authorized, to, purpose, content).await?;
        Ok(Stored { outcome, etag, checksum }.accepted()?)
    }

    /// The source's bytes, read and stored as a PUT would be.
    async fn write_anew(
        &self,
        context: &Context,
        authorized: &mut AuthorizedWrite,
        source: Opened,
        to: Destination,
        attributes: Attributes,
        conditions: Conditions,
    ) -> Result<Stored, GatewayError> {
        let kind = self.checksum.or(attributes.checksum.as_ref().map(|kept| kept.kind));
        let body =
            rewrite::source_body(&context.objects, source.found.into_source(source.cipher), 0..attributes.size, kind)
                .await?;
        let purpose = move |size, etag, checksum| NewEntry::Object {
            attributes: Attributes { size, etag, checksum, ..attributes },
            conditions,
        };
        Ok(context.objects.put(authorized, body, to, purpose).await.map_err(rewrite::source_error)?)
    }

    /// Whether a copy of an object onto itself would differ from it.
    fn changes_something(&self) -> bool {
        let redirects = self.described.headers.website_redirect.is_some();
        let asks = self.described.class.is_some() || self.checksum.is_some() || self.encryption.is_some();
        self.replaces_metadata || redirects || asks
    }

    /// What the copy is: what the source is, where nothing else was asked for.
    fn attributes(&self, found: &ObjectVersion, bucket: BucketId) -> Result<Attributes, GatewayError> {
        let source = found.attributes.clone();
        let mut described = self.described.clone();
        // As for a PUT: without a class it is that of the bucket, so a copy survives what the rest of the bucket does.
        let profile = storage_class::choose(&found.view, bucket, &mut described)?;
        let (headers, metadata) = match self.replaces_metadata {
            true => (described.headers, described.metadata),
            // Where a website leads on is a matter of the key, and not copied. Nor is the class.
            false => {
                let ContentHeaders { website_redirect, class, .. } = described.headers;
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
            tags: if self.replaces_tags { described.tags } else { source.tags },
            upload: None,
            // Neither what keeps the source nor who may read it is copied: only its writer can want that.
            lock: described.lock,
            acl: None,
            encryption: None,
        })
    }
}

/// About how many bytes these attributes take in the log.
fn weight_of(attributes: &Attributes) -> usize {
    let Attributes { headers, metadata, tags, encryption, .. } = attributes.clone();
    let described = ObjectHeaders { headers, metadata, tags, class: None, lock: None };
    described.weight() + encryption.as_ref().map_or(0, Encryption::weight)
}

fn replaces(directive: Option<&str>, what: &str) -> S3Result<bool> {
    match directive {
        None | Some("COPY") => Ok(false),
        Some("REPLACE") => Ok(true),
        Some(_) => Err(s3_error!(InvalidArgument, "Unknown {what} directive.")),
    }
}
