//! The node's Raft member id, persisted on its drives.
//!
//! An id is written to every working drive before the node votes or acknowledges an entry under it. It is never used
//! again after its log is lost.

use cairn_storage_node::enlistment::Progress;
use cairn_storage_node::{DirError, DriveDir, Enlistment, Membership};

use crate::drives::locked::Rooms;

/// The member id of the first voter. An id is the log index at which the member joined, and the first voter exists
/// before the first entry.
pub const FIRST_VOTER: u64 = 1;

/// The member record of this node.
#[derive(Debug)]
pub struct Part {
    enlistment: Enlistment,
}

impl Part {
    /// Loads the record and increments its generation. The highest generation wins, because a drive that was missing
    /// holds an older record.
    pub fn begin(rooms: &Rooms) -> anyhow::Result<Self> {
        let mut newest = Enlistment::default();
        on_most(rooms, |dir| {
            let told = dir.enlistment()?;
            if told.generation > newest.generation {
                newest = told;
            }
            Ok(())
        })?;
        let mut part = Self { enlistment: newest };
        part.enlistment.generation += 1;
        part.note(rooms)?;
        Ok(part)
    }

    /// The number of times that this node has started.
    pub fn generation(&self) -> u64 {
        self.enlistment.generation
    }

    /// The complete record, as stored on the drives.
    pub fn enlistment(&self) -> Enlistment {
        self.enlistment
    }

    /// The member id and the progress of joining.
    pub fn membership(&self) -> Option<Membership> {
        self.enlistment.membership
    }

    /// Becomes the first voter of a new cluster.
    pub fn found(&mut self, rooms: &Rooms) -> anyhow::Result<Membership> {
        self.become_member(rooms, Membership { member: FIRST_VOTER, progress: Progress::Founding })
    }

    /// Adopts a newly assigned id. The old log is deleted first, so that it can never be mistaken for the log of the
    /// new id.
    pub fn join(&mut self, rooms: &Rooms, member: u64) -> anyhow::Result<Membership> {
        on_most(rooms, DriveDir::forget_log)?;
        self.become_member(rooms, Membership { member, progress: Progress::Joining })
    }

    /// Records that the node has caught up. From now on an empty log means that it was lost.
    pub fn arrived(&mut self, rooms: &Rooms) -> anyhow::Result<()> {
        if let Some(membership) = self.enlistment.membership.filter(|part| part.progress != Progress::Member) {
            self.become_member(rooms, Membership { progress: Progress::Member, ..membership })?;
        }
        Ok(())
    }

    fn become_member(&mut self, rooms: &Rooms, membership: Membership) -> anyhow::Result<Membership> {
        self.enlistment.membership = Some(membership);
        self.note(rooms)?;
        Ok(membership)
    }

    fn note(&self, rooms: &Rooms) -> anyhow::Result<()> {
        on_most(rooms, |dir| dir.enlist(self.enlistment))
    }
}

/// Applies `act` to every drive, tolerating I/O errors as long as one drive succeeds.
///
/// A drive that misses an update is harmless. Its record has an older generation and its log belongs to the older id.
/// If it is ever the only drive left, its log must still cover everything acknowledged under that id.
fn on_most(rooms: &Rooms, mut act: impl FnMut(&DriveDir) -> Result<(), DirError>) -> anyhow::Result<()> {
    let (mut done, mut failed) = (false, None);
    for dir in rooms.dirs() {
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
