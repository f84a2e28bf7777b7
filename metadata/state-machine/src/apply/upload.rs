//! Multipart uploads.
//!
//! ```text
//! (absent) --CreateUpload--> open --AddPartsPage*, CompleteUpload--> version + retiring --RetireUpload*--> (absent)
//!                              \-------------AbortUpload-----------------^
//! ```
//!
//! A completion builds a separate manifest with its own references to the parts, and only its last operation ends the
//! upload. If the gateway fails earlier, the upload is unchanged. Of two concurrent completions, the second finds no
//! upload, so only one version is created.

use cairn_core::units::{MANIFEST_PAGE_PARTS_MAX, OBJECT_BYTES_MAX, PARTS_MAX, PUT_BYTES_MAX};
use cairn_core::{BucketId, ObjectKey, SessionId};

use crate::apply::context::Context;
use crate::apply::history::usage::{self, Totals};
use crate::apply::inline::Owner;
use crate::apply::limit::{self, Charges};
use crate::apply::manifest;
use crate::apply::session::{check_alive, check_write};
use crate::apply::transaction::{Stop, Transaction, malformed, unknown};
use crate::apply::{content, extent, object, quota};
use crate::arithmetic::Arithmetic;
use crate::operation::{ByteRange, CompletedPart, Conditions, NewContent};
use crate::outcome::{Outcome, Rejection};
use crate::row::Row;
use crate::rows::access_key::ACCESS_KEY_ID_BYTES_MAX;
use crate::rows::bucket::{BucketRow, Usage};
use crate::rows::manifest::{ManifestId, ManifestPart, ManifestPartsRow, ManifestRow, ManifestState, PartsSummary};
use crate::rows::object::{Attributes, Checksum, ChecksumKind, DIGEST_BYTES_MAX, Etag};
use crate::rows::upload::{
    BucketUploadsRow, PartRow, ReplacingPart, UploadId, UploadLedgerRow, UploadRetirementRow, UploadRow,
};

/// An upper bound for a part row plus the retirement row, reserved from the budget of each retirement step.
const PART_ROW_BYTES_MAX: usize = 2048;

pub(crate) fn create(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    bucket: BucketId,
    key: &ObjectKey,
    row: UploadRow,
) -> Result<Outcome, Stop> {
    if row.initiator.is_empty() || row.initiator.len() > ACCESS_KEY_ID_BYTES_MAX {
        return Err(malformed("the initiator id is empty or too long"));
    }
    let bucket_row = rows.get::<BucketRow>(&bucket)?.ok_or(Rejection::NoSuchBucket)?;
    if row.lock.is_some() && bucket_row.lock.is_none() {
        return Err(Rejection::ObjectLockNotEnabled.into());
    }
    if row.encryption.as_ref().is_some_and(|encryption| !encryption.is_valid()) {
        return Err(malformed("invalid object encryption"));
    }
    // This operation creates no version, so its version id can identify the upload.
    let upload = UploadId(context.version());
    check_completable(&row, upload)?;
    let mut charges = Charges::default();
    charges.add([bucket_row.charged_account(), row.writer], UploadLedgerRow::default().usage())?;
    charges.check(rows)?;
    charges.record(rows)?;
    rows.put(&(bucket, key.clone(), upload), row)?;
    rows.put(&upload, UploadLedgerRow::default())?;
    let ledger = rows.get::<BucketUploadsRow>(&bucket)?.map_or_else(BucketUploadsRow::default, |ledger| *ledger);
    let counted = BucketUploadsRow { uploads: ledger.uploads.plus(1)?, ..ledger };
    quota::check_uploads(rows, bucket, &ledger, &counted)?;
    rows.put(&bucket, counted)?;
    Ok(Outcome::UploadCreated(upload))
}

