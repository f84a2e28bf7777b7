//! Remembers which drives have refused a chunk for lack of space.
//!
//! A write that needs such a drive stores all its other chunks, fails, and starts again with a narrower stripe. Those chunks are
//! orphans until the next reconciliation scan. If every write did that, it would take up to twice its space.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_core::capacity::Fullness;
use cairn_core::lock::Mutex;
use cairn_core::{DriveId, Drives};
use cairn_state_machine::rows::topology::DriveLedgerRow;
use tokio::time::Instant;

/// Whether a full drive will have room for a stripe once its garbage is collected. Less than 2 % of garbage does not count, because
/// the metadata backup leaves a little on every drive, also on one that is really full.
pub(crate) fn is_full_of_garbage(ledger: &DriveLedgerRow, stripe_bytes: usize) -> bool {
    ledger.garbage_bytes >= (ledger.bytes / 50).max(stripe_bytes as u64)
}

/// Whether a drive that accepts no writes had no room for a chunk when it last reported.
pub(crate) fn was_full(drives: &Drives, drive: DriveId, chunk_bytes: u64) -> bool {
    let Ok(store) = drives.get(drive) else { return false };
    let health = store.health();
    let has_reported = health.total_bytes > 0;
    health.writable.is_err_and(|fault| fault.is_full()) || (has_reported && health.available_bytes < chunk_bytes)
}

/// If a full drive's garbage has not shrunk for this long, something holds it, such as a voter that is down.
const GARBAGE_WAIT_MAX: Duration = Duration::from_secs(300);

/// For each drive that is full of garbage, whether that garbage is being collected.
#[derive(Debug, Default)]
pub(crate) struct GarbageWaits(Mutex<BTreeMap<DriveId, GarbageWait>>);

#[derive(Debug, Clone, Copy)]
struct GarbageWait {
    /// When the wait began, or the garbage last shrank.
    since: Instant,
    refused_at: Instant,
    garbage_bytes: u64,
}

impl GarbageWaits {
    /// Records that a drive with this much garbage has refused a chunk. Returns whether the writer should try again.
    pub(crate) fn is_worth_waiting(&self, drive: DriveId, garbage_bytes: u64) -> bool {
        let now = Instant::now();
        let mut waits = self.0.lock();
        let mut since = now;
        if let Some(last) = waits.get(&drive) {
            let is_same_wait = now - last.refused_at < GARBAGE_WAIT_MAX;
            if is_same_wait && garbage_bytes >= last.garbage_bytes {
                since = last.since;
            }
        }
        waits.insert(drive, GarbageWait { since, refused_at: now, garbage_bytes });
        now - since < GARBAGE_WAIT_MAX
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn writers_wait_only_while_garbage_is_collected() {
        let waits = GarbageWaits::default();
        let after = async |seconds, garbage_bytes| {
            tokio::time::advance(Duration::from_secs(seconds)).await;
            waits.is_worth_waiting(DriveId(1), garbage_bytes)
        };
        assert!(after(0, 100).await && after(200, 100).await);
        assert!(!after(200, 120).await, "nothing was collected for 400 s");
        assert!(after(200, 110).await, "the garbage has shrunk");
        assert!(after(3600, 110).await, "a refusal after an hour begins a new wait");
    }
}
