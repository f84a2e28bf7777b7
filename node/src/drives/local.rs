//! The drives of this process: opened, scrubbed, closed.
//!
//! ```text
//! at the start, or taken in -> open, found in every set of drives -> the log has removed it -> closed: its disk can be taken out
//! ```
//! One that cannot be opened is stood in for by a store that says why. Its chunks may be whole, so nobody calls it lost;
//! the others serve around it.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cairn_core::{ChunkError, ChunkName, ChunkStore, DriveId, Drives, LogIndex};
use cairn_journal::Shell;
use cairn_repair::damage::{Damage, Found};
use cairn_storage_node::{DamageSink, Drive, DriveOptions, FailedDrive, IndexKind, OpenError, Scrub, ScrubConfig};
use futures::future::join_all;

use crate::drives::fullness_log::FullnessLog;
use crate::drives::topology::Away;
use crate::runtime::Parts;
use crate::runtime::storage::{Failing, Rooms};

/// What heads of chunks may take of memory, for each drive.
const HEAD_CACHE_BYTES: usize = 4 << 20;

/// How often it is looked whether a drive's files are still there.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// How long a drive may take to be closed.
const CLOSING_MAX: Duration = Duration::from_secs(20);

/// The drives of this process: those that it was started with, and those that it has taken in since.
#[derive(Debug)]
pub struct OwnDrives {
    held: Mutex<Vec<Held>>,
    failed: Vec<Arc<FailedDrive>>,
    /// Where others find them.
    sets: Mutex<Vec<Arc<Drives>>>,
    notices: Vec<String>,
}

/// A drive that is open.
#[derive(Debug)]
struct Held {
    drive: Arc<Drive>,
    /// What others find in its place: itself, until another drive has taken that.
    shown: Arc<dyn ChunkStore>,
    scrub: Option<Scrub>,
    taken_in: bool,
    replaced: bool,
}

/// More drives cannot be opened than may be: serving would answer most reads with an error. Nothing was changed on them;
/// mend what the reasons say, and start again.
#[derive(Debug, thiserror::Error)]
#[error("{} drives cannot be used, and at most {most} may be missing: {}", failed.len(), failed.join("; "))]
pub struct TooManyFailed {
    /// Where they are, and why.
    pub failed: Vec<String>,
    /// How many may.
    pub most: usize,
}

