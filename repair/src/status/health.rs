//! Tracks what is unavailable, and derives the health of each stripe and object from it.
//!
//! One lost drive degrades millions of stripes, so the scan records only the causes: unavailable drives, and individual
//! chunks missing from drives that respond. The health of any stripe row, even one that has moved since, follows from
//! these.
//!
//! ```text
//! scan -> Unavailable { drives, chunks } --empty------> every object is intact; the totals come from the ledger
//!                                        \-not empty--> walk all versions in steps -> HealthReport (count)
//!                                                   \-> list the unreadable objects page by page
//! ```

pub mod count;
pub mod walk;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use cairn_core::{ChunkName, DriveId, Geometry, StripeId, WallTime};
use cairn_state_machine::rows::stripe::StripeRow;

use crate::scan::blocks::{BadBlocks, Losses};
use crate::scan::damage::DamagedChunks;

/// Maximum number of missing chunks recorded: a few MiB. Beyond that the set is marked as truncated.
pub const CHUNKS_MAX: usize = 65_536;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct UnavailableDrive {
    since: WallTime,
    /// Whether it is merely unresponsive, as opposed to declared lost.
    unresponsive: bool,
}

/// The drives and chunks that stripes reference but that cannot be read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Unavailable {
    drives: BTreeMap<DriveId, UnavailableDrive>,
    pub chunks: BTreeMap<ChunkName, WallTime>,
    /// Those of `chunks` that their drives still have, so that some of their blocks may be intact.
    pub damaged: DamagedChunks,
    /// The lost drives that accept no writes but can still be read.
    pub(crate) attached_drives: BTreeSet<DriveId>,
    /// The drives that accepted no writes when the scan began. Unless they are unresponsive, it could still read from them.
    pub(crate) unwritable_drives: BTreeSet<DriveId>,
    pub(crate) truncated: bool,
    /// The size of the extents whose copy in the external backup is lost.
    pub lost_pack_bytes: u64,
}

/// The health of a stripe, or of an object as given by its worst stripe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Health {
    /// It has the full redundancy of its geometry.
    Intact,
    /// It has reduced redundancy and tolerates this many further losses.
    Degraded(u8),
    /// It is unreadable until drives respond again, or its readability is unknown until its damaged chunks are surveyed.
    Unreachable,
    Lost,
}

impl Health {
    pub fn of(geometry: Geometry, missing: &[u8], unreachable: &[u8]) -> Self {
        match u8::try_from(geometry.margin(missing.iter().chain(unreachable).copied())) {
            _ if missing.is_empty() && unreachable.is_empty() => Self::Intact,
            Ok(margin) => Self::Degraded(margin),
            Err(_) if geometry.is_decodable(missing.iter().copied()) => Self::Unreachable,
            Err(_) => Self::Lost,
        }
    }

    fn severity(self) -> u16 {
        match self {
            Self::Intact => 0,
            Self::Degraded(margin) => 0x1FF - u16::from(margin),
            Self::Unreachable => 0x200,
            Self::Lost => 0x201,
        }
    }

    pub fn worse(self, other: Self) -> Self {
        if other.severity() > self.severity() { other } else { self }
    }

    /// Whether the data can be read now.
    pub fn is_readable(self) -> bool {
        matches!(self, Self::Intact | Self::Degraded(_))
    }
}

impl Unavailable {
    /// Records an unresponsive drive that holds a referenced chunk.
    pub fn add_unresponsive_drive(&mut self, drive: DriveId, now: WallTime) {
        self.drives.entry(drive).or_insert(UnavailableDrive { since: now, unresponsive: true });
    }

    /// Records a lost drive that holds a referenced chunk.
    pub fn add_lost_drive(&mut self, drive: DriveId, since: WallTime) {
        self.drives.entry(drive).or_insert(UnavailableDrive { since, unresponsive: false });
    }

    /// Records a chunk that is missing or corrupt on a responsive drive.
    pub fn add_missing_chunk(&mut self, chunk: ChunkName, now: WallTime) {
        if self.chunks.len() < CHUNKS_MAX {
            self.chunks.insert(chunk, now);
        } else {
            self.truncated = true;
        }
    }

    /// Keeps the earlier timestamps of everything that was already unavailable.
    pub fn carry_over(&mut self, before: &Self) {
        for (drive, entry) in &mut self.drives {
            if let Some(known) = before.drives.get(drive) {
                entry.since = entry.since.min(known.since);
            }
        }
        for (chunk, since) in &mut self.chunks {
            if let Some(known) = before.chunks.get(chunk) {
                *since = *known.min(since);
            }
        }
    }

