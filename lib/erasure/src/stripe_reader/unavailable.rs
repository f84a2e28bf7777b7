//! Tracks the drives whose most recent read failed as unavailable.
//!
//! Reads still try these drives, since that is how their return is detected. The set only predicts for `read_ahead` which chunks
//! will have to be decoded.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};

use cairn_core::lock::RwLock;
use cairn_core::{ChunkError, DriveId};

use crate::stripe_placement::StripePlacement;

/// Shared by a reader and its clones.
#[derive(Debug, Default)]
pub(super) struct UnavailableDrives {
    drives: RwLock<BTreeSet<DriveId>>,
    /// The size of the set. Zero lets readers skip the lock.
    count: AtomicUsize,
}

impl UnavailableDrives {
    pub(super) fn record(&self, drive: DriveId, error: Option<&ChunkError>) {
        let is_unavailable = matches!(error, Some(ChunkError::Unavailable(..)));
        if is_unavailable == self.contains(drive) {
            return;
        }
        let mut drives = self.drives.write();
        if is_unavailable {
            drives.insert(drive);
        } else {
            drives.remove(&drive);
        }
        self.count.store(drives.len(), Ordering::Relaxed);
    }

    fn contains(&self, drive: DriveId) -> bool {
        self.count.load(Ordering::Relaxed) > 0 && self.drives.read().contains(&drive)
    }

    /// The bitmask of a stripe's positions that are on unavailable drives.
    pub(super) fn positions(&self, stripe: &StripePlacement) -> u32 {
        let places = stripe.positions.iter().enumerate();
        places.filter(|(_, place)| self.contains(place.drive)).fold(0u32, |all, (at, _)| all | 1 << at)
    }
}
