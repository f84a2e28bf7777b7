//! What is away at the moment, and what that makes of each stripe and of each object.
//!
//! A census finds, stripe by stripe, what cannot be read. Kept are not the stripes, of which one lost drive exposes millions,
//! but the reasons: drives that give nothing, and single chunks that are gone from drives that answer. With them any row says by
//! itself how safe it is, also one that has been moved since.
//!
//! ```text
//! census -> Away { drives, chunks } --nothing is away--> every object is whole: the ledger's totals, at no cost
//!                                   \-something is-----> walk over all versions, in steps -> Exposure (count)
//!                                                   \--> pages of what cannot be read, by name
//! ```

pub mod count;
pub mod domains;
pub mod walk;

use std::collections::BTreeMap;

use cairn_core::{ChunkName, DriveId, StripeId, WallTime};
use cairn_state_machine::rows::stripe::StripeRow;

/// The most single chunks that are remembered as gone: some MiB. Of more it is said that there are more.
const CHUNKS_MAX: usize = 65_536;

/// Why a drive gives nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Absence {
    /// Since when.
    since: WallTime,
    /// Whether it only does not answer; otherwise the log has given it up.
    silent: bool,
}

/// What stripes name and nobody can read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Away {
    drives: BTreeMap<DriveId, Absence>,
    chunks: BTreeMap<ChunkName, WallTime>,
    more: bool,
}

/// How safe something is: a stripe, or an object by the worst of its stripes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Standing {
    /// It survives as many losses as its geometry promises.
    Whole,
    /// It survives fewer: so many.
    Survives(u8),
    /// It cannot be read before drives answer again.
    Unreachable,
    /// It cannot be read any more.
    Lost,
}

impl Standing {
    fn severity(self) -> u16 {
        match self {
            Self::Whole => 0,
            Self::Survives(margin) => 0x1FF - u16::from(margin),
            Self::Unreachable => 0x200,
            Self::Lost => 0x201,
        }
    }

    /// The worse of two: what an object is whose bytes lie in both.
    pub fn worse(self, other: Self) -> Self {
        if other.severity() > self.severity() { other } else { self }
    }

    /// Whether its bytes can be read now.
    pub fn is_readable(self) -> bool {
        matches!(self, Self::Whole | Self::Survives(_))
    }
}

impl Away {
    /// A drive that should answer does not, and a stripe has a chunk there.
    pub fn silent(&mut self, drive: DriveId, now: WallTime) {
        self.drives.entry(drive).or_insert(Absence { since: now, silent: true });
    }

    /// A stripe has a chunk on a drive that the log has given up.
    pub fn given_up(&mut self, drive: DriveId, since: WallTime) {
        self.drives.entry(drive).or_insert(Absence { since, silent: false });
    }

    /// A drive answers and does not have this chunk, or has it damaged.
    pub fn gone(&mut self, chunk: ChunkName, now: WallTime) {
        if self.chunks.len() < CHUNKS_MAX {
            self.chunks.insert(chunk, now);
        } else {
            self.more = true;
        }
    }

    /// What was away before, is so since then.
    pub fn remember(&mut self, before: &Self) {
        for (drive, absence) in &mut self.drives {
            if let Some(known) = before.drives.get(drive) {
                absence.since = absence.since.min(known.since);
            }
        }
        for (chunk, since) in &mut self.chunks {
            if let Some(known) = before.chunks.get(chunk) {
                *since = *known.min(since);
            }
        }
    }

    /// Since when the first of it is away.
    pub fn oldest(&self) -> Option<WallTime> {
        self.drives.values().map(|absence| absence.since).chain(self.chunks.values().copied()).min()
    }

    /// Whether everything that stripes name can be read.
    pub fn is_nothing(&self) -> bool {
        self.drives.is_empty() && self.chunks.is_empty()
    }

    /// Whether more chunks are gone than are remembered, so that fewer objects are found exposed than are.
    pub fn is_cut_short(&self) -> bool {
        self.more
    }

