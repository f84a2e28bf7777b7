//! Copy by rewrite: when a copy needs another profile or encryption, the source is read and stored like an upload.
//!
//! The decision is based on the source's extents, not on its storage class attribute. That attribute records only the class at
//! creation, and the data may have been re-encoded since. Relying on it could give the copy less redundancy than its profile
//! requires.

use core::ops::Range;
use std::collections::BTreeSet;

use cairn_core::units::MIB;
use cairn_metadata::query::{self, LocatedPlace, LocatedRange};
use cairn_state_machine::rows::extent::{ExtentRow, INLINE_BYTES_MAX};
use cairn_state_machine::rows::manifest::ManifestRow;
use cairn_state_machine::rows::object::{ChecksumKind, Content};
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::rows::topology::{DriveRow, DriveState};
use cairn_state_machine::{Row, RowError, RowSource};
use futures::TryStreamExt;

use crate::checksum::ExpectedDigests;
use crate::error::ObjectError;
use crate::read::{self, ReadSource};
use crate::store::ObjectStore;
use crate::upload::UploadBody;

/// A copied part shares its source's extents only if each group of this many consecutive extent ranges has at least
/// [`GROUP_BYTES_MIN`].
const GROUP_RANGES: usize = 16;
const GROUP_BYTES_MIN: u64 = 4 * MIB;

/// Whether a range was written for `profile` and has at least as much parity as the profile now requires.
pub fn matches_profile<S: RowSource + ?Sized>(
    rows: &S,
    content: &Content,
    range: Range<u64>,
    profile: ProfileId,
) -> Result<bool, RowError> {
    // The state machine refuses to share a manifest once any of its extents has moved to a remote class, even if it moved back.
    if let Content::Manifest(id) = content
        && ManifestRow::get(rows, id)?.is_some_and(|row| row.has_offloaded.is_some())
    {
        return Ok(false);
    }
    let required = ProfileRow::require(rows, &profile)?.geometry;
    let fits = |place: &LocatedRange| {
        let has_enough_parity = match &place.place {
            // An inline extent gets the parity of its profile later, when it is moved into a stripe.
            LocatedPlace::Inline(_) => true,
            LocatedPlace::Remote => false,
            LocatedPlace::Stripe { row, .. } => row.shape.geometry.tolerance() >= required.tolerance(),
        };
        has_enough_parity && place.profile == profile
    };
    let mut at = range.start;
    while at < range.end {
        for place in read::locate(rows, content, at..range.end)? {
            if !fits(&place) {
                return Ok(false);
            }
            at += u64::from(place.length);
        }
    }
    Ok(true)
}

