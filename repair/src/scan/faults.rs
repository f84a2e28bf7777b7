//! A queue of the chunk faults that readers hit, waiting to be verified.
//!
//! The queue is bounded, because a drive that fails every read would otherwise exhaust memory. A dropped report is
//! repeated by a later read or scrub.

use std::collections::BTreeSet;

use cairn_core::lock::Mutex;
use cairn_core::{ChunkError, DriveId, StripeId};
use cairn_erasure::FaultReporter;
use tokio::sync::Notify;

use crate::scan::damage::Position;

/// Maximum number of queued reports: a few hundred KiB at about 40 bytes each.
pub(super) const WAITING_MAX: usize = 8 * 1024;

/// Unverified fault reports, shared by all readers.
#[derive(Debug, Default)]
pub struct FaultQueue {
    waiting: Mutex<BTreeSet<Position>>,
    arrived: Notify,
}

impl FaultQueue {
    pub(crate) fn add(&self, position: Position) {
        let mut waiting = self.waiting.lock();
        if waiting.len() < WAITING_MAX && waiting.insert(position) {
            drop(waiting);
            self.arrived.notify_one();
        }
    }

    pub fn take(&self) -> BTreeSet<Position> {
        std::mem::take(&mut *self.waiting.lock())
    }

    pub fn waiting(&self) -> usize {
        self.waiting.lock().len()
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
