//! A model of drives and of a process that recovers from some of them, writes and crashes.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::{ClusterId, DriveId, EpochId, NodeId};

use crate::drive_mask::DriveMask;
use crate::epoch::{EpochRecord, LogIdentity, VoterId};
use crate::group::{GroupDigest, GroupName, GroupNumber};
use crate::lineage::{Dropped, Lineage};
use crate::quorum::DriveSelection;
use crate::recover::{Decision, KeptGroups, RecoveryDirectives, RecoveryParams, StartPlan, decide};
use crate::scan::{DriveScan, ScannedGroup};

pub(super) fn identity() -> LogIdentity {
    LogIdentity { cluster: ClusterId(1), node: NodeId(2), voter: VoterId(3) }
}

/// splitmix64, which is small and identical on all platforms.
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    fn below(&mut self, bound: usize) -> usize {
        (self.next() % bound as u64) as usize
    }

    fn one_in(&mut self, n: usize) -> bool {
        self.below(n) == 0
    }

    fn shuffle<T>(&mut self, items: &mut [T]) {
        for last in (1..items.len()).rev() {
            let other = self.below(last + 1);
            items.swap(last, other);
        }
    }
}

enum ChangeOutcome {
    Crashed,
    Unchanged,
    NewEpoch(GroupNumber),
}

pub(super) struct World {
    random: Random,
    drives: BTreeMap<DriveId, DriveScan>,
    /// Drives that are permanently gone and that the log has declared lost.
    lost: BTreeSet<DriveId>,
    /// Drives that lost data since their last successful recovery. The guarantees hold for at most r - 1 of them.
    damaged: BTreeSet<DriveId>,
    next_drive: u64,
    next_epoch: u64,
    copies: u8,
    initialized: bool,
    acknowledged_groups: BTreeMap<GroupNumber, (GroupName, GroupDigest)>,
    floor: GroupNumber,
    starts: u64,
    rejections: u64,
}

impl World {
    pub fn new(seed: u64) -> Self {
        let mut random = Random(seed);
        let copies = 1 + random.below(3) as u8;
        let count = 1 + random.below(2 * usize::from(copies) + 1) as u64;
        let drives = (1..=count).map(|id| (DriveId(id), DriveScan::empty(DriveId(id)))).collect();
        Self {
            random,
            drives,
            lost: BTreeSet::new(),
            damaged: BTreeSet::new(),
            next_drive: count + 1,
            next_epoch: 1,
            copies,
            initialized: false,
            acknowledged_groups: BTreeMap::new(),
            floor: GroupNumber(1),
            starts: 0,
            rejections: 0,
        }
    }

    pub fn counts(&self) -> (u64, u64) {
        (self.starts, self.rejections)
    }

    pub fn fingerprint(&self) -> String {
        format!("{:?} {:?} {:?}", self.drives, self.acknowledged_groups, self.lost)
    }

    /// Injects a drive fault, or runs a process until it crashes.
    pub fn step(&mut self) {
        match self.random.below(12) {
            0 => self.lose_a_drive(),
            1 => self.wipe_a_drive(),
            2 => self.damage_a_copy(),
            3 => self.add_a_drive(),
            _ => {
                let mut present: Vec<DriveId> = self.drives.keys().copied().collect();
                self.random.shuffle(&mut present);
                let unavailable = self.random.below(present.len() + 1);
                present.truncate((present.len() - unavailable).max(1));
                // The first start needs all drives. Otherwise two disjoint sets of drives could each create a log, and neither
                // would know of the other.
                if !self.initialized || self.random.one_in(3) {
                    present = self.drives.keys().copied().collect();
                }
                self.run_process(&present);
            }
        }
    }

    /// Asserts that recovery succeeds with all surviving drives.
    pub fn must_start_with_every_drive(&mut self) {
        let present: Vec<DriveId> = self.drives.keys().copied().collect();
        match self.decide(&present) {
            Decision::Start(plan) => self.check(&plan.kept, &present),
            Decision::ReadOnly(read_only_log) => {
                self.check(&read_only_log.kept, &present);
                let available = read_only_log.unmet_quorum.count(|drive| self.drives.contains_key(&drive));
                assert!(available < read_only_log.unmet_quorum.copies_len(), "{read_only_log:?}");
            }
            Decision::Reject(rejection) => {
                panic!("rejected although all drives are present: {rejection}\n{:?}", self.drives)
            }
        }
    }