/// Whether all chunks of a range are on active drives. Otherwise a copied part is rewritten instead of shared, because the drive
/// may be about to be abandoned with the intact parts of lost extents (ADR 0143).
pub fn is_on_active_drives<S: RowSource + ?Sized>(
    rows: &S,
    content: &Content,
    range: Range<u64>,
) -> Result<bool, RowError> {
    let mut drives = BTreeSet::new();
    let mut at = range.start;
    while at < range.end {
        for place in read::locate(rows, content, at..range.end)? {
            if let LocatedPlace::Stripe { row, .. } = &place.place {
                drives.extend(row.positions.iter().map(|placed| placed.drive));
            }
            at += u64::from(place.length);
        }
    }
    for drive in drives {
        if DriveRow::get(rows, &drive)?.is_none_or(|row| row.state != DriveState::Active) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Whether a range has many short extent ranges, or more inline data than one part may reference. Such a range is rewritten
/// instead of shared. Otherwise repeated copies could build an object of very many tiny ranges, and reads and background jobs,
/// which limit their work by bytes, would have no bound.
pub fn is_fragmented<S: RowSource + ?Sized>(rows: &S, content: &Content, range: Range<u64>) -> Result<bool, RowError> {
    let mut inline_bytes = 0;
    let mut at = range.start;
    while at < range.end {
        let group = query::locate(rows, content, at..range.end, GROUP_RANGES)?;
        for place in group.iter().filter(|place| matches!(place.place, LocatedPlace::Inline(_))) {
            inline_bytes += ExtentRow::get(rows, &place.extent)?.map_or(0, |extent| extent.length);
        }
        let bytes: u64 = group.iter().map(|place| u64::from(place.length)).sum();
        if inline_bytes > INLINE_BYTES_MAX {
            return Ok(true);
        }
        if bytes < GROUP_BYTES_MIN {
            // An incomplete group is the last one, and may be small. Only a full group that is small means fragmentation.
            return Ok(group.len() == GROUP_RANGES);
        }
        at += bytes;
    }
    Ok(false)
}

/// Whether the extents of a range are at most an eighth larger than the range. Sharing a smaller range would evade quotas: a
/// reference keeps the whole extent stored, but a quota counts only the range.
pub fn fills_its_extents<S: RowSource + ?Sized>(
    rows: &S,
    content: &Content,
    range: Range<u64>,
) -> Result<bool, RowError> {
    let mut unused = 0;
    let mut at = range.start;
    while at < range.end {
        for place in read::locate(rows, content, at..range.end)? {
            let extent = ExtentRow::require(rows, &place.extent)?;
            unused += u64::from(extent.logical_length().saturating_sub(place.length));
            at += u64::from(place.length);
        }
    }
    Ok(unused <= (range.end - range.start) / 8)
}

/// Returns a range of a version as an upload body, optionally with a checksum algorithm. If the version is deleted or overwritten
/// meanwhile, the body still yields the old bytes or fails, like a download.
pub async fn source_body(
    store: &ObjectStore,
    source: ReadSource,
    range: Range<u64>,
    checksum: Option<ChecksumKind>,
) -> Result<UploadBody, ObjectError> {
    let length = range.end - range.start;
    let bytes = store.read(source, range).await?;
    let body = UploadBody::new(Box::pin(bytes.err_into()), length, ExpectedDigests::default())?;
    Ok(match checksum {
        Some(kind) => body.with_default_kind(kind),
        None => body,
    })
}

/// Converts an error from storing a [`source_body`]. A body error is a failed read on the server, not the client's
/// mistake, and can be retried.
pub fn source_error(error: ObjectError) -> ObjectError {
    match error {
        ObjectError::Upload(cause) => ObjectError::Unavailable(format!("cannot read the copy source: {cause}")),
        error => error,
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::{DriveId, ExtentId, Geometry, SessionId, StripeId, StripeShape, WriteId};
    use cairn_state_machine::MapRows;
    use cairn_state_machine::rows::extent::ExtentPlace;
    use cairn_state_machine::rows::object::ExtentRange;
    use cairn_state_machine::rows::stripe::{PlacedChunk, StripeRow};

    use super::*;

    const THIN: ProfileId = ProfileId(1);

    fn put<R: Row>(rows: &mut MapRows, key: &R::Key, row: &R) {
        rows.0.insert(R::key(key), row.encode());
    }

    /// Creates a 10-byte extent in a stripe of this geometry, or inline.
    fn extent(rows: &mut MapRows, counter: u64, profile: ProfileId, geometry: Option<&str>) -> ExtentRange {
        let write = WriteId { session: SessionId(3), counter };
        let place = match geometry {
            None => {
                let bytes = vec![7u8; 10];
                ExtentPlace::Inline { hash: *blake3::hash(&bytes).as_bytes(), bytes: bytes.into() }
            }
            Some(geometry) => {
                let geometry: Geometry = geometry.parse().unwrap();
                let shape = StripeShape { geometry, chunk_bytes: 4096, block_bytes: 4096 };
                let drives = (0..geometry.positions() as u64).map(DriveId);
                let positions = drives.map(|drive| PlacedChunk { drive, write }).collect();
                put(rows, &StripeId(write), &StripeRow { shape, positions, profile: Some(profile) });
                ExtentPlace::Stripe { stripe: StripeId(write), offset: 0 }
            }
        };
        let extent = ExtentId { write, ordinal: 0 };
        put(rows, &extent, &ExtentRow { place, length: 10, references: 1, profile, frames: None, copy: None });
        ExtentRange { extent, offset: 0, length: 10 }
    }

    #[test]
    fn many_short_ranges_are_fragmented() {
        let mut rows = MapRows::default();
        let ranges = (1..=16).map(|counter| extent(&mut rows, counter, ProfileId::STANDARD, Some("4+2")));
        let content = Content::Ranges(ranges.collect());
        assert!(!is_fragmented(&rows, &content, 0..150).unwrap());
        assert!(is_fragmented(&rows, &content, 0..151).unwrap());
    }

    #[test]
    fn extents_match_profile_only_with_enough_parity() {
        let mut rows = MapRows::default();
        for (id, class, geometry) in [(ProfileId::STANDARD, "STANDARD", "4+2"), (THIN, "THIN", "5+1")] {
            put(&mut rows, &id, &ProfileRow { remote: None, ..ProfileRow::new(class, geometry.parse().unwrap()) });
        }
        let content = Content::Ranges(vec![
            extent(&mut rows, 1, ProfileId::STANDARD, None),
            // Written while only four drives were available.
            extent(&mut rows, 2, ProfileId::STANDARD, Some("2+2")),
            extent(&mut rows, 3, THIN, Some("5+1")),
            // Written before the parity of STANDARD was raised.
            extent(&mut rows, 4, ProfileId::STANDARD, Some("2+1")),
        ]);
        for (range, profile, expected) in [
            (0..20, ProfileId::STANDARD, true),
            (0..21, ProfileId::STANDARD, false),
            (30..40, ProfileId::STANDARD, false),
            (20..30, THIN, true),
            (19..30, THIN, false),
            (0..1, THIN, false),
            (5..5, THIN, true),
        ] {
            assert_eq!(
                matches_profile(&rows, &content, range.clone(), profile).unwrap(),
                expected,
                "{range:?} {profile:?}"
            );
        }
        assert!(matches_profile(&rows, &content, 0..1, ProfileId(9)).is_err(), "an unknown profile is an error");
    }
}
