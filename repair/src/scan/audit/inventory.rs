//! Compares the chunks on the drives with those that one view of the metadata references.
//!
//! The view is held throughout, so every chunk that it references was durable beforehand and cannot be collected (invariants 4
//! and 7): a chunk that is not found is really missing. An unreferenced chunk may have been written since, so it is checked again
//! in a newer view. A range of chunks is listed only if its digest differs from the expected one.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::ops::ControlFlow;
use std::time::Duration;

use cairn_core::chunk_store::RangeDigester;
use cairn_core::{ChunkError, ChunkName, ChunkStore, DriveId, Drives, StripeId};
use cairn_state_machine::row::{Row, Table};
use cairn_state_machine::rows::garbage::GarbageRow;
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::{RowError, RowSource};
use futures::future::join_all;

use crate::scan::inventory::{Range, last_name};
use crate::scan::probe::is_dead;
use crate::scan::quarantine::Quarantine;

/// The number of stripes compared, and of chunks listed, at a time.
const PAGE: usize = 1024;

const DRIVE_TIMEOUT: Duration = Duration::from_secs(10);

/// The most unreferenced chunks that are checked again, and the most missing chunks that are reported by name.
const NAMES_MAX: usize = 10_000;

/// The most garbage chunks that are recognized, at eight bytes each.
const GARBAGE_MAX: usize = 8 << 20;

/// The chunks on one drive, compared with the metadata.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Inventory {
    /// Referenced chunks that the drive has.
    pub present: u64,
    /// Referenced chunks that the drive lacks.
    pub missing: u64,
    pub garbage: u64,
    /// Chunks of writes that are in progress or have failed.
    pub unreferenced: u64,
    pub quarantined: u64,
    /// Why the comparison could not be completed.
    pub problem: Option<String>,
}

#[derive(Debug, Default)]
pub struct Comparison {
    pub drives: BTreeMap<DriveId, Inventory>,
    pub missing: Vec<(DriveId, ChunkName)>,
}

#[derive(Debug)]
pub(super) struct Comparer<'a> {
    drives: &'a Drives,
    inventories: BTreeMap<DriveId, Inventory>,
    garbage: Garbage,
    unreferenced: BTreeSet<(DriveId, ChunkName)>,
    quarantine: BTreeMap<DriveId, Quarantine>,
    missing: Vec<(DriveId, ChunkName)>,
    after: Option<StripeId>,
}

impl<'a> Comparer<'a> {
    pub(super) fn new(
        rows: &impl RowSource,
        drives: &'a Drives,
        selected: impl Iterator<Item = DriveId>,
    ) -> Result<Self, RowError> {
        let garbage = Garbage::read(rows)?;
        let problem = (garbage.hashes.len() == GARBAGE_MAX)
            .then(|| format!("over {GARBAGE_MAX} chunks await garbage collection; try again when there are fewer"));
        let inventory = Inventory { problem, ..Inventory::default() };
        Ok(Self {
            drives,
            inventories: selected.map(|drive| (drive, inventory.clone())).collect(),
            garbage,
            unreferenced: BTreeSet::new(),
            quarantine: BTreeMap::new(),
            missing: Vec::new(),
            after: None,
        })
    }

    /// Compares the next page of stripes. Returns their number, and whether there are more.
    pub(super) async fn step(&mut self, rows: &impl RowSource) -> Result<(usize, bool), RowError> {
        let page = StripeRow::page(rows, self.after.as_ref(), PAGE)?;
        let last = page.last().map(|(id, _)| *id);
        let until = last.filter(|_| page.len() == PAGE);
        let range = Range { after: self.after.map(last_name), until: until.map(last_name) };
        let mut referenced: BTreeMap<DriveId, BTreeSet<ChunkName>> = BTreeMap::new();
        for (stripe, row) in &page {
            for (position, placed) in (0u8..).zip(&row.positions) {
                let name = ChunkName { stripe: *stripe, position, write: placed.write };
                referenced.entry(placed.drive).or_default().insert(name);
            }
        }
        let requests =
            self.inventories.iter().filter(|(_, inventory)| inventory.problem.is_none()).map(|(&drive, _)| {
                let expected = referenced.remove(&drive).unwrap_or_default();
                let drives = self.drives;
                async move {
                    let count = expected.len() as u64;
                    (drive, count, compare(drives, drive, range, expected).await)
                }
            });
        for (drive, expected, response) in join_all(requests.collect::<Vec<_>>()).await {
            let inventory = self.inventories.entry(drive).or_default();
            match response {
                Ok((missing, others)) => {
                    inventory.present += expected - missing.len() as u64;
                    inventory.missing += missing.len() as u64;
                    let capacity = NAMES_MAX.saturating_sub(self.missing.len());
                    self.missing.extend(missing.into_iter().take(capacity).map(|name| (drive, name)));
                    for name in others {
                        if self.garbage.contains(drive, name) {
                            inventory.garbage += 1;
                        } else {
                            inventory.unreferenced += 1;
                            self.quarantine.entry(drive).or_default().count(rows, name.write, 0)?;
                            if self.unreferenced.len() < NAMES_MAX {
                                self.unreferenced.insert((drive, name));
                            }
                        }
                    }
                }
                Err(error) => inventory.problem = Some(error.to_string()),
            }
        }
        self.after = last;
        Ok((page.len(), until.is_some()))
    }