    fn may_damage(&self, drive: DriveId) -> bool {
        let mut affected = self.damaged.clone();
        affected.insert(drive);
        // Allow faults only after initialization, and on fewer drives than the smallest number of copies that any epoch keeps.
        let copies = self.drives.values().flat_map(|d| &d.epochs).map(|epoch| epoch.quorum.copies).min();
        self.initialized && affected.len() < usize::from(copies.unwrap_or(1))
    }

    fn any_drive(&mut self) -> DriveId {
        let which = self.random.below(self.drives.len());
        *self.drives.keys().nth(which).unwrap()
    }

    fn lose_a_drive(&mut self) {
        let drive = self.any_drive();
        if self.drives.len() > 1 && self.may_damage(drive) {
            self.drives.remove(&drive);
            self.lost.insert(drive);
            self.damaged.insert(drive);
            self.add_a_drive();
        }
    }

    fn wipe_a_drive(&mut self) {
        let drive = self.any_drive();
        if self.may_damage(drive) {
            self.drives.insert(drive, DriveScan::empty(drive));
            self.damaged.insert(drive);
        }
    }

    fn damage_a_copy(&mut self) {
        let drive = self.any_drive();
        if !self.may_damage(drive) {
            return;
        }
        let unnamed = self.random.one_in(3);
        let which = self.random.next() as usize;
        let scan = self.drives.get_mut(&drive).unwrap();
        if scan.groups.is_empty() {
            return;
        }
        let which = which % scan.groups.len();
        let group = scan.groups.swap_remove(which);
        if unnamed {
            scan.incomplete = true;
        } else {
            scan.damaged.push(group.name);
        }
        self.damaged.insert(drive);
    }

    fn add_a_drive(&mut self) {
        let drive = DriveId(self.next_drive);
        self.next_drive += 1;
        if self.drives.len() < 10 {
            self.drives.insert(drive, DriveScan::empty(drive));
        }
    }

    fn decide(&mut self, present: &[DriveId]) -> Decision {
        let found: Vec<DriveScan> = present.iter().map(|drive| self.drives[drive].clone()).collect();
        let new_epoch = EpochId(self.next_epoch);
        self.next_epoch += 1;
        let directives = RecoveryDirectives { replaced: self.lost.clone(), ..RecoveryDirectives::default() };
        let params = RecoveryParams {
            identity: identity(),
            initialized: self.initialized,
            failing: BTreeSet::new(),
            copies_wanted: self.copies,
            new_epoch,
            directives,
        };
        let decision = decide(&found, &params);
        assert_eq!(decision, decide(&found, &params), "the decision is deterministic");
        decision
    }

    /// Asserts that every acknowledged group is kept unchanged and that no discarded group is mixed in.
    fn check(&self, kept: &KeptGroups, present: &[DriveId]) {
        assert!(kept.floor <= self.floor.max(kept.last.next()), "a floor that was never acknowledged took effect");
        for (&number, &(name, digest)) in self.acknowledged_groups.range(kept.floor..) {
            let group = kept.groups.get((number.0 - kept.floor.0) as usize);
            let group = group.unwrap_or_else(|| panic!("{name} was acknowledged and is not among {kept:?}"));
            assert_eq!(group.name, name, "a group from a different history was kept");
            for holder in group.holders.iter() {
                let found = self.drives[&present[holder]].groups.iter().find(|found| found.name == name).unwrap();
                assert_eq!(found.digest, digest, "{name}");
            }
        }
        for (group, number) in kept.groups.iter().zip(kept.floor.0..) {
            assert_eq!(group.name.number.0, number, "no gap");
            assert!(!group.holders.is_empty(), "the group has an intact copy");
        }
    }

    fn run_process(&mut self, present: &[DriveId]) {
        let decision = self.decide(present);
        if std::env::var("CAIRN_TRACE").is_ok() {
            eprintln!("{present:?} lost {:?}\n  {:?}\n  {decision:?}", self.lost, self.drives);
        }
        match decision {
            Decision::Start(plan) => {
                self.check(&plan.kept, present);
                self.starts += 1;
                if self.start(present, &plan).is_some() {
                    self.write(present, &plan.epoch);
                }
            }
            Decision::ReadOnly(read_only_log) => {
                self.check(&read_only_log.kept, present);
                self.rejections += 1;
            }
            Decision::Reject(_) => self.rejections += 1,
        }
    }

