//! Quorum arithmetic: the number of copies, and the choice of the drive set.

use std::collections::BTreeSet;

use cairn_core::{DriveId, EpochId};
use minicbor::{Decode, Encode};

use crate::epoch::DRIVE_SET_MAX;

/// The number of copies that lets the metadata survive as many drive failures as the data: `floor(m / (f + 1)) + 1`.
///
/// `parity` (m) is the largest parity count of any profile in use. `voters_may_fail` (f) is the number of voters that can be lost
/// while keeping a majority: 0 of one, 1 of three. The metadata is lost only with the logs of f + 1 voters. If m drives fail
/// among them, one of these voters has lost at most m / (f + 1), so one copy more than that suffices. A node with two or more
/// drives keeps at least two copies, so that one bad block cannot stop a single voter.
pub fn copies_wanted(parity: u8, voters_may_fail: u8, drives_of_node: usize) -> u8 {
    let formula = u16::from(parity) / (u16::from(voters_may_fail) + 1) + 1;
    let minimum = if drives_of_node >= 2 { 2 } else { 1 };
    u8::try_from(formula.max(minimum)).unwrap_or(u8::MAX)
}

/// A drive set, and how many of its drives must sync a write.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Quorum {
    #[n(0)]
    pub epoch: EpochId,
    /// At least 1 and at most the size of the drive set.
    #[n(1)]
    pub copies: u8,
    /// Sorted, without duplicates.
    #[n(2)]
    pub drive_set: Vec<DriveId>,
}

impl Quorum {
    pub(crate) fn validate(&self) -> Result<(), &'static str> {
        if self.drive_set.len() > DRIVE_SET_MAX {
            return Err("the drive set is too large");
        }
        if !self.drive_set.is_sorted_by(|a, b| a < b) {
            return Err("the drive set is not sorted");
        }
        if self.copies == 0 || self.copies_len() > self.drive_set.len() {
            return Err("the number of copies does not fit the drive set");
        }
        Ok(())
    }

    pub fn copies_len(&self) -> usize {
        usize::from(self.copies)
    }

    pub fn contains(&self, drive: DriveId) -> bool {
        self.drive_set.binary_search(&drive).is_ok()
    }

    pub fn count(&self, satisfies: impl Fn(DriveId) -> bool) -> usize {
        self.drive_set.iter().filter(|&&drive| satisfies(drive)).count()
    }

    /// Whether at least `copies` of the drives satisfy the predicate.
    pub fn is_met(&self, satisfies: impl Fn(DriveId) -> bool) -> bool {
        self.count(satisfies) >= self.copies_len()
    }

    /// Whether every write that met the quorum `older` also meets this one: no drive was removed, and the number of copies did
    /// not grow.
    pub fn inherits(&self, older: &Self) -> bool {
        self.copies <= older.copies && older.drive_set.iter().all(|&drive| self.contains(drive))
    }

    /// The quorum without the drives that an operator declared lost, with `copies` capped at the number that remain.
    /// Returns `None` if none remain.
    pub fn without(&self, declared_lost: &BTreeSet<DriveId>) -> Option<Self> {
        let drive_set: Vec<_> = self.drive_set.iter().copied().filter(|drive| !declared_lost.contains(drive)).collect();
        let copies = u8::try_from(drive_set.len()).unwrap_or(u8::MAX).min(self.copies);
        (copies > 0).then_some(Self { epoch: self.epoch, copies, drive_set })
    }
}

#[derive(Debug, Clone, Copy)]
pub struct DriveSelection<'a> {
    /// Healthy drives, in order of preference.
    pub available: &'a [DriveId],
    /// Drives that have failed. `copies` is limited to the node's number of drives, and these still count, so that a failure does
    /// not lower it.
    pub failing: &'a BTreeSet<DriveId>,
    /// Drives that must not be in the next drive set.
    pub leaving: &'a BTreeSet<DriveId>,
    pub copies_wanted: u8,
}

impl DriveSelection<'_> {
    /// Computes the quorum of the epoch after `base`, or `None` if there are no drives.
    ///
    /// Existing members stay unless they are leaving, because an unavailable drive may return with valid groups. New
    /// drives are added up to twice the number of copies, so that there are spares.
    pub fn quorum(&self, base: Option<&Quorum>, epoch: EpochId) -> Option<Quorum> {
        let mut drive_set: BTreeSet<DriveId> =
            base.into_iter().flat_map(|base| base.drive_set.iter().copied()).collect();
        drive_set.retain(|drive| !self.leaving.contains(drive));
        let available = || self.available.iter().copied().filter(|drive| !self.leaving.contains(drive));
        let registered =
            drive_set.iter().copied().chain(available()).chain(self.failing.difference(self.leaving).copied());
        let registered = registered.collect::<BTreeSet<_>>().len();
        let copies = usize::from(self.copies_wanted.max(1)).min(registered);
        // Raise the number of copies only as far as drives are available. Otherwise an unavailable drive would stop a log that
        // could continue with the old number.
        let copies = match base {
            Some(base) if copies > base.copies_len() => copies.min(available().count()).max(base.copies_len()),
            _ => copies,
        };
        for drive in available() {
            if drive_set.len() >= 2 * copies {
                break;
            }
            drive_set.insert(drive);
        }
        let copies = u8::try_from(copies).expect("copies is at most copies_wanted, a u8");
        (copies > 0).then(|| Quorum { epoch, copies, drive_set: drive_set.into_iter().collect() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_depend_on_parity_and_voter_count() {
        assert_eq!(copies_wanted(2, 0, 6), 3, "three of six drives on one machine");
        assert_eq!(copies_wanted(2, 1, 6), 2, "two each for three voters and m = 2");
        assert_eq!(copies_wanted(0, 0, 1), 1);
        assert_eq!(copies_wanted(0, 0, 2), 2, "a second drive is always used");
        assert_eq!(copies_wanted(1, 2, 5), 2);
        assert_eq!(copies_wanted(4, 0, 12), 5);
        assert_eq!(copies_wanted(255, 0, 12), 255);
    }

    /// Two disjoint subsets cannot both have enough drives to recover and write an epoch.
    #[test]
    fn recovery_quorums_intersect() {
        for drives in 1..=32_usize {
            for copies in 1..=drives {
                let needed = (drives - copies + 1).max(copies);
                assert!(2 * needed > drives, "{drives} drives, {copies} copies");
                assert!(copies + (drives - copies + 1) > drives, "an acknowledged group is found");
            }
        }
    }

    #[test]
    fn quorum_shrinks_when_drives_are_declared_lost() {
        let drives = |ids: &[u64]| ids.iter().map(|&id| DriveId(id)).collect::<Vec<_>>();
        let quorum = Quorum { epoch: EpochId(1), copies: 2, drive_set: drives(&[1, 2, 3]) };
        quorum.validate().unwrap();
        let rest = quorum.without(&[DriveId(1), DriveId(3)].into()).unwrap();
        assert_eq!((rest.copies, rest.drive_set), (1, drives(&[2])));
        assert_eq!(quorum.without(&drives(&[1, 2, 3]).into_iter().collect()), None);
        assert!(quorum.is_met(|drive| drive.0 < 3));
        assert!(!quorum.is_met(|drive| drive.0 == 3));
        assert!(Quorum { copies: 4, ..quorum.clone() }.validate().is_err());
        assert!(Quorum { copies: 0, ..quorum.clone() }.validate().is_err());
        assert!(Quorum { drive_set: drives(&[2, 1, 3]), ..quorum }.validate().is_err());
    }
}