/// Checks the size of the final attributes in advance, so that every accepted upload can be completed.
pub(crate) fn check_completable(row: &UploadRow, upload: UploadId) -> Result<(), Stop> {
    let longest = Checksum { kind: ChecksumKind::Sha256, digest: vec![0; DIGEST_BYTES_MAX], parts: Some(PARTS_MAX) };
    let etag = Etag { md5: [0; 16], parts: Some(PARTS_MAX) };
    if attributes(row, 0, etag, Some(longest), upload).weight() > object::ATTRIBUTES_BYTES_MAX {
        return Err(malformed("the object attributes are too large"));
    }
    Ok(())
}

#[expect(clippy::too_many_arguments, reason = "the fields of one operation, all of distinct types")]
pub(crate) fn put_part(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    (bucket, key, upload): (BucketId, &ObjectKey, UploadId),
    number: u16,
    size: u64,
    md5: [u8; 16],
    checksum: Option<&Checksum>,
    new: &NewContent,
    session: SessionId,
) -> Result<Outcome, Stop> {
    if number == 0 || number > PARTS_MAX {
        return Err(malformed("parts are numbered from 1 to 10,000"));
    }
    if size > PUT_BYTES_MAX {
        return Err(malformed("the maximum part size is exceeded"));
    }
    if checksum.is_some_and(|checksum| checksum.digest.len() > DIGEST_BYTES_MAX) {
        return Err(malformed("the checksum digest is too long"));
    }
    if let NewContent::Shared { range: None, .. } = new {
        return Err(malformed("a copied part must specify a byte range"));
    }
    let open = get_open(rows, bucket, key, upload)?;
    let UploadRow { profile, writer, .. } = *open;
    limit::check_part_writer(rows, context, writer)?;
    check_alive(rows, session)?;
    let owner = Owner { bucket, key, version: None, part: Some(number), is_encrypted: open.encryption.is_some() };
    let (content, bytes) = content::acquire(rows, context, profile, owner, new, None, session)?;
    if bytes != size {
        return Err(malformed("the size does not match the content"));
    }
    let mut ledger = *rows.require::<UploadLedgerRow>(&upload)?;
    let mut bucket_uploads = *rows.require::<BucketUploadsRow>(&bucket)?;
    let before = bucket_uploads;
    let account = rows.require::<BucketRow>(&bucket)?.charged_account();
    let totals = Totals::of(rows, usage::payers(account, writer))?;
    let payers = [account, writer];
    let mut charges = Charges::default();
    charges.add(payers, Usage { bytes: size, objects: 1 })?;
    if let Some(replaced) = rows.get::<PartRow>(&(upload, number))? {
        content::release(rows, context, &replaced.content)?;
        charges.remove(payers, Usage { bytes: replaced.size, objects: 1 })?;
        ledger.parts.decrease(1)?;
        ledger.replaced = Some(ReplacingPart { number, version: context.version() });
        ledger.bytes.decrease(replaced.size)?;
        bucket_uploads.parts.decrease(1)?;
        bucket_uploads.bytes.decrease(replaced.size)?;
    }
    ledger.parts.increase(1)?;
    ledger.bytes.increase(size)?;
    bucket_uploads.bytes.increase(size)?;
    bucket_uploads.parts.increase(1)?;
    quota::check_uploads(rows, bucket, &before, &bucket_uploads)?;
    charges.check(rows)?;
    charges.record(rows)?;
    totals.check(rows)?;
    let (version, modified) = (context.version(), context.time);
    rows.put(&(upload, number), PartRow { version, modified, size, md5, checksum: checksum.cloned(), content })?;
    rows.put(&upload, ledger)?;
    rows.put(&bucket, bucket_uploads)?;
    Ok(Outcome::PartPut { modified })
}

pub(crate) fn abort(
    rows: &mut Transaction<'_>,
    bucket: BucketId,
    key: &ObjectKey,
    upload: UploadId,
) -> Result<Outcome, Stop> {
    get_open(rows, bucket, key, upload)?;
    end(rows, bucket, key, upload)?;
    Ok(Outcome::Done)
}