    /// Executes the plan, and may crash at any step.
    fn start(&mut self, present: &[DriveId], plan: &StartPlan) -> Option<()> {
        for copy in &plan.copies {
            if self.random.one_in(60) {
                return None;
            }
            let from = present[copy.from.iter().next().unwrap()];
            let group = *self.drives[&from].groups.iter().find(|group| group.name == copy.name).unwrap();
            self.drives.get_mut(&present[copy.to]).unwrap().groups.push(group);
        }
        let mut targets: Vec<DriveId> = present
            .iter()
            .copied()
            .filter(|&drive| plan.epoch.prior_quorums.iter().chain([&plan.epoch.quorum]).any(|q| q.contains(drive)))
            .collect();
        self.random.shuffle(&mut targets);
        targets.sort_by_key(|taker| !plan.joining.contains(present.iter().position(|drive| drive == taker).unwrap()));
        let mut synced_on = BTreeSet::new();
        let crash_after = if self.random.one_in(3) { self.random.below(targets.len() + 1) } else { usize::MAX };
        let lazy = self.random.one_in(2);
        for (position, drive) in targets.into_iter().enumerate() {
            if position >= crash_after {
                return None;
            }
            // Once all quorums have the epoch record, its write to the remaining drives may fail.
            let enough = plan
                .epoch
                .prior_quorums
                .iter()
                .chain([&plan.epoch.quorum])
                .all(|q| q.is_met(|d| synced_on.contains(&d)));
            if enough && lazy && position >= plan.joining.len() {
                continue;
            }
            self.drives.get_mut(&drive).unwrap().epochs.push(plan.epoch.clone());
            synced_on.insert(drive);
        }
        let all = plan.epoch.prior_quorums.iter().chain([&plan.epoch.quorum]);
        for quorum in all {
            assert!(quorum.is_met(|drive| synced_on.contains(&drive)), "the plan is feasible");
        }
        self.first_group(&synced_on, &plan.epoch)?;
        // All kept groups are now durable and fully replicated.
        for group in &plan.kept.groups {
            let holder = present[group.holders.iter().next().unwrap()];
            let found = self.drives[&holder].groups.iter().find(|found| found.name == group.name).unwrap();
            self.acknowledged_groups.insert(group.name.number, (group.name, found.digest));
        }
        self.acknowledged_groups = self.acknowledged_groups.split_off(&plan.kept.floor);
        self.floor = self.floor.max(plan.kept.floor);
        self.initialized = true;
        // Damaged drives that were present have been repaired, and lost drives have left the drive set.
        let healed = |drive: &DriveId| present.contains(drive) || !plan.epoch.quorum.contains(*drive);
        self.damaged.retain(|drive| !healed(drive));
        for drive in present {
            let scan = self.drives.get_mut(drive).unwrap();
            scan.damaged.clear();
            scan.incomplete = false;
        }
        Some(())
    }

    /// Writes the epoch's first, empty group, which proves that the epoch began and completes recovery. Returns `None` on a
    /// crash.
    fn first_group(&mut self, ready: &BTreeSet<DriveId>, epoch: &EpochRecord) -> Option<()> {
        let crashes = self.random.one_in(5);
        let name = GroupName { epoch: epoch.id, number: epoch.kept.next() };
        let digest = GroupDigest(u128::from(self.random.next()).to_be_bytes());
        let group = ScannedGroup { name, acknowledged: epoch.kept, floor: epoch.floor, replay_from: None, digest };
        let mut targets: Vec<DriveId> = ready.iter().copied().filter(|&drive| epoch.quorum.contains(drive)).collect();
        self.random.shuffle(&mut targets);
        for drive in targets.into_iter().take(epoch.quorum.copies_len()) {
            if crashes && self.random.one_in(2) {
                continue;
            }
            self.drives.get_mut(&drive).unwrap().groups.push(group);
        }
        let synced = self.drives.values().filter(|scan| scan.groups.contains(&group)).count();
        if synced < epoch.quorum.copies_len() {
            return None;
        }
        self.acknowledged_groups.insert(name.number, (name, digest));
        Some(())
    }

