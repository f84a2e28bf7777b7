//! Records that lie side by side and go together: one hole for all of them.
//!
//! ```text
//! | header | lives | header | doomed | header | doomed | doomed | header | lives | footer |
//!                           '------------ one hole -------------'
//! ```
//! Only in sealed segments. Their footer vouches for each name, so no record is read, and for there being nothing between two
//! records but headers of groups, which it has made needless. See `docs/adr/0052-neighbours-are-deleted-with-one-hole.md`.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use crate::files::File;
use crate::format::{BLOCK_BYTES, Entry, Look, is_small};
use crate::name::RecordName;
use crate::place::Place;
use crate::sealed::{Holes, Presence, RollCall, read_footer};

/// The longest hole for several records: appends wait while it is made.
const STRETCH_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// Records that are to be deleted, by where they are believed to be.
pub type Doomed = BTreeMap<Place, RecordName>;

/// Two or more records, proven to have their names and to follow each other.
#[derive(Debug)]
pub struct Stretch {
    places: Vec<Place>,
}

impl Stretch {
    /// Of its records, in order.
    pub fn places(&self) -> &[Place] {
        &self.places
    }

    pub(crate) fn blocks(&self) -> Range<u64> {
        self.places[0].offset..self.places[self.places.len() - 1].end()
    }

    /// Whether another of the doomed lies no further away than a header is long.
    pub(crate) fn may_be_around(place: Place, doomed: &Doomed) -> bool {
        let follow = |first: Place, second: Place| {
            first.segment == second.segment
                && !is_small(first.length.min(second.length))
                && second.offset <= first.end() + BLOCK_BYTES
                && second.end() - first.offset <= STRETCH_BYTES_MAX
        };
        doomed.range(..place).next_back().is_some_and(|(&before, _)| follow(before, place))
            || doomed.range(place..).nth(1).is_some_and(|(&behind, _)| follow(place, behind))
    }

    /// The doomed around one of them, in a sealed segment. None where it is alone, or the filesystem makes no holes.
    pub(crate) fn around(file: &dyn File, place: Place, doomed: &Doomed) -> io::Result<Option<Self>> {
        let length = file.len()?;
        if Holes::of(file, length)? == Holes::Nothing {
            return Ok(None);
        }
        let Look::Sound(footer) = read_footer(file, place.segment, length)? else { return Ok(None) };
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
        Ok((first < last).then(|| Self { places: listed[first..=last].iter().map(place_of).collect() }))
    }
}
