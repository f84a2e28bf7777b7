//! Transfers runs between voters for snapshots. They are sent in pieces of whole, verified blocks, then written to all
//! copies and read back before they are installed.
//!
//! ```text
//! LsmStore::read_piece ~~~> IncomingRun::write -> IncomingRun::finish (synced, read back) -> LsmStore::open_set -> LsmStore::install
//! ```
//!
//! A [`RunRef`] includes the run's hash, so the sender and the number of attempts do not matter. A [`RunReceiver`]
//! protects incoming files from removal, because they must exist when a checkpoint refers to them. The sender
//! holds a [`crate::PinnedRuns`], so that compaction does not remove what has yet to be sent.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use bytes::{Bytes, BytesMut};
use cairn_journal::files::FileSystem;

use crate::error::{BadCopy, LsmError};
use crate::manifest;
use crate::run::build::ReadBack;
use crate::run::copies::RunCopy;
use crate::run::format::RunFileError;
use crate::run::reader::{BlockReader, CacheMode, open_copy};
use crate::run_set::{RunId, RunRef, RunSet};
use crate::store::{LsmStore, Shared, lock};
use crate::tracked_memtable::TrackedMemtable;
use crate::tree::Tree;
use crate::view::Sources;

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
    /// header, and the last the footer. Returns `None` if the run is not in use or has no such block.
    pub fn read_piece(&self, run: RunId, block: u32, bytes_max: usize) -> Result<Option<RunPiece>, LsmError> {
        let Some(run) = self.shared.context.run(run) else { return Ok(None) };
        let (blocks, mut next) = (run.name().blocks(), block as usize);
        if next >= blocks {
            return Ok(None);
        }
        let mut bytes = BytesMut::new();
        if next == 0 {
            bytes.extend_from_slice(&run.header_bytes());
        }
        let (mut reader, begin) = (BlockReader::new(CacheMode::Uncached), bytes.len());
        while next < blocks && (bytes.len() == begin || bytes.len() < bytes_max) {
            bytes.extend_from_slice(&reader.raw_block(&run, next)?);
            next += 1;
        }
        if next == blocks {
            run.end_bytes()?.iter().for_each(|end| bytes.extend_from_slice(end));
        }
        let next = (next < blocks).then(|| u32::try_from(next).expect("a run has fewer than 2^32 blocks"));
        Ok(Some(RunPiece { bytes: bytes.freeze(), next }))
    }

    pub fn receiver(&self) -> RunReceiver {
        RunReceiver { shared: self.shared.clone(), ids: Mutex::default() }
    }

    /// Opens the runs of a set for [`Self::install`]. Readers are not affected.
    pub fn open_set(&self, set: &RunSet, directories: &[PathBuf]) -> Result<OpenSet, LsmError> {
        let tree = Arc::new(manifest::open(&self.shared.context, set, directories)?);
        Ok(OpenSet { tree, active: self.shared.new_memtable()? })
    }

    /// Replaces the store's contents with a set at a later index. Existing views stay valid, and a frozen memtable is
    /// discarded.
    ///
    /// Waits for a flush or compaction step. On error, nothing has changed.
    pub fn install(&self, set: OpenSet) -> Result<(), LsmError> {
        let shared = &self.shared;
        let _compacting = lock(&shared.compacting);
        let _maintenance = lock(&shared.maintenance);
        if shared.is_stopped() {
            return Err(LsmError::Stopped);
        }
        let OpenSet { tree, active } = set;
        let index = tree.index();
        let _writer = lock(&shared.writer);
        let mut published = lock(&shared.published);
        assert!(index > published.index, "cannot install index {index} over the newer index {}", published.index);
        published.index = index;
        let sources = Sources { active, frozen: None, tree, purges: shared.purges.clone() };
        let replaced = std::mem::replace(&mut published.sources, Arc::new(sources));
        drop(published);
        // Drop outside the lock, because this may close files.
        drop(replaced);
        Ok(())
    }
}

/// A run set that is ready to be installed.
#[derive(Debug)]
pub struct OpenSet {
    tree: Arc<Tree>,
    active: Arc<TrackedMemtable>,
}

/// Protects the files of incoming runs from removal.
#[derive(Debug)]
pub struct RunReceiver {
    shared: Arc<Shared>,
    ids: Mutex<BTreeSet<RunId>>,
}

impl Drop for RunReceiver {
    fn drop(&mut self) {
        self.retain(&BTreeSet::new());
    }
}

impl RunReceiver {
    /// Protects the files of a run until the receiver is dropped or lists a set without it.
    pub fn protect(&self, name: &RunRef) {
        if lock(&self.shared.pending_runs).insert(name.id) {
            lock(&self.ids).insert(name.id);
        }
    }

    fn retain(&self, wanted: &BTreeSet<RunId>) {
        let released: Vec<_> = lock(&self.ids).extract_if(.., |id| !wanted.contains(id)).collect();
        let mut pending_runs = lock(&self.shared.pending_runs);
        for id in &released {
            pending_runs.remove(id);
        }
    }

    /// Lists all runs of a set, protects them and releases any others. The set's manifest must have been received. Blocks.
    pub fn list(&self, set: &RunSet, directories: &[PathBuf]) -> Result<Vec<RunRef>, LsmError> {
        let (_, entries) = manifest::read(&self.shared.context, set, directories)?;
        let names: Vec<_> = set.manifest.into_iter().chain(entries.iter().map(|entry| entry.run)).collect();
        names.iter().for_each(|name| self.protect(name));
        self.retain(&names.iter().map(|name| name.id).collect());
        Ok(names)
    }

    /// Whether the run is already in use, or complete in every directory from an earlier attempt. In the second case it
    /// is verified and synced, because that attempt may have been interrupted.
    pub fn has_run(&self, name: &RunRef, directories: &[PathBuf]) -> bool {
        if manifest::in_use(&self.shared.context, name).is_some() {
            return true;
        }
        let files = self.shared.options.files.as_ref();
        directories.iter().all(|directory| {
            let path = directory.join(name.id.file_name());
            let Ok(copy) = open_copy(files, &path, name) else { return false };
            let whole = ReadBack::new(*name, vec![copy.clone()]).step(u64::MAX).is_ok();
            whole && copy.file.sync_data().is_ok() && files.sync_dir(directory).is_ok()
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