    /// Writes groups, several at a time, and then crashes.
    fn write(&mut self, present: &[DriveId], epoch: &EpochRecord) {
        let mut epoch = epoch.clone();
        let mut abandoned = Vec::new();
        let mut ready: Vec<DriveId> = present
            .iter()
            .copied()
            .filter(|drive| epoch.quorum.contains(*drive) && self.drives[drive].epochs.contains(&epoch))
            .collect();
        let mut acknowledged = epoch.kept.next();
        let mut number = epoch.kept.next();
        let mut floor = epoch.floor;
        for _ in 0..self.random.below(8) {
            if self.random.one_in(4) {
                // Reconfigure while no group is in flight.
                let still = (acknowledged, floor);
                match self.change(&mut ready, &mut epoch, &mut abandoned, still) {
                    ChangeOutcome::Crashed => return,
                    ChangeOutcome::Unchanged => {}
                    ChangeOutcome::NewEpoch(first) => (number, acknowledged) = (first, first),
                }
            }
            let copies = epoch.quorum.copies_len();
            let batch = 1 + self.random.below(3);
            let crashes = self.random.one_in(4);
            let mut broken = false;
            let named = acknowledged;
            for _ in 0..batch {
                number = number.next();
                if self.random.one_in(6) {
                    floor = GroupNumber(floor.0 + self.random.below((named.0 + 2 - floor.0) as usize) as u64);
                }
                let digest = GroupDigest(u128::from(self.random.next()).to_be_bytes());
                let name = GroupName { epoch: epoch.id, number };
                let group = ScannedGroup { name, acknowledged: named, floor, replay_from: None, digest };
                let mut targets = ready.clone();
                self.random.shuffle(&mut targets);
                let mut synced = 0;
                for drive in targets.into_iter().take(copies) {
                    if !crashes || self.random.one_in(2) {
                        self.drives.get_mut(&drive).unwrap().groups.push(group);
                        synced += 1;
                    }
                }
                broken |= synced < copies;
                if !broken {
                    acknowledged = number;
                    self.acknowledged_groups.insert(number, (name, digest));
                    self.floor = floor;
                }
            }
            if broken {
                return;
            }
            self.acknowledged_groups = self.acknowledged_groups.split_off(&floor);
            self.purge(&ready, &epoch, floor);
        }
    }

    /// Removes a drive, adds one or both while the log runs, and may crash at any step.
    fn change(
        &mut self,
        ready: &mut Vec<DriveId>,
        epoch: &mut EpochRecord,
        abandoned: &mut Vec<EpochRecord>,
        (kept, floor): (GroupNumber, GroupNumber),
    ) -> ChangeOutcome {
        let (leaving, available) = self.draw_drives(ready, epoch);
        let failing = BTreeSet::new();
        let choice =
            DriveSelection { available: &available, failing: &failing, leaving: &leaving, copies_wanted: self.copies };
        let id = EpochId(self.next_epoch);
        self.next_epoch += 1;
        let Some(quorum) = choice.quorum(Some(&epoch.quorum), id) else { return ChangeOutcome::Unchanged };
        let joining: Vec<DriveId> = quorum
            .drive_set
            .iter()
            .copied()
            .filter(|drive| available.contains(drive) && !ready.contains(drive))
            .collect();
        let members: BTreeSet<DriveId> = available.iter().copied().filter(|drive| quorum.contains(*drive)).collect();
        if !epoch.quorum.is_met(|drive| ready.contains(&drive)) || !quorum.is_met(|drive| members.contains(&drive)) {
            return ChangeOutcome::Unchanged;
        }
        if !quorum.inherits(&epoch.quorum) {
            self.copy_to(&members, quorum.copies_len(), epoch, (kept, floor));
            if self.random.one_in(10) {
                return ChangeOutcome::Crashed;
            }
        }
        let lineage = Lineage {
            base: Some(epoch.clone()),
            dropped: abandoned.iter().map(|record| Dropped { record: record.clone(), may_have_begun: false }).collect(),
        };
        let next = EpochRecord {
            id: quorum.epoch,
            ancestors: lineage.ancestors(kept),
            kept,
            floor,
            prior_quorums: vec![epoch.quorum.clone()],
            quorum,
            forced: false,
            ..epoch.clone()
        };
        let mut targets: Vec<DriveId> = ready.iter().copied().filter(|drive| !joining.contains(drive)).collect();
        self.random.shuffle(&mut targets);
        let mut synced_on = BTreeSet::new();
        for drive in joining.iter().copied().chain(targets) {
            let enough =
                next.quorum.is_met(|d| synced_on.contains(&d)) && epoch.quorum.is_met(|d| synced_on.contains(&d));
            let all_joined = synced_on.len() >= joining.len();
            match self.random.below(14) {
                0 => return ChangeOutcome::Crashed,
                // The drive fails or times out, so the epoch is abandoned.
                1 if !enough => {
                    abandoned.push(next);
                    return ChangeOutcome::Unchanged;
                }
                2 | 3 if enough && all_joined => continue,
                _ => {}
            }
            self.drives.get_mut(&drive).unwrap().epochs.push(next.clone());
            synced_on.insert(drive);
        }
        *ready = synced_on.iter().copied().filter(|drive| next.quorum.contains(*drive)).collect();
        *epoch = next;
        abandoned.clear();
        if self.first_group(&synced_on, epoch).is_none() {
            return ChangeOutcome::Crashed;
        }
        // A damaged drive outside the drive set no longer matters.
        self.damaged.retain(|drive| epoch.quorum.contains(*drive));
        ChangeOutcome::NewEpoch(kept.next())
    }

