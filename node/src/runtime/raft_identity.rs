//! Under which id a node takes part in the log, as its drives remember it. An id is noted on every drive that answers before anything
//! is promised under it, and never used again once its log is lost.

use cairn_storage_node::enlistment::Progress;
use cairn_storage_node::{DirError, DriveDir, Enlistment, Membership};

use crate::runtime::storage::{FIRST_VOTER, Rooms};

/// A node's part, kept on its drives.
#[derive(Debug)]
pub struct Part {
    enlistment: Enlistment,
}

impl Part {
    /// What the drives say, one start later. The drive that was told last knows best: one that was away says what was.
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

    /// Which start of the node this is.
    pub fn generation(&self) -> u64 {
        self.enlistment.generation
    }

    /// All of it, as its drives have it.
    pub fn enlistment(&self) -> Enlistment {
        self.enlistment
    }

    /// Its id, and how far it has come under it.
    pub fn membership(&self) -> Option<Membership> {
        self.enlistment.membership
    }

    /// It forms a cluster.
    pub fn found(&mut self, rooms: &Rooms) -> anyhow::Result<Membership> {
        self.become_member(rooms, Membership { member: FIRST_VOTER, progress: Progress::Founding })
    }

    /// It was given an id. What it knew under another one counts for nobody, and goes first: a log that does not go with
    /// the id must never be taken for its own.
    pub fn join(&mut self, rooms: &Rooms, member: u64) -> anyhow::Result<Membership> {
        on_most(rooms, DriveDir::forget_log)?;
        self.become_member(rooms, Membership { member, progress: Progress::Joining })
    }

    /// It follows the log: from here on an empty log is a lost one.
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

/// Does it on every drive that answers. One that fails keeps the node from nothing: what it goes on saying is an older start's, its
/// log is another member's, and where it is all that is left one day, its log has to cover what was promised under that id.
fn on_most(rooms: &Rooms, mut act: impl FnMut(&DriveDir) -> Result<(), DirError>) -> anyhow::Result<()> {
    let (mut done, mut failed) = (false, None);
    for dir in rooms.dirs() {
        match act(dir) {
            Ok(()) => done = true,
            Err(error @ DirError::Io { .. }) => {
                tracing::warn!(%error, "a drive does not take part in what its node notes");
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
