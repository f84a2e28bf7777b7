//! Deletes adjacent records with a single hole.
//!
//! ```text
//! | header | live | header | delete | header | delete | delete | header | live | footer |
//!                          '------------ one hole -------------'
//! ```
//!
//! This applies only to sealed segments. The footer confirms each name without reading the record, and proves that no
//! live record is between two consecutive entries. A group header is punched only with its whole group.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;

use crate::error::JournalError;
use crate::files::File;
use crate::format::{BLOCK_BYTES, Decoded, Entry, Footer, SegmentKey, is_small};
use crate::location::RecordLocation;
use crate::name::RecordName;
use crate::sealed::{HoleSupport, Presence, PresenceChecker, read_footer};
use crate::segments::Segments;

/// Limits the hole, because appends wait while it is punched.
const BATCH_BYTES_MAX: u64 = 4 * 1024 * 1024;

pub type DeleteCandidates = BTreeMap<RecordLocation, RecordName>;

/// Two or more adjacent records whose names were verified.
#[derive(Debug)]
pub struct PunchBatch {
    locations: Vec<RecordLocation>,
}

impl PunchBatch {
    /// In offset order.
    pub fn locations(&self) -> &[RecordLocation] {
        &self.locations
    }

    pub(crate) fn blocks(&self) -> Range<u64> {
        self.locations[0].offset..self.locations[self.locations.len() - 1].end()
    }
}

#[derive(Debug, Default)]
pub(crate) struct BatchFinder {
    /// The last footer read. The next batch is usually in the same segment.
    footer: Option<Footer>,
    /// Segments whose footer could not be used. They are not tried again, because a failing read can block appends for seconds.
    skipped: BTreeSet<u32>,
}

impl BatchFinder {
    /// See [`crate::Journal::find_punch_batch`].
    pub fn find(
        &mut self,
        segments: &Segments,
        location: RecordLocation,
        candidates: &DeleteCandidates,
    ) -> Option<PunchBatch> {
        if !is_eligible(segments, location)
            || !has_adjacent_candidate(location, candidates)
            || self.skipped.contains(&location.segment)
        {
            return None;
        }
        self.try_find(segments, location, candidates).unwrap_or_else(|error| {
            tracing::warn!(segment = location.segment, %error, "cannot read the segment footer; its records will be deleted individually");
            self.skipped.insert(location.segment);
            None
        })
    }

    pub fn forget(&mut self, ordinal: u32) {
        self.skipped.remove(&ordinal);
        self.footer.take_if(|footer| footer.trailer.key.ordinal == ordinal);
    }

    fn try_find(
        &mut self,
        segments: &Segments,
        location: RecordLocation,
        candidates: &DeleteCandidates,
    ) -> Result<Option<PunchBatch>, JournalError> {
        let (segment, file) = segments.file(location)?;
        let failed = |source| JournalError::io("read the footer of", &segments.path(location.segment), source);
        if self.footer.as_ref().is_none_or(|footer| footer.trailer.key != segment.key) {
            self.footer = footer_for_holes(&*file, &segment.key).map_err(failed)?;
        }
        let Some(footer) = &self.footer else {
            self.skipped.insert(location.segment);
            return Ok(None);
        };
        batch_from_footer(&*file, footer, location, candidates).map_err(failed)
    }
}

pub(crate) fn is_eligible(segments: &Segments, location: RecordLocation) -> bool {
    let is_sealed = || segments.get(location.segment).is_some_and(|segment| segment.counts().sealed);
    !is_small(location.length) && location.length < BATCH_BYTES_MAX && is_sealed()
}

/// Whether another candidate is at most one block (a group header) away from `location`. Only then is reading the footer
/// worthwhile.
pub(crate) fn has_adjacent_candidate(location: RecordLocation, candidates: &DeleteCandidates) -> bool {
    let follow = |first: RecordLocation, second: RecordLocation| {
        first.segment == second.segment && second.offset <= first.end() + BLOCK_BYTES
    };
    candidates.range(..location).next_back().is_some_and(|(&before, _)| follow(before, location))
        || candidates.range(location..).nth(1).is_some_and(|(&behind, _)| follow(location, behind))
}

/// Reads the segment's footer, or returns `None` if the filesystem cannot punch holes, which makes batches useless.
fn footer_for_holes(file: &dyn File, key: &SegmentKey) -> io::Result<Option<Footer>> {
    let length = file.len()?;
    if HoleSupport::probe(file, length)? == HoleSupport::Unsupported {
        return Ok(None);
    }
    match read_footer(file, key.ordinal, length)? {
        Decoded::Valid(footer) if footer.trailer.key == *key => Ok(Some(footer)),
        _ => Err(io::Error::new(io::ErrorKind::InvalidData, "the footer is corrupt")),
    }
}

fn batch_from_footer(
    file: &dyn File,
    footer: &Footer,
    location: RecordLocation,
    candidates: &DeleteCandidates,
) -> io::Result<Option<PunchBatch>> {
    let listed = &footer.entries[..];
    let place_of = |entry: &Entry| RecordLocation { offset: entry.offset, length: entry.length, ..location };
    let Ok(at) = listed.binary_search_by_key(&location, place_of) else { return Ok(None) };
    let mut checker = PresenceChecker::new(file);
    let mut is_deletable = |entry: &Entry| -> io::Result<bool> {
        let named = candidates.get(&place_of(entry)).is_some_and(|name| entry.name == Some(*name));
        Ok(named
            && !is_small(entry.length)
            && checker.presence(&footer.trailer.key, entry, HoleSupport::Supported)? == Presence::Live)
    };
    if !is_deletable(&listed[at])? {
        return Ok(None);
    }
    let fits = |first: usize, last: usize| listed[last].end() - listed[first].offset <= BATCH_BYTES_MAX;
    let (mut first, mut last) = (at, at);
    while first > 0 && fits(first - 1, last) && is_deletable(&listed[first - 1])? {
        first -= 1;
    }
    while last + 1 < listed.len() && fits(first, last + 1) && is_deletable(&listed[last + 1])? {
        last += 1;
    }
    let starts_group = |n: &usize| listed.get(*n).is_none_or(|entry| entry.offset > listed[n - 1].end());
    // If the batch ends in the middle of a group, the rest of that group still needs the group's header, so the hole must not
    // cover it. Keep only the side of that header on which `location` lies.
    match (first + 1..=last + 1).rfind(starts_group) {
        Some(group) if at < group => last = group - 1,
        Some(group) => first = group,
        None => {}
    }
    let locations: Vec<_> = listed[first..=last].iter().map(place_of).collect();
    assert!(locations.contains(&location), "a batch contains the record that it was found for");
    assert!(locations.iter().all(|it| candidates.contains_key(it)), "a hole covers only records that may be deleted");
    Ok((first < last).then_some(PunchBatch { locations }))
}
