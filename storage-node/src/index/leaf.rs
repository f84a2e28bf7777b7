//! A leaf of the in-memory chunk index: sorted entries, each encoded as its difference from the previous one.
//!
//! ```text
//! | flags | position | one variable-length difference for each field that has its bit set in the flags |
//! ```
//!
//! Neighbors in name order usually come from the same session and were written at about the same time, so an entry
//! takes 5 to 25 bytes instead of 53. This is not a stored format.

use cairn_core::{ChunkName, SessionId, StripeId, WriteId};
use cairn_journal::RecordLocation;

pub(super) type Entry = (ChunkName, RecordLocation);

/// The numbers of an entry: the stripe id's session and counter; segment, offset and length; the write id's session and counter.
type Fields = [u64; 7];

/// Set if the write id is the stripe's id, as for every chunk that was never moved. The last two fields are then omitted.
const FIRST_WRITE: u8 = 0x80;

/// One byte with the number of entries, then the entries. The first entry is encoded relative to the caller's `base` name.
#[derive(Debug)]
pub(super) struct Leaf(Box<[u8]>);

impl Leaf {
    pub fn new(base: &ChunkName, entries: &[Entry]) -> Self {
        let (mut bytes, mut previous) = (Vec::with_capacity(1024), base_fields(base));
        bytes.push(entries.len() as u8);
        entries.iter().for_each(|entry| encode(entry, &mut previous, &mut bytes));
        Self(Box::from(&bytes[..]))
    }

    pub fn count(&self) -> usize {
        usize::from(self.0[0])
    }

    #[cfg(test)]
    pub fn bytes(&self) -> usize {
        self.0.len()
    }

    pub fn entries(&self, base: &ChunkName) -> Entries<'_> {
        Entries { rest: &self.0[1..], previous: base_fields(base) }
    }

    pub fn get(&self, base: &ChunkName, name: &ChunkName) -> Option<RecordLocation> {
        self.entries(base).find(|(other, _)| other >= name).filter(|(other, _)| other == name).map(|(_, at)| at)
    }

    /// Inserts or replaces an entry, or removes it if `location` is `None`, and returns its old location. Of the other entries,
    /// only the next one is encoded again.
    pub fn set(
        &mut self,
        base: &ChunkName,
        name: &ChunkName,
        location: Option<RecordLocation>,
    ) -> Option<RecordLocation> {
        let mut entries = self.entries(base);
        let (mut before, mut next) = (entries.clone(), entries.next());
        while next.is_some_and(|(other, _)| other < *name) {
            (before, next) = (entries.clone(), entries.next());
        }
        let old = next.filter(|(other, _)| other == name).map(|(_, old)| old);
        if old.is_some() {
            next = entries.next();
        }
        let mut changed = Vec::with_capacity(64);
        for entry in location.map(|location| (*name, location)).iter().chain(&next) {
            encode(entry, &mut before.previous, &mut changed);
        }
        self.0 = [&self.0[..self.0.len() - before.rest.len()], &changed, entries.rest].concat().into();
        self.0[0] = self.0[0] + u8::from(location.is_some()) - u8::from(old.is_some());
        old
    }
}

#[derive(Debug, Clone)]
pub(super) struct Entries<'a> {
    rest: &'a [u8],
    previous: Fields,
}

impl Iterator for Entries<'_> {
    type Item = Entry;

    #[inline]
    fn next(&mut self) -> Option<Entry> {
        let (flags, position) = (*self.rest.first()?, self.rest[1]);
        let (mut pending, mut at) = (flags & !FIRST_WRITE, 2);
        while pending != 0 {
            let (mut zigzag, mut shift) = (0, 0);
            loop {
                let byte = self.rest[at];
                zigzag |= u64::from(byte & 0x7F) << shift;
                (at, shift) = (at + 1, shift + 7);
                if byte < 0x80 {
                    break;
                }
            }
            let field = &mut self.previous[pending.trailing_zeros() as usize];
            *field = field.wrapping_add((zigzag >> 1) ^ (zigzag & 1).wrapping_neg());
            pending &= pending - 1;
        }
        self.rest = &self.rest[at..];
        if flags & FIRST_WRITE != 0 {
            (self.previous[5], self.previous[6]) = (self.previous[0], self.previous[1]);
        }
        let [session, counter, segment, offset, length, write_session, write_counter] = self.previous;
        let stripe = StripeId(WriteId { session: SessionId(session), counter });
        let write = WriteId { session: SessionId(write_session), counter: write_counter };
        Some((ChunkName { stripe, position, write }, RecordLocation { segment: segment as u32, offset, length }))
    }
}

fn fields((ChunkName { stripe, write, .. }, at): &Entry) -> Fields {
    [stripe.0.session.0, stripe.0.counter, u64::from(at.segment), at.offset, at.length, write.session.0, write.counter]
}

fn base_fields(base: &ChunkName) -> Fields {
    fields(&(*base, RecordLocation { segment: 0, offset: 0, length: 0 }))
}

fn encode(entry: &Entry, previous: &mut Fields, bytes: &mut Vec<u8>) {
    let (name, fields, start) = (entry.0, fields(entry), bytes.len());
    let (flags, count) = if name.write == name.stripe.0 { (FIRST_WRITE, 5) } else { (0, 7) };
    bytes.extend([flags, name.position]);
    for field in (0..count).filter(|&field| fields[field] != previous[field]) {
        bytes[start] |= 1 << field;
        // Zigzag encoding keeps small negative differences short.
        let difference = fields[field].wrapping_sub(previous[field]);
        let mut zigzag = (difference << 1) ^ (difference >> 63).wrapping_neg();
        while zigzag >= 0x80 {
            bytes.push(zigzag as u8 | 0x80);
            zigzag >>= 7;
        }
        bytes.push(zigzag as u8);
    }
    *previous = fields;
}
