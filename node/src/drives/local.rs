//! The chunk stores of this process: opening, scrubbing and closing them.
//!
//! ```text
//! opened at startup or added later -> in every drive set -> removed in the metadata -> closed; the disk can be detached
//! ```
//!
//! A drive that cannot be opened is represented by a placeholder that returns the error. Its chunks may be intact, so
//! it is not declared lost; reads use the other drives.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cairn_core::{ChunkError, ChunkName, ChunkStore, DriveId, Drives, LogIndex};
use cairn_journal::Shell;
use cairn_repair::damage::{Damage, Found};
use cairn_storage_node::{DamageSink, Drive, DriveOptions, FailedDrive, IndexKind, OpenError, Scrub, ScrubConfig};
use futures::future::join_all;

use crate::drives::fullness_log::FullnessLog;
use crate::drives::locked::Failing;
use crate::drives::locked::Rooms;
use crate::drives::topology::Away;
use crate::environment::Parts;

/// The size of each drive's cache of chunk headers.
const HEAD_CACHE_BYTES: usize = 4 << 20;

/// How often each drive checks that its files still exist.
const LOOK_EVERY: Duration = Duration::from_secs(1);

const CLOSING_MAX: Duration = Duration::from_secs(20);

/// The drives that this process opened at startup or added later.
#[derive(Debug)]
pub struct OwnDrives {
    entries: Mutex<Vec<Held>>,
    failed: Vec<Arc<FailedDrive>>,
    /// The drive sets returned by `stores`, which are kept up to date.
    sets: Mutex<Vec<Arc<Drives>>>,
    notices: Vec<String>,
}

/// An open drive.
#[derive(Debug)]
struct Held {
    drive: Arc<Drive>,
    /// What the drive sets hold: the drive itself or, once it has been replaced, a placeholder.
    shown: Arc<dyn ChunkStore>,
    scrub: Option<Scrub>,
    taken_in: bool,
    replaced: bool,
}

/// More drives failed to open than the data survives, so most reads would fail. Nothing was changed on them.
#[derive(Debug, thiserror::Error)]
#[error("{} drives cannot be used, and at most {most} may be missing: {}", failed.len(), failed.join("; "))]
pub struct TooManyFailed {
    /// The path and the error of each drive.
    pub failed: Vec<String>,
    /// The number that may fail.
    pub most: usize,
}

impl OwnDrives {
    /// Opens every drive. Fails if more than `failing_max` are unusable or missing.
    pub fn open(parts: &Parts, rooms: &Rooms, away: &[Away], failing_max: usize) -> Result<Self, TooManyFailed> {
        let options = options(parts);
        let (mut entries, mut out_of_use, mut notices) = (Vec::new(), Vec::new(), Vec::new());
        let mut failed = Vec::new();
        for Failing { path, drive, why } in rooms.failing() {
            failed.push(format!("{}: {why}", path.display()));
            let Some(drive) = *drive else { continue };
            let error = OpenError::Directory { drive, why: why.clone() };
            out_of_use.push(Arc::new(FailedDrive::new(drive, path, error)));
        }
        for Away { drive, label } in away {
            failed.push(format!("{label} (drive {drive}) is missing"));
            let error = OpenError::Directory { drive: *drive, why: "the drive is missing".to_owned() };
            out_of_use.push(Arc::new(FailedDrive::new(*drive, Path::new(label), error)));
        }
        for dir in rooms.dirs().iter().chain(rooms.moved()) {
            match Drive::open(dir.clone(), &options, parts.clock.clone(), parts.entropy.clone()) {
                Ok(drive) => {
                    let lacks = drive.report().fitness.map_or_else(Vec::new, |fitness| fitness.lacks());
                    let path = dir.path().display();
                    notices.extend(lacks.into_iter().map(|lacks| format!("the filesystem of {path}: {lacks}")));
                    entries.push(Held { shown: drive.clone(), drive, scrub: None, taken_in: false, replaced: false });
                }
                Err(error) => {
                    let drive = FailedDrive::new(dir.identity().drive, dir.path(), error);
                    failed.push(format!("{}: {}", dir.path().display(), drive.why()));
                    out_of_use.push(Arc::new(drive));
                }
            }
        }
        if failed.len() > failing_max {
            return Err(TooManyFailed { failed, most: failing_max });
        }
        notices.extend(failed.into_iter().map(|failed| format!("a drive cannot be used: {failed}")));
        Ok(Self { entries: Mutex::new(entries), failed: out_of_use, sets: Mutex::default(), notices })
    }

