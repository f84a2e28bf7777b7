//! Maps a byte range of an object to inline data and stripe ranges.

use core::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::chunk::has_hash;
use cairn_core::frames::Frames;
use cairn_core::{ExtentId, StripeId};
use cairn_state_machine::row::Row;
use cairn_state_machine::rows::extent::{ExtentPlace, ExtentRow};
use cairn_state_machine::rows::manifest::{ManifestId, ManifestPageRow, ManifestPartsRow, ManifestRow};
use cairn_state_machine::rows::object::{Content, ExtentRange};
use cairn_state_machine::rows::pack::PackPosition;
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::{RowError, RowSource};

/// A contiguous piece of an object in one location.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocatedRange {
    pub object_offset: u64,
    /// Never zero.
    pub length: u32,
    pub extent: ExtentId,
    /// The logical offset within the extent.
    pub extent_offset: u32,
    pub profile: ProfileId,
    /// The location of this range or, if the extent is compressed, of the whole extent.
    pub place: LocatedPlace,
    /// `None` if the extent is not compressed.
    pub frames: Option<Arc<Frames>>,
    /// The copy of the whole extent in the external backup.
    pub copy: Option<PackPosition>,
}

impl LocatedRange {
    /// Converts a range of the object to a logical range of the extent. `range` must lie within `self`.
    pub fn in_extent(&self, range: &Range<u64>) -> Range<u32> {
        let end = self.object_offset + u64::from(self.length);
        assert!(self.object_offset <= range.start && range.end <= end, "the range lies within the location");
        let offset = |at: u64| self.extent_offset + (at - self.object_offset) as u32;
        offset(range.start)..offset(range.end)
    }

    /// The stored bytes of the extent that are needed to read `range` of the object.
    pub fn stored(&self, range: &Range<u64>) -> Range<u32> {
        let logical = self.in_extent(range);
        self.frames.as_ref().map_or(logical.clone(), |frames| frames.stored_range(logical))
    }

    /// Like [`Self::stored`], but counted from the start of `place`.
    pub fn in_place(&self, range: &Range<u64>) -> Range<u64> {
        let (stored, start) = (self.stored(range), if self.frames.is_some() { 0 } else { self.extent_offset });
        u64::from(stored.start - start)..u64::from(stored.end - start)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LocatedPlace {
    Inline(Bytes),
    Stripe {
        id: StripeId,
        /// Shared between consecutive ranges of the same stripe.
        row: Arc<StripeRow>,
        /// The offset in the stripe's data.
        offset: u64,
    },
    /// Only in the external backup.
    Remote,
}

/// Returns up to `limit` consecutive locations, beginning at the start of `range`. To get more, call again from where
/// the last one ends. The range is clamped to the object's size.
pub fn locate<S: RowSource + ?Sized>(
    rows: &S,
    content: &Content,
    range: Range<u64>,
    limit: usize,
) -> Result<Vec<LocatedRange>, RowError> {
    let mut places = Locator { rows, range, limit, found: Vec::new(), stripe: None };
    if places.range.is_empty() {
        return Ok(places.found);
    }
    places.add_content(0, content)?;
    Ok(places.found)
}

/// Binary search for the last page that satisfies `before`; page 0 if none does.
pub(super) fn find_page<R: Row<Key = (ManifestId, u32)>, S: RowSource + ?Sized>(
    rows: &S,
    manifest: ManifestId,
    pages: u32,
    before: impl Fn(&R) -> bool,
) -> Result<(u32, R), RowError> {
    let (mut low, mut high) = (0, pages);
    let mut page = R::require(rows, &(manifest, 0))?;
    // The result is in `low..high`.
    while high - low > 1 {
        let middle = low + (high - low) / 2;
        let candidate = R::require(rows, &(manifest, middle))?;
        if before(&candidate) {
            (low, page) = (middle, candidate);
        } else {
            high = middle;
        }
    }
    Ok((low, page))
}

struct Locator<'a, S: ?Sized> {
    rows: &'a S,
    range: Range<u64>,
    limit: usize,
    found: Vec<LocatedRange>,
    stripe: Option<(StripeId, Arc<StripeRow>)>,
}

impl<S: RowSource + ?Sized> Locator<'_, S> {
    /// Adds the overlap with content that starts at offset `at`. Returns `false` once the range or the limit is
    /// exhausted.
    fn add_content(&mut self, at: u64, content: &Content) -> Result<bool, RowError> {
        let manifest = match content {
            Content::Ranges(ranges) => return self.add(at, ranges),
            Content::Manifest(manifest) => *manifest,
        };
        let head = ManifestRow::require(self.rows, &manifest)?;
        let wanted = self.range.start.saturating_sub(at);
        if wanted >= head.bytes {
            return Ok(true);
        }
        if head.parts.is_some() {
            return self.add_parts(at, manifest, head.pages, wanted);
        }
        let starts_before = |page: &ManifestPageRow| page.offset <= wanted;
        let (mut number, mut page) = find_page(self.rows, manifest, head.pages, starts_before)?;
        while self.add(at + page.offset, &page.ranges)? {
            number += 1;
            if number == head.pages {
                return Ok(true);
            }
            page = ManifestPageRow::require(self.rows, &(manifest, number))?;
        }
        Ok(false)
    }

