//! The node's Raft member id, persisted on its drives.
//!
//! An id is written to every working drive before the node votes or acknowledges an entry under it. It is never used
//! again after its log is lost.

use cairn_storage_node::member_record::MemberStage;
use cairn_storage_node::{MemberRecord, RaftMember};

use crate::drives::generation::{self, on_working_drives};
use crate::drives::locked::LockedDrives;
use crate::environment::Environment;

/// Each start adds a random step of at most this size to the start counter. A node whose drives were restored from a snapshot
/// thus does not repeat a count, and can detect that its peers have seen a higher one.
const START_STEP_MAX: u64 = 1024;

/// The member id of the first voter. An id is the log index at which the member joined, and the first voter exists
/// before the first entry.
pub const FIRST_VOTER: u64 = 1;

/// The member id of the voter with which a generation begins, and so that of a standalone server.
pub fn first_voter(generation: u64) -> u64 {
    generation.max(FIRST_VOTER)
}

#[derive(Debug)]
pub struct RaftIdentity {
    record: MemberRecord,
}

impl RaftIdentity {
    /// Loads the newest member record, switches all drives to its generation, and raises the start counter.
    pub fn load(env: &Environment, locked: &LockedDrives) -> anyhow::Result<Self> {
        let mut identity = Self { record: generation::enter(locked)? };
        // Drives restored from a snapshot have an old start count, and gossip ignores a count that it has already seen. So add a
        // random step, and use at least the wall clock.
        let step = 1 + env.entropy.next_u64() % START_STEP_MAX;
        identity.record.starts = (identity.record.starts + step).max(env.clock.wall().as_millis());
        identity.save(locked)?;
        Ok(identity)
    }

    /// Ensures that the start counter is higher than `starts` at the next start.
    pub fn raise_starts(&mut self, locked: &LockedDrives, starts: u64) -> anyhow::Result<()> {
        self.record.starts = self.record.starts.max(starts);
        self.save(locked)
    }

    /// Enters a newer generation, without a member id. The old log stays where it is.
    pub fn adopt(&mut self, locked: &LockedDrives, generation: u64) -> anyhow::Result<()> {
        self.record = MemberRecord { starts: self.record.starts, generation, ..MemberRecord::default() };
        generation::switch(locked, self.record)
    }

    /// The member record as this start wrote it. The drives may have a newer one, with a later generation or with the consent to
    /// a recovery.
    pub fn record(&self) -> MemberRecord {
        self.record
    }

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
        on_working_drives(locked.dirs(), |dir| dir.delete_log())?;
        for dir in locked.metadata().usable() {
            if let Err(error) = dir.delete_log() {
                locked.metadata().fail(dir.identity().drive, format_args!("its old log cannot be deleted: {error}"));
            }
        }
        self.set_membership(locked, RaftMember { member, stage: MemberStage::Joining })
    }

    /// Deletes the log and the runs, and forgets the member id. Call it only after a quorum has confirmed that the node is not a
    /// member. It deletes the files even without an id, because an earlier call may have missed an absent drive.
    pub fn leave(&mut self, locked: &LockedDrives) -> anyhow::Result<()> {
        on_working_drives(locked.dirs(), |dir| dir.delete_log())?;
        for dir in locked.dirs().iter().filter(|dir| dir.generation() > 0) {
            if let Err(error) = dir.generations().delete(|generation| generation < dir.generation()) {
                tracing::warn!(%error, path = %dir.path().display(), "cannot delete the log of an earlier generation");
            }
        }
        if self.record.membership.take().is_some() { self.save(locked) } else { Ok(()) }
    }

    /// Records that the node has caught up with the leader. From now on, an empty log means that the log was lost.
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
        let merge = |stored: &mut MemberRecord| {
            if (stored.generation, stored.starts) == (self.record.generation, self.record.starts) {
                // Update only the membership, because the peer network writes the other fields.
                stored.membership = self.record.membership;
            } else if stored.generation <= self.record.generation {
                *stored = self.record;
            }
        };
        on_working_drives(locked.dirs(), |dir| dir.update_member_record(merge))
    }
}
