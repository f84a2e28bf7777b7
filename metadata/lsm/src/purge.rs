//! Purges a key range: removes its tombstones and the rows that they hide, without merging levels.
//!
//! With merges alone, a tombstone reaches the oldest level only after about as much data has been written as the store holds.
//! Until then every scan of a deleted range would pass over its tombstones. A purge rewrites the runs in the range, one per step,
//! each within its own level. It starts with the oldest level, so that the hidden rows are gone before their tombstones are
//! dropped. Each step checks again that a tombstone hides nothing, so merges may run between the steps, and a restart may abandon
//! a purge.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::LogIndex;

use crate::error::LsmError;
use crate::level::{Level, LevelCursor, LevelRun, successor};
use crate::memtable::Row;
use crate::merge_iterator::{MergeIterator, Source};
use crate::run::cursor::RunCursor;
use crate::run::reader::CacheMode;
use crate::run_writer::RunWriter;
use crate::store::Shared;
use crate::tree::Tree;

/// The most key ranges for which the tombstones that scans skip are counted. The range with the lowest count is forgotten first.
const SCANNED_RANGES_MAX: usize = 16;

/// A range is purged even if no scan has run into its tombstones, if at least one in this many entries of the overlapping runs is
/// a tombstone.
const ENTRIES_PER_TOMBSTONE_MAX: u64 = 4;

/// The keys in `[first, last]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyRange {
    pub first: Bytes,
    pub last: Bytes,
}

impl KeyRange {
    fn overlaps(&self, other: &Self) -> bool {
        self.first <= other.last && other.first <= self.last
    }
}

/// A purge and its progress: the runs in older levels, and those before `from` in this level, are done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Purge {
    range: KeyRange,
    level: LogIndex,
    from: Bytes,
}

impl Purge {
    pub fn of(range: KeyRange) -> Self {
        Self { level: LogIndex(0), from: range.first.clone(), range }
    }
}

/// The purge in progress, and the ranges in which scans have skipped tombstones.
#[derive(Debug, Default)]
pub(crate) struct Purges {
    current: Option<Purge>,
    /// The key ranges in which scans have skipped tombstones, each with the total number skipped.
    scanned: Vec<(KeyRange, u64)>,
}

impl Purges {
    pub fn record_scan(&mut self, mut range: KeyRange, mut tombstones: u64) {
        if let Some(position) = self.scanned.iter().position(|(known, _)| known.overlaps(&range)) {
            let (known, skipped) = self.scanned.remove(position);
            range = KeyRange { first: known.first.min(range.first), last: known.last.max(range.last) };
            tombstones = tombstones.saturating_add(skipped);
        }
        self.scanned.truncate(SCANNED_RANGES_MAX - 1);
        self.scanned.push((range, tombstones));
        self.scanned.sort_by_key(|&(_, skipped)| std::cmp::Reverse(skipped));
    }

    /// The purge in progress. If there is none, a new purge of the range in which scans have skipped the most tombstones, if
    /// those are at least `tombstones_min`.
    pub fn due(&self, tombstones_min: u64) -> Option<Purge> {
        let costly = self.scanned.first().filter(|(_, skipped)| *skipped >= tombstones_min);
        self.current.clone().or_else(|| costly.map(|(range, _)| Purge::of(range.clone())))
    }

    /// Records a step of `purge`. `next` is `None` after the last.
    pub fn advance(&mut self, purge: &Purge, next: Option<Purge>) {
        if next.is_none() {
            let KeyRange { first, last } = &purge.range;
            self.scanned.retain(|(range, _)| range.first < *first || range.last > *last);
        }
        self.current = next;
    }
}

/// The key range of a run that is mostly tombstones, if purging it rewrites only a few entries per tombstone.
pub(crate) fn dense_range(tree: &Tree, tombstones_min: u64) -> Option<KeyRange> {
    // Skip trimmed runs, whose counts include rows that are gone.
    let is_mostly_tombstones = |part: &&LevelRun| {
        let name = part.run.name();
        !part.trimmed && name.tombstones >= tombstones_min && name.tombstones > name.entries / 2
    };
    let is_dense = |part: &&LevelRun| {
        let overlapping = tree.levels.iter().flat_map(|level| level.overlapping(&part.first, &part.last));
        let (entries, tombstones) = overlapping
            .map(|other| other.run.name())
            .fold((0, 0), |(entries, tombstones), name| (entries + name.entries, tombstones + name.tombstones));
        entries <= tombstones * ENTRIES_PER_TOMBSTONE_MAX
    };
    let part = tree.levels.iter().flat_map(|level| &level.runs).filter(is_mostly_tombstones).find(is_dense)?;
    Some(KeyRange { first: part.first.clone(), last: part.last.clone() })
}

