//! Transfers runs between voters for snapshots. They are sent in pieces of whole, verified blocks, then written to all
//! copies and read back before they are installed.
//!
//! ```text
//! LsmStore::read_piece ~~~> IncomingRun::write -> RunReceiver::finish (synced, read back) -> LsmStore::open_set -> LsmStore::install
//! ```
//!
//! A [`RunRef`] includes the run's hash, so a received run can be verified whichever member sent it, and in however many
//! attempts. A [`RunReceiver`] keeps the incoming files from being removed as obsolete until a checkpoint refers to them. The
//! sender holds a [`crate::PinnedRuns`], so that compaction does not remove what has yet to be sent.
//!
//! A file gets its final name only once it is verified, and a marker file keeps the received files across a restart. After a
//! restart, a completed run is therefore neither fetched nor verified again.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use cairn_core::LogIndex;
use cairn_core::lock::Mutex;

use crate::error::{BadCopy, LsmError};
use crate::manifest;
use crate::run::build::ReadBack;
use crate::run::copies::RunCopy;
use crate::run::format::RunFileError;
use crate::run::reader::{BlockReader, CacheMode, open_copy};
use crate::run_set::{RunId, RunRef, RunSet};
use crate::store::{LsmStore, Shared};
use crate::tracked_memtable::TrackedMemtable;
use crate::tree::Tree;
use crate::view::Sources;

/// An incoming run is synced each time this much has been written. A single sync at the end would occupy the device for too long.
const SYNC_BYTES: u64 = 8 << 20;

/// A marker file is named with this prefix and a log index. While it exists, runs that nothing refers to are kept, because they
/// may belong to the snapshot at that index.
const MARKER_PREFIX: &str = "incoming-";

