//! Reference counting for the content of versions and parts.

use cairn_core::units::VERSION_RANGES_MAX;
use cairn_core::{BucketId, LogIndex, ObjectKey, SessionId, VersionId};

use crate::apply::context::Context;
use crate::apply::inline::Owner;
use crate::apply::transaction::{Stop, Transaction, malformed};
use crate::apply::{backup, extent, history, manifest, object, slice};
use crate::arithmetic::total;
use crate::operation::{ByteRange, NewContent, NewPlace};
use crate::outcome::Rejection;
use crate::rows::extent::INLINE_BYTES_MAX;
use crate::rows::manifest::ManifestRow;
use crate::rows::object::{Content, ExtentRange};
use crate::rows::profile::{ProfileId, ProfileRow};
use crate::rows::upload::UploadId;

/// The maximum inline bytes of one version or part. Releasing it is a single operation, which may have to rewrite all
/// of those rows.
const INLINE_TOTAL_MAX: u64 = INLINE_BYTES_MAX as u64;

/// Takes references to the content of a write, and returns the content and its size.
///
/// A manifest must list the parts of `upload` if that is given, and extents otherwise. This prevents unbounded nesting
/// of parts.
pub(crate) fn acquire(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    profile: ProfileId,
    owner: Owner<'_>,
    content: &NewContent,
    upload: Option<UploadId>,
    session: SessionId,
) -> Result<(Content, u64), Stop> {
    if let NewContent::Shared { bucket, .. } = content
        && *bucket != owner.bucket
    {
        backup::require_included(rows, *bucket)?;
    }
    match content {
        NewContent::Extents(extents) => {
            if extents.len() > VERSION_RANGES_MAX {
                return Err(malformed("too many extents for a version row"));
            }
            let inline = extents.iter().filter(|extent| matches!(extent.place, NewPlace::Inline(_)));
            if total(inline.map(|extent| u64::from(extent.length)))? > INLINE_TOTAL_MAX {
                return Err(malformed("too much inline data for one version"));
            }
            let (ranges, bytes) = extent::add(rows, context, extents, profile, Some(owner))?;
            Ok((Content::Ranges(ranges), bytes))
        }
        NewContent::Manifest(id) => Ok((Content::Manifest(*id), manifest::adopt(rows, context, *id, upload, session)?)),
        NewContent::Shared { bucket, key, version, range: None, at } => {
            let (content, bytes) = source(rows, context, (*bucket, key, *version, *at))?;
            check_copy(rows, &content, profile)?;
            share(rows, &content)?;
            Ok((content, bytes))
        }
        NewContent::Shared { bucket, key, version, range: Some(range), at } => {
            let (content, bytes) = source(rows, context, (*bucket, key, *version, *at))?;
            let ranges = slice::resolve(rows, &content, checked_range(*range, bytes)?, VERSION_RANGES_MAX)?;
            if extent::inline_bytes(rows, &ranges)? > INLINE_TOTAL_MAX {
                return Err(Rejection::TooLarge.into());
            }
            let content = Content::Ranges(ranges);
            check_copy(rows, &content, profile)?;
            share(rows, &content)?;
            Ok((content, range.length))
        }
    }
}

/// Rejects a copy that would share data which is only in the external backup, unless the new version is in a remote storage class
/// too, as when such a version is renamed.
fn check_copy(rows: &mut Transaction<'_>, content: &Content, profile: ProfileId) -> Result<(), Stop> {
    if rows.get::<ProfileRow>(&profile)?.is_some_and(|row| row.is_remote()) {
        return Ok(());
    }
    match content {
        Content::Ranges(ranges) => extent::require_local(rows, ranges),
        Content::Manifest(id) if rows.require::<ManifestRow>(id)?.has_offloaded.is_some() => {
            Err(Rejection::Conflict.into())
        }
        Content::Manifest(_) => Ok(()),
    }
}

/// The source version of an object copy, and the past index at which to look it up (`None` for the present).
pub(crate) type Source<'k> = (BucketId, &'k ObjectKey, VersionId, Option<LogIndex>);

/// The content and size of the source version of a copy.
pub(crate) fn source(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    (bucket, key, version, at): Source<'_>,
) -> Result<(Content, u64), Stop> {
    let row = match at {
        None => object::find(rows, bucket, key, version)?,
        Some(_) => {
            let index = history::readable_or_now(rows, context, bucket, at)?;
            history::version_at(rows, (bucket, index), key, version)?.map(Into::into)
        }
    };
    let row = row.ok_or(Rejection::Conflict)?;
    let (attributes, content) = row.object().ok_or_else(|| malformed("a delete marker has no bytes"))?;
    Ok((content.clone(), attributes.size))
}

/// Validates that the range is non-empty and ends within `bytes`.
pub(crate) fn checked_range(range: ByteRange, bytes: u64) -> Result<core::ops::Range<u64>, Stop> {
    match range.from.checked_add(range.length) {
        Some(end) if range.length > 0 && end <= bytes => Ok(range.from..end),
        _ => Err(malformed("the range is empty or outside the source")),
    }
}

pub(crate) fn share(rows: &mut Transaction<'_>, content: &Content) -> Result<(), Stop> {
    match content {
        Content::Ranges(ranges) => extent::share(rows, ranges),
        Content::Manifest(id) => manifest::share(rows, *id),
    }
}

/// Releases as much of the content as the operation's budget allows, and returns the remainder, if any.
pub(crate) fn release_some(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    content: &Content,
    spare_bytes: usize,
) -> Result<Option<Content>, Stop> {
    match content {
        Content::Ranges(ranges) => {
            let done = extent::release_some(rows, context, ranges, spare_bytes)?;
            Ok((done < ranges.len()).then(|| Content::Ranges(ranges[done..].to_vec())))
        }
        Content::Manifest(_) if !extent::can_release(rows, spare_bytes) => Ok(Some(content.clone())),
        Content::Manifest(id) => manifest::release(rows, *id).map(|()| None),
    }
}

/// The size of a remainder from [`release_some`], given the original size.
pub(crate) fn bytes_left(content: &Content, bytes: u64) -> u64 {
    match content {
        Content::Ranges(ranges) => ExtentRange::total_length(ranges),
        Content::Manifest(_) => bytes,
    }
}

pub(crate) fn release(rows: &mut Transaction<'_>, context: &Context<'_>, content: &Content) -> Result<(), Stop> {
    match content {
        Content::Ranges(ranges) => ranges.iter().try_for_each(|range| extent::release(rows, context, range)),
        Content::Manifest(id) => manifest::release(rows, *id),
    }
}
