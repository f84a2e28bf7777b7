//! Extents and manifests received from the other site. They keep their ids, so one that exists here only gains a reference.

use std::rc::Rc;

use cairn_core::units::{MANIFEST_PAGE_PARTS_MAX, MANIFEST_PAGE_RANGES_MAX, OBJECT_BYTES_MAX, VERSION_RANGES_MAX};

use crate::Rejection;
use crate::apply::context::Context;
use crate::apply::transaction::{Stop, Transaction, malformed};
use crate::apply::{extent, manifest};
use crate::arithmetic::Arithmetic;
use crate::operation::{Piece, RoundChange, RoundStep};
use crate::rows::extent::{ExtentRow, INLINE_BYTES_MAX};
use crate::rows::manifest::{ManifestId, ManifestPageRow, ManifestPartsRow, ManifestRow, ManifestState, PartsSummary};
use crate::rows::object::{Content, DIGEST_BYTES_MAX, ExtentRange};
use crate::rows::upload::UploadId;

/// Takes references to the content of a version or a part, which must have this size.
pub(super) fn acquire(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    change: &RoundChange,
    content: &Content,
    size: u64,
) -> Result<(), Stop> {
    let bytes = match content {
        Content::Ranges(ranges) => {
            ranges.iter().try_for_each(|range| acquire_range(rows, context, change, range))?;
            // A single operation must be able to release all these ranges later.
            if ranges.len() > VERSION_RANGES_MAX || extent::inline_bytes(rows, ranges)? > INLINE_BYTES_MAX.into() {
                return Err(Rejection::TooLarge.into());
            }
            ExtentRange::total_length(ranges)
        }
        Content::Manifest(id) => {
            let head = rows.get::<ManifestRow>(id)?.ok_or(Rejection::Conflict)?;
            match head.state {
                _ if head.parts.is_some() && matches!(change.step, RoundStep::Append(..)) => {
                    return Err(malformed("a part cannot consist of parts"));
                }
                ManifestState::Pending(_) => {
                    rows.put(id, ManifestRow { state: ManifestState::Referenced(1), ..*head })?
                }
                ManifestState::Referenced(_) => manifest::share(rows, *id)?,
                ManifestState::Retiring => return Err(Rejection::Conflict.into()),
            }
            head.bytes
        }
    };
    if bytes == size { Ok(()) } else { Err(malformed("the size does not match the content")) }
}

fn acquire_range(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    change: &RoundChange,
    range: &ExtentRange,
) -> Result<(), Stop> {
    if rows.get::<ExtentRow>(&range.extent)?.is_some() {
        extent::share(rows, std::slice::from_ref(range))?;
    } else {
        let new = change.extents.iter().find(|new| new.id == range.extent).ok_or(Rejection::Conflict)?;
        extent::add(rows, context, std::slice::from_ref(new), change.profile, None)?;
    }
    if range.length == 0
        || range.offset.plus(range.length)? > rows.require::<ExtentRow>(&range.extent)?.logical_length()
    {
        return Err(malformed("the range is empty or outside its extent"));
    }
    Ok(())
}

/// Appends a range or a part to a received manifest. If another session left the manifest unfinished, the proposer's takes it
/// over.
pub(super) fn append(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    change: &RoundChange,
    (id, offset): (ManifestId, u64),
    piece: &Piece,
) -> Result<(), Stop> {
    let state = ManifestState::Pending(context.session.ok_or(Rejection::SessionEnded)?);
    let empty = ManifestRow { state, pages: 0, bytes: 0, parts: None, has_offloaded: None };
    let mut head = rows.get::<ManifestRow>(&id)?.map_or(empty, |head| *head);
    let is_present = match (piece, head.parts) {
        _ if head.pages == 0 => false,
        (Piece::Range(_), None) => offset < head.bytes,
        (Piece::Part(part), Some(parts)) => part.number <= parts.last,
        _ => return Err(malformed("the manifest is of the wrong kind")),
    };
    match head.state {
        ManifestState::Pending(_) | ManifestState::Referenced(_) if is_present => return Ok(()),
        ManifestState::Pending(_) if offset == head.bytes && offset.plus(piece.bytes())? <= OBJECT_BYTES_MAX => {}
        _ => return Err(Rejection::Conflict.into()),
    }
    let last_page = (id, head.pages.saturating_sub(1));
    match piece {
        Piece::Range(range) => {
            acquire_range(rows, context, change, range)?;
            let open =
                rows.get::<ManifestPageRow>(&last_page)?.filter(|page| page.ranges.len() < MANIFEST_PAGE_RANGES_MAX);
            head.pages.increase(open.is_none().into())?;
            let mut page = open.map_or(ManifestPageRow { offset, ranges: Vec::new() }, Rc::unwrap_or_clone);
            page.ranges.push(*range);
            rows.put(&(id, head.pages.minus(1)?), page)?;
        }
        Piece::Part(part) => {
            if part.checksum.as_ref().is_some_and(|checksum| checksum.digest.len() > DIGEST_BYTES_MAX) {
                return Err(malformed("the checksum is too long"));
            }
            acquire(rows, context, change, &part.content, part.size)?;
            let open =
                rows.get::<ManifestPartsRow>(&last_page)?.filter(|page| page.parts.len() < MANIFEST_PAGE_PARTS_MAX);
            head.pages.increase(open.is_none().into())?;
            let mut page = open.map_or(ManifestPartsRow { offset, parts: Vec::new() }, Rc::unwrap_or_clone);
            page.parts.push((**part).clone());
            rows.put(&(id, head.pages.minus(1)?), page)?;
            let (count, since) = (head.parts.map_or(0, |parts| parts.count).plus(1)?, context.version());
            head.parts = Some(PartsSummary { upload: UploadId(since), count, last: part.number, since });
        }
    }
    rows.put(&id, ManifestRow { state, bytes: offset.plus(piece.bytes())?, ..head })
}