    /// Checks the unreferenced chunks again in a newer view, and returns the result.
    pub(super) fn finish(mut self, newer: &impl RowSource) -> Result<Comparison, RowError> {
        drop(self.garbage);
        let garbage = Garbage::read(newer)?;
        for (drive, name) in &self.unreferenced {
            let row = StripeRow::get(newer, &name.stripe)?;
            let placed = row.and_then(|row| row.positions.get(usize::from(name.position)).copied());
            let referenced = placed.is_some_and(|placed| (placed.drive, placed.write) == (*drive, name.write));
            if referenced || garbage.contains(*drive, *name) {
                self.inventories.entry(*drive).or_default().unreferenced -= 1;
            }
        }
        for (drive, quarantine) in &mut self.quarantine {
            quarantine.recheck(newer)?;
            self.inventories.entry(*drive).or_default().quarantined = quarantine.chunks();
        }
        Ok(Comparison { drives: self.inventories, missing: self.missing })
    }
}

/// Returns the expected chunks that are missing, and the chunks that were not expected.
async fn compare(
    drives: &Drives,
    drive: DriveId,
    range: Range,
    mut expected: BTreeSet<ChunkName>,
) -> Result<(BTreeSet<ChunkName>, Vec<ChunkName>), ChunkError> {
    let store = drives.get(drive)?;
    if store.is_detached() {
        return Ok((expected, Vec::new()));
    }
    if range.after.is_none() && is_dead(drives, drive, DRIVE_TIMEOUT).await {
        return Err(ChunkError::Unavailable(drive, "it has failed and returns no chunks".into()));
    }
    let mut digester = RangeDigester::default();
    expected.iter().for_each(|name| digester.add(name));
    if with_timeout(&*store, store.digest(range.after, range.until)).await? == digester.finish() {
        return Ok((BTreeSet::new(), Vec::new()));
    }
    let (mut others, mut after) = (Vec::new(), range.after);
    loop {
        let page = with_timeout(&*store, store.list(after, PAGE)).await?;
        let inside = page.iter().take_while(|stat| range.until.is_none_or(|until| stat.name <= until));
        others.extend(inside.map(|stat| stat.name).filter(|name| !expected.remove(name)));
        after = page.last().map(|stat| stat.name);
        if page.len() < PAGE || range.until.is_some_and(|until| after > Some(until)) {
            return Ok((expected, others));
        }
    }
}

async fn with_timeout<T>(
    store: &dyn ChunkStore,
    response: impl Future<Output = Result<T, ChunkError>>,
) -> Result<T, ChunkError> {
    let timed_out = |_| Err(ChunkError::Unavailable(store.drive(), "the request timed out".into()));
    tokio::time::timeout(DRIVE_TIMEOUT, response).await.unwrap_or_else(timed_out)
}

/// The first [`GARBAGE_MAX`] garbage chunks. A collision of hashes would only count one unreferenced chunk as garbage.
#[derive(Debug)]
struct Garbage {
    /// Sorted.
    hashes: Vec<u64>,
}

impl Garbage {
    fn read(rows: &impl RowSource) -> Result<Self, RowError> {
        let mut hashes = Vec::new();
        GarbageRow::scan(rows, &[Table::Garbage as u8], |key, row| {
            hashes.push(Self::hash(row.drive, key.chunk));
            if hashes.len() < GARBAGE_MAX { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        hashes.sort_unstable();
        Ok(Self { hashes })
    }

    fn hash(drive: DriveId, chunk: ChunkName) -> u64 {
        BuildHasherDefault::<DefaultHasher>::default().hash_one((drive, chunk))
    }

    fn contains(&self, drive: DriveId, chunk: ChunkName) -> bool {
        self.hashes.binary_search(&Self::hash(drive, chunk)).is_ok()
    }
}
