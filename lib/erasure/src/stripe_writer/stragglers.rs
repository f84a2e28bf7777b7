//! Drives that a write has gone on without.
//!
//! ```text
//! trusted --left behind--> owing --all stored--> resting --time--> trusted
//!                            \------all failed---------------------^
//! ```
//! A drive that owes an answer gets nothing more: what it was given stays in memory, outside every budget, until it answers. One
//! that rests is only written to where nothing else helps, or a drive that is always slow would hold up every other write. See
//! `docs/adr/0048-a-write-leaves-a-drive-behind.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cairn_core::DriveId;
use tokio::time::Instant;

/// Ten times as long as writes wait before they leave a drive behind.
pub(super) const REST: Duration = Duration::from_secs(30);

/// What one writer knows of them. Nobody is told: being late is no fault.
#[derive(Debug, Default)]
pub struct Stragglers(Mutex<BTreeMap<DriveId, Straggler>>);

#[derive(Debug, Default)]
struct Straggler {
    answers_owed: usize,
    rests_until: Option<Instant>,
}

impl Stragglers {
    /// Those that must not be written to.
    pub fn owing(&self) -> BTreeSet<DriveId> {
        self.known().iter().filter(|(_, known)| known.answers_owed > 0).map(|(drive, _)| *drive).collect()
    }

    /// Those, and the ones that had better not be.
    pub fn owing_or_resting(&self) -> BTreeSet<DriveId> {
        let mut known = self.known();
        known.retain(|_, known| known.answers_owed > 0 || known.rests_until.is_some_and(|end| Instant::now() < end));
        known.keys().copied().collect()
    }

    pub(super) fn left_behind(&self, drive: DriveId) {
        self.known().entry(drive).or_default().answers_owed += 1;
    }

    /// A put that was left behind has ended: a drive that has failed it speaks for itself, and needs no rest.
    pub(super) fn answered(&self, drive: DriveId, stored: bool) {
        let mut known = self.known();
        let known = known.get_mut(&drive).expect("who owes an answer is not forgotten");
        known.answers_owed -= 1;
        if stored {
            known.rests_until = Some(Instant::now() + REST);
        }
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<DriveId, Straggler>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
