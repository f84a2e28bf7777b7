//! Tracks the drives whose most recent read failed as unavailable.
//!
//! Reads still try these drives, since that is how their return is detected. The set only decides whether to use
//! read-ahead.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{PoisonError, RwLock};

use cairn_core::{ChunkError, DriveId};

use crate::stripe_places::StripePlaces;

/// Shared by a reader and its clones.
#[derive(Debug, Default)]
pub(super) struct Away {
    drives: RwLock<BTreeSet<DriveId>>,
    /// The size of the set. Zero lets readers skip the lock.
    count: AtomicUsize,
}

impl Away {
    /// Records the result of a read.
    pub(super) fn heard(&self, drive: DriveId, error: Option<&ChunkError>) {
        let is_away = matches!(error, Some(ChunkError::Unavailable(..)));
        if is_away == self.contains(drive) {
            return;
        }
        let mut drives = self.drives.write().unwrap_or_else(PoisonError::into_inner);
        if is_away {
            drives.insert(drive);
        } else {
            drives.remove(&drive);
        }
        self.count.store(drives.len(), Ordering::Relaxed);
    }

    fn contains(&self, drive: DriveId) -> bool {
        self.count.load(Ordering::Relaxed) > 0
            && self.drives.read().unwrap_or_else(PoisonError::into_inner).contains(&drive)
    }

    /// The bitmask of a stripe's positions that are on unavailable drives.
    pub(super) fn of(&self, stripe: &StripePlaces) -> u32 {
        let places = stripe.positions.iter().enumerate();
        places.filter(|(_, place)| self.contains(place.drive)).fold(0u32, |all, (at, _)| all | 1 << at)
    }
}
