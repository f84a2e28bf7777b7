//! The node's Raft member id, persisted on its drives.
//!
//! An id is written to every working drive before the node votes or acknowledges an entry under it. It is never used
//! again after its log is lost.

use cairn_storage_node::member_record::MemberStage;
use cairn_storage_node::{DirError, DriveDir, MemberRecord, RaftMember};

use crate::drives::locked::LockedDrives;

/// The member id of the first voter. An id is the log index at which the member joined, and the first voter exists
/// before the first entry.
pub const FIRST_VOTER: u64 = 1;

#[derive(Debug)]
pub struct RaftIdentity {
    record: MemberRecord,
}

impl RaftIdentity {
    /// Loads the record and increments its generation. The highest generation wins, because a drive that was missing
    /// holds an older record.
    pub fn load(locked: &LockedDrives) -> anyhow::Result<Self> {
        let mut newest = MemberRecord::default();
        on_working_drives(locked, |dir| {
            let stored = dir.member_record()?;
            if stored.generation > newest.generation {
                newest = stored;
            }
            Ok(())
        })?;
        let mut identity = Self { record: newest };
        identity.record.generation += 1;
        identity.save(locked)?;
        Ok(identity)
    }

    /// The number of times that this node has started.
    pub fn generation(&self) -> u64 {
        self.record.generation
    }

    pub fn record(&self) -> MemberRecord {
        self.record
    }

    /// The member id and the progress of joining.
    pub fn membership(&self) -> Option<RaftMember> {
        self.record.membership
    }

    /// Becomes the first voter of a new cluster.
    pub fn bootstrap(&mut self, locked: &LockedDrives) -> anyhow::Result<RaftMember> {
        self.set_membership(locked, RaftMember { member: FIRST_VOTER, stage: MemberStage::Founding })
    }

    /// Adopts a newly assigned id. The old log is deleted first, so that it can never be mistaken for the log of the
    /// new id.
    pub fn join(&mut self, locked: &LockedDrives, member: u64) -> anyhow::Result<RaftMember> {
        on_working_drives(locked, DriveDir::delete_log)?;
        self.set_membership(locked, RaftMember { member, stage: MemberStage::Joining })
    }

    /// Records that the node has caught up. From now on an empty log means that it was lost.
    pub fn mark_joined(&mut self, locked: &LockedDrives) -> anyhow::Result<()> {
        if let Some(membership) = self.record.membership.filter(|member| member.stage != MemberStage::Member) {
            self.set_membership(locked, RaftMember { stage: MemberStage::Member, ..membership })?;
        }
        Ok(())
    }

    fn set_membership(&mut self, locked: &LockedDrives, membership: RaftMember) -> anyhow::Result<RaftMember> {
        self.record.membership = Some(membership);
        self.save(locked)?;
        Ok(membership)
    }

    fn save(&self, locked: &LockedDrives) -> anyhow::Result<()> {
        on_working_drives(locked, |dir| dir.set_member_record(self.record))
    }
}

/// Applies `act` to every drive, tolerating I/O errors as long as one drive succeeds.
///
/// A drive that misses an update is harmless. Its record has an older generation and its log belongs to the older id.
/// If it is ever the only drive left, its log must still cover everything acknowledged under that id.
fn on_working_drives(
    locked: &LockedDrives,
    mut act: impl FnMut(&DriveDir) -> Result<(), DirError>,
) -> anyhow::Result<()> {
    let (mut done, mut failed) = (false, None);
    for dir in locked.dirs() {
        match act(dir) {
            Ok(()) => done = true,
            Err(error @ DirError::Io { .. }) => {
                tracing::warn!(%error, "cannot update the member record on a drive");
                failed = Some(error);
            }
            Err(error) => return Err(error.into()),
        }
    }
    match failed {
        Some(error) if !done => Err(error.into()),
        _ => Ok(()),
    }
}
