//! UploadPartCopy: a part of bytes that an object has already. None of them moves: the log counts their extents once more. Only
//! where the upload asks for them in another way than they lie are they written [anew], like those of any part. So are encrypted ones: the
//! parts of an upload have one data key.
//!
//! The tag of a part is the MD5 of its bytes, and a copy has none of its own to send: unless it is of a whole object whose
//! tag and checksum say it, the bytes are read, in bounded steps like any other read, and hashed.
//!
//! ```text
//! source at one index, conditions judged -> hashed -> up to 8 extents: one operation
//!        ^                                         \-> more: pages of 128 extents fill a manifest, then one operation
//!        +--- the source changed meanwhile ----------------------------+
//! ```

use core::ops::Range;
use std::sync::Arc;

use cairn_core::units::{MANIFEST_PAGE_RANGES_MAX, PUT_BYTES_MAX, VERSION_RANGES_MAX};
use cairn_core::{BucketId, ObjectKey, VersionId};
use cairn_metadata::authorship::carried;
use cairn_metadata::{Client, View, query};
use cairn_objects::checksum::{BodyHasher, DEFAULT_KIND, Digests, ExpectedDigests};
use cairn_objects::encryption::digests::DigestView;
use cairn_objects::{
    ObjectError, ObjectVersion, PendingManifest, ReadSource, Stored, UploadRef, last_or_first_refusal, rewrite,
};
use cairn_state_machine::operation::{ByteRange, Guard, NewContent, Operation};
use cairn_state_machine::rows::object::{Attributes, Checksum, ChecksumKind, Content, Etag};
use cairn_state_machine::{Outcome, Refusal, RowError};
use futures::TryStreamExt;
use s3s::dto::{CopyPartResult, UploadPartCopyInput, UploadPartCopyOutput};
use s3s::{S3Request, S3Result, s3_error};

use crate::authz::authorized_write::AuthorizedWrite;
use crate::context::Context;
use crate::protocol::error::{GatewayError, unexpected};
use crate::protocol::names;
use crate::s3::multipart::upload_part::{open_data_key, store_as_part};
use crate::s3::multipart::{Found as Upload, find};
use crate::s3::object::copy::Source;
use crate::s3::object::part;
use crate::s3::sse::response::SetEncryption;

/// The longest range: what S3 copies at once.
const RANGE_BYTES_MAX: u64 = PUT_BYTES_MAX;

/// How often the source is looked at again that changed before the copy was applied.
const ATTEMPTS_MAX: usize = 8;

/// A copy whose request was understood.
struct Copy {
    source: Source,
    range: Option<Range<u64>>,
    number: u16,
}

/// What a part is to be, and where its bytes are now.
struct Part {
    to: UploadRef,
    guard: Guard,
    number: u16,
    /// The rows in which its source was found, which are kept meanwhile.
    view: View,
    bucket: BucketId,
    key: ObjectKey,
    version: VersionId,
    content: Content,
    range: Range<u64>,
    md5: [u8; 16],
    checksum: Checksum,
}

/// Makes a part of bytes that are there.
pub async fn copy(
    context: &Arc<Context>,
    mut authorized: AuthorizedWrite,
    request: S3Request<UploadPartCopyInput>,
) -> Result<UploadPartCopyOutput, GatewayError> {
    let S3Request { input, headers, .. } = request;
    let copy = Copy {
        source: Source::new(&input.copy_source, &headers)?,
        range: input.copy_source_range.as_deref().map(range_of).transpose()?,
        number: part::parse_number(input.part_number)?,
    };
    for _ in 0..ATTEMPTS_MAX {
        match copy.attempt(context, &mut authorized).await {
            Err(GatewayError::Object(ObjectError::Refused(Refusal::Changed | Refusal::AuthorizationChanged))) => {}
            answered => return answered,
        }
    }
    // Somebody overwrites the source faster than it can be looked at.
    Err(ObjectError::Busy.into())
}