    /// Like [`Self::add_content`] for a manifest of parts, starting at the page that contains offset `wanted`.
    fn add_parts(&mut self, at: u64, manifest: ManifestId, pages: u32, wanted: u64) -> Result<bool, RowError> {
        let starts_before = |page: &ManifestPartsRow| page.offset <= wanted;
        let (mut number, mut page) = find_page(self.rows, manifest, pages, starts_before)?;
        loop {
            let mut begin = at + page.offset;
            for part in &page.parts {
                if begin + part.size > self.range.start && !self.add_content(begin, &part.content)? {
                    return Ok(false);
                }
                begin += part.size;
            }
            number += 1;
            if number == pages {
                return Ok(true);
            }
            page = ManifestPartsRow::require(self.rows, &(manifest, number))?;
        }
    }

    /// Like [`Self::add_content`] for a list of extent ranges.
    fn add(&mut self, mut at: u64, ranges: &[ExtentRange]) -> Result<bool, RowError> {
        for range in ranges {
            let end = at + u64::from(range.length);
            if at >= self.range.end || self.found.len() == self.limit {
                return Ok(false);
            }
            let (from, to) = (at.max(self.range.start), end.min(self.range.end));
            if from < to {
                let skipped = u32::try_from(from - at).expect("bounded by the range length");
                let length = u32::try_from(to - from).expect("bounded by the range length");
                let located = self.locate(from, range, skipped, length)?;
                self.found.push(located);
            }
            at = end;
        }
        Ok(at < self.range.end && self.found.len() < self.limit)
    }

    fn locate(
        &mut self,
        object_offset: u64,
        range: &ExtentRange,
        skipped: u32,
        length: u32,
    ) -> Result<LocatedRange, RowError> {
        let extent = ExtentRow::require(self.rows, &range.extent)?;
        let corrupt = |reason: &str| RowError::Corrupt { key: format!("{:?}", range.extent), reason: reason.into() };
        let start = range.offset.checked_add(skipped).ok_or_else(|| corrupt("the range offset overflows"))?;
        if start.checked_add(length).is_none_or(|end| end > extent.logical_length()) {
            return Err(corrupt("the range is outside its extent"));
        }
        let stored = match &extent.frames {
            None => start..start + length,
            Some(frames) if frames.is_valid_for(extent.length) => 0..extent.length,
            Some(_) => return Err(corrupt("the frames do not match the extent")),
        };
        let copy = extent.packed();
        let place = match extent.place {
            ExtentPlace::Remote if copy.is_none() => return Err(corrupt("the remote extent has no copy")),
            ExtentPlace::Remote => LocatedPlace::Remote,
            ExtentPlace::Inline { bytes, hash } => {
                let bytes = Bytes::from(Vec::from(bytes));
                // No block checksum covers inline data, so verify its own hash (invariant 2).
                if bytes.len() != extent.length as usize || !has_hash(&bytes, &hash) {
                    return Err(corrupt("the inline data does not match its hash"));
                }
                LocatedPlace::Inline(bytes.slice(stored.start as usize..stored.end as usize))
            }
            ExtentPlace::Stripe { stripe, offset } => {
                let row = match &self.stripe {
                    Some((id, row)) if *id == stripe => Arc::clone(row),
                    _ => Arc::new(StripeRow::require(self.rows, &stripe)?),
                };
                self.stripe = Some((stripe, Arc::clone(&row)));
                LocatedPlace::Stripe { id: stripe, row, offset: offset + u64::from(stored.start) }
            }
        };
        let (profile, frames) = (extent.profile, extent.frames.map(Arc::new));
        Ok(LocatedRange {
            object_offset,
            length,
            extent: range.extent,
            extent_offset: start,
            profile,
            place,
            frames,
            copy,
        })
    }
}