/// The file name suffix of an incoming run that is not verified yet.
const PARTIAL_SUFFIX: &str = ".part";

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

    /// Returns the store's receiver. If a restart interrupted a snapshot transfer, the receiver again protects its files from
    /// removal. Call this once, before [`Self::remove_obsolete_runs`]. Blocks.
    pub fn receiver(&self, directories: &[PathBuf]) -> RunReceiver {
        let receiver = RunReceiver { shared: self.shared.clone(), runs: Mutex::default(), index: Mutex::default() };
        let paths = receiver.list_files(directories);
        let names = || paths.iter().filter_map(|path| path.file_name()?.to_str());
        let index = names().filter_map(marker_index).max();
        if index.is_some() {
            names().filter_map(RunId::from_file_name).for_each(|id| receiver.protect(id));
        }
        *receiver.index.lock() = index;
        receiver
    }

    /// Opens the runs of a set for [`Self::install`]. Readers are not affected.
    pub fn open_set(&self, set: &RunSet, directories: &[PathBuf]) -> Result<OpenSet, LsmError> {
        let tree = Arc::new(manifest::open(&self.shared.context, set, directories)?);
        Ok(OpenSet { tree, active: self.shared.new_memtable() })
    }

    /// Replaces the store's contents with a set at a later index. Existing views stay valid, and a frozen memtable is
    /// discarded.
    ///
    /// Waits for a flush or compaction step. On error, nothing has changed.
    pub fn install(&self, set: OpenSet) -> Result<(), LsmError> {
        let shared = &self.shared;
        let _compacting = shared.compacting.lock();
        let _maintenance = shared.maintenance.lock();
        if shared.is_stopped() {
            return Err(LsmError::Stopped);
        }
        let OpenSet { tree, active } = set;
        let index = tree.index();
        let _writer = shared.writer.lock();
        let mut published = shared.published.write();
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

fn marker_index(name: &str) -> Option<LogIndex> {
    name.strip_prefix(MARKER_PREFIX)?.parse().ok().map(LogIndex)
}

/// Writes incoming runs, and protects their files from removal.
#[derive(Debug)]
pub struct RunReceiver {
    shared: Arc<Shared>,
    /// The runs that are protected from removal. The value is `Some` once the run is known to be intact.
    runs: Mutex<BTreeMap<RunId, Option<RunRef>>>,
    index: Mutex<Option<LogIndex>>,
}

impl RunReceiver {
    /// The log index of the run set that is being received. Once the store has reached that index, call [`Self::release`].
    pub fn expected_index(&self) -> Option<LogIndex> {
        *self.index.lock()
    }

    /// Prepares to receive a run set into `targets`, protects its manifest from removal, and removes the partial files of earlier
    /// attempts from `directories`. No [`IncomingRun`] may exist. Blocks.
    pub fn expect(&self, set: &RunSet, targets: &[PathBuf], directories: &[PathBuf]) -> Result<(), LsmError> {
        let files = self.shared.options.files.as_ref();
        *self.index.lock() = Some(set.index());
        set.manifest.iter().for_each(|manifest| self.protect(manifest.id));
        for directory in targets {
            let path = directory.join(format!("{MARKER_PREFIX}{}", set.index().0));
            match files.create(&path) {
                Err(source) if source.kind() != io::ErrorKind::AlreadyExists => Err(source),
                _ => files.sync_dir(directory),
            }
            .map_err(|source| LsmError::Write { path, source })?;
        }
        self.remove_leftovers(directories);
        Ok(())
    }

    /// Stops protecting the received files from removal. Blocks.
    pub fn release(&self, directories: &[PathBuf]) {
        *self.index.lock() = None;
        self.retain(&BTreeSet::new());
        self.remove_leftovers(directories);
    }

    fn protect(&self, id: RunId) {
        if self.shared.pending_runs.lock().insert(id) {
            self.runs.lock().insert(id, None);
        }
    }

    fn retain(&self, wanted: &BTreeSet<RunId>) {
        let released: Vec<_> = self.runs.lock().extract_if(.., |id, _| !wanted.contains(id)).collect();
        let mut pending_runs = self.shared.pending_runs.lock();
        for (id, _) in &released {
            pending_runs.remove(id);
        }
    }

    /// The paths of all files in these directories. A directory that cannot be listed is skipped, because the others have copies
    /// of its files.
    fn list_files(&self, directories: &[PathBuf]) -> Vec<PathBuf> {
        let mut paths = Vec::new();
        for directory in directories {
            match self.shared.options.files.list(directory) {
                Ok(entries) => paths.extend(entries.iter().map(|entry| directory.join(&entry.name))),
                Err(error) => tracing::warn!(path = %directory.display(), %error, "cannot list metadata runs"),
            }
        }
        paths
    }

    /// Removes partly received files, and the marker files of all transfers but the current one.
    fn remove_leftovers(&self, directories: &[PathBuf]) {
        let expected = self.expected_index();
        let is_leftover = |name: &str| {
            name.strip_suffix(PARTIAL_SUFFIX).and_then(RunId::from_file_name).is_some()
                || marker_index(name).is_some_and(|index| Some(index) != expected)
        };
        for path in self.list_files(directories) {
            if path.file_name().and_then(|name| name.to_str()).is_some_and(is_leftover)
                && let Err(error) = self.shared.options.files.remove(&path)
            {
                tracing::warn!(path = %path.display(), %error, "cannot remove a file of an earlier snapshot transfer");
            }
        }
    }

    /// Lists all runs of `set`, and protects exactly those from removal. The set's manifest must have been received. Blocks.
    pub fn list(&self, set: &RunSet, directories: &[PathBuf]) -> Result<Vec<RunRef>, LsmError> {
        let (_, entries) = manifest::read(&self.shared.context, set, directories)?;
        let names: Vec<_> = set.manifest.into_iter().chain(entries.iter().map(|entry| entry.run)).collect();
        names.iter().for_each(|name| self.protect(name.id));
        self.retain(&names.iter().map(|name| name.id).collect());
        Ok(names)
    }

    /// Whether the run is in use, or is known to have been received. Reads no file.
    pub fn is_verified(&self, name: &RunRef) -> bool {
        let received = self.runs.lock().get(&name.id) == Some(&Some(*name));
        received || manifest::in_use(&self.shared.context, name).is_some()
    }

    fn set_verified(&self, name: &RunRef) {
        self.runs.lock().entry(name.id).and_modify(|known| *known = Some(*name));
    }

    /// Whether the run is verified, or some directory has a copy with its hash. One copy is enough, so that a failed drive
    /// does not restart the transfer: repair restores the others after the installation. Blocks.
    pub fn has_run(&self, name: &RunRef, directories: &[PathBuf]) -> bool {
        let files = self.shared.options.files.as_ref();
        // Also sync the directory: an earlier attempt may have renamed the file and stopped before its sync.
        let has_copy = |directory: &PathBuf| {
            open_copy(files, &directory.join(name.id.file_name()), name).is_ok() && files.sync_dir(directory).is_ok()
        };
        let found = self.is_verified(name) || directories.iter().any(has_copy);
        if found {
            self.set_verified(name);
        }
        found
    }

    /// Starts writing a run to these directories, replacing the files of an earlier attempt.
    pub fn begin(&self, name: &RunRef, directories: &[PathBuf]) -> Result<IncomingRun, LsmError> {
        let files = self.shared.options.files.as_ref();
        let mut copies = Vec::with_capacity(directories.len());
        for directory in directories {
            let path = directory.join(name.id.file_name() + PARTIAL_SUFFIX);
            let failed = |source| LsmError::Write { path: path.clone(), source };
            match files.remove(&path) {
                Err(source) if source.kind() != io::ErrorKind::NotFound => return Err(failed(source)),
                _ => {}
            }
            let file = files.create(&path).map_err(failed)?;
            copies.push(RunCopy { path, file });
        }
        Ok(IncomingRun { directories: directories.to_vec(), name: *name, copies, at: 0, synced: 0 })
    }

    /// Syncs every copy, verifies it by reading it back, and gives it its final name.
    pub fn finish(&self, mut run: IncomingRun) -> Result<(), LsmError> {
        run.sync()?;
        let partial: Vec<_> = run.copies.iter().map(|copy| copy.path.clone()).collect();
        ReadBack::new(run.name, run.copies).step(u64::MAX)?;
        let files = self.shared.options.files.as_ref();
        for (path, directory) in partial.into_iter().zip(&run.directories) {
            let renamed = files.rename(&path, &directory.join(run.name.id.file_name()));
            renamed.and_then(|()| files.sync_dir(directory)).map_err(|source| LsmError::Write { path, source })?;
        }
        self.set_verified(&run.name);
        Ok(())
    }
}

#[derive(Debug)]
pub struct IncomingRun {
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
}