impl OwnDrives {
    /// Opens the chunk stores of every drive; at most so many of them may fail or be away.
    pub fn open(parts: &Parts, rooms: &Rooms, away: &[Away], failing_max: usize) -> Result<Self, TooManyFailed> {
        let options = options(parts);
        let (mut held, mut out_of_use, mut notices) = (Vec::new(), Vec::new(), Vec::new());
        let mut failed = Vec::new();
        for Failing { path, drive, why } in rooms.failing() {
            failed.push(format!("{}: {why}", path.display()));
            let Some(drive) = *drive else { continue };
            let error = OpenError::Directory { drive, why: why.clone() };
            out_of_use.push(Arc::new(FailedDrive::new(drive, path, error)));
        }
        for Away { drive, label } in away {
            failed.push(format!("{label} (drive {drive}) is not here"));
            let error = OpenError::Directory { drive: *drive, why: "it is not here".to_owned() };
            out_of_use.push(Arc::new(FailedDrive::new(*drive, Path::new(label), error)));
        }
        for dir in rooms.dirs().iter().chain(rooms.moved()) {
            match Drive::open(dir.clone(), &options, parts.clock.clone(), parts.entropy.clone()) {
                Ok(drive) => {
                    let lacks = drive.report().fitness.map_or_else(Vec::new, |fitness| fitness.lacks());
                    let path = dir.path().display();
                    notices.extend(lacks.into_iter().map(|lacks| format!("the filesystem of {path}: {lacks}")));
                    held.push(Held { shown: drive.clone(), drive, scrub: None, taken_in: false, replaced: false });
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
        Ok(Self { held: Mutex::new(held), failed: out_of_use, sets: Mutex::default(), notices })
    }

    fn held(&self) -> MutexGuard<'_, Vec<Held>> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn sets(&self) -> MutexGuard<'_, Vec<Arc<Drives>>> {
        self.sets.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A set of the drives as others use them, those that failed among them. Whoever is taken in joins it, and whoever is let go
    /// leaves it.
    pub fn stores(&self) -> Arc<Drives> {
        let failed = self.failed.iter().map(|drive| drive.clone() as Arc<dyn ChunkStore>);
        let set = Drives::new(self.held().iter().map(|held| held.shown.clone()).chain(failed));
        self.sets().push(set.clone());
        set
    }

    /// Those that are open.
    pub fn opened(&self) -> Vec<Arc<Drive>> {
        self.held().iter().map(|held| held.drive.clone()).collect()
    }

    /// Those that were taken in since the start.
    pub fn taken_in(&self) -> Vec<Arc<Drive>> {
        self.held().iter().filter(|held| held.taken_in).map(|held| held.drive.clone()).collect()
    }

    /// Those that could not be opened, and where they are.
    pub fn failed(&self) -> Vec<(DriveId, PathBuf)> {
        self.failed.iter().map(|drive| (drive.drive(), drive.path().to_owned())).collect()
    }

    /// The open drives that have returned damaged chunks, and how many.
    pub fn damaged(&self) -> std::collections::BTreeMap<DriveId, u64> {
        let counts = self.opened().into_iter().map(|drive| (drive.drive(), drive.damaged_chunks()));
        counts.filter(|(_, damaged)| *damaged > 0).collect()
    }

    /// What a person should know of them.
    pub fn notices(&self) -> &[String] {
        &self.notices
    }

    /// How many there are, those that failed among them.
    pub fn count(&self) -> usize {
        self.held().len() + self.failed.len()
    }

    /// Has every drive read back what it holds, on a schedule, and tell repair what is not sound.
    pub fn start_scrubs(&self, parts: &Parts, damage: &Arc<Damage>) {
        for held in &mut *self.held() {
            assert!(held.scrub.is_none(), "a drive is scrubbed once");
            held.scrub = Some(start_scrub(&held.drive, parts, damage));
            look_after(&held.drive, parts);
        }
    }

    /// Another drive is one of this process from now on.
    pub fn take_in(&self, drive: Arc<Drive>, parts: &Parts, damage: &Arc<Damage>) {
        self.show(drive.clone());
        let scrub = Some(start_scrub(&drive, parts, damage));
        look_after(&drive, parts);
        self.held().push(Held { shown: drive.clone(), drive, scrub, taken_in: true, replaced: false });
    }

    /// Others find this in the place of a drive from now on.
    pub fn stand_in(&self, store: Arc<FailedDrive>) {
        let mut held = self.held();
        if let Some(held) = held.iter_mut().find(|held| held.drive.drive() == store.drive()) {
            (held.shown, held.replaced) = (store.clone(), true);
        }
        self.show(store);
    }

    /// Whether another drive has taken its place.
    pub fn is_replaced(&self, drive: DriveId) -> bool {
        self.held().iter().any(|held| held.drive.drive() == drive && held.replaced)
    }

    fn show(&self, store: Arc<dyn ChunkStore>) {
        self.sets().iter().for_each(|set| set.insert(store.clone()));
    }

    /// Closes a drive that nobody needs any more, so that its disk can be taken out. Nothing happens where it is not open.
    pub async fn let_go(&self, drive: DriveId) {
        let held = self.held().extract_if(.., |held| held.drive.drive() == drive).next();
        let Some(Held { drive, shown, scrub, .. }) = held else { return };
        self.sets().iter().for_each(|set| set.remove_this(&shown));
        let path = drive.dir().path().display().to_string();
        match close_drive(drive, scrub).await {
            Ok(()) => tracing::info!(path, "a drive is closed that is not used any more: its disk can be taken out"),
            Err(error) => tracing::info!(path, %error, "a drive is given up that is not used any more"),
        }
    }

    /// Closes every one, so that the next start has nothing to scan. One that cannot be closed keeps no other from it.
    pub async fn close(&self) -> anyhow::Result<()> {
        let held = std::mem::take(&mut *self.held());
        let closing = held.into_iter().map(async |Held { drive, scrub, .. }| {
            let path = drive.dir().path().display().to_string();
            close_drive(drive, scrub).await.err().map(|error| format!("{path}: {error}"))
        });
        let failed: Vec<String> = join_all(closing).await.into_iter().flatten().collect();
        anyhow::ensure!(failed.is_empty(), "drives could not be closed: {}", failed.join("; "));
        Ok(())
    }
}

/// Closes one drive. One that cannot be closed, or hangs, is recovered by whoever opens it next.
async fn close_drive(drive: Arc<Drive>, scrub: Option<Scrub>) -> Result<(), ChunkError> {
    let id = drive.drive();
    let closing = async {
        if let Some(scrub) = scrub {
            scrub.stop().await;
        }
        drive.close().await
    };
    let hangs = |_| Err(ChunkError::Unavailable(id, Arc::from(format!("it does not answer within {CLOSING_MAX:?}"))));
    tokio::time::timeout(CLOSING_MAX, closing).await.unwrap_or_else(hangs)
}

/// How drives are opened.
pub fn options(parts: &Parts) -> DriveOptions {
    let index = parts
        .index_cache_mib
        .map_or(IndexKind::Memory, |mib| IndexKind::Sled { cache_bytes: u64::from(mib.get()) << 20 });
    DriveOptions { shell: parts.shell, index, head_cache_bytes: HEAD_CACHE_BYTES, ..DriveOptions::default() }
}

/// Has one drive read back what it holds, on a schedule, and tell repair what is not sound.
fn start_scrub(drive: &Arc<Drive>, parts: &Parts, damage: &Arc<Damage>) -> Scrub {
    let sink = Arc::new(ToRepair(damage.clone()));
    Scrub::start(drive.clone(), ScrubConfig::default(), sink, parts.clock.clone())
}

/// Looks after one drive for as long as it is open. Simulated files do not vanish, and are not looked for.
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

/// What a scrub finds wrong it has read back on the device: nobody has to look again.
#[derive(Debug)]
struct ToRepair(Arc<Damage>);

impl DamageSink for ToRepair {
    fn damaged(&self, chunk: ChunkName, drive: DriveId, error: &ChunkError) {
        // A drive that cannot say has lost nothing yet. Which chunks the log names it says when it is read.
        let found = Found { write: chunk.write, index: LogIndex(0) };
        if matches!(error, ChunkError::Damaged { .. }) && !self.0.note((chunk.stripe, chunk.position), found) {
            tracing::warn!(%chunk, %drive, "too much is damaged to remember all of it: the next scrub finds it again");
        }
    }
}