    /// The earliest time at which any of these drives or chunks became unavailable.
    pub fn oldest(&self) -> Option<WallTime> {
        self.drives.values().map(|entry| entry.since).chain(self.chunks.values().copied()).min()
    }

    pub fn is_unresponsive(&self, drive: DriveId) -> bool {
        self.drives.get(&drive).is_some_and(|entry| entry.unresponsive)
    }

    pub fn unresponsive_drives(&self) -> impl Iterator<Item = DriveId> {
        self.drives.iter().filter(|(_, entry)| entry.unresponsive).map(|(drive, _)| *drive)
    }

    /// The chunks that are missing or corrupt on responsive drives.
    pub fn missing_chunks(&self) -> impl Iterator<Item = ChunkName> {
        self.chunks.keys().copied()
    }

    /// Whether every referenced chunk and pack is readable.
    pub fn is_empty(&self) -> bool {
        self.drives.is_empty() && self.chunks.is_empty() && self.lost_pack_bytes == 0
    }

    /// Whether more chunks are missing than were recorded, so that degraded objects are undercounted.
    pub fn is_truncated(&self) -> bool {
        self.truncated
    }

    pub fn health(&self, id: StripeId, row: &StripeRow) -> Health {
        let (missing, unresponsive) = self.positions(id, row);
        self.health_without(id, row, &missing, &unresponsive, |losses| losses.is_decodable())
    }

    /// The health of a range of a stripe's data, which can be readable although the stripe is not.
    pub fn range_health(&self, id: StripeId, row: &StripeRow, range: Range<u64>) -> Health {
        let (missing, unresponsive) = self.positions(id, row);
        self.health_without(id, row, &missing, &unresponsive, |losses| losses.is_readable(range.clone()))
    }

    /// A stripe's health, given its missing and unresponsive positions. The margin counts whole chunks. If too few whole chunks
    /// remain, `survives` decides from the individual bad blocks whether the data is still readable.
    pub(crate) fn health_without(
        &self,
        id: StripeId,
        row: &StripeRow,
        missing: &[u8],
        unresponsive: &[u8],
        survives: impl Fn(&Losses<'_>) -> bool,
    ) -> Health {
        let by_chunks = Health::of(row.shape.geometry, missing, unresponsive);
        if by_chunks.is_readable() {
            return by_chunks;
        }
        let mut losses = Losses { shape: row.shape, chunks: Vec::new() };
        let mut unknown = unresponsive.to_vec();
        let supplied = self.supplied_by_lost_drives(id, row, missing);
        for &position in missing.iter().filter(|position| !supplied.contains(position)) {
            match self.bad_blocks(id, row, position) {
                Some(blocks) => losses.chunks.push((position, blocks)),
                None => unknown.push(position),
            }
        }
        if !survives(&losses) {
            return Health::Lost;
        }
        losses.chunks.extend(unknown.into_iter().map(|position| (position, &BadBlocks::All)));
        if survives(&losses) { Health::Degraded(0) } else { Health::Unreachable }
    }

    /// Those of the `missing` positions that are on a lost drive which can still be read. Such a chunk counts as readable until
    /// damage is found in it.
    pub(crate) fn supplied_by_lost_drives(&self, id: StripeId, row: &StripeRow, missing: &[u8]) -> Vec<u8> {
        let drive = |position: u8| &row.positions[usize::from(position)].drive;
        let is_supplied = |&position: &u8| {
            self.attached_drives.contains(drive(position))
                && row.chunk(id, position).is_some_and(|chunk| !self.damaged.contains_key(&chunk))
        };
        missing.iter().copied().filter(is_supplied).collect()
    }

    /// The bad blocks of a missing position, or `None` if they have not been located yet.
    pub(crate) fn bad_blocks(&self, id: StripeId, row: &StripeRow, position: u8) -> Option<&BadBlocks> {
        self.damaged.get(&row.chunk(id, position)?).map_or(Some(&BadBlocks::All), Option::as_deref)
    }

    /// A stripe's missing positions, and those on unresponsive drives.
    pub(crate) fn positions(&self, id: StripeId, row: &StripeRow) -> (Vec<u8>, Vec<u8>) {
        let (mut missing, mut unresponsive) = (Vec::new(), Vec::new());
        for (position, placed) in (0u8..).zip(&row.positions) {
            let name = ChunkName { stripe: id, position, write: placed.write };
            match self.drives.get(&placed.drive) {
                Some(entry) if entry.unresponsive => unresponsive.push(position),
                None if !self.chunks.contains_key(&name) => {}
                _ => missing.push(position),
            }
        }
        (missing, unresponsive)
    }
}
