//! The replicas of a run. A failed read falls back to the next copy, and the failure is reported for repair.
//! Files are opened on demand, and only the most recently opened ones stay open.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use cairn_core::lock::{Mutex, RwLock};
use cairn_journal::files::{File, FileSystem};

use super::context::RunContext;
use super::format::RunFileError;
use crate::error::BadCopy;
use crate::run_set::{RunId, RunRef};

/// The most damage reports that are queued. A bad copy usually fails many reads, so most reports are repeats.
const REPORTS_MAX: usize = 64;

/// For a run of at least this size, its id chooses which copy reads try first, which spreads the reads over all disks. Smaller
/// runs stay in the page cache anyway.
const SPREAD_FROM_BYTES: u64 = 1 << 20;

/// An open copy.
#[derive(Debug, Clone)]
pub struct RunCopy {
    pub path: PathBuf,
    pub file: Arc<dyn File>,
}

/// Corruption that a read bypassed by using another copy.
#[derive(Debug)]
pub struct RunDamage {
    pub run: RunId,
    /// `None` if the whole copy is unusable.
    pub block: Option<usize>,
    pub copy: BadCopy,
}

#[derive(Debug, Default)]
pub struct DamageReports {
    reports: Mutex<VecDeque<RunDamage>>,
}

impl DamageReports {
    /// Logs and queues a report, dropping the oldest if the queue is full.
    pub fn report(&self, damage: RunDamage) {
        tracing::warn!(run = %damage.run, block = ?damage.block, copy = %damage.copy, "a copy of a run is damaged");
        let mut reports = self.reports.lock();
        if reports.len() == REPORTS_MAX {
            reports.pop_front();
        }
        reports.push_back(damage);
    }

    pub fn take(&self) -> Vec<RunDamage> {
        self.reports.lock().drain(..).collect()
    }
}

pub fn open_file(files: &dyn FileSystem, path: &Path) -> Result<Arc<dyn File>, RunFileError> {
    files.open(path).map_err(|error| match error.kind() {
        std::io::ErrorKind::NotFound => RunFileError::Missing,
        _ => RunFileError::Io(error),
    })
}

/// Keeps the most recently opened files open. Files are closed outside the lock, because that can take long.
#[derive(Debug)]
pub struct OpenFiles {
    files: Mutex<VecDeque<(RunId, Arc<dyn File>)>>,
    files_max: usize,
}

impl OpenFiles {
    pub fn new(files_max: usize) -> Self {
        Self { files: Mutex::default(), files_max }
    }

    fn keep(&self, run: RunId, file: Arc<dyn File>) {
        let mut files = self.files.lock();
        files.push_back((run, file));
        let oldest = if files.len() > self.files_max { files.pop_front() } else { None };
        drop(files);
        drop(oldest);
    }

    pub fn close(&self, run: RunId) {
        let mut files = self.files.lock();
        let closed: VecDeque<_>;
        (closed, *files) = files.drain(..).partition(|(id, _)| *id == run);
        drop(files);
        drop(closed);
    }
}

/// The path of a copy, and its file for as long as that is open.
#[derive(Debug)]
struct Location {
    path: PathBuf,
    file: Mutex<Option<Weak<dyn File>>>,
}

impl Location {
    fn open(&self, context: &RunContext, run: RunId) -> Result<Arc<dyn File>, RunFileError> {
        if let Some(file) = self.if_open() {
            return Ok(file);
        }
        // Open without the lock, because opening can wait for the device. If readers race, all use the file that was opened
        // first.
        let opened = open_file(context.files.as_ref(), &self.path);
        let mut slot = self.file.lock();
        if let Some(file) = slot.as_ref().and_then(Weak::upgrade) {
            return Ok(file);
        }
        let file = opened?;
        *slot = Some(Arc::downgrade(&file));
        drop(slot);
        context.open_files.keep(run, file.clone());
        Ok(file)
    }

    fn if_open(&self) -> Option<Arc<dyn File>> {
        self.file.lock().as_ref().and_then(Weak::upgrade)
    }

    fn bad(&self, reason: RunFileError) -> BadCopy {
        BadCopy { path: self.path.clone(), reason }
    }
}

