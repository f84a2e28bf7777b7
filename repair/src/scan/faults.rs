//! A queue of the chunk faults that readers hit, waiting to be verified.
//!
//! The queue is bounded, because a drive that fails every read would otherwise exhaust memory. A dropped report is
//! repeated by a later read or scrub.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::FaultReporter;
use cairn_core::lock::Mutex;
use cairn_core::{ChunkError, DriveId, StripeId};
use tokio::sync::Notify;

use crate::scan::damage::Position;

/// The number of reports at which the queue is full: a few hundred KiB at about 60 bytes each.
pub(super) const WAITING_MAX: usize = 8 * 1024;

/// A full queue still accepts this many reports about each drive, so that one failing drive cannot hide the faults of another.
const RESERVED_PER_DRIVE: usize = 64;

/// Unverified fault reports, shared by all readers. A report stays here while it is being verified.
#[derive(Debug, Default)]
pub struct FaultQueue {
    state: Mutex<State>,
    arrived: Notify,
}

#[derive(Debug, Default)]
struct State {
    waiting: BTreeMap<Position, Report>,
    last_serial: u64,
}

#[derive(Debug)]
struct Report {
    /// The serial number of the latest report about the position.
    serial: u64,
    /// `None` for the reports of repair's workers, which do not name the drive and so share one reserve.
    drive: Option<DriveId>,
}

impl FaultQueue {
    /// Returns `false` if the report was dropped, because the queue is full.
    pub fn add(&self, position: Position) -> bool {
        self.add_for(None, position)
    }

    pub(crate) fn add_for(&self, drive: Option<DriveId>, position: Position) -> bool {
        let state = &mut *self.state.lock();
        if state.waiting.len() >= WAITING_MAX
            && !state.waiting.contains_key(&position)
            && state.waiting.values().filter(|it| it.drive == drive).take(RESERVED_PER_DRIVE).count()
                == RESERVED_PER_DRIVE
        {
            return false;
        }
        state.last_serial += 1;
        let serial = state.last_serial;
        state.waiting.entry(position).or_insert(Report { serial, drive }).serial = serial;
        self.arrived.notify_one();
        true
    }

    /// Empties a queue that has no verifier of its own.
    pub fn take(&self) -> BTreeSet<Position> {
        std::mem::take(&mut self.state.lock().waiting).into_keys().collect()
    }

    /// The reported positions, each with the serial number of its latest report.
    pub fn snapshot(&self) -> BTreeMap<Position, u64> {
        self.state.lock().waiting.iter().map(|(position, report)| (*position, report.serial)).collect()
    }

    /// Removes a verified position, unless it was reported again after the snapshot that showed `serial`.
    pub fn finish(&self, position: Position, serial: u64) {
        let waiting = &mut self.state.lock().waiting;
        if waiting.get(&position).is_some_and(|report| report.serial == serial) {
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
            self.add_for(Some(drive), (stripe, position));
        }
    }
}