    /// Randomly picks the drives that leave in a change of the drive set, and those available for the next epoch.
    fn draw_drives(&mut self, ready: &[DriveId], epoch: &EpochRecord) -> (BTreeSet<DriveId>, Vec<DriveId>) {
        let mut leaving: BTreeSet<DriveId> = self.lost.clone();
        if self.random.one_in(2) {
            let drive_set = &epoch.quorum.drive_set;
            let drive = drive_set[self.random.below(drive_set.len())];
            // The drive is declared lost but still exists, and may reappear with its old contents.
            let others = self.drives.keys().filter(|other| **other != drive && !leaving.contains(other)).count();
            if (!ready.contains(&drive) || ready.len() > epoch.quorum.copies_len())
                && others > epoch.quorum.copies_len()
            {
                leaving.insert(drive);
                self.lost.insert(drive);
            }
        }
        let outside = |drive: &&DriveId| !epoch.quorum.contains(**drive) && !leaving.contains(drive);
        let mut candidates: Vec<DriveId> = self.drives.keys().filter(outside).copied().collect();
        candidates.retain(|drive| {
            let scan = &self.drives[drive];
            let known = |found: &EpochRecord| found.id == epoch.id || epoch.descends_from(found.id);
            scan.epochs.iter().all(known) && !scan.incomplete && scan.damaged.is_empty()
        });
        self.random.shuffle(&mut candidates);
        (leaving, ready.iter().copied().chain(candidates).collect())
    }

    /// Copies acknowledged groups until each is on `copies` of `members`.
    fn copy_to(
        &mut self,
        members: &BTreeSet<DriveId>,
        copies: usize,
        epoch: &EpochRecord,
        (kept, floor): (GroupNumber, GroupNumber),
    ) {
        for number in floor.0..=kept.0 {
            let holds = |scan: &DriveScan| {
                let groups = scan.groups.iter().filter(|group| epoch.includes(group.name));
                groups.copied().find(|group| group.name.number.0 == number)
            };
            let group = self.drives.values().find_map(holds).expect("an acknowledged group has a copy");
            let (mut holders, mut others): (Vec<DriveId>, Vec<DriveId>) =
                members.iter().partition(|drive| holds(&self.drives[drive]).is_some());
            self.random.shuffle(&mut others);
            while holders.len() < copies
                && let Some(target) = others.pop()
            {
                self.drives.get_mut(&target).unwrap().groups.push(group);
                holders.push(target);
            }
        }
    }

    /// Removes the groups below `floor`, but leaves some at random, because the real log removes only whole segments. The newest
    /// epoch record is never removed.
    fn purge(&mut self, ready: &[DriveId], epoch: &EpochRecord, floor: GroupNumber) {
        for drive in ready {
            let mut keep = DriveMask::EMPTY;
            let count = self.drives[drive].groups.len().min(120);
            (0..count).filter(|_| self.random.one_in(4)).for_each(|position| keep.insert(position));
            let forget = self.random.one_in(2);
            let scan = self.drives.get_mut(drive).unwrap();
            let mut position = 0;
            scan.groups.retain(|group| {
                position += 1;
                !epoch.includes(group.name) || group.name.number >= floor || keep.contains(position - 1)
            });
            scan.epochs.retain(|record| record.id == epoch.id || !forget);
        }
    }
}