/// Decides which rows of one level a purge can drop. The rows must be checked in ascending key order.
struct ObsoleteRows<'a> {
    range: &'a KeyRange,
    newer: MergeIterator,
    older: MergeIterator,
}

impl<'a> ObsoleteRows<'a> {
    fn new(tree: &Tree, depth: usize, range: &'a KeyRange) -> Result<Self, LsmError> {
        let merged = |levels: &[Arc<Level>]| {
            let cursor = |level: &Arc<Level>| LevelCursor::seek_in(level.clone(), &[], CacheMode::Uncached);
            levels
                .iter()
                .map(|level| cursor(level).map(Source::Level))
                .collect::<Result<_, _>>()
                .map(MergeIterator::new)
        };
        Ok(Self { range, newer: merged(&tree.levels[..depth])?, older: merged(&tree.levels[depth + 1..])? })
    }

    /// Whether the row is in the range and can be dropped: a newer level has the same key, or the row is a tombstone and no older
    /// level has its key.
    fn contains(&mut self, (key, value): &Row) -> Result<bool, LsmError> {
        let has_key = |levels: &mut MergeIterator| levels.seek(key).map(|()| levels.key() == Some(key.as_ref()));
        let in_range = self.range.first <= *key && *key <= self.range.last;
        Ok(in_range && (has_key(&mut self.newer)? || (value.is_none() && !has_key(&mut self.older)?)))
    }
}

/// What a step of a purge has done.
pub(crate) struct PurgeStep {
    pub changed: Option<Arc<Level>>,
    /// `None` if the purge is complete.
    pub next: Option<Purge>,
}

/// Examines the next run of a purge, and rewrites it if it has obsolete rows.
pub(crate) fn step(
    shared: &Shared,
    tree: &Tree,
    purge: &Purge,
    directories: &[PathBuf],
) -> Result<PurgeStep, LsmError> {
    let range = &purge.range;
    let mut levels = tree.levels.iter().enumerate().rev().filter(|(_, level)| level.id >= purge.level);
    let found = levels.find_map(|(depth, level)| {
        let position = level.position(if level.id == purge.level { &purge.from } else { &range.first });
        level.runs.get(position).filter(|part| part.first <= range.last).map(|_| (depth, position))
    });
    let Some((depth, position)) = found else { return Ok(PurgeStep { changed: None, next: None }) };
    let level = &tree.levels[depth];
    let part = &level.runs[position];
    let next = Some(Purge { range: range.clone(), level: level.id, from: successor(&part.last).into() });
    if !has_obsolete_row(part, ObsoleteRows::new(tree, depth, range)?)? {
        return Ok(PurgeStep { changed: None, next });
    }
    let mut obsolete = ObsoleteRows::new(tree, depth, range)?;
    let mut writer = RunWriter::new(shared, directories, part.run.name().after, part.run.name().index);
    let mut cursor = RunCursor::seek_in(part.run.clone(), &part.first, CacheMode::Uncached)?;
    while let Some(row) = cursor.row() {
        if !obsolete.contains(&row)? {
            writer.add(&row.0, row.1.as_ref())?;
        }
        cursor.advance()?;
    }
    let mut runs = level.runs.clone();
    runs.splice(position..=position, writer.finish()?);
    Ok(PurgeStep { changed: Some(Level::new(level.id, runs)), next })
}

fn has_obsolete_row(part: &LevelRun, mut obsolete: ObsoleteRows<'_>) -> Result<bool, LsmError> {
    let range = obsolete.range;
    let mut cursor = RunCursor::seek_in(part.run.clone(), (&part.first).max(&range.first), CacheMode::Uncached)?;
    while let Some(row) = cursor.row().filter(|(key, _)| *key <= range.last) {
        if obsolete.contains(&row)? {
            return Ok(true);
        }
        cursor.advance()?;
    }
    Ok(false)
}
