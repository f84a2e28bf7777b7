//! UploadPartCopy: creates a part from a range of an existing object.
//!
//! Normally no data moves, and the part adds references to the source's extents. The data is rewritten if the upload has a
//! different storage profile, or if either side is encrypted, because all parts of an upload share one data key. It is also
//! rewritten if the range is fragmented or has a chunk on a drive that is not active, or if a quota applies and the range uses
//! only a small part of its extents.
//!
//! The ETag of a part is the MD5 of its data. Unless the range is a whole object whose ETag and checksum can be reused,
//! the data is streamed and hashed.
//!
//! ```text
//! find the source, check conditions -> hash -> up to 8 extents: one operation
//!        ^                                  \-> more: fill a manifest, 128 extents per page, then one operation
//!        +--- the source changed meanwhile ----------------------------+
//! ```

use core::ops::Range;
use std::sync::Arc;

use cairn_core::units::{MANIFEST_PAGE_RANGES_MAX, PUT_BYTES_MAX, VERSION_RANGES_MAX};
use cairn_core::{BucketId, LogIndex, ObjectKey, VersionId};
use cairn_metadata::{Client, View, query};
use cairn_objects::checksum::{BodyHasher, DEFAULT_KIND, Digests, ExpectedDigests};
use cairn_objects::encryption::digests::DigestView;
use cairn_objects::transfer::spawn_for_request;
use cairn_objects::{
    ObjectError, ObjectVersion, PendingManifest, ReadSource, Stored, UploadRef, last_or_first_rejection, rewrite,
};
use cairn_state_machine::operation::{ByteRange, Guard, NewContent, Operation};
use cairn_state_machine::rows::limit::quota_applies;
use cairn_state_machine::rows::object::{Attributes, Checksum, ChecksumKind, Content, Etag};
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::{Outcome, Rejection, RowError};
use futures::TryStreamExt;
use s3s::dto::{CopyPartResult, UploadPartCopyInput, UploadPartCopyOutput};
use s3s::{S3Request, S3Result, s3_error};

use crate::authz::authorized_write::AuthorizedWrite;
use crate::context::Context;
use crate::protocol::error::{GatewayError, unexpected};
use crate::protocol::names;
use crate::s3::multipart::upload_part::{open_data_key, store_as_part};
use crate::s3::multipart::{FoundUpload as Upload, find};
use crate::s3::object::copy::Source;
use crate::s3::object::part;
use crate::s3::object::pending_move;
use crate::s3::sse::response::SetEncryption;

/// The S3 limit on the size of a copied range.
const RANGE_BYTES_MAX: u64 = PUT_BYTES_MAX;

/// The maximum number of attempts when the source changes concurrently.
const ATTEMPTS_MAX: usize = 8;

struct Copy {
    source: Source,
    range: Option<Range<u64>>,
    number: u16,
}

/// A part that will share the extents of its source.
struct Part {
    to: UploadRef,
    guard: Guard,
    number: u16,
    /// A view that references the source. Holding it delays garbage collection of the source, and `drive abandon`.
    view: View,
    bucket: BucketId,
    key: ObjectKey,
    version: VersionId,
    at: Option<LogIndex>,
    content: Content,
    range: Range<u64>,
    md5: [u8; 16],
    checksum: Checksum,
}

pub async fn copy(
    context: &Arc<Context>,
    mut authorized: AuthorizedWrite,
    request: S3Request<UploadPartCopyInput>,
) -> Result<UploadPartCopyOutput, GatewayError> {
    let S3Request { input, headers, .. } = request;
    let copy = Copy {
        source: Source::new(&input.copy_source, &headers)?,
        range: input.copy_source_range.as_deref().map(parse_range).transpose()?,
        number: part::parse_number(input.part_number)?,
    };
    for _ in 0..ATTEMPTS_MAX {
        match copy.attempt(context, &mut authorized).await {
            Err(GatewayError::Object(ObjectError::UnexpectedRejection(
                Rejection::Conflict | Rejection::AuthorizationChanged,
            ))) => {}
            result => return result,
        }
    }
    // The source keeps being overwritten.
    Err(ObjectError::Busy.into())
}

/// Parses `x-amz-copy-source-range`. Unlike `Range`, it needs both ends, and a malformed value is an error.
pub fn parse_range(sent: &str) -> S3Result<Range<u64>> {
    let number = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse::<u64>().ok());
    let ends = sent.strip_prefix("bytes=").and_then(|ends| ends.split_once('-'));
    let ends = ends.and_then(|(first, last)| Some((number(first)??, number(last)??)));
    match ends {
        Some((first, last)) if first <= last && last < u64::MAX => Ok(first..last + 1),
        _ => Err(s3_error!(
            InvalidArgument,
            "The x-amz-copy-source-range value must be of the form bytes=first-last where first and last are the \
             zero-based offsets of the first and last bytes to copy"
        )),
    }
}

