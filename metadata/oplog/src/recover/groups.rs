//! Selects the groups to keep: the valid groups of the base epoch and its ancestors, up to the first gap after the
//! highest recorded durable end. Gaps in the past do not count.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use cairn_core::{DriveId, EpochId};

use super::{KeptGroup, KeptGroups, RecoveryDirectives};
use crate::drive_mask::DriveMask;
use crate::epoch::EpochRecord;
use crate::group::{GroupDigest, GroupName, GroupNumber};
use crate::rejection::RecoveryRejection;
use crate::scan::DriveScan;

/// The copies of one group number across all drives.
#[derive(Debug)]
struct Slot {
    epoch: EpochId,
    floor: GroupNumber,
    replay_from: Option<GroupNumber>,
    /// `None` if no header of this group was read.
    digest: Option<GroupDigest>,
    holders: DriveMask,
    damaged: DriveMask,
}

/// Returns the kept groups and the durable end, up to which all groups are known to have been acknowledged.
pub(super) fn select_groups(
    found: &[DriveScan],
    base: &EpochRecord,
    directives: &RecoveryDirectives,
) -> Result<(KeptGroups, GroupNumber), RecoveryRejection> {
    let (slots, recorded_end) = collect_slots(found, base)?;
    let durable = recorded_end.max(base.kept);
    let is_intact = |number: GroupNumber| slots.get(&number).is_some_and(|slot| !slot.holders.is_empty());
    let mut last = durable;
    while is_intact(last.next()) {
        last = last.next();
    }
    // A group's floor purges all groups below it once that group is acknowledged. Only groups up to `last` can have been
    // acknowledged, so the floors of later ones are ignored.
    let floor = slots.range(..=last).map(|(_, slot)| slot.floor).fold(base.floor, GroupNumber::max);
    let replay_from = |last: GroupNumber| {
        let (_, newest_read) = slots.range(..=last).rfind(|(_, slot)| slot.digest.is_some())?;
        newest_read.replay_from.filter(|first| *first > floor)
    };
    let first_hole = |last: GroupNumber| {
        let first = replay_from(last).unwrap_or(floor);
        (first.0..=durable.min(last).0).map(GroupNumber).find(|number| !is_intact(*number))
    };
    let loss_check = LossCheck { found, base, slots: &slots };
    // A log that is cut at a gap ends with an earlier checkpoint, and so needs more of its past. That part can have a gap too.
    while let Some(number) = first_hole(last) {
        if !directives.accept_loss || (directives.keep_after_damage && loss_check.may_be_damage(number)) {
            return Err(loss_check.hole(number, durable));
        }
        last = number.previous();
    }
    if !directives.accept_loss {
        loss_check.check_tail(last)?;
    }
    let mut groups = Vec::new();
    for number in (floor.0..=last.0).map(GroupNumber) {
        groups.push(match slots.get(&number) {
            Some(slot) => KeptGroup { name: GroupName { epoch: slot.epoch, number }, holders: slot.holders },
            // The epoch of a group without a copy is never used.
            None => KeptGroup { name: GroupName { epoch: base.id, number }, holders: DriveMask::EMPTY },
        });
    }
    Ok((KeptGroups { floor, replay_from: replay_from(last), last, groups }, durable.min(last)))
}

fn collect_slots(
    found: &[DriveScan],
    base: &EpochRecord,
) -> Result<(BTreeMap<GroupNumber, Slot>, GroupNumber), RecoveryRejection> {
    // Use a map, because there may be thousands of ancestors and millions of groups.
    let mut is_valid: HashMap<EpochId, (GroupNumber, GroupNumber)> =
        base.ancestors.iter().map(|ancestor| (ancestor.epoch, (ancestor.first, ancestor.last))).collect();
    is_valid.insert(base.id, (base.kept.next(), GroupNumber(u64::MAX)));
    let is_valid = |name: GroupName| {
        is_valid.get(&name.epoch).is_some_and(|&(first, last)| first <= name.number && name.number <= last)
    };
    let mut slots: BTreeMap<GroupNumber, Slot> = BTreeMap::new();
    let mut durable = GroupNumber::ZERO;
    for (position, scan) in found.iter().enumerate() {
        for group in scan.groups.iter().filter(|group| is_valid(group.name)) {
            let slot = slots.entry(group.name.number).or_insert_with(|| Slot::of(group.name.epoch));
            assert_eq!(slot.epoch, group.name.epoch, "each group number is valid in only one epoch");
            slot.holders.insert(position);
            slot.floor = group.floor;
            slot.replay_from = group.replay_from;
            if slot.digest.replace(group.digest).is_some_and(|digest| digest != group.digest) {
                let drives = slot.holders.iter().map(|holder| found[holder].drive).collect();
                return Err(RecoveryRejection::Conflict { reason: group.name.to_string(), drives });
            }
            durable = durable.max(group.acknowledged);
        }
        for &name in scan.unread.iter().filter(|name| is_valid(**name)) {
            slots.entry(name.number).or_insert_with(|| Slot::of(name.epoch)).holders.insert(position);
        }
        for &name in scan.damaged.iter().filter(|name| is_valid(**name)) {
            slots.entry(name.number).or_insert_with(|| Slot::of(name.epoch)).damaged.insert(position);
        }
    }
    Ok((slots, durable))
}

impl Slot {
    const fn of(epoch: EpochId) -> Self {
        Self {
            epoch,
            floor: GroupNumber::ZERO,
            replay_from: None,
            digest: None,
            holders: DriveMask::EMPTY,
            damaged: DriveMask::EMPTY,
        }
    }
}

struct LossCheck<'a> {
    found: &'a [DriveScan],
    base: &'a EpochRecord,
    slots: &'a BTreeMap<GroupNumber, Slot>,
}

impl LossCheck<'_> {
    fn missing(&self) -> Vec<DriveId> {
        self.base.missing(|drive| self.found.iter().any(|scan| scan.drive == drive && scan.is_complete()))
    }

    fn damaged(&self, number: GroupNumber) -> Vec<DriveId> {
        let damaged = self.slots.get(&number).map_or(DriveMask::EMPTY, |slot| slot.damaged);
        damaged.iter().map(|position| self.found[position].drive).collect()
    }

    /// Whether the absence of this group may be due to damage on an available drive, and not only to missing drives.
    fn may_be_damage(&self, number: GroupNumber) -> bool {
        self.missing().len() <= self.base.missing_max()
            || !self.damaged(number).is_empty()
            || self.found.iter().any(|scan| scan.incomplete)
    }

    fn hole(&self, number: GroupNumber, durable: GroupNumber) -> RecoveryRejection {
        RecoveryRejection::Hole { number, durable, missing: self.missing(), damaged: self.damaged(number) }
    }

    /// Fails if a group after `last` has only corrupt copies but may have been acknowledged, which is possible if the
    /// corrupt and missing drives together form a write quorum. Such a group may even follow a gap, if it allowed the
    /// groups before it to be purged.
    fn check_tail(&self, last: GroupNumber) -> Result<(), RecoveryRejection> {
        let missing = self.missing();
        let unread = self.slots.range(last.next()..).filter(|(_, slot)| slot.holders.is_empty());
        for (&number, slot) in unread {
            let damaged = self.damaged(number);
            let may_hold: BTreeSet<DriveId> = damaged.iter().chain(&missing).copied().collect();
            if may_hold.len() >= self.base.quorum.copies_len() {
                return Err(RecoveryRejection::Damaged {
                    name: GroupName { epoch: slot.epoch, number },
                    damaged,
                    missing,
                });
            }
        }
        Ok(())
    }
}
