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
use cairn_state_machine::operation::{Conditions, EtagCondition, NewContent, VersionChoice};
use cairn_state_machine::rows::encryption::Encryption;
use cairn_state_machine::rows::object::{Attributes, Checksum, ChecksumKind, ContentHeaders};
use cairn_state_machine::{Outcome, Refusal};
use futures::TryStreamExt;
use http::HeaderMap;
use s3s::dto::{CopyObjectInput, CopyObjectOutput, CopyObjectResult, CopySource, MetadataDirective, TaggingDirective};
use s3s::{S3Request, S3Result, s3_error};

use super::attributes::Described;
use super::lookup::Found;
use super::preconditions::{self, ReadConditions};
use super::purpose::{Destination, Purpose};
use super::store::{self, Stored};
use super::{anew, lock, storage_class};
use crate::authority::authorized::Authorized;
use crate::authority::decision::Decision;
use crate::digest::{self, Running};
use crate::encryption::SealedKey;
use crate::encryption::asked::{CustomerKey, OF_SOURCE, Wish};
use crate::encryption::digests::{DigestKey, DigestView};
use crate::encryption::said::{Said, SaysEncryption};
use crate::fault::Fault;
use crate::front::Core;
use crate::names;
use crate::outcome::unexpected;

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
        let conditions = ReadConditions::from_headers(headers, &preconditions::OF_SOURCES);
        let customer = CustomerKey::of_headers(headers, &OF_SOURCE)?;
        Ok(Self { names_version, conditions, customer })
    }

    /// What its bytes are encrypted with, for whoever sent this request.
    pub fn cipher(&self, core: &Core, found: &Found) -> Result<Option<DataKey>, Fault> {
        core.data_keys.open(found.attributes.encryption.as_ref(), self.customer.as_ref())
    }

    /// The version that is meant now, if its conditions hold.
    pub fn find(&self, core: &Core, decision: &Decision) -> Result<Found, Fault> {
        let found = decision.source().map_err(|fault| match fault {
            Fault::DeleteMarker { named: Some(_), .. } => s3_error!(
                InvalidRequest,
                "The source of a copy request may not specifically refer to a delete marker by version id."
            )
            .into(),
            fault => fault,
        })?;
        self.conditions
            .judge(&core.data_keys.shown_etag(&found.attributes), found.modified, core.clock.wall())
            .map_err(|fault| match fault {
                // What a reader has already need not be sent again; what was to be copied was not.
                Fault::NotModified { .. } => Fault::PreconditionFailed,
                fault => fault,
            })?;
        Ok(found)
    }
}

/// A COPY whose request was understood.
struct Copy {
    source: Source,
    described: Described,
    replaces_metadata: bool,
    replaces_tags: bool,
    checksum: Option<ChecksumKind>,
    conditions: Conditions,
    encryption: Option<Wish>,
}

/// A source that was found, and what it is read with.
struct Opened {
    found: Found,
    cipher: Option<DataKey>,
}

/// Answers CopyObject.
pub async fn copy(
    core: &Core,
    mut authorized: Authorized,
    request: S3Request<CopyObjectInput>,
) -> Result<CopyObjectOutput, Fault> {
    let S3Request { input, headers, .. } = request;
    let copy = Copy::understood(input, &headers)?;
    lock::judge_future(copy.described.lock.as_ref(), core.clock.wall())?;
    for _ in 0..ATTEMPTS_MAX {
        match copy.attempt(core, &mut authorized).await {
            Err(Fault::Refused(Refusal::Changed)) => {}
            answered => return answered,
        }
    }
    // Somebody overwrites the source faster than it can be looked at.
    Err(Fault::Busy)
}

impl Copy {
    fn understood(mut input: CopyObjectInput, headers: &HeaderMap) -> S3Result<Self> {
        let source = Source::new(&input.copy_source, headers)?;
        let described = Described::take(&mut input)?;
        let metadata = input.metadata_directive.as_ref().map(MetadataDirective::as_str);
        let tagging = input.tagging_directive.as_ref().map(TaggingDirective::as_str);
        let checksum = input
            .checksum_algorithm
            .as_ref()
            .map(|name| digest::kind_named(name.as_str()).map(|(kind, _)| kind).ok_or_else(digest::unsupported));
        Ok(Self {
            source,
            described,
            replaces_metadata: replaces(metadata, "metadata")?,
            replaces_tags: replaces(tagging, "tagging")?,
            checksum: checksum.transpose()?,
            encryption: Wish::of_headers(headers)?,
            conditions: preconditions::of_put(input.if_match.as_ref(), input.if_none_match.as_ref())?,
        })
    }

