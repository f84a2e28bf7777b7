//! Groups extents by the write that they belong to, and recognizes a write of which every byte is present.
//!
//! Extents arrive in any order, and an extent that repair has rewritten may arrive twice.

use std::collections::{BTreeMap, BTreeSet};

/// The most fragments that wait for the rest of their write, and the most complete writes that are remembered.
pub const TRACKED_MAX: usize = 1 << 18;

/// A byte range of an object or part.
#[derive(Debug, Clone, Copy)]
pub struct Fragment<P> {
    pub offset: u64,
    pub length: u64,
    pub is_last: bool,
    pub payload: P,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Assembled<P> {
    /// The payloads of all fragments of the write, in order.
    Complete(Vec<P>),
    /// The write still lacks a fragment, or it was complete before.
    Nothing,
    /// Too many fragments are waiting, so this one was not kept.
    Overflow(P),
}

#[derive(Debug)]
pub struct Assembler<W, P> {
    /// By write and offset.
    waiting: BTreeMap<W, BTreeMap<u64, Fragment<P>>>,
    fragments: usize,
    complete: BTreeSet<W>,
    is_approximate: bool,
}

impl<W, P> Default for Assembler<W, P> {
    fn default() -> Self {
        Self { waiting: BTreeMap::new(), fragments: 0, complete: BTreeSet::new(), is_approximate: false }
    }
}

impl<W: Ord, P> Assembler<W, P> {
    pub fn add(&mut self, write: W, fragment: Fragment<P>) -> Assembled<P> {
        if self.complete.contains(&write) {
            return Assembled::Nothing;
        }
        let is_whole = fragment.offset == 0 && fragment.is_last;
        // A write that already has fragments gets a higher limit, because completing it frees the memory of those fragments.
        let limit = if self.waiting.contains_key(&write) { 2 * TRACKED_MAX } else { TRACKED_MAX };
        if self.fragments >= limit && !is_whole {
            self.is_approximate = true;
            return Assembled::Overflow(fragment.payload);
        }
        let mut fragments = self.waiting.remove(&write).unwrap_or_default();
        self.fragments += usize::from(fragments.insert(fragment.offset, fragment).is_none());
        let has_last = fragments.values().next_back().is_some_and(|fragment| fragment.is_last);
        let follow = |end: u64, next: &Fragment<P>| end.checked_add(next.length).filter(|_| next.offset == end);
        if !has_last || fragments.values().try_fold(0, follow).is_none() {
            self.waiting.insert(write, fragments);
            return Assembled::Nothing;
        }
        self.fragments -= fragments.len();
        if self.complete.len() < TRACKED_MAX {
            self.complete.insert(write);
        } else {
            self.is_approximate = true;
        }
        Assembled::Complete(fragments.into_values().map(|fragment| fragment.payload).collect())
    }

    /// Whether a write may have been missed, or returned twice.
    pub fn is_approximate(&self) -> bool {
        self.is_approximate
    }

    /// One payload of each write that lacks a fragment.
    pub fn into_incomplete(self) -> impl Iterator<Item = P> {
        self.waiting.into_values().filter_map(|fragments| Some(fragments.into_values().next()?.payload))
    }
}
