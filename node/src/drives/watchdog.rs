//! Treats a hung disk of a mirror as failed, so that the ordinary failover applies (ADR 0115).
//!
//! ```text
//! call -> worker thread -> returns                 -> result
//!                       -> slow: probe the others  -> they work for 30 s, and can continue -> abandon the drive: its calls fail
//!                                                  -> otherwise                            -> keep waiting
//! ```
//!
//! A blocked system call cannot be interrupted, not even by `exit` or `exec`. Its worker holds only the file and the buffer, so all
//! components can still stop. The call may take effect later, like a write in flight at a crash. Until it has returned, the drive's
//! files stay open, including its lock, and its path cannot be opened again, so no later write can overtake it.

mod files;
#[cfg(test)]
mod tests;

use std::any::Any;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::time::{Duration, Instant};

use cairn_core::lock::Mutex;
use cairn_journal::FileSystem;
use cairn_journal::files::is_full;
use cairn_oplog::WitnessRecord;
use cairn_storage_node::{DriveClass, DriveIdentity, WRITE_PROBE};

use crate::config::node::NodeConfig;
use crate::drives::remembered;

/// The interval between checks. A filesystem call or a probe that takes longer than this counts as slow.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// A hung drive is abandoned only after the other drives have worked at this many consecutive checks. That is 30 s, enough for a
/// sleeping disk to spin up. Counting checks instead of time ignores a pause of the whole machine.
const CHECKS: u32 = 11;

/// A log on more drives than this keeps its write quorum while a drive hangs, and so does not need the watchdog.
const LOG_DRIVES_MAX: usize = 4;

/// The number of idle worker threads kept for reuse. Any others exit after their call.
const IDLE_WORKERS_MAX: usize = 64;

type Worker = SyncSender<Box<dyn FnOnce() + Send>>;

#[derive(Debug)]
pub struct Watchdog {
    files: Arc<dyn FileSystem>,
    check_interval: Duration,
    drives: Mutex<BTreeMap<PathBuf, Arc<WatchedDrive>>>,
    /// The latest record in the witness file. `None` if the witness would not allow a failover.
    witness: Mutex<Option<WitnessRecord>>,
    /// Whether the server is starting. A start waits for every drive; a running log waits only for its write quorum.
    is_starting: AtomicBool,
    /// Whether an abandoned drive has responded again since the last start began.
    has_recovered: AtomicBool,
    idle: Mutex<Vec<Worker>>,
}

#[derive(Debug, Default)]
struct WatchedDrive(Mutex<DriveCalls>);

#[derive(Debug, Default)]
struct DriveCalls {
    running: usize,
    slow: usize,
    is_abandoned: bool,
    /// The files of an abandoned drive, which are closed when its last call has returned.
    to_close: Vec<Box<dyn Any + Send>>,
    probing_since: Option<Instant>,
    /// The identity that the last probe read from the drive. `None` if that probe failed or was too slow.
    probed: Option<DriveIdentity>,
}

fn abandoned() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "the disk has stopped responding")
}

impl Watchdog {
    /// `None` unless the settings are those of a standalone server with `auto_heal` enabled.
    pub fn for_server(files: &Arc<dyn FileSystem>, config: &NodeConfig) -> Option<Arc<Self>> {
        if config.is_cluster_node() || config.drives.is_empty() || !config.auto_heal {
            return None;
        }
        let watchdog = Self::new(files.clone(), CHECK_INTERVAL);
        let listed = config.drives.iter().chain(&config.metadata_drives).cloned();
        listed.chain(remembered::added(&config.state)).for_each(|dir| watchdog.watch(&dir));
        Some(watchdog)
    }

    fn new(files: Arc<dyn FileSystem>, check_interval: Duration) -> Arc<Self> {
        Arc::new(Self {
            files,
            check_interval,
            drives: Mutex::default(),
            witness: Mutex::default(),
            is_starting: AtomicBool::new(true),
            has_recovered: AtomicBool::new(false),
            idle: Mutex::default(),
        })
    }