/// `x-amz-copy-source-range`: unlike other ranges both ends must be there, and one that is none is refused.
fn range_of(sent: &str) -> S3Result<Range<u64>> {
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
        let Upload { named: to, row: upload } = find(&decision)?;
        let (found, guard) = (self.source.find(context, &decision)?, decision.guard()?);
        drop(decision);
        let (cipher, said) = open_data_key(context, &upload, authorized.headers())?;
        let digests = DigestView::new(upload.encryption.as_ref(), cipher.as_ref());
        let of_source = self.source.cipher(context, &found)?;
        let range = self.bytes(found.attributes.size)?;
        let copy_source_version_id = found.version_id.clone();
        let kind = upload.checksum.map_or(DEFAULT_KIND, |checksum| checksum.kind);
        let plain = cipher.is_none() && of_source.is_none();
        let shares = plain && rewrite::matches_profile(&found.view, &found.content, range.clone(), upload.profile)?;
        let Stored { outcome, etag, checksum } = if shares {
            self.share(context, found, range, (to, guard), kind).await?
        } else {
            let body = rewrite::source_body(&context.objects, found.into_source(of_source), range, Some(kind)).await?;
            let stored =
                store_as_part(context, (authorized, guard), body, to, self.number, (upload.profile, cipher)).await;
            stored.map_err(rewrite::source_error)?
        };
        let modified = match outcome {
            Outcome::PartPut { modified } => modified,
            other => return Err(unexpected("the copy of a part", &other)),
        };
        let mut result = CopyPartResult {
            e_tag: Some(names::etag(&digests.etag(etag))),
            last_modified: Some(names::timestamp(modified)),
            ..CopyPartResult::default()
        };
        if let Some(checksum) = &digests.checksum(checksum) {
            names::set_part_copy_checksum(checksum, &mut result);
        }
        let mut output = UploadPartCopyOutput {
            copy_part_result: Some(result),
            copy_source_version_id,
            ..UploadPartCopyOutput::default()
        };
        output.set_encryption(said);
        Ok(output)
    }

    /// The source's bytes, which lie in plain, counted once more.
    async fn share(
        &self,
        context: &Arc<Context>,
        found: ObjectVersion,
        range: Range<u64>,
        (to, guard): (UploadRef, Guard),
        kind: ChecksumKind,
    ) -> Result<Stored, GatewayError> {
        let (md5, checksum) = match known(&found.attributes, &range, kind) {
            Some(known) => known,
            None => read(context, &found, range.clone(), kind).await?,
        };
        let (etag, kept) = (Etag { md5, parts: None }, Some(checksum.clone()));
        let ObjectVersion { view, bucket, key, version, content, .. } = found;
        let part = Part { to, guard, number: self.number, view, bucket, key, version, content, range, md5, checksum };
        let context = Arc::clone(context);
        // A task of its own: a client that vanishes now must not leave it undecided.
        let committed = tokio::spawn(carried(async move { part.commit(&context).await }));
        let outcome = committed.await.map_err(|error| ObjectError::Unknown(error.to_string()))??;
        Ok(Stored { outcome, etag, checksum: kept })
    }

    /// Which bytes of a source of this size are meant.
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

/// What the source's own tag and checksum say of the part: where it is all of an object that came in one piece.
fn known(source: &Attributes, range: &Range<u64>, kind: ChecksumKind) -> Option<([u8; 16], Checksum)> {
    let checksum = source.checksum.as_ref()?;
    let whole = *range == (0..source.size) && source.etag.parts.is_none();
    let same = checksum.kind == kind && checksum.parts.is_none();
    (whole && same).then(|| (source.etag.md5, checksum.clone()))
}

/// The same from the bytes, which lie in plain.
async fn read(
    context: &Context,
    found: &ObjectVersion,
    range: Range<u64>,
    kind: ChecksumKind,
) -> Result<([u8; 16], Checksum), GatewayError> {
    let source = ReadSource { view: found.view.clone(), content: found.content.clone(), cipher: None };
    let mut steps = context.objects.read(source, range).await?;
    let mut hasher = BodyHasher::new(&ExpectedDigests::default().with_default_kind(kind));
    // A read that breaks off has said why in the log already.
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
    /// Makes it a part.
    async fn commit(self, context: &Context) -> Result<Outcome, GatewayError> {
        let client = &context.client;
        let (mut manifest, mut operations) = (None, Vec::new());
        let size = self.range.end - self.range.start;
        let content = if size == 0 {
            NewContent::Extents(Vec::new())
        } else if self.extents(self.range.start, VERSION_RANGES_MAX + 1)?.0 <= VERSION_RANGES_MAX {
            let (bucket, key, version) = (self.bucket, self.key.clone(), self.version);
            NewContent::Shared { bucket, key, version, range: Some(ByteRange { from: self.range.start, length: size }) }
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
        match last_or_first_refusal(client.propose(operations).await?) {
            Outcome::Refused(refusal) => Err(refusal.into()),
            outcome => {
                manifest.into_iter().for_each(PendingManifest::keep);
                Ok(outcome)
            }
        }
    }

    /// Fills a manifest with pages of the source's extents, all but the last, which goes with the part.
    async fn fill(&self, manifest: &mut PendingManifest, client: &Client) -> Result<Operation, GatewayError> {
        let mut from = self.range.start;
        loop {
            let (_, end) = self.extents(from, MANIFEST_PAGE_RANGES_MAX)?;
            let range = ByteRange { from, length: end - from };
            let page = manifest.next_shared(self.bucket, &self.key, self.version, range);
            if end == self.range.end {
                return Ok(page);
            }
            if let Outcome::Refused(refusal) = last_or_first_refusal(client.propose(vec![page]).await?) {
                return Err(refusal.into());
            }
            from = end;
        }
    }

    /// How many extents the range has from a byte on, so many at most are counted, and where the last of them ends.
    fn extents(&self, from: u64, most: usize) -> Result<(usize, u64), RowError> {
        let places = query::locate(&self.view, &self.content, from..self.range.end, most)?;
        let end = places.last().map(|place| place.object_offset + u64::from(place.length));
        let end =
            end.ok_or_else(|| RowError::Damaged { key: String::new(), what: "a range without a place".into() })?;
        Ok((places.len(), end))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_of_sources_have_both_ends() {
        assert_eq!(range_of("bytes=0-0").unwrap(), 0..1);
        assert_eq!(range_of("bytes=5-9").unwrap(), 5..10);
        for none in [
            "",
            "0-2",
            "bytes=0",
            "bytes=-3",
            "bytes=3-",
            "bytes=hello-world",
            "bytes=0-bar",
            "bytes=0-2,3-5",
            "bytes=4-3",
            "bytes=+1-2",
            "bytes= 1-2",
            "lines=0-1",
            "bytes=0-18446744073709551615",
            "bytes=0-99999999999999999999",
        ] {
            assert_eq!(range_of(none).unwrap_err().code().as_str(), "InvalidArgument", "{none}");
        }
    }
}