    /// What this makes of a stripe.
    pub fn standing(&self, id: StripeId, row: &StripeRow) -> Standing {
        let (mut missing, mut silent) = (0, 0);
        for (position, placed) in (0u8..).zip(&row.positions) {
            match self.drives.get(&placed.drive) {
                Some(absence) if absence.silent => silent += 1,
                Some(_) => missing += 1,
                None if self.chunks.is_empty() => {}
                None => {
                    let name = ChunkName { stripe: id, position, write: placed.write };
                    missing += usize::from(self.chunks.contains_key(&name));
                }
            }
        }
        let m = row.shape.geometry.m();
        match m.checked_sub(missing + silent) {
            Some(margin) if margin == m => Standing::Whole,
            Some(margin) => Standing::Survives(u8::try_from(margin).expect("a geometry has at most 255 positions")),
            None if missing > m => Standing::Lost,
            None => Standing::Unreachable,
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use cairn_core::{SessionId, StripeShape, WriteId};
    use cairn_state_machine::rows::stripe::PlacedChunk;

    use super::*;

    pub(crate) fn stripe(counter: u64, drives: [u64; 4]) -> (StripeId, StripeRow) {
        let write = WriteId { session: SessionId(1), counter };
        let shape = StripeShape { geometry: "2+2".parse().unwrap(), chunk_bytes: 64, block_bytes: 4096 };
        let positions = drives.iter().map(|&drive| PlacedChunk { drive: DriveId(drive), write }).collect();
        (StripeId(write), StripeRow { shape, positions, profile: None })
    }

    #[test]
    fn a_stripe_is_judged_by_what_is_away() {
        let (id, row) = stripe(1, [1, 2, 3, 4]);
        let mut away = Away::default();
        assert!(away.is_nothing() && away.oldest().is_none());
        assert_eq!(away.standing(id, &row), Standing::Whole);
        away.silent(DriveId(1), WallTime(50));
        away.silent(DriveId(9), WallTime(40));
        assert_eq!(away.standing(id, &row), Standing::Survives(1));
        away.given_up(DriveId(2), WallTime(30));
        assert_eq!(away.standing(id, &row), Standing::Survives(0));
        away.gone(row.chunk(id, 2).unwrap(), WallTime(60));
        assert_eq!(away.standing(id, &row), Standing::Unreachable, "one of the three may come back");
        away.gone(row.chunk(id, 3).unwrap(), WallTime(60));
        assert_eq!(away.standing(id, &row), Standing::Lost);
        assert_eq!(away.oldest(), Some(WallTime(30)));
        // A position that was placed anew is another chunk.
        let mut moved = row.clone();
        moved.positions[3] = PlacedChunk { drive: DriveId(5), write: WriteId { session: SessionId(1), counter: 7 } };
        assert_eq!(away.standing(id, &moved), Standing::Unreachable);
    }

    #[test]
    fn what_stays_away_is_as_old_as_when_it_was_first_seen() {
        let (id, row) = stripe(1, [1, 2, 3, 4]);
        let chunk = row.chunk(id, 0).unwrap();
        let mut first = Away::default();
        first.silent(DriveId(7), WallTime(10));
        first.gone(chunk, WallTime(20));
        let mut second = Away::default();
        second.gone(chunk, WallTime(90));
        second.silent(DriveId(8), WallTime(90));
        second.remember(&first);
        assert_eq!(second.oldest(), Some(WallTime(20)), "drive 7 is back");
        let mut third = Away::default();
        third.silent(DriveId(8), WallTime(99));
        third.remember(&second);
        assert_eq!(third.oldest(), Some(WallTime(90)));
    }

    #[test]
    fn standings_are_ordered_and_chunks_are_bounded() {
        use Standing::{Lost, Survives, Unreachable, Whole};
        for pair in [Whole, Survives(9), Survives(1), Survives(0), Unreachable, Lost].windows(2) {
            assert_eq!((pair[0].worse(pair[1]), pair[1].worse(pair[0])), (pair[1], pair[1]));
        }
        let mut away = Away::default();
        for counter in 0..=CHUNKS_MAX as u64 {
            assert!(!away.is_cut_short());
            let (id, row) = stripe(counter, [1, 2, 3, 4]);
            away.gone(row.chunk(id, 0).unwrap(), WallTime(0));
        }
        assert!(away.is_cut_short() && away.chunks.len() == CHUNKS_MAX);
    }
}