pub(crate) fn add_parts_page(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    id: ManifestId,
    page: u32,
    (bucket, key, upload): (BucketId, &ObjectKey, UploadId),
    chosen: &[CompletedPart],
) -> Result<Outcome, Stop> {
    context.check_manifest_not_rejected(id)?;
    if chosen.is_empty() || chosen.len() > MANIFEST_PAGE_PARTS_MAX {
        return Err(malformed("the page has no parts or too many"));
    }
    check_write(rows, id.0)?;
    get_open(rows, bucket, key, upload)?;
    let pending = ManifestState::Pending(id.0.session);
    let (head, mut summary) = match rows.get::<ManifestRow>(&id)? {
        None if page == 0 => {
            let summary = PartsSummary { upload, count: 0, last: 0, since: context.version() };
            (ManifestRow { state: pending, pages: 0, bytes: 0, parts: Some(summary), has_offloaded: None }, summary)
        }
        None => return Err(unknown("manifest")),
        Some(head) => match head.parts {
            Some(summary) if head.state == pending && head.pages == page && summary.upload == upload => {
                (*head, summary)
            }
            _ => return Err(Rejection::Conflict.into()),
        },
    };
    let mut total = head.bytes;
    let mut parts = Vec::with_capacity(chosen.len());
    for &CompletedPart { number, version } in chosen {
        if number <= summary.last {
            return Err(malformed("part numbers must be ascending"));
        }
        let part = rows.get::<PartRow>(&(upload, number))?.filter(|part| part.version == version);
        let part = part.ok_or(Rejection::PartChanged { number })?;
        content::share(rows, &part.content)?;
        total.increase(part.size)?;
        summary.count.increase(1)?;
        summary.last = number;
        let PartRow { size, checksum, content, .. } = (*part).clone();
        parts.push(ManifestPart { number, size, checksum, content });
    }
    if total > OBJECT_BYTES_MAX {
        return Err(malformed("the maximum object size is exceeded"));
    }
    rows.put(&(id, page), ManifestPartsRow { offset: head.bytes, parts })?;
    rows.put(&id, ManifestRow { pages: page.plus(1)?, bytes: total, parts: Some(summary), ..head })?;
    Ok(Outcome::Done)
}

#[expect(clippy::too_many_arguments, reason = "the fields of one operation, all of distinct types")]
pub(crate) fn complete(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    (bucket, key, upload): (BucketId, &ObjectKey, UploadId),
    id: ManifestId,
    etag: Etag,
    checksum: Option<&Checksum>,
    conditions: &Conditions,
    session: SessionId,
) -> Result<Outcome, Stop> {
    context.check_manifest_not_rejected(id)?;
    let row = get_open(rows, bucket, key, upload)?;
    let head = rows.get::<ManifestRow>(&id)?.ok_or_else(|| unknown("manifest"))?;
    let summary = head.parts.filter(|summary| summary.upload == upload);
    let summary = summary.ok_or_else(|| malformed("the manifest does not list this upload's parts"))?;
    if let Some(replacing) = rows.require::<UploadLedgerRow>(&upload)?.replaced
        && replacing.version > summary.since
    {
        return Err(Rejection::PartChanged { number: replacing.number }.into());
    }
    if checksum.is_some_and(|checksum| checksum.digest.len() > DIGEST_BYTES_MAX) {
        return Err(malformed("the checksum digest is too long"));
    }
    let attributes = attributes(&row, head.bytes, etag, checksum.cloned(), upload);
    let content = NewContent::Manifest(id);
    let outcome = object::put(rows, context, bucket, key, &attributes, &content, Some(upload), conditions, session)?;
    end(rows, bucket, key, upload)?;
    Ok(outcome)
}

