//! Drive health reports. The serving node numbers them, and the client keeps the newest.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::chunk_store::DriveHealth;
use cairn_core::fault::{Fault, FaultKind};
use cairn_core::lock::Mutex;
use cairn_core::{ChunkStore, DriveId};
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use tokio::time::{Instant, timeout_at};

use super::wire::HealthReport;

/// A drive that takes longer to report its health counts as hung. Reading the health is one system call that normally needs no
/// I/O.
const READ_TIMEOUT: Duration = Duration::from_millis(500);

/// Where the service reads the health of its drives when another node polls it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HealthReads {
    /// On tokio's blocking pool, so that a hung drive does not hold up the others.
    Threads,
    /// In the calling task. For deterministic simulations, where nothing blocks.
    Inline,
}

/// Assigns sequence numbers to the health reports of this process.
pub(super) struct Reporter {
    process: u64,
    reads: HealthReads,
    drives: Mutex<BTreeMap<DriveId, Arc<DriveReports>>>,
}

cairn_core::opaque_debug!(Reporter, process);

/// The result is `None` if the thread panicked.
type HealthRead = Shared<BoxFuture<'static, Option<HealthReport>>>;

#[derive(Default)]
struct DriveReports {
    number: Mutex<u64>,
    /// The health read in progress, and its deadline. Later polls share both, so a hung drive occupies only one thread, and polls
    /// after the deadline do not wait again.
    reading: Mutex<Option<(HealthRead, Instant)>>,
}

impl DriveReports {
    /// Reads the health under the lock, so that a higher sequence number never describes an older state.
    fn report(&self, process: u64, drive: &dyn ChunkStore) -> HealthReport {
        let mut number = self.number.lock();
        *number += 1;
        HealthReport { process, number: *number, health: drive.health() }
    }
}

impl Reporter {
    /// `process` is a random id chosen at startup.
    pub(super) fn new(process: u64, reads: HealthReads) -> Self {
        Self { process, reads, drives: Mutex::default() }
    }

    fn reports(&self, drive: DriveId) -> Arc<DriveReports> {
        self.drives.lock().entry(drive).or_default().clone()
    }

    pub(super) fn report(&self, drive: &dyn ChunkStore) -> HealthReport {
        self.reports(drive.drive()).report(self.process, drive)
    }

    /// Like [`Self::report`], but returns `None` if the drive hangs.
    pub(super) async fn poll(&self, drive: Arc<dyn ChunkStore>) -> Option<HealthReport> {
        if self.reads == HealthReads::Inline {
            return Some(self.report(&*drive));
        }
        let (reports, process) = (self.reports(drive.drive()), self.process);
        let start = || {
            let reports = reports.clone();
            let read = tokio::task::spawn_blocking(move || {
                let report = reports.report(process, &*drive);
                *reports.reading.lock() = None;
                report
            });
            (read.map(Result::ok).boxed().shared(), Instant::now() + READ_TIMEOUT)
        };
        let (read, deadline) = reports.reading.lock().get_or_insert_with(start).clone();
        timeout_at(deadline, read).await.ok()?
    }
}

/// The last known health of a remote drive.
#[derive(Debug)]
pub(super) struct HealthCache {
    newest: Option<HealthReport>,
    /// Set while the drive is unreachable.
    unreachable: Option<Fault>,
}

impl Default for HealthCache {
    fn default() -> Self {
        Self { newest: None, unreachable: Some(Fault::new(FaultKind::Unreachable, "no health report received yet")) }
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

    pub(super) fn record_failure(&mut self, fault: Fault) {
        self.unreachable = Some(fault);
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
            Some(fault) => DriveHealth { writable: Err(fault.clone()), ..cache },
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
        let gone = Fault::new(FaultKind::Unreachable, "gone");
        cache.record_failure(gone.clone());
        assert_eq!(cache.health(), DriveHealth { writable: Err(gone), ..report(1, 5).health });
        cache.record_response();
        assert_eq!(cache.health(), report(1, 5).health);
    }
}