    /// Watches the filesystem calls on paths at and below a drive's directory. Opening a drive does this too.
    fn watch(&self, dir: &Path) {
        self.drives.lock().entry(dir.to_owned()).or_default();
    }

    pub fn set_witness(&self, record: Option<WitnessRecord>) {
        *self.witness.lock() = record;
    }

    pub fn set_starting(&self, is_starting: bool) {
        self.is_starting.store(is_starting, Ordering::Relaxed);
        if is_starting {
            self.take_recovery();
        }
    }

    /// Completes when a drive that was abandoned at the last start, or since, can be opened again.
    pub async fn recovered(&self) {
        while !self.take_recovery() {
            tokio::time::sleep(self.check_interval).await;
        }
    }

    fn take_recovery(&self) -> bool {
        let dirs: Vec<PathBuf> = self.drives.lock().keys().cloned().collect();
        for dir in &dirs {
            self.drive_at(dir);
        }
        self.has_recovered.swap(false, Ordering::Relaxed)
    }

    fn drive_at(&self, path: &Path) -> Option<Arc<WatchedDrive>> {
        let mut drives = self.drives.lock();
        let (_, drive) = drives.iter_mut().rfind(|(dir, _)| path.starts_with(dir))?;
        let has_recovered = {
            let calls = drive.0.lock();
            calls.is_abandoned && calls.running == 0
        };
        // Replace the state instead of resetting it, so that files that were opened earlier keep failing.
        if has_recovered {
            *drive = Arc::default();
            self.has_recovered.store(true, Ordering::Relaxed);
        }
        Some(drive.clone())
    }

    /// Whether a drive could be abandoned. If not, calls need no handoff to a worker thread.
    fn is_active(&self) -> bool {
        let is_starting = self.is_starting.load(Ordering::Relaxed) && self.drives.lock().len() > 1;
        let applies = |log: &WitnessRecord| log.limit.is_some() || (is_starting && log.drives.len() <= LOG_DRIVES_MAX);
        self.witness.lock().as_ref().is_some_and(applies)
    }

