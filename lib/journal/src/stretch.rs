//! Deletes adjacent records with a single hole.
//!
//! ```text
//! | header | live | header | delete | header | delete | delete | header | live | footer |
//!                          '------------ one hole -------------'
//! ```
//!
//! This applies only to sealed segments. The footer confirms each name without reading the record, and proves that no
//! live record is between two consecutive entries. A group header is punched only with its whole group. See ADR 0052.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;

use crate::error::JournalError;
use crate::files::File;
use crate::format::{BLOCK_BYTES, Entry, Footer, Look, SegmentKey, is_small};
use crate::name::RecordName;
use crate::place::Place;
use crate::sealed::{Holes, Presence, RollCall, read_footer};
use crate::segments::Segments;

/// Limits the hole, because appends wait while it is punched.
const STRETCH_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// Records to delete, by their expected location.
pub type Doomed = BTreeMap<Place, RecordName>;

/// Two or more adjacent records whose names were verified.
#[derive(Debug)]
pub struct Stretch {
    places: Vec<Place>,
}

impl Stretch {
    /// In offset order.
    pub fn places(&self) -> &[Place] {
        &self.places
    }

    pub(crate) fn blocks(&self) -> Range<u64> {
        self.places[0].offset..self.places[self.places.len() - 1].end()
    }
}

#[derive(Debug, Default)]
pub(crate) struct Stretches {
    /// The last footer read. The next batch is usually in the same segment.
    footer: Option<Footer>,
    /// Segments that are no longer searched. A failing footer read can block appends for seconds.
    barren: BTreeSet<u32>,
}

impl Stretches {
    /// See [`crate::Journal::find_punch_batch`].
    pub fn around(&mut self, segments: &Segments, place: Place, doomed: &Doomed) -> Option<Stretch> {
        if !may_join(segments, place) || !has_company(place, doomed) || self.barren.contains(&place.segment) {
            return None;
        }
        self.look(segments, place, doomed).unwrap_or_else(|error| {
            tracing::warn!(segment = place.segment, %error, "cannot read the segment footer; its records will be deleted individually");
            self.barren.insert(place.segment);
            None
        })
    }

    pub fn forget(&mut self, ordinal: u32) {
        self.barren.remove(&ordinal);
        self.footer.take_if(|footer| footer.trailer.key.ordinal == ordinal);
    }

    fn look(&mut self, segments: &Segments, place: Place, doomed: &Doomed) -> Result<Option<Stretch>, JournalError> {
        let (segment, file) = segments.file(place)?;
        let failed = |source| JournalError::io("read the footer of", &segments.path(place.segment), source);
        if self.footer.as_ref().is_none_or(|footer| footer.trailer.key != segment.key) {
            self.footer = footer_for_holes(&*file, &segment.key).map_err(failed)?;
        }
        let Some(footer) = &self.footer else {
            self.barren.insert(place.segment);
            return Ok(None);
        };
        listed_around(&*file, footer, place, doomed).map_err(failed)
    }
}

/// Whether a record is eligible for a batch.
pub(crate) fn may_join(segments: &Segments, place: Place) -> bool {
    let is_sealed = || segments.get(place.segment).is_some_and(|segment| segment.counts().sealed);
    !is_small(place.length) && place.length < STRETCH_BYTES_MAX && is_sealed()
}

/// Whether another candidate is within one group header's distance, which makes reading the footer worthwhile.
pub(crate) fn has_company(place: Place, doomed: &Doomed) -> bool {
    let follow =
        |first: Place, second: Place| first.segment == second.segment && second.offset <= first.end() + BLOCK_BYTES;
    doomed.range(..place).next_back().is_some_and(|(&before, _)| follow(before, place))
        || doomed.range(place..).nth(1).is_some_and(|(&behind, _)| follow(place, behind))
}

/// Returns `None` if the filesystem cannot punch holes.
fn footer_for_holes(file: &dyn File, key: &SegmentKey) -> io::Result<Option<Footer>> {
    let length = file.len()?;
    if Holes::of(file, length)? == Holes::Nothing {
        return Ok(None);
    }
    match read_footer(file, key.ordinal, length)? {
        Look::Sound(footer) if footer.trailer.key == *key => Ok(Some(footer)),
        _ => Err(io::Error::new(io::ErrorKind::InvalidData, "the footer is corrupt")),
    }
}

fn listed_around(file: &dyn File, footer: &Footer, place: Place, doomed: &Doomed) -> io::Result<Option<Stretch>> {
    let listed = &footer.entries[..];
    let place_of = |entry: &Entry| Place { offset: entry.offset, length: entry.length, ..place };
    let Ok(at) = listed.binary_search_by_key(&place, place_of) else { return Ok(None) };
    let mut roll = RollCall::new(file);
    let mut goes = |entry: &Entry| -> io::Result<bool> {
        let named = doomed.get(&place_of(entry)).is_some_and(|name| entry.name == Some(*name));
        Ok(named
            && !is_small(entry.length)
            && roll.presence(&footer.trailer.key, entry, Holes::Tell)? == Presence::There)
    };
    if !goes(&listed[at])? {
        return Ok(None);
    }
    let fits = |first: usize, last: usize| listed[last].end() - listed[first].offset <= STRETCH_BYTES_MAX;
    let (mut first, mut last) = (at, at);
    while first > 0 && fits(first - 1, last) && goes(&listed[first - 1])? {
        first -= 1;
    }
    while last + 1 < listed.len() && fits(first, last + 1) && goes(&listed[last + 1])? {
        last += 1;
    }
    let begins_a_group = |n: &usize| listed.get(*n).is_none_or(|entry| entry.offset > listed[n - 1].end());
    // If the batch ends inside a group, that group must keep its header, so only one side of the header is punched now.
    match (first + 1..=last + 1).rfind(begins_a_group) {
        Some(group) if at < group => last = group - 1,
        Some(group) => first = group,
        None => {}
    }
    Ok((first < last).then(|| Stretch { places: listed[first..=last].iter().map(place_of).collect() }))
}