/// The copies of one run, and the one that reads try first.
#[derive(Debug)]
pub struct RunCopies {
    all: RwLock<Arc<[Location]>>,
    preferred: AtomicUsize,
    /// The initial value of `preferred`, which is taken modulo the number of copies.
    spread: usize,
    /// An extra copy on a fast device. It is read before the others and is not counted among them.
    disposable: RwLock<Option<Arc<Location>>>,
}

impl RunCopies {
    pub fn new(name: &RunRef, paths: Vec<PathBuf>) -> Self {
        assert!(!paths.is_empty(), "a run that is in use has a copy");
        let all = paths.into_iter().map(|path| Location { path, file: Mutex::default() }).collect();
        let spread = if name.file_bytes < SPREAD_FROM_BYTES { 0 } else { name.id.0 as u16 as usize };
        Self { all: RwLock::new(all), preferred: AtomicUsize::new(spread), spread, disposable: RwLock::default() }
    }

    fn disposable(&self) -> Option<Arc<Location>> {
        self.disposable.read().clone()
    }

    pub fn disposable_path(&self) -> Option<PathBuf> {
        self.disposable().map(|copy| copy.path.clone())
    }

    pub fn set_disposable(&self, context: &RunContext, run: RunId, path: Option<PathBuf>) {
        let copy = path.map(|path| Arc::new(Location { path, file: Mutex::default() }));
        *self.disposable.write() = copy;
        context.open_files.close(run);
    }

    fn all(&self) -> Arc<[Location]> {
        self.all.read().clone()
    }

    pub fn count_in(&self, directories: &[PathBuf]) -> usize {
        let is_inside = |copy: &&Location| directories.iter().any(|directory| copy.path.starts_with(directory));
        self.all().iter().filter(is_inside).count()
    }

    pub fn open_all(&self, context: &RunContext, run: RunId) -> Vec<Result<RunCopy, BadCopy>> {
        let open = |location: &Location| match location.open(context, run) {
            Ok(file) => Ok(RunCopy { path: location.path.clone(), file }),
            Err(reason) => Err(location.bad(reason)),
        };
        self.all().iter().map(open).collect()
    }

    pub fn replace(&self, context: &RunContext, run: RunId, copies: Vec<RunCopy>) {
        assert!(!copies.is_empty(), "a run that is in use has a copy");
        let location =
            |copy: &RunCopy| Location { path: copy.path.clone(), file: Mutex::new(Some(Arc::downgrade(&copy.file))) };
        *self.all.write() = copies.iter().map(location).collect();
        self.preferred.store(self.spread, Ordering::Relaxed);
        context.open_files.close(run);
        for copy in copies {
            context.open_files.keep(run, copy.file);
        }
    }

    /// The copy that [`Self::read`] tries first, unless it would have to be opened. Does not block.
    pub fn first_if_open(&self) -> Option<Arc<dyn File>> {
        if let Some(copy) = self.disposable() {
            return copy.if_open();
        }
        let all = self.all();
        all[self.preferred.load(Ordering::Relaxed) % all.len()].if_open()
    }

    /// Tries `read` on each copy until it succeeds. Also returns the copies that failed.
    pub fn read<T>(
        &self,
        context: &RunContext,
        run: RunId,
        read: impl Fn(&dyn File) -> Result<T, RunFileError>,
    ) -> (Option<T>, Vec<BadCopy>) {
        if let Some(copy) = self.disposable() {
            match copy.open(context, run).and_then(|file| read(file.as_ref())) {
                Ok(value) => return (Some(value), Vec::new()),
                Err(reason) => {
                    tracing::warn!(copy = %copy.bad(reason), "discarding the cached copy of a run");
                    self.set_disposable(context, run, None);
                }
            }
        }
        let all = self.all();
        let first = self.preferred.load(Ordering::Relaxed);
        let mut bad = Vec::new();
        for attempt in 0..all.len() {
            let number = (first + attempt) % all.len();
            match all[number].open(context, run).and_then(|file| read(file.as_ref())) {
                Ok(value) => {
                    if attempt > 0 {
                        // The preferred copy has failed, and failing devices are slow, so start with this copy next time.
                        self.preferred.store(number, Ordering::Relaxed);
                    }
                    return (Some(value), bad);
                }
                Err(reason) => bad.push(all[number].bad(reason)),
            }
        }
        // Retry if the list of copies has changed: the run may have been moved, and its old files removed, meanwhile.
        if Arc::ptr_eq(&all, &self.all()) { (None, bad) } else { self.read(context, run, read) }
    }
}