    async fn attempt(&self, core: &Core, authorized: &mut Authorized) -> Result<CopyObjectOutput, Fault> {
        let decision = authorized.decide().await?;
        let found = self.source.find(core, &decision)?;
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
        let (guard, acl) = (decision.guard()?, decision.acl_of_new_object(authorized.headers())?);
        drop(decision);
        let source = Opened { cipher: self.source.cipher(core, &found)?, found };
        let (cipher, encryption, said) = SealedKey::parts(self.key_of_copy(core, &source, bucket)?);
        let digests = DigestView::new(encryption.as_ref(), cipher.as_ref());
        let attributes = Attributes { encryption, ..self.attributes(&source.found, bucket)? };
        // What is put in place of an object while that is copied onto itself came later, and stays: the copy looks again.
        let guarded = in_place && self.conditions.is_empty();
        let conditions = match guarded {
            true => Conditions { if_match: Some(EtagCondition::OneOf(vec![attributes.etag])), ..Conditions::default() },
            false => {
                let target = (bucket, &key, VersionChoice::Newest);
                core.stored_conditions(self.conditions.clone(), target, cipher.is_some()).await?
            }
        };
        let all = 0..attributes.size;
        let alike = source.cipher.is_some() == cipher.is_some();
        let (profile, weight) = (attributes.profile, weight_of(&attributes));
        let to = Destination { bucket, key: key.clone(), profile, part: None, cipher, weight, guard, acl };
        let stored = if alike && anew::fits(&source.found.view, &source.found.content, all, attributes.profile)? {
            self.share(core, authorized, source, to, attributes, conditions).await
        } else {
            self.write_anew(core, authorized, source, to, attributes, conditions).await
        };
        let Stored { outcome, etag, checksum } = stored.map_err(|fault| match fault {
            Fault::PreconditionFailed | Fault::NoSuchKey if guarded => Fault::Refused(Refusal::Changed),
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
            names::copy_checksum(checksum, &mut result);
        }
        let mut output = CopyObjectOutput {
            expiration: core.expiration_of_new(bucket, &key, version).await,
            copy_object_result: Some(result),
            copy_source_version_id,
            version_id: (!null).then(|| version.to_string()),
            ..CopyObjectOutput::default()
        };
        output.say_encryption(said);
        Ok(output)
    }

    /// What the copy is encrypted with: the data key of its source, sealed as this request or the bucket wishes, or a new one where the
    /// source has none. Where nobody wishes anything, a copy of what the server encrypts is encrypted like that.
    fn key_of_copy(&self, core: &Core, source: &Opened, bucket: BucketId) -> Result<Option<SealedKey>, Fault> {
        let wish = match &self.encryption {
            Some(wish) => Some(wish.clone()),
            None => Wish::of_bucket(&source.found.view, bucket)?,
        };
        Ok(match (wish, &source.cipher, &source.found.attributes.encryption) {
            (Some(wish), Some(data), _) => Some(core.data_keys.seal(&wish, data.clone())?),
            (Some(wish), None, _) => Some(core.data_keys.draw(&wish)?),
            (None, Some(data), Some(kept @ Encryption { master: Some(_), .. })) => {
                Some(SealedKey { data: data.clone(), kept: kept.clone(), said: Said::of(Some(kept), None) })
            }
            (None, _, _) => None,
        })
    }

    /// The source's bytes, counted once more.
    async fn share(
        &self,
        core: &Core,
        authorized: &mut Authorized,
        source: Opened,
        to: Destination,
        mut attributes: Attributes,
        conditions: Conditions,
    ) -> Result<Stored, Fault> {
        let Found { bucket: from, key, version, .. } = &source.found;
        let (from, key, version) = (*from, key.clone(), *version);
        let content = NewContent::Shared { bucket: from, key, version, range: None };
        if let Some(wanted) = self.checksum
            && attributes.checksum.as_ref().is_none_or(|kept| kept.kind != wanted || kept.parts.is_some())
        {
            let digest_key = source.cipher.as_ref().map(DigestKey::of);
            let checksum = checksum_of(core, source, wanted).await?;
            attributes.checksum = Some(match digest_key {
                Some(key) => key.encrypt_checksum(checksum),
                None => checksum,
            });
        }
        let (etag, checksum) = (attributes.etag, attributes.checksum.clone());
        let purpose = Purpose::Object { attributes, conditions };
        let outcome = store::commit(core, authorized, to, purpose, content).await?;
        Stored { outcome, etag, checksum }.accepted()
    }

    /// The source's bytes, read and stored as a PUT would be.
    async fn write_anew(
        &self,
        core: &Core,
        authorized: &mut Authorized,
        source: Opened,
        to: Destination,
        attributes: Attributes,
        conditions: Conditions,
    ) -> Result<Stored, Fault> {
        let kind = self.checksum.or(attributes.checksum.as_ref().map(|kept| kept.kind));
        let body = anew::body(core, source.found.readable(source.cipher), 0..attributes.size, kind).await?;
        let purpose = move |size, etag, checksum| Purpose::Object {
            attributes: Attributes { size, etag, checksum, ..attributes },
            conditions,
        };
        store::store(core, authorized, body, to, purpose).await.map_err(anew::not_stored)
    }

    /// Whether a copy of an object onto itself would differ from it.
    fn changes_something(&self) -> bool {
        let redirects = self.described.headers.website_redirect.is_some();
        let asks = self.described.class.is_some() || self.checksum.is_some() || self.encryption.is_some();
        self.replaces_metadata || redirects || asks
    }

    /// What the copy is: what the source is, where nothing else was asked for.
    fn attributes(&self, found: &Found, bucket: BucketId) -> Result<Attributes, Fault> {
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
    let described = Described { headers, metadata, tags, class: None, lock: None };
    described.weight() + encryption.as_ref().map_or(0, Encryption::weight)
}

fn replaces(directive: Option<&str>, what: &str) -> S3Result<bool> {
    match directive {
        None | Some("COPY") => Ok(false),
        Some("REPLACE") => Ok(true),
        Some(_) => Err(s3_error!(InvalidArgument, "Unknown {what} directive.")),
    }
}

/// A checksum that nobody computed yet, from the bytes.
async fn checksum_of(core: &Core, source: Opened, kind: ChecksumKind) -> Result<Checksum, Fault> {
    let size = source.found.attributes.size;
    let mut steps = core.reader.read(source.found.readable(source.cipher), 0..size).await?;
    let mut running = Running::new(kind);
    // A read that breaks off has said why in the log already.
    while let Some(step) = steps.try_next().await.map_err(|error| Fault::Unavailable(error.to_string()))? {
        let length = step.len();
        let hash = move || {
            running.update(&step);
            running
        };
        running = core.stripes.pool.run(length, hash).await;
    }
    Ok(Checksum { kind, digest: running.finish(), parts: None })
}
