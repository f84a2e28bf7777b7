//! Drives that could not be asked when somebody last wanted to read from them.
//!
//! Nobody passes them over for that, or nobody would learn that they are back. But who goes through a range in order prepares for
//! it: see `ahead`.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{PoisonError, RwLock};

use cairn_core::{ChunkError, DriveId};

use crate::stripe_places::StripePlaces;

/// Which drives are away. One for each reader and its clones.
#[derive(Debug, Default)]
pub(super) struct Away {
    drives: RwLock<BTreeSet<DriveId>>,
    /// How many they are: while it is none, nobody looks for each drive.
    count: AtomicUsize,
}

impl Away {
    /// A drive has answered a read, or failed it like this.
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

    /// The positions of a stripe whose drives are away, a bit for each.
    pub(super) fn of(&self, stripe: &StripePlaces) -> u32 {
        let places = stripe.positions.iter().enumerate();
        places.filter(|(_, place)| self.contains(place.drive)).fold(0u32, |all, (at, _)| all | 1 << at)
    }
}
