//! Building, reference counting and retirement of manifests.
//!
//! ```text
//! (absent) --first page--> Pending(session) --PutObject, PutPart, CompleteUpload--> Referenced(n)
//!                                     |                                                 |
//!                                     | AbandonManifest                                 | last reference released
//!                                     v                                                 |
//!                                  Retiring <-------------------------------------------+
//!                                     |
//!                                     +--RetirePage, in bounded steps--> (absent)
//! ```

use cairn_core::SessionId;
use cairn_core::units::{MANIFEST_PAGE_RANGES_MAX, OBJECT_BYTES_MAX};

use crate::apply::context::Context;
use crate::apply::session::{check_alive, check_write};
use crate::apply::transaction::{Stop, Transaction, malformed, unknown};
use crate::apply::{content, extent, slice};
use crate::arithmetic::{Arithmetic, total};
use crate::operation::NewExtent;
use crate::outcome::{Outcome, Rejection};
use crate::row::Row;
use crate::rows::manifest::{
    ManifestId, ManifestPageRow, ManifestPart, ManifestPartsRow, ManifestRow, ManifestState, RetirementRow,
};
use crate::rows::object::{Content, ExtentRange};
use crate::rows::profile::ProfileId;
use crate::rows::session::SessionRow;
use crate::rows::upload::UploadId;

pub(crate) fn add_page(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    id: ManifestId,
    page: u32,
    extents: &[NewExtent],
    profile: ProfileId,
) -> Result<Outcome, Stop> {
    context.check_manifest_not_rejected(id)?;
    if extents.is_empty() || extents.len() > MANIFEST_PAGE_RANGES_MAX {
        return Err(malformed("the page has no extents or too many"));
    }
    check_write(rows, id.0)?;
    let head = pending(rows, id, page)?;
    let (ranges, bytes) = extent::add(rows, context, extents, profile, None)?;
    append(rows, id, head, ranges, bytes)
}

/// Appends a page that references existing extents.
pub(crate) fn add_shared_page(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    id: ManifestId,
    page: u32,
    source: &Content,
    range: core::ops::Range<u64>,
) -> Result<Outcome, Stop> {
    context.check_manifest_not_rejected(id)?;
    check_write(rows, id.0)?;
    let head = pending(rows, id, page)?;
    let bytes = range.end.minus(range.start)?;
    let ranges = slice::resolve(rows, source, range, MANIFEST_PAGE_RANGES_MAX)?;
    extent::require_local(rows, &ranges)?;
    extent::share(rows, &ranges)?;
    append(rows, id, head, ranges, bytes)
}

/// The header of a pending manifest of extents, provided that `page` is its next page.
fn pending(rows: &mut Transaction<'_>, id: ManifestId, page: u32) -> Result<ManifestRow, Stop> {
    let state = ManifestState::Pending(id.0.session);
    match rows.get::<ManifestRow>(&id)? {
        None if page == 0 => Ok(ManifestRow { state, pages: 0, bytes: 0, parts: None, has_offloaded: None }),
        None => Err(unknown("manifest")),
        Some(head) if head.state == state && head.pages == page && head.parts.is_none() => Ok(*head),
        Some(_) => Err(Rejection::Conflict.into()),
    }
}

fn append(
    rows: &mut Transaction<'_>,
    id: ManifestId,
    head: ManifestRow,
    ranges: Vec<ExtentRange>,
    bytes: u64,
) -> Result<Outcome, Stop> {
    let page = head.pages;
    let total = head.bytes.plus(bytes)?;
    if total > OBJECT_BYTES_MAX {
        return Err(malformed("the maximum object size is exceeded"));
    }
    rows.put(&(id, page), ManifestPageRow { offset: head.bytes, ranges })?;
    rows.put(&id, ManifestRow { pages: page.plus(1)?, bytes: total, ..head })?;
    Ok(Outcome::Done)
}

/// Gives a pending manifest its first reference and returns its size. It must list the parts of `upload` if that is
/// given, and extents otherwise.
pub(crate) fn adopt(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    id: ManifestId,
    upload: Option<UploadId>,
    session: SessionId,
) -> Result<u64, Stop> {
    context.check_manifest_not_rejected(id)?;
    check_alive(rows, session)?;
    check_write(rows, id.0)?;
    let head = rows.get::<ManifestRow>(&id)?.ok_or_else(|| unknown("manifest"))?;
    if head.state != ManifestState::Pending(session) {
        return Err(Rejection::Conflict.into());
    }
    if head.parts.map(|parts| parts.upload) != upload {
        return Err(malformed("the manifest is of the wrong kind or belongs to another upload"));
    }
    rows.put(&id, ManifestRow { state: ManifestState::Referenced(1), ..*head })?;
    Ok(head.bytes)
}

pub(crate) fn share(rows: &mut Transaction<'_>, id: ManifestId) -> Result<(), Stop> {
    let head = rows.require::<ManifestRow>(&id)?;
    let ManifestState::Referenced(references) = head.state else {
        panic!("invariant 11: a version refers to a manifest that is {:?}", head.state);
    };
    let references = references.plus(1)?;
    rows.put(&id, ManifestRow { state: ManifestState::Referenced(references), ..*head })
}

