//! Resolves a byte range of an object to extent ranges, for range copies.
//!
//! The work is bounded: a binary search finds the first page, and the limit on ranges bounds the pages after it.

use core::ops::Range;

use crate::apply::transaction::{Stop, Transaction};
use crate::arithmetic::Arithmetic;
use crate::outcome::Rejection;
use crate::row::Row;
use crate::rows::manifest::{ManifestId, ManifestPageRow, ManifestPartsRow, ManifestRow};
use crate::rows::object::{Content, ExtentRange};

/// Returns the extent ranges in order. More than `limit` are rejected as too large; the caller must copy in steps.
pub(crate) fn resolve(
    rows: &mut Transaction<'_>,
    content: &Content,
    range: Range<u64>,
    limit: usize,
) -> Result<Vec<ExtentRange>, Stop> {
    let bytes = range.end.minus(range.start)?;
    let mut found = RangeCollector { range, ranges: Vec::new(), limit };
    found.in_content(rows, content, 0)?;
    let covered = ExtentRange::total_length(&found.ranges);
    assert_eq!(covered, bytes, "invariant 4: content covers its recorded size");
    Ok(found.ranges)
}

struct RangeCollector {
    range: Range<u64>,
    ranges: Vec<ExtentRange>,
    limit: usize,
}

impl RangeCollector {
    /// Collects the overlap with content that starts at object offset `at`.
    fn in_content(&mut self, rows: &mut Transaction<'_>, content: &Content, at: u64) -> Result<(), Stop> {
        match content {
            Content::Ranges(ranges) => self.in_ranges(ranges, at),
            Content::Manifest(id) => {
                let head = rows.require::<ManifestRow>(id)?;
                let wanted = self.range.start.saturating_sub(at);
                if head.parts.is_some() {
                    self.in_parts(rows, *id, head.pages, wanted, at)
                } else {
                    self.in_pages(rows, *id, head.pages, wanted, at)
                }
            }
        }
    }

    fn in_pages(
        &mut self,
        rows: &mut Transaction<'_>,
        id: ManifestId,
        pages: u32,
        wanted: u64,
        at: u64,
    ) -> Result<(), Stop> {
        let first = find_page(rows, id, pages, wanted, |page: &ManifestPageRow| page.offset)?;
        for number in first..pages {
            let page = rows.require::<ManifestPageRow>(&(id, number))?;
            if at.plus(page.offset)? >= self.range.end {
                break;
            }
            self.in_ranges(&page.ranges, at.plus(page.offset)?)?;
        }
        Ok(())
    }

    fn in_parts(
        &mut self,
        rows: &mut Transaction<'_>,
        id: ManifestId,
        pages: u32,
        wanted: u64,
        at: u64,
    ) -> Result<(), Stop> {
        let first = find_page(rows, id, pages, wanted, |page: &ManifestPartsRow| page.offset)?;
        for number in first..pages {
            let page = rows.require::<ManifestPartsRow>(&(id, number))?;
            let mut begin = at.plus(page.offset)?;
            for part in &page.parts {
                if begin >= self.range.end {
                    return Ok(());
                }
                if begin.plus(part.size)? > self.range.start {
                    self.in_content(rows, &part.content, begin)?;
                }
                begin.increase(part.size)?;
            }
        }
        Ok(())
    }

    fn in_ranges(&mut self, ranges: &[ExtentRange], mut at: u64) -> Result<(), Stop> {
        for range in ranges {
            let end = at.plus(range.length.into())?;
            let (from, to) = (at.max(self.range.start), end.min(self.range.end));
            if from < to {
                if self.ranges.len() == self.limit {
                    return Err(Rejection::TooLarge.into());
                }
                let to_u32 = |length: u64| u32::try_from(length).expect("bounded by the extent length");
                self.ranges.push(ExtentRange {
                    extent: range.extent,
                    offset: range.offset.plus(to_u32(from.minus(at)?))?,
                    length: to_u32(to.minus(from)?),
                });
            }
            at = end;
        }
        Ok(())
    }
}

/// Finds the last page that starts at or before offset `at`.
fn find_page<R: Row<Key = (ManifestId, u32)>>(
    rows: &mut Transaction<'_>,
    id: ManifestId,
    pages: u32,
    at: u64,
    offset: impl Fn(&R) -> u64,
) -> Result<u32, Stop> {
    let (mut low, mut high) = (0, pages);
    while high.minus(low)? > 1 {
        let middle = u32::midpoint(low, high);
        if offset(&*rows.require::<R>(&(id, middle))?) <= at { low = middle } else { high = middle }
    }
    Ok(low)
}
