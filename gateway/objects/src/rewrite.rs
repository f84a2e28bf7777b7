//! Copies whose bytes are to lie in another way than those of their source: read, and stored as if a client had sent them.
//!
//! Whether they are is asked of the extents. The source itself says what was asked for when it was made, and its bucket may have
//! been written anew for another storage class since then: a copy that went by that could come to survive fewer losses than
//! everything around it.

use core::ops::Range;

use cairn_metadata::query::{LocatedPlace, LocatedRange};
use cairn_state_machine::rows::object::{ChecksumKind, Content};
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::{Row, RowError, RowSource};
use futures::TryStreamExt;

use crate::checksum::ExpectedDigests;
use crate::error::ObjectError;
use crate::read::{self, ReadSource};
use crate::store::ObjectStore;
use crate::upload::UploadBody;

/// Whether bytes lie as a profile asks: written for it, and so that they survive as many losses as it promises today.
pub fn matches_profile<S: RowSource + ?Sized>(
    rows: &S,
    content: &Content,
    range: Range<u64>,
    profile: ProfileId,
) -> Result<bool, RowError> {
    let asked = ProfileRow::get(rows, &profile)?;
    let asked = asked.ok_or_else(|| RowError::missing::<ProfileRow>(&ProfileRow::key(&profile)))?.geometry;
    let fits = |place: &LocatedRange| {
        let survives = match &place.place {
            // In the metadata, until they are packed as their profile asks.
            LocatedPlace::Here(_) => true,
            LocatedPlace::Stripe { row, .. } => row.shape.geometry.m() >= asked.m(),
        };
        survives && place.profile == profile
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

/// Bytes of a version as a body on its way in, whose checksum is of this kind, where one is named. What becomes of the version
/// meanwhile makes no difference: its rows are held until the last byte was read.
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

/// What is said where such a body was not stored. The client sent none: what broke off is a read of ours, and it may ask again.
pub fn source_error(fault: ObjectError) -> ObjectError {
    match fault {
        ObjectError::Upload(broken) => {
            ObjectError::Unavailable(format!("the source was not read to its end: {broken}"))
        }
        fault => fault,
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::{DriveId, ExtentId, Geometry, SessionId, StripeId, StripeShape, WriteId};
    use cairn_state_machine::MapRows;
    use cairn_state_machine::rows::extent::{ExtentPlace, ExtentRow};
    use cairn_state_machine::rows::object::ExtentRange;
    use cairn_state_machine::rows::stripe::{PlacedChunk, StripeRow};

    use super::*;

    const THIN: ProfileId = ProfileId(1);

    fn put<R: Row>(rows: &mut MapRows, key: &R::Key, row: &R) {
        rows.0.insert(R::key(key), row.encode());
    }

    /// An extent of ten bytes: in a stripe of this geometry, or in its row.
    fn extent(rows: &mut MapRows, counter: u64, profile: ProfileId, geometry: Option<&str>) -> ExtentRange {
        let write = WriteId { session: SessionId(3), counter };
        let place = match geometry {
            None => {
                let bytes = vec![7u8; 10];
                ExtentPlace::Here { hash: *blake3::hash(&bytes).as_bytes(), bytes: bytes.into() }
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
        put(rows, &extent, &ExtentRow { place, length: 10, references: 1, profile });
        ExtentRange { extent, offset: 0, length: 10 }
    }

    #[test]
    fn bytes_fit_what_they_were_written_for_while_they_survive_as_much() {
        let mut rows = MapRows::default();
        for (id, class, geometry) in [(ProfileId::STANDARD, "STANDARD", "4+2"), (THIN, "THIN", "5+1")] {
            put(&mut rows, &id, &ProfileRow { class: class.into(), geometry: geometry.parse().unwrap() });
        }
        let content = Content::Ranges(vec![
            extent(&mut rows, 1, ProfileId::STANDARD, None),
            // Four drives were there.
            extent(&mut rows, 2, ProfileId::STANDARD, Some("2+2")),
            extent(&mut rows, 3, THIN, Some("5+1")),
            // From before STANDARD promised as much.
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
        assert!(matches_profile(&rows, &content, 0..1, ProfileId(9)).is_err(), "a profile that is asked for is there");
    }
}