pub(crate) fn set_offloaded(rows: &mut Transaction<'_>, content: &Content, has_offloaded: bool) -> Result<(), Stop> {
    let Content::Manifest(id) = content else { return Ok(()) };
    let head = rows.require::<ManifestRow>(id)?;
    let has_offloaded = has_offloaded.then_some(true);
    if head.has_offloaded == has_offloaded { Ok(()) } else { rows.put(id, ManifestRow { has_offloaded, ..*head }) }
}

/// Drops a reference. The last one starts the manifest's retirement.
pub(crate) fn release(rows: &mut Transaction<'_>, id: ManifestId) -> Result<(), Stop> {
    let head = rows.require::<ManifestRow>(&id)?;
    match head.state {
        ManifestState::Referenced(1) => retire(rows, id, *head),
        ManifestState::Referenced(references) if references > 1 => {
            rows.put(&id, ManifestRow { state: ManifestState::Referenced(references.minus(1)?), ..*head })
        }
        state => panic!("invariant 11: a version refers to a manifest that is {state:?}"),
    }
}

fn retire(rows: &mut Transaction<'_>, id: ManifestId, head: ManifestRow) -> Result<(), Stop> {
    rows.put(&id, ManifestRow { state: ManifestState::Retiring, ..head })?;
    rows.put(&id, RetirementRow { next_page: 0 })
}

pub(crate) fn abandon(rows: &mut Transaction<'_>, id: ManifestId, session: SessionId) -> Result<Outcome, Stop> {
    let head = rows.get::<ManifestRow>(&id)?.ok_or_else(|| unknown("manifest"))?;
    let ManifestState::Pending(owner) = head.state else {
        return Err(Rejection::Conflict.into());
    };
    if owner != session && rows.get::<SessionRow>(&owner)?.is_some() {
        return Err(Rejection::Conflict.into());
    }
    retire(rows, id, *head)?;
    Ok(Outcome::Done)
}

/// Releases as much of a page as the operation's budget allows. A partly released page remains the next page. Releasing
/// the last page deletes the manifest.
pub(crate) fn retire_page(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    id: ManifestId,
    page: u32,
) -> Result<Outcome, Stop> {
    let retirement = rows.get::<RetirementRow>(&id)?.ok_or_else(|| unknown("retirement"))?;
    if retirement.next_page != page {
        return Err(Rejection::Conflict.into());
    }
    let head = rows.require::<ManifestRow>(&id)?;
    assert_eq!(head.state, ManifestState::Retiring, "a manifest with a retirement row must be retiring");
    assert!(page < head.pages, "retirement ends with the last page");
    let released = match head.parts {
        None => release_ranges(rows, context, id, page)?,
        Some(_) => release_parts(rows, context, id, page)?,
    };
    if !released {
        return Ok(Outcome::Done);
    }
    if page.plus(1)? == head.pages {
        rows.remove::<ManifestRow>(&id)?;
        rows.remove::<RetirementRow>(&id)?;
    } else {
        rows.put(&id, RetirementRow { next_page: page.plus(1)? })?;
    }
    Ok(Outcome::Done)
}

/// Releases part or all of a page of extents. Returns whether the page was deleted.
fn release_ranges(rows: &mut Transaction<'_>, context: &Context<'_>, id: ManifestId, page: u32) -> Result<bool, Stop> {
    let row = rows.require::<ManifestPageRow>(&(id, page))?;
    let done = extent::release_some(rows, context, &row.ranges, row.weight())?;
    assert!(done > 0, "a page has at least one range, and one range fits in an operation");
    if done == row.ranges.len() {
        rows.remove::<ManifestPageRow>(&(id, page))?;
        return Ok(true);
    }
    let offset = row.offset.plus(ExtentRange::total_length(&row.ranges[..done]))?;
    rows.put(&(id, page), ManifestPageRow { offset, ranges: row.ranges[done..].to_vec() })?;
    Ok(false)
}

/// Releases part or all of a page of parts, possibly stopping inside a part. Returns whether the page was deleted.
fn release_parts(rows: &mut Transaction<'_>, context: &Context<'_>, id: ManifestId, page: u32) -> Result<bool, Stop> {
    let row = rows.require::<ManifestPartsRow>(&(id, page))?;
    let end = row.offset.plus(total(row.parts.iter().map(|part| part.size))?)?;
    let mut rest = Vec::new();
    for (at, part) in row.parts.iter().enumerate() {
        if let Some(content) = content::release_some(rows, context, &part.content, row.weight())? {
            assert!(at > 0 || content != part.content, "one range always fits an operation");
            let size = content::bytes_left(&content, part.size);
            rest.push(ManifestPart { size, content, ..part.clone() });
            rest.extend_from_slice(&row.parts[at + 1..]);
            break;
        }
    }
    if rest.is_empty() {
        rows.remove::<ManifestPartsRow>(&(id, page))?;
        return Ok(true);
    }
    let offset = end.minus(total(rest.iter().map(|part| part.size))?)?;
    rows.put(&(id, page), ManifestPartsRow { offset, parts: rest })?;
    Ok(false)
}