/// Releases as many parts as the operation's budget allows, possibly stopping inside a part. Deletes the retirement row
/// when no part is left.
pub(crate) fn retire(rows: &mut Transaction<'_>, context: &Context<'_>, upload: UploadId) -> Result<Outcome, Stop> {
    let before = *rows.get::<UploadRetirementRow>(&upload)?.ok_or_else(|| unknown("retirement"))?;
    let (mut next, mut progress) = (before.next_part, false);
    let prefix = PartRow::upload_prefix(upload);
    while extent::can_release(rows, PART_ROW_BYTES_MAX) {
        let from = PartRow::key(&(upload, next));
        let Some((at, part)) = rows.first_from::<PartRow>(&prefix, &from, 1)?.pop() else {
            rows.remove::<UploadRetirementRow>(&upload)?;
            return Ok(Outcome::Done);
        };
        let (_, number) = PartRow::parse_key(&at)?;
        progress = true;
        match content::release_some(rows, context, &part.content, PART_ROW_BYTES_MAX)? {
            None => rows.remove_at::<PartRow>(&at)?,
            Some(content) => {
                let size = content::bytes_left(&content, part.size);
                rows.put_at(&at, PartRow { size, content, ..(*part).clone() })?;
                next = number;
                break;
            }
        }
        next = number.plus(1)?;
    }
    assert!(progress, "one part always fits an operation");
    rows.put(&upload, UploadRetirementRow { next_part: next })?;
    Ok(Outcome::Done)
}

/// Appends a page that references a range of an existing version.
pub(crate) fn add_shared_page(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    id: ManifestId,
    page: u32,
    source: content::Source<'_>,
    range: ByteRange,
) -> Result<Outcome, Stop> {
    super::backup::require_included(rows, source.0)?;
    let (source, bytes) = content::source(rows, context, source)?;
    manifest::add_shared_page(rows, context, id, page, &source, content::checked_range(range, bytes)?)
}

pub(crate) fn get_open(
    rows: &mut Transaction<'_>,
    bucket: BucketId,
    key: &ObjectKey,
    upload: UploadId,
) -> Result<std::rc::Rc<UploadRow>, Stop> {
    rows.get::<BucketRow>(&bucket)?.ok_or(Rejection::NoSuchBucket)?;
    let row = rows.get::<UploadRow>(&(bucket, key.clone(), upload))?;
    row.ok_or_else(|| Rejection::NoSuchUpload.into())
}

/// Deletes the upload and queues its parts for retirement.
fn end(rows: &mut Transaction<'_>, bucket: BucketId, key: &ObjectKey, upload: UploadId) -> Result<(), Stop> {
    let ledger = *rows.require::<UploadLedgerRow>(&upload)?;
    let bucket_uploads = rows.require::<BucketUploadsRow>(&bucket)?.without(&ledger)?;
    let name = (bucket, key.clone(), upload);
    let payers = [rows.require::<BucketRow>(&bucket)?.charged_account(), rows.require::<UploadRow>(&name)?.writer];
    let mut charges = Charges::default();
    charges.remove(payers, ledger.usage())?;
    charges.record(rows)?;
    rows.remove::<UploadRow>(&name)?;
    rows.remove::<UploadLedgerRow>(&upload)?;
    if bucket_uploads.uploads == 0 {
        assert_eq!(bucket_uploads, BucketUploadsRow::default(), "invariant 11: a bucket counts every upload");
        rows.remove::<BucketUploadsRow>(&bucket)?;
    } else {
        rows.put(&bucket, bucket_uploads)?;
    }
    if ledger.parts > 0 { rows.put(&upload, UploadRetirementRow { next_part: 1 }) } else { Ok(()) }
}

fn attributes(row: &UploadRow, size: u64, etag: Etag, checksum: Option<Checksum>, upload: UploadId) -> Attributes {
    let UploadRow { profile, headers, metadata, tags, lock, acl, encryption, .. } = row.clone();
    Attributes { size, etag, profile, headers, metadata, checksum, tags, upload: Some(upload), lock, acl, encryption }
}
