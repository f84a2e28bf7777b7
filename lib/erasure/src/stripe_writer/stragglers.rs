//! Tracks drives on which a put timed out.
//!
//! ```text
//! normal --put abandoned--> pending --a put succeeds--> cooling down --time--> normal
//!                              \------all puts fail----------------------------^
//! ```
//!
//! A drive with pending puts receives no more writes, because their buffers stay in memory, outside any budget, until
//! it responds. A drive that is cooling down is used only as a last resort; otherwise a permanently slow drive would
//! delay every other write. See ADR 0048.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cairn_core::DriveId;
use tokio::time::Instant;

/// Ten times the minimum put timeout.
pub(super) const REST: Duration = Duration::from_secs(30);

/// Local to one writer and its clones. Slowness is not reported as a fault.
#[derive(Debug, Default)]
pub struct Stragglers(Mutex<BTreeMap<DriveId, Straggler>>);

#[derive(Debug, Default)]
struct Straggler {
    answers_owed: usize,
    rests_until: Option<Instant>,
}

impl Stragglers {
    /// Drives with abandoned puts still in flight. They must not be written to.
    pub fn owing(&self) -> BTreeSet<DriveId> {
        self.known().iter().filter(|(_, known)| known.answers_owed > 0).map(|(drive, _)| *drive).collect()
    }

    /// Drives that must not be written to, and those that should be avoided.
    pub fn owing_or_resting(&self) -> BTreeSet<DriveId> {
        let mut known = self.known();
        known.retain(|_, known| known.answers_owed > 0 || known.rests_until.is_some_and(|end| Instant::now() < end));
        known.keys().copied().collect()
    }

    pub(super) fn left_behind(&self, drive: DriveId) {
        self.known().entry(drive).or_default().answers_owed += 1;
    }

    /// Records the end of an abandoned put. A failure needs no cooldown, because the drive's own health reflects it.
    pub(super) fn answered(&self, drive: DriveId, stored: bool) {
        let mut known = self.known();
        let known = known.get_mut(&drive).expect("a drive with pending puts is tracked");
        known.answers_owed -= 1;
        if stored {
            known.rests_until = Some(Instant::now() + REST);
        }
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<DriveId, Straggler>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
