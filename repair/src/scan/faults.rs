//! A queue of the chunk faults that readers hit, waiting to be verified.
//!
//! The queue is bounded, because a drive that fails every read would otherwise exhaust memory. A dropped report is
//! repeated by a later read or scrub.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::lock::Mutex;
use cairn_core::{ChunkError, DriveId, StripeId};
use cairn_erasure::FaultReporter;
use tokio::sync::Notify;

use crate::scan::damage::Position;

/// Maximum number of queued reports: a few hundred KiB at about 40 bytes each.
pub(super) const WAITING_MAX: usize = 8 * 1024;

/// Unverified fault reports, shared by all readers. A report stays here while it is being verified.
#[derive(Debug, Default)]
pub struct FaultQueue {
    state: Mutex<State>,
    arrived: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// The reported positions, each with the serial number of its latest report.
    waiting: BTreeMap<Position, u64>,
    last_serial: u64,
}

impl FaultQueue {
    /// Returns `false` if the report was dropped, because the queue is full.
    pub fn add(&self, position: Position) -> bool {
        let state = &mut *self.state.lock();
        if state.waiting.len() >= WAITING_MAX && !state.waiting.contains_key(&position) {
            return false;
        }
        state.last_serial += 1;
        state.waiting.insert(position, state.last_serial);
        self.arrived.notify_one();
        true
    }

    /// Empties a queue that has no verifier of its own.
    pub fn take(&self) -> BTreeSet<Position> {
        std::mem::take(&mut self.state.lock().waiting).into_keys().collect()
    }

    pub fn snapshot(&self) -> BTreeMap<Position, u64> {
        self.state.lock().waiting.clone()
    }

    /// Removes a verified position, unless it was reported again after the snapshot that showed `serial`.
    pub fn finish(&self, position: Position, serial: u64) {
        let waiting = &mut self.state.lock().waiting;
        if waiting.get(&position) == Some(&serial) {
            waiting.remove(&position);
        }
    }

    pub fn waiting(&self) -> usize {
        self.state.lock().waiting.len()
    }

    /// Waits until a report has arrived since the last call.
    pub async fn arrived(&self) {
        self.arrived.notified().await;
    }
}

impl FaultReporter for FaultQueue {
    fn report(&self, stripe: StripeId, position: u8, drive: DriveId, error: &ChunkError) {
        // Queue only missing or corrupt chunks. The chunks of a busy or unreachable drive are intact unless the drive is declared
        // lost.
        let permanent = matches!(error, ChunkError::NotFound(..) | ChunkError::Damaged { .. });
        tracing::debug!(%stripe, position, %drive, %error, permanent, "degraded read: a chunk was unreadable");
        if permanent {
            self.add((stripe, position));
        }
    }
}
