//! The result of scanning one drive, which is the input to the recovery decision.

use cairn_core::DriveId;

use crate::epoch::{EpochRecord, LogIdentity};
use crate::group::{GroupDigest, GroupHead, GroupName, GroupNumber};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScannedGroup {
    pub name: GroupName,
    /// The last acknowledged group when this one was formed.
    pub acknowledged: GroupNumber,
    /// The first group that the log must retain once this group is acknowledged. Earlier groups are then purged.
    pub floor: GroupNumber,
    /// The first group that a start must read if this one is the last.
    pub replay_from: Option<GroupNumber>,
    /// Distinguishes groups that have the same name but different content.
    pub digest: GroupDigest,
}

impl ScannedGroup {
    /// `encoded` is the header as it is stored.
    pub fn of(head: &GroupHead, encoded: &[u8]) -> Self {
        let GroupHead { acknowledged, floor, replay_from, .. } = *head;
        Self { name: head.name(), acknowledged, floor, replay_from, digest: GroupDigest::of(encoded) }
    }
}

/// The intact records on one drive, and its known losses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DriveScan {
    pub drive: DriveId,
    /// In no particular order.
    pub epochs: Vec<EpochRecord>,
    /// In no particular order. A group that was copied twice may appear twice.
    pub groups: Vec<ScannedGroup>,
    /// Groups of the past, whose headers were not read. The last readable group of each epoch is never among them.
    pub unread: Vec<GroupName>,
    /// Groups that were synced but are now corrupt. This excludes a tail torn by a crash, which was never acknowledged.
    pub damaged: Vec<GroupName>,
    /// Whether unidentified records were lost. The remaining records are valid, but the absence of a group proves
    /// nothing.
    pub incomplete: bool,
}

impl DriveScan {
    pub const fn empty(drive: DriveId) -> Self {
        Self {
            drive,
            epochs: Vec::new(),
            groups: Vec::new(),
            unread: Vec::new(),
            damaged: Vec::new(),
            incomplete: false,
        }
    }

    /// Whether the drive contains the log of another cluster, node or voter.
    pub fn is_foreign(&self, identity: &LogIdentity) -> bool {
        self.epochs.iter().any(|epoch| epoch.identity != *identity)
    }

    /// Whether the drive was never part of this log, or has been wiped. A drive stores an epoch record before any
    /// group, and always retains the newest one.
    pub fn is_blank(&self) -> bool {
        self.epochs.is_empty()
    }

    /// Whether the absence of a record proves that the drive never synced it.
    pub fn is_complete(&self) -> bool {
        !self.is_blank() && !self.incomplete
    }
}
