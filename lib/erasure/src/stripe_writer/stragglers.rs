//! Tracks drives on which a put timed out.
//!
//! ```text
//! normal --put abandoned--> pending --a put succeeds--> cooling down --time--> normal
//!                              \------all puts fail----------------------------^
//! ```
//!
//! A drive with pending puts receives no more writes, because their buffers stay in memory, outside any budget, until
//! it responds. A drive that is cooling down is used only as a last resort; otherwise a permanently slow drive would
//! delay every other write.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_core::DriveId;
use cairn_core::lock::{Mutex, MutexGuard};
use tokio::time::Instant;

/// How long a drive is avoided after an abandoned put has succeeded: ten times the minimum put timeout.
pub(super) const COOLDOWN: Duration = Duration::from_secs(30);

/// The drives on which puts have timed out. Each writer and its clones keep their own set, and do not report it to repair.
#[derive(Debug, Default)]
pub struct Stragglers(Mutex<BTreeMap<DriveId, Straggler>>);

#[derive(Debug, Default)]
struct Straggler {
    pending_puts: usize,
    cooldown_until: Option<Instant>,
}

impl Stragglers {
    /// Drives with abandoned puts still in flight. They must not be written to.
    pub fn pending(&self) -> BTreeSet<DriveId> {
        self.known().iter().filter(|(_, known)| known.pending_puts > 0).map(|(drive, _)| *drive).collect()
    }

    /// Drives that must not be written to, and those that should be avoided.
    pub fn pending_or_cooling_down(&self) -> BTreeSet<DriveId> {
        let mut known = self.known();
        known.retain(|_, known| known.pending_puts > 0 || known.cooldown_until.is_some_and(|end| Instant::now() < end));
        known.keys().copied().collect()
    }

    pub(super) fn record_abandoned(&self, drive: DriveId) {
        self.known().entry(drive).or_default().pending_puts += 1;
    }

    /// Records the end of an abandoned put. If the put failed, no cooldown starts, because a failing drive reports itself as
    /// unhealthy.
    pub(super) fn record_finished(&self, drive: DriveId, stored: bool) {
        let mut known = self.known();
        let known = known.get_mut(&drive).expect("a drive with pending puts is tracked");
        known.pending_puts -= 1;
        if stored {
            known.cooldown_until = Some(Instant::now() + COOLDOWN);
        }
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<DriveId, Straggler>> {
        self.0.lock()
    }
}