    fn run<T: Send + 'static>(
        &self,
        drive: &Arc<WatchedDrive>,
        call: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        if drive.is_abandoned() {
            return Err(abandoned());
        }
        if !self.is_active() {
            return call();
        }
        let idle = self.idle.lock().pop();
        let worker = idle.map_or_else(spawn_worker, Ok)?;
        let (done, returned) = sync_channel(1);
        let watched = drive.clone();
        // The receiver is gone if the drive was abandoned.
        let sent = worker.send(Box::new(move || drop(done.send(watched.count(call)))));
        assert!(sent.is_ok(), "an idle worker waits for its next call");
        let mut result = returned.recv_timeout(self.check_interval);
        if result.is_err() {
            drive.0.lock().slow += 1;
            let mut checks = 0;
            while matches!(result, Err(RecvTimeoutError::Timeout)) {
                let dispensable = self.dispensable();
                checks = if dispensable.is_some() { checks + 1 } else { 0 };
                // Abandon all slow drives at once, so that the restart waits for none of them.
                for (dir, drive) in dispensable.iter().flatten().filter(|_| checks >= CHECKS) {
                    drive.abandon_if_slow(dir);
                }
                if drive.is_abandoned() {
                    drive.0.lock().slow -= 1;
                    return Err(abandoned());
                }
                result = returned.recv_timeout(self.check_interval);
            }
            drive.0.lock().slow -= 1;
        }
        let result = result.expect("a filesystem call does not panic");
        let mut idle = self.idle.lock();
        if idle.len() < IDLE_WORKERS_MAX {
            idle.push(worker);
        }
        result
    }

    /// Closes a file through the watchdog, because closing can block too.
    fn close(&self, drive: &Arc<WatchedDrive>, file: Box<dyn Any + Send>) {
        let mut calls = drive.0.lock();
        if calls.is_abandoned && calls.running > 0 {
            return calls.to_close.push(file);
        }
        drop(calls);
        let closed = self.run(drive, move || {
            drop(file);
            Ok(())
        });
        if let Err(error) = closed {
            tracing::debug!(%error, "closed a file of a drive that has failed");
        }
    }

    /// The drives that do not respond to probes. Returns `None` unless they may be abandoned, which requires that they block the
    /// server and that the working drives hold the complete log.
    fn dispensable(&self) -> Option<BTreeMap<PathBuf, Arc<WatchedDrive>>> {
        let log = self.witness.lock().clone()?;
        let mut drives = self.drives.lock().clone();
        let mut working: Vec<DriveIdentity> = Vec::new();
        drives.retain(|dir, drive| {
            let found = self.probe(dir, drive);
            working.extend(found);
            found.is_none()
        });
        let members = log.drives.iter().filter(|member| working.iter().any(|found| found.drive == **member)).count();
        let copies = usize::from(log.copies);
        let data = working.iter().filter(|found| found.class == DriveClass::Data).count();
        let slow = drives.values().filter(|drive| drive.0.lock().slow > 0).count();
        // A log on metadata drives may be intact while hung data drives block the writes of stripes. That is the case if fewer
        // data drives work than the log has copies, which is how many a stripe needs. Count it only if the working data drives
        // are at least as many as the slow drives.
        let is_data_blocked = members == log.drives.len() && (slow..copies).contains(&data);
        let is_waiting = members < copies || is_data_blocked || self.is_starting.load(Ordering::Relaxed);
        let is_complete = members > log.drives.len().saturating_sub(copies);
        (is_waiting && is_complete && data > 0).then_some(drives)
    }

    /// Returns the drive's identity if the last probe succeeded, and starts the next probe. Does not block.
    fn probe(&self, dir: &Path, drive: &Arc<WatchedDrive>) -> Option<DriveIdentity> {
        let timeout = self.check_interval;
        let mut calls = drive.0.lock();
        if calls.slow > 0 || calls.is_abandoned {
            return None;
        }
        if let Some(since) = calls.probing_since {
            return calls.probed.filter(|_| since.elapsed() < timeout);
        }
        let started = Instant::now();
        let (files, dir, drive) = (self.files.clone(), dir.to_owned(), drive.clone());
        let probe = move || {
            let found = remembered::identity(&*files, &dir);
            let found = found.filter(|_| write_probe(&*files, &dir).err().is_none_or(|error| is_full(&error)));
            let mut calls = drive.0.lock();
            calls.probed = found.filter(|_| started.elapsed() < timeout);
            calls.probing_since = None;
        };
        // If the probe's thread cannot be started, report the drive as not working.
        std::thread::Builder::new().name("drive-probe".to_owned()).spawn(probe).ok()?;
        calls.probing_since = Some(started);
        calls.probed
    }
}

impl WatchedDrive {
    fn abandon_if_slow(&self, dir: &Path) {
        let mut calls = self.0.lock();
        if calls.slow > 0 && !std::mem::replace(&mut calls.is_abandoned, true) {
            tracing::error!(path = %dir.display(), "a disk has stopped responding while the others work; its drive counts as failed");
        }
    }

    fn is_abandoned(&self) -> bool {
        self.0.lock().is_abandoned
    }

    /// Runs `call`, and counts it as running until it returns. Fails at once if the drive is abandoned.
    fn count<T>(&self, call: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let mut calls = self.0.lock();
        if calls.is_abandoned {
            return Err(abandoned());
        }
        calls.running += 1;
        drop(calls);
        let result = call();
        let mut calls = self.0.lock();
        calls.running -= 1;
        let to_close = if calls.running == 0 { std::mem::take(&mut calls.to_close) } else { Vec::new() };
        drop(calls);
        drop(to_close);
        result
    }
}

fn spawn_worker() -> io::Result<Worker> {
    let (worker, calls): (Worker, _) = sync_channel(1);
    std::thread::Builder::new().name("drive-io".to_owned()).spawn(move || calls.into_iter().for_each(|call| call()))?;
    Ok(worker)
}

/// Probes with a write, because a frozen filesystem still serves reads and syncs.
fn write_probe(files: &dyn FileSystem, dir: &Path) -> io::Result<()> {
    let path = dir.join(WRITE_PROBE);
    match files.create(&path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => files.remove(&path).and_then(|()| files.sync_dir(dir)),
    }
}