    fn entries(&self) -> MutexGuard<'_, Vec<Held>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn sets(&self) -> MutexGuard<'_, Vec<Arc<Drives>>> {
        self.sets.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a new set of the local drives, including placeholders. Drives that are added or closed later are
    /// reflected in it.
    pub fn stores(&self) -> Arc<Drives> {
        let failed = self.failed.iter().map(|drive| drive.clone() as Arc<dyn ChunkStore>);
        let set = Drives::new(self.entries().iter().map(|entry| entry.shown.clone()).chain(failed));
        self.sets().push(set.clone());
        set
    }

    /// The open drives.
    pub fn opened(&self) -> Vec<Arc<Drive>> {
        self.entries().iter().map(|entry| entry.drive.clone()).collect()
    }

    /// The drives added since startup.
    pub fn taken_in(&self) -> Vec<Arc<Drive>> {
        self.entries().iter().filter(|entry| entry.taken_in).map(|entry| entry.drive.clone()).collect()
    }

    /// The drives that could not be opened.
    pub fn failed(&self) -> Vec<(DriveId, PathBuf)> {
        self.failed.iter().map(|drive| (drive.drive(), drive.path().to_owned())).collect()
    }

    /// The open drives that have returned damaged chunks, and how many.
    pub fn damaged(&self) -> std::collections::BTreeMap<DriveId, u64> {
        let counts = self.opened().into_iter().map(|drive| (drive.drive(), drive.damaged_chunks()));
        counts.filter(|(_, damaged)| *damaged > 0).collect()
    }

    /// Warnings for the operator from opening the drives.
    pub fn notices(&self) -> &[String] {
        &self.notices
    }

    /// The number of drives, including those that could not be opened.
    pub fn count(&self) -> usize {
        self.entries().len() + self.failed.len()
    }

    /// Starts the periodic scrub and the health monitor of every drive. Damage is reported to repair.
    pub fn start_scrubs(&self, parts: &Parts, damage: &Arc<Damage>) {
        for entry in &mut *self.entries() {
            assert!(entry.scrub.is_none(), "the scrub is already running");
            entry.scrub = Some(start_scrub(&entry.drive, parts, damage));
            look_after(&entry.drive, parts);
        }
    }

    /// Adds a drive while the process runs.
    pub fn take_in(&self, drive: Arc<Drive>, parts: &Parts, damage: &Arc<Damage>) {
        self.show(drive.clone());
        let scrub = Some(start_scrub(&drive, parts, damage));
        look_after(&drive, parts);
        self.entries().push(Held { shown: drive.clone(), drive, scrub, taken_in: true, replaced: false });
    }

    /// Substitutes a placeholder for a replaced drive.
    pub fn stand_in(&self, store: Arc<FailedDrive>) {
        let mut entries = self.entries();
        if let Some(entry) = entries.iter_mut().find(|entry| entry.drive.drive() == store.drive()) {
            (entry.shown, entry.replaced) = (store.clone(), true);
        }
        self.show(store);
    }

    /// Whether another drive has replaced this one.
    pub fn is_replaced(&self, drive: DriveId) -> bool {
        self.entries().iter().any(|entry| entry.drive.drive() == drive && entry.replaced)
    }

    fn show(&self, store: Arc<dyn ChunkStore>) {
        self.sets().iter().for_each(|set| set.insert(store.clone()));
    }

    /// Closes a drive that is no longer needed, so that its disk can be detached. Does nothing if it is not open.
    pub async fn let_go(&self, drive: DriveId) {
        let entry = self.entries().extract_if(.., |entry| entry.drive.drive() == drive).next();
        let Some(Held { drive, shown, scrub, .. }) = entry else { return };
        self.sets().iter().for_each(|set| set.remove_this(&shown));
        let path = drive.dir().path().display().to_string();
        match close_drive(drive, scrub).await {
            Ok(()) => tracing::info!(path, "closed a drive that is no longer used; its disk can be detached"),
            Err(error) => {
                tracing::info!(path, %error, "released a drive that is no longer used, but could not close it cleanly")
            }
        }
    }

    /// Closes every drive, so that the next start needs no recovery scan. A failure on one drive does not affect the
    /// others.
    pub async fn close(&self) -> anyhow::Result<()> {
        let entries = std::mem::take(&mut *self.entries());
        let closing = entries.into_iter().map(async |Held { drive, scrub, .. }| {
            let path = drive.dir().path().display().to_string();
            close_drive(drive, scrub).await.err().map(|error| format!("{path}: {error}"))
        });
        let failed: Vec<String> = join_all(closing).await.into_iter().flatten().collect();
        anyhow::ensure!(failed.is_empty(), "drives could not be closed: {}", failed.join("; "));
        Ok(())
    }
}

/// Closes one drive. If that fails or times out, the next open recovers it.
async fn close_drive(drive: Arc<Drive>, scrub: Option<Scrub>) -> Result<(), ChunkError> {
    let id = drive.drive();
    let closing = async {
        if let Some(scrub) = scrub {
            scrub.stop().await;
        }
        drive.close().await
    };
    let hangs = |_| Err(ChunkError::Unavailable(id, Arc::from(format!("timed out after {CLOSING_MAX:?}"))));
    tokio::time::timeout(CLOSING_MAX, closing).await.unwrap_or_else(hangs)
}

pub fn options(parts: &Parts) -> DriveOptions {
    let index = parts
        .index_cache_mib
        .map_or(IndexKind::Memory, |mib| IndexKind::Sled { cache_bytes: u64::from(mib.get()) << 20 });
    DriveOptions { shell: parts.shell, index, head_cache_bytes: HEAD_CACHE_BYTES, ..DriveOptions::default() }
}

fn start_scrub(drive: &Arc<Drive>, parts: &Parts, damage: &Arc<Damage>) -> Scrub {
    let sink = Arc::new(ToRepair(damage.clone()));
    Scrub::start(drive.clone(), ScrubConfig::default(), sink, parts.clock.clone())
}

/// Monitors a drive's files and free space while it is open. Skipped in simulations, where files do not disappear.
fn look_after(drive: &Arc<Drive>, parts: &Parts) {
    if parts.shell == Shell::Thread {
        let drive = Arc::downgrade(drive);
        tokio::spawn(async move {
            let mut fullness = FullnessLog::default();
            loop {
                tokio::time::sleep(LOOK_EVERY).await;
                let Some(drive) = drive.upgrade() else { return };
                if !drive.look_after().await {
                    return;
                }
                fullness.observe(drive.dir().path(), &drive.health(), tokio::time::Instant::now());
            }
        });
    }
}

/// Forwards damage from a scrub to repair. The scrub read the device, so no second check is needed.
#[derive(Debug)]
struct ToRepair(Arc<Damage>);

impl DamageSink for ToRepair {
    fn damaged(&self, chunk: ChunkName, drive: DriveId, error: &ChunkError) {
        // Only corruption counts: an I/O error does not show that the chunk is lost. Repair checks later whether the
        // chunk is referenced.
        let found = Found { write: chunk.write, index: LogIndex(0) };
        if matches!(error, ChunkError::Damaged { .. }) && !self.0.note((chunk.stripe, chunk.position), found) {
            tracing::warn!(%chunk, %drive, "too many damaged chunks to track; the next scrub will report this one again");
        }
    }
}
