//! Transfers runs between voters for snapshots. They are sent in pieces of whole, verified blocks, then written to all
//! copies and read back before they are installed.
//!
//! ```text
//! LsmStore::read_piece ~~~> IncomingRun::write -> IncomingRun::finish (synced, read back) -> LsmStore::open_set -> LsmStore::install
//! ```
//!
//! A [`RunRef`] includes the run's hash, so the sender and the number of attempts do not matter. A [`RunReceiver`]
//! protects incoming files from removal, because they must exist when a checkpoint refers to them.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::{Bytes, BytesMut};
use cairn_core::LogIndex;
use cairn_journal::files::FileSystem;

use crate::error::{BadCopy, LsmError};
use crate::run::build::ReadBack;
use crate::run::copies::RunCopy;
use crate::run::format::RunFileError;
use crate::run::reader::{Run, open_copy};
use crate::run_set::{RunId, RunRef, RunSet};
use crate::store::{LsmStore, Shared, lock};
use crate::tracked_memtable::TrackedMemtable;
use crate::view::Levels;

/// Sync periodically. A single sync at the end would occupy the device for too long.
const SYNC_BYTES: u64 = 8 << 20;

/// A contiguous part of a run's file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunPiece {
    pub bytes: Bytes,
    /// The first block of the next piece, or `None` after the last.
    pub next: Option<u32>,
}

impl LsmStore {
    /// Reads whole blocks from `block` on, at least one and until `bytes_max` is reached. The first piece includes the
    /// header, and the last the footer. Returns `None` if the run or block does not exist.
    pub fn read_piece(&self, run: RunId, block: u32, bytes_max: usize) -> Result<Option<RunPiece>, LsmError> {
        let levels = self.shared.levels();
        let Some(run) = levels.runs.iter().find(|open| open.name().id == run) else { return Ok(None) };
        let (blocks, mut next) = (run.footer().blocks(), block as usize);
        if next >= blocks.max(1) {
            return Ok(None);
        }
        let mut bytes = BytesMut::new();
        if next == 0 {
            bytes.extend_from_slice(&run.header_bytes());
        }
        let begin = bytes.len();
        while next < blocks && (bytes.len() == begin || bytes.len() < bytes_max) {
            bytes.extend_from_slice(&run.block_uncached(next)?.into_bytes());
            next += 1;
        }
        if next == blocks {
            run.end_bytes().iter().for_each(|end| bytes.extend_from_slice(end));
        }
        let next = (next < blocks).then(|| u32::try_from(next).expect("a footer has fewer than 2^32 blocks"));
        Ok(Some(RunPiece { bytes: bytes.freeze(), next }))
    }

    /// Protects the files of these runs from removal until the result is dropped. Runs protected by `before` are
    /// released unless they are listed again.
    pub fn receive(&self, names: &[RunRef], before: Option<RunReceiver>) -> RunReceiver {
        // Take the ids first, because dropping `before` acquires the same lock.
        let released = before.map(|mut before| std::mem::take(&mut before.ids)).unwrap_or_default();
        let mut pending_runs = lock(&self.shared.pending_runs);
        for id in &released {
            pending_runs.remove(id);
        }
        let ids = names.iter().map(|name| name.id).filter(|id| pending_runs.insert(*id)).collect();
        drop(pending_runs);
        RunReceiver { shared: self.shared.clone(), ids }
    }

    /// Opens the runs of a set for [`Self::install`], using every intact copy. Readers are not affected.
    pub fn open_set(&self, set: &RunSet, directories: &[PathBuf]) -> Result<OpenSet, LsmError> {
        let shared = &self.shared;
        let open = shared.levels();
        let mut runs = Vec::with_capacity(set.runs().len());
        for name in set.runs() {
            let run = match open.runs.iter().find(|run| run.name() == name) {
                Some(run) => run.clone(),
                None => {
                    let (cache, reports) = (shared.cache.clone(), shared.reports.clone());
                    Arc::new(Run::open(shared.options.files.as_ref(), *name, directories, cache, reports)?)
                }
            };
            runs.push(run);
        }
        Ok(OpenSet { index: set.index(), runs, active: shared.new_memtable()? })
    }

