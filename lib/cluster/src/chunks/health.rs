//! Drive health reports. The serving node numbers them, and the client keeps the newest.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use cairn_core::chunk_store::DriveHealth;
use cairn_core::{ChunkStore, DriveId};

use super::wire::HealthReport;

/// Assigns sequence numbers to the health reports of this process.
#[derive(Debug)]
pub(super) struct Reporter {
    process: u64,
    numbers: Mutex<BTreeMap<DriveId, u64>>,
}

impl Reporter {
    /// `process` is a random id chosen at startup.
    pub(super) fn new(process: u64) -> Self {
        Self { process, numbers: Mutex::default() }
    }

    /// Reads the health under the lock, so that a higher sequence number never describes an older state.
    pub(super) fn report(&self, drive: &dyn ChunkStore) -> HealthReport {
        let mut numbers = self.numbers.lock().unwrap_or_else(PoisonError::into_inner);
        let number = numbers.entry(drive.drive()).or_default();
        *number += 1;
        HealthReport { process: self.process, number: *number, health: drive.health() }
    }
}

/// The last known health of a remote drive.
#[derive(Debug)]
pub(super) struct HealthCache {
    newest: Option<HealthReport>,
    /// Set while the drive is unreachable.
    unreachable: Option<Arc<str>>,
}

impl Default for HealthCache {
    fn default() -> Self {
        Self { newest: None, unreachable: Some(Arc::from("no health report received yet")) }
    }
}

impl HealthCache {
    pub(super) fn record_report(&mut self, report: HealthReport) {
        self.unreachable = None;
        let stale = self
            .newest
            .as_ref()
            .is_some_and(|newest| newest.process == report.process && newest.number > report.number);
        if !stale {
            self.newest = Some(report);
        }
    }

    /// Records a response that carried no health report.
    pub(super) fn record_response(&mut self) {
        if self.newest.is_some() {
            self.unreachable = None;
        }
    }

    pub(super) fn record_failure(&mut self, reason: Arc<str>) {
        self.unreachable = Some(reason);
    }

    /// The newest report. An unreachable drive is reported as not writable.
    pub(super) fn health(&self) -> DriveHealth {
        let cache = self.newest.as_ref().map_or(
            DriveHealth {
                writable: Ok(()),
                chunks: 0,
                live_bytes: 0,
                allocated_bytes: 0,
                available_bytes: 0,
                total_bytes: 0,
                errors: 0,
            },
            |newest| newest.health.clone(),
        );
        match &self.unreachable {
            Some(reason) => DriveHealth { writable: Err(reason.clone()), ..cache },
            None => cache,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(process: u64, number: u64) -> HealthReport {
        let health = DriveHealth {
            writable: Ok(()),
            chunks: number,
            live_bytes: 0,
            allocated_bytes: 0,
            available_bytes: 0,
            total_bytes: 0,
            errors: 0,
        };
        HealthReport { process, number, health }
    }

    #[test]
    fn reordered_report_is_ignored() {
        let mut cache = HealthCache::default();
        assert!(cache.health().writable.is_err(), "a drive without a report must not be writable");
        cache.record_report(report(1, 5));
        cache.record_report(report(1, 3));
        assert_eq!(cache.health(), report(1, 5).health);
        cache.record_report(report(2, 1));
        assert_eq!(cache.health().chunks, 1, "sequence numbers restart with a new process");
    }

    #[test]
    fn unreachable_drive_is_unwritable_and_keeps_its_statistics() {
        let mut cache = HealthCache::default();
        cache.record_report(report(1, 5));
        cache.record_failure(Arc::from("gone"));
        assert_eq!(cache.health(), DriveHealth { writable: Err(Arc::from("gone")), ..report(1, 5).health });
        cache.record_response();
        assert_eq!(cache.health(), report(1, 5).health);
    }
}