impl Copy {
    async fn attempt(
        &self,
        context: &Arc<Context>,
        authorized: &mut AuthorizedWrite,
    ) -> Result<UploadPartCopyOutput, GatewayError> {
        let decision = authorized.decide().await?;
        let Upload { upload_ref: to, row: upload } = find(&decision)?;
        let (found, guard) = (self.source.find(context, &decision).await?, decision.guard()?);
        drop(decision);
        let (cipher, status) = open_data_key(context, &upload, authorized.headers()).await?;
        let digests = DigestView::new(upload.encryption.as_ref(), cipher.as_ref());
        let source_cipher = self.source.cipher(context, &found).await?;
        let range = self.bytes(found.attributes.size)?;
        let copy_source_version_id = found.version_id.clone();
        let kind = upload.checksum.map_or(DEFAULT_KIND, |checksum| checksum.kind);
        let plain = cipher.is_none() && source_cipher.is_none();
        let shares = plain
            && !pending_move::is_excluded(context, &found)?
            && !pending_move::weakens_source(context, &found, upload.profile)?
            && !rewrite::is_fragmented(&found.view, &found.content, range.clone())?
            && rewrite::matches_profile(&found.view, &found.content, range.clone(), upload.profile)?
            && rewrite::is_on_active_drives(&found.view, &found.content, range.clone())?
            && (!quota_applies(&found.view, to.bucket, upload.writer)?
                || rewrite::fills_its_extents(&found.view, &found.content, range.clone())?);
        let Stored { outcome, etag, checksum } = if shares {
            self.share(context, found, range, (to, guard), kind, upload.profile).await?
        } else {
            let body =
                rewrite::source_body(&context.objects, found.into_source(source_cipher), range, Some(kind)).await?;
            let stored =
                store_as_part(context, (authorized, guard), body, to, self.number, (upload.profile, cipher)).await;
            stored.map_err(rewrite::source_error)?
        };
        let modified = match outcome {
            Outcome::PartPut { modified } => modified,
            other => return Err(unexpected("PutPart", &other)),
        };
        let mut result = CopyPartResult {
            e_tag: Some(names::etag(&digests.etag(etag))),
            last_modified: Some(names::whole_seconds(modified)),
            ..CopyPartResult::default()
        };
        // As on AWS, the part's checksum is reported only if the multipart upload was created with a checksum algorithm.
        if let Some(checksum) = &digests.checksum(checksum).filter(|_| upload.checksum.is_some()) {
            names::set_part_copy_checksum(checksum, &mut result);
        }
        let mut output = UploadPartCopyOutput {
            copy_part_result: Some(result),
            copy_source_version_id,
            ..UploadPartCopyOutput::default()
        };
        output.set_encryption(status);
        Ok(output)
    }

    /// Creates the part by referencing the extents of an unencrypted source.
    async fn share(
        &self,
        context: &Arc<Context>,
        found: ObjectVersion,
        range: Range<u64>,
        (to, guard): (UploadRef, Guard),
        kind: ChecksumKind,
        profile: ProfileId,
    ) -> Result<Stored, GatewayError> {
        let at = found.at();
        let ObjectVersion { view, bucket, key, version, content, attributes, .. } = found;
        let (view, (md5, checksum)) = match stored_digests(&attributes, &range, kind) {
            Some(stored) => (view, stored),
            None => {
                // Move the view into the read instead of cloning it. A long read replaces its view periodically, and a clone of
                // the old view would keep delaying garbage collection.
                let source = |view| ReadSource { view, content: content.clone(), cipher: None };
                let digests = compute_digests(context, source(view), range.clone(), kind).await?;
                let fresh = source(context.client.read_stale());
                if !fresh.is_referenced()?
                    || !rewrite::matches_profile(&fresh.view, &content, range.clone(), profile)?
                    || !rewrite::is_on_active_drives(&fresh.view, &content, range.clone())?
                {
                    return Err(ObjectError::UnexpectedRejection(Rejection::Conflict).into());
                }
                (fresh.view, digests)
            }
        };
        let (etag, stored_checksum) = (Etag { md5, parts: None }, Some(checksum.clone()));
        let part =
            Part { to, guard, number: self.number, view, bucket, key, version, at, content, range, md5, checksum };
        let context = Arc::clone(context);
        // Run in a separate task, so that a client disconnect cannot cancel it halfway.
        let committed = spawn_for_request(async move { part.commit(&context).await });
        let outcome = committed.await.map_err(|error| ObjectError::Unknown(error.to_string()))??;
        Ok(Stored { outcome, etag, checksum: stored_checksum })
    }