    /// Replaces the store's contents with a set at a later index. Existing views stay valid, and a frozen memtable is
    /// discarded.
    ///
    /// Must not run during a flush or compaction. On error, nothing has changed.
    pub fn install(&self, set: OpenSet) -> Result<(), LsmError> {
        let shared = &self.shared;
        let _maintenance = lock(&shared.maintenance);
        if shared.compacting.load(Ordering::SeqCst) {
            return Err(LsmError::CompactionInProgress);
        }
        if shared.is_stopped() {
            return Err(LsmError::Stopped);
        }
        let OpenSet { index, runs, active } = set;
        let _writer = lock(&shared.writer);
        let mut published = lock(&shared.published);
        assert!(index > published.index, "cannot install index {index} over the newer index {}", published.index);
        published.index = index;
        let replaced = std::mem::replace(&mut published.levels, Arc::new(Levels { active, frozen: None, runs }));
        drop(published);
        // Drop outside the lock, because this may close files.
        drop(replaced);
        Ok(())
    }
}

/// A run set that is ready to be installed.
#[derive(Debug)]
pub struct OpenSet {
    index: LogIndex,
    runs: Vec<Arc<Run>>,
    active: Arc<TrackedMemtable>,
}

/// Protects the files of incoming runs from removal.
#[derive(Debug)]
pub struct RunReceiver {
    shared: Arc<Shared>,
    ids: Vec<RunId>,
}

impl Drop for RunReceiver {
    fn drop(&mut self) {
        let mut pending_runs = lock(&self.shared.pending_runs);
        for id in &self.ids {
            pending_runs.remove(id);
        }
    }
}

impl RunReceiver {
    /// Whether the run is already open, or complete in every directory from an earlier attempt. In the second case it
    /// is verified and synced, because that attempt may have been interrupted.
    pub fn has_run(&self, name: &RunRef, directories: &[PathBuf]) -> bool {
        if self.shared.levels().runs.iter().any(|run| run.name() == name) {
            return true;
        }
        let files = self.shared.options.files.as_ref();
        directories.iter().all(|directory| {
            let path = directory.join(name.id.file_name());
            let Ok((file, _)) = open_copy(files, &path, name) else { return false };
            let whole = ReadBack::new(*name, vec![RunCopy { path, file: file.clone() }]).step(u64::MAX).is_ok();
            whole && file.sync_data().is_ok() && files.sync_dir(directory).is_ok()
        })
    }

    /// Starts writing a run to these directories, replacing existing files.
    pub fn begin(&self, name: &RunRef, directories: &[PathBuf]) -> Result<IncomingRun, LsmError> {
        let files = self.shared.options.files.clone();
        let mut copies = Vec::with_capacity(directories.len());
        for directory in directories {
            let path = directory.join(name.id.file_name());
            let failed = |source| LsmError::Write { path: path.clone(), source };
            match files.remove(&path) {
                Err(source) if source.kind() != std::io::ErrorKind::NotFound => return Err(failed(source)),
                _ => {}
            }
            let file = files.create(&path).map_err(failed)?;
            copies.push(RunCopy { path, file });
        }
        Ok(IncomingRun { files, directories: directories.to_vec(), name: *name, copies, at: 0, synced: 0 })
    }
}

#[derive(Debug)]
pub struct IncomingRun {
    files: Arc<dyn FileSystem>,
    directories: Vec<PathBuf>,
    name: RunRef,
    copies: Vec<RunCopy>,
    at: u64,
    synced: u64,
}

impl IncomingRun {
    /// Writes the next piece to every copy.
    pub fn write(&mut self, piece: &Bytes) -> Result<(), LsmError> {
        let end = self.at + piece.len() as u64;
        if end > self.name.file_bytes {
            let reason = RunFileError::Damaged("the file is longer than its recorded size");
            return Err(LsmError::ReadBack(BadCopy { path: self.copies[0].path.clone(), reason }));
        }
        for copy in &self.copies {
            let failed = |source| LsmError::Write { path: copy.path.clone(), source };
            copy.file.write_all_vectored_at(std::slice::from_ref(piece), self.at).map_err(failed)?;
        }
        self.at = end;
        if self.at - self.synced >= SYNC_BYTES {
            self.sync()?;
        }
        Ok(())
    }

    fn sync(&mut self) -> Result<(), LsmError> {
        for copy in &self.copies {
            copy.file.sync_data().map_err(|source| LsmError::Write { path: copy.path.clone(), source })?;
        }
        self.synced = self.at;
        Ok(())
    }

    /// Syncs every copy and verifies it by reading it back.
    pub fn finish(mut self) -> Result<(), LsmError> {
        self.sync()?;
        for directory in &self.directories {
            let failed = |source| LsmError::Write { path: directory.clone(), source };
            self.files.sync_dir(directory).map_err(failed)?;
        }
        ReadBack::new(self.name, self.copies).step(u64::MAX).map(|_| ())
    }
}
