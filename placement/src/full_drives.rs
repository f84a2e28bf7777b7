//! Remembers which drives have refused a chunk for lack of space.
//!
//! A write that needs such a drive stores all its other chunks, fails, and starts again with a narrower stripe. Those chunks are
//! orphans until the next reconciliation scan. If every write did that, it would take up to twice its space.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::capacity::Fullness;
use cairn_core::lock::Mutex;
use cairn_core::{DriveId, Drives};
use cairn_state_machine::rows::topology::DriveLedgerRow;

/// Whether a full drive will have room for a stripe once its garbage is collected. Less than 2 % of garbage does not count, because
/// the metadata backup leaves a little on every drive, also on one that is really full.
pub(crate) fn is_full_of_garbage(ledger: &DriveLedgerRow, stripe_bytes: usize) -> bool {
    ledger.garbage_bytes >= (ledger.bytes / 50).max(stripe_bytes as u64)
}

/// For each drive, the size of the smallest stripe that it has refused.
#[derive(Debug, Default)]
pub(crate) struct FullDrives(Mutex<BTreeMap<DriveId, usize>>);

impl FullDrives {
    pub(crate) fn record(&self, drive: DriveId, stripe_bytes: usize) {
        let mut refused = self.0.lock();
        let smallest = refused.entry(drive).or_insert(stripe_bytes);
        *smallest = stripe_bytes.min(*smallest);
    }

    /// The drives that are expected to refuse a stripe of this size. Forgets those that have space again.
    pub(crate) fn refusing(&self, stripe_bytes: usize, drives: &Drives) -> BTreeSet<DriveId> {
        // The health of a local drive takes a system call, so it is read outside the lock.
        let refused = self.0.lock().clone();
        let mut refusing = BTreeSet::new();
        for (drive, _) in refused.into_iter().filter(|(_, smallest)| *smallest <= stripe_bytes) {
            let store = drives.get(drive).ok().filter(|store| store.writable().is_ok());
            if store.is_some_and(|store| store.health().fullness() == Fullness::Full) {
                refusing.insert(drive);
            } else {
                self.0.lock().remove(&drive);
            }
        }
        refusing
    }
}