    fn bytes(&self, size: u64) -> Result<Range<u64>, GatewayError> {
        let range = self.range.clone().unwrap_or(0..size);
        if range.end > size {
            let message = "Range specified is not valid for source object of size:";
            return Err(s3_error!(InvalidArgument, "{message} {size}").into());
        }
        if range.end - range.start > RANGE_BYTES_MAX {
            return Err(s3_error!(
                InvalidRequest,
                "The specified copy source is larger than the maximum allowable size for a copy source: \
                 {RANGE_BYTES_MAX}"
            )
            .into());
        }
        Ok(range)
    }
}

/// Reuses the source's MD5 and checksum if the range is an entire single-part object.
fn stored_digests(source: &Attributes, range: &Range<u64>, kind: ChecksumKind) -> Option<([u8; 16], Checksum)> {
    let checksum = source.checksum.as_ref()?;
    let whole = *range == (0..source.size) && source.etag.parts.is_none();
    let same = checksum.kind == kind && checksum.parts.is_none();
    (whole && same).then(|| (source.etag.md5, checksum.clone()))
}

/// Computes the MD5 and checksum by reading the unencrypted source.
async fn compute_digests(
    context: &Context,
    source: ReadSource,
    range: Range<u64>,
    kind: ChecksumKind,
) -> Result<([u8; 16], Checksum), GatewayError> {
    let mut steps = context.objects.read(source, range).await?;
    let mut hasher = BodyHasher::new(&ExpectedDigests::default().with_default_kind(kind));
    // The reader has already logged the cause of a failure.
    while let Some(step) = steps.try_next().await.map_err(|error| ObjectError::Unavailable(error.to_string()))? {
        let length = step.len();
        let hash = move || {
            hasher.update(&step);
            hasher
        };
        hasher = context.objects.pool().run(length, hash).await;
    }
    let Digests { md5, checksum: (kind, digest) } = hasher.finish();
    Ok((md5, Checksum { kind, digest, parts: None }))
}

impl Part {
    async fn commit(self, context: &Context) -> Result<Outcome, GatewayError> {
        let client = &context.client;
        let (mut manifest, mut operations) = (None, Vec::new());
        let size = self.range.end - self.range.start;
        let content = if size == 0 {
            NewContent::Extents(Vec::new())
        } else if self.extents(self.range.start, VERSION_RANGES_MAX + 1)?.0 <= VERSION_RANGES_MAX {
            let (bucket, key, version) = (self.bucket, self.key.clone(), self.version);
            let range = Some(ByteRange { from: self.range.start, length: size });
            NewContent::Shared { bucket, key, version, range, at: self.at }
        } else {
            let manifest = manifest.insert(PendingManifest::begin(client));
            operations.push(self.fill(manifest, client).await?);
            manifest.content()
        };
        let session = manifest.as_ref().map_or(client.session(), PendingManifest::session);
        let Self { to: UploadRef { bucket, key, upload }, guard, number, md5, checksum, .. } = self;
        let checksum = Some(checksum);
        operations.push(guard.protect(Operation::PutPart {
            bucket,
            key,
            upload,
            number,
            size,
            md5,
            checksum,
            content,
            session,
        }));
        match last_or_first_rejection(client.propose(operations).await?) {
            Outcome::Rejected(rejection) => Err(rejection.into()),
            outcome => {
                manifest.into_iter().for_each(PendingManifest::keep);
                Ok(outcome)
            }
        }
    }

    /// Proposes all manifest pages but the last, which is returned to be proposed with the part.
    async fn fill(&self, manifest: &mut PendingManifest, client: &Client) -> Result<Operation, GatewayError> {
        let mut from = self.range.start;
        loop {
            let (_, end) = self.extents(from, MANIFEST_PAGE_RANGES_MAX)?;
            let range = ByteRange { from, length: end - from };
            let page = manifest.next_shared(self.bucket, &self.key, (self.version, self.at), range);
            if end == self.range.end {
                return Ok(page);
            }
            if let Outcome::Rejected(rejection) = last_or_first_rejection(client.propose(vec![page]).await?) {
                return Err(rejection.into());
            }
            from = end;
        }
    }

    /// Counts the extents of the range from offset `from`, up to `max`. Also returns where the last one ends.
    fn extents(&self, from: u64, max: usize) -> Result<(usize, u64), RowError> {
        let places = query::locate(&self.view, &self.content, from..self.range.end, max)?;
        let end = places.last().map(|place| place.object_offset + u64::from(place.length));
        let end =
            end.ok_or_else(|| RowError::Corrupt { key: String::new(), reason: "no extent covers the range".into() })?;
        Ok((places.len(), end))
    }
}
