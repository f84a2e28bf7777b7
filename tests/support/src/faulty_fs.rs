//! An in-memory filesystem with deterministic fault injection.
//!
//! It distinguishes visible state from state that survives a power failure:
//!
//! ```text
//! write, truncate, punch --> visible at once
//!                        --> pending --sync_data--> durable        a failed sync drops pending writes:
//! create, rename, remove --> visible at once                       they stay visible but never become durable
//!                        --> pending --sync_dir--> durable
//! crash:        each pending change survives, is lost or is torn, depending on the seed
//! silent fault: a write is visible and synced, but the device loses or misdirects it
//! false read:   a read succeeds with the data of another place, or with a page's earlier content
//! ```
//!
//! Tests control it with a [`FaultPlan`] (probabilities, capacity), [`FaultyFs::fail_next`],
//! [`FaultyFs::corrupt_next`], [`FaultyFs::power_off_after`], [`FaultyFs::flip_bit`], [`FaultyFs::rot`] and
//! [`FaultyFs::before_each`] (delays).
//!
//! Unlike on a real filesystem, a new directory is durable at once, and `rename` cannot move one; only [`FaultyFs::move_tree`]
//! can. No tested code depends on these differences.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::lock::{Mutex, MutexGuard};

use cairn_filesystem::{DirEntry, File, FileIdentity, FileSystem, Space, relative_to};

mod content;
mod disk;
mod hook;
mod plan;
mod ranges;

pub use disk::Snapshot;
use disk::{Disk, FileId};
use hook::Hook;
pub use plan::{FaultPlan, FileOperation, SilentFault};

/// Clones share the same filesystem.
#[derive(Debug, Clone)]
pub struct FaultyFs {
    disk: Arc<Mutex<Disk>>,
    hook: Hook,
    /// The open directory in which paths are resolved, and its path when it was opened.
    base: Option<(FileId, PathBuf)>,
}

impl FaultyFs {
    pub fn new(seed: u64, plan: FaultPlan) -> Self {
        Self::from_snapshot(seed, plan, Snapshot::default())
    }

    /// Creates an independent filesystem from the durable state of another.
    pub fn from_snapshot(seed: u64, plan: FaultPlan, snapshot: Snapshot) -> Self {
        Self { disk: Arc::new(Mutex::new(Disk::new(seed, plan, snapshot))), hook: Hook::default(), base: None }
    }

    pub fn shared(&self) -> Arc<dyn FileSystem> {
        Arc::new(self.clone())
    }

    /// Simulates a power failure and restart. Pending changes survive, are lost or are torn. Open files become
    /// unusable, and locks are released.
    pub fn crash(&self) {
        self.disk().crash();
    }

    /// The durable state, without pending changes. Cheap, because pages are shared.
    pub fn snapshot(&self) -> Snapshot {
        self.disk().snapshot()
    }

    pub fn plan(&self) -> FaultPlan {
        self.disk().plan.clone()
    }

    pub fn set_plan(&self, plan: FaultPlan) {
        self.disk().plan = plan;
    }

    /// Fails the next such operation on a path that ends in `path_end` with an I/O error. Each call queues one failure.
    pub fn fail_next(&self, operation: FileOperation, path_end: &str) {
        self.disk().fail_next.push((operation, path_end.to_owned()));
    }

    /// Silently loses or misdirects the next write to a path that ends in `path_end`. The visible data and the device
    /// then differ until a crash.
    pub fn corrupt_next(&self, fault: SilentFault, path_end: &str) {
        self.disk().corrupt_next.push((fault, path_end.to_owned()));
    }

    /// Runs a hook before each file operation except cached reads, on the calling thread and without locks. A hook that
    /// blocks simulates a slow or hung disk.
    pub fn before_each(&self, before: impl Fn(FileOperation, &Path) + Send + Sync + 'static) {
        self.hook.set(Arc::new(before));
    }

    /// Cancels all planned faults, except ranges set with [`Self::set_unreadable`]. Capacity and capabilities are
    /// unchanged.
    pub fn stop_faults(&self) {
        self.hook.clear();
        let mut disk = self.disk();
        let FaultPlan { capacity_bytes, device_reads, punches, tears_holes, .. } = disk.plan;
        disk.plan = FaultPlan { capacity_bytes, device_reads, punches, tears_holes, ..FaultPlan::default() };
        disk.fail_next.clear();
        disk.corrupt_next.clear();
        disk.power_off_after = None;
    }

    /// Lets `operations` more mutations succeed, and cuts the power during the next one. All operations then fail until
    /// [`Self::crash`].
    pub fn power_off_after(&self, operations: u64) {
        self.disk().power_off_after = Some(operations);
    }

    /// The number of mutations so far, as counted by [`Self::power_off_after`].
    pub fn changes(&self) -> u64 {
        self.disk().changes
    }

    /// Flips one bit of a file, in both its visible and its durable state.
    ///
    /// Fails with `NotFound` or `UnexpectedEof`.
    pub fn flip_bit(&self, path: &Path, offset: u64, bit: u8) -> io::Result<()> {
        self.disk().flip_bit(path, offset, bit)
    }

    /// Flips one bit in each written page of the files at or below `path`, with probability `chance`. Returns the number of
    /// flips.
    pub fn rot(&self, path: &Path, chance: f64) -> usize {
        self.disk().rot(path, chance)
    }

    /// Makes a range unreadable until it is overwritten. An empty range clears the fault.
    pub fn set_unreadable(&self, path: &Path, range: std::ops::Range<u64>) -> io::Result<()> {
        self.disk().set_unreadable(path, range)
    }

    /// Durably moves a file or a directory, as another program would. `to` must not exist. No fault applies.
    pub fn move_tree(&self, from: &Path, to: &Path) {
        self.disk().move_tree(from, to);
    }

    /// Makes a durable copy of the visible state of a file or a directory, as another program would. No fault applies.
    pub fn copy_tree(&self, from: &Path, to: &Path) {
        self.disk().copy_tree(from, to);
    }

    /// Durably deletes a file or a directory, if it exists, as another program would. No fault applies.
    pub fn delete_tree(&self, path: &Path) {
        self.disk().delete_tree(path);
    }

    /// Like [`FileSystem::open_dir`], but returns a `FaultyFs` instead of a trait object.
    pub fn directory(&self, path: &Path) -> io::Result<Self> {
        Ok(Self { base: Some((self.at(path, Disk::inode_at)?, path.to_owned())), ..self.clone() })
    }

    fn resolve(&self, disk: &Disk, path: &Path) -> io::Result<PathBuf> {
        match &self.base {
            Some((dir, opened_as)) => Ok(disk.path_of(*dir)?.iter().chain(relative_to(opened_as, path)?).collect()),
            None => Ok(path.to_owned()),
        }
    }

    fn at<T>(&self, path: &Path, call: impl FnOnce(&mut Disk, &Path) -> io::Result<T>) -> io::Result<T> {
        let mut disk = self.disk();
        let path = self.resolve(&disk, path)?;
        call(&mut disk, &path)
    }

    fn disk(&self) -> MutexGuard<'_, Disk> {
        self.disk.lock()
    }

    fn handle(&self, id: FileId, path: &Path) -> Arc<dyn File> {
        let boot = self.disk().boot;
        Arc::new(FaultyFile { files: self.clone(), id, boot, path: path.to_owned(), locked: Mutex::new(false) })
    }
}

impl FileSystem for FaultyFs {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let id = self.at(path, Disk::create)?;
        Ok(self.handle(id, path))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let file = self.open_read_only(path)?;
        self.disk().check_writable()?;
        Ok(file)
    }

    fn open_read_only(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let id = self.at(path, Disk::open)?;
        Ok(self.handle(id, path))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.at(path, Disk::create_dir_all)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.at(path, Disk::list)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.at(from, |disk, from| {
            let to = self.resolve(disk, to)?;
            disk.rename(from, &to)
        })
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.at(path, Disk::remove)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.at(path, Disk::sync_dir)
    }

    fn space(&self, _path: &Path) -> io::Result<Space> {
        self.disk().space()
    }

    fn open_dir(&self, path: &Path) -> io::Result<Arc<dyn FileSystem>> {
        Ok(Arc::new(self.directory(path)?))
    }

    fn identity(&self, path: &Path) -> io::Result<FileIdentity> {
        self.at(path, Disk::inode_at).map(identity_of)
    }
}

fn identity_of(inode: FileId) -> FileIdentity {
    FileIdentity { device: 0, inode, created: None }
}

/// An open file. It becomes unusable after a crash.
#[derive(Debug)]
struct FaultyFile {
    files: FaultyFs,
    id: FileId,
    boot: u64,
    path: PathBuf,
    locked: Mutex<bool>,
}

impl FaultyFile {
    fn disk(&self) -> io::Result<MutexGuard<'_, Disk>> {
        let disk = self.files.disk();
        if disk.boot == self.boot { Ok(disk) } else { Err(io::Error::other("the file was opened before the crash")) }
    }

    /// Like [`Self::disk`], after running the hook.
    fn disk_for(&self, operation: FileOperation) -> io::Result<MutexGuard<'_, Disk>> {
        self.files.hook.run(operation, &self.path);
        self.disk()
    }

    fn locked(&self) -> MutexGuard<'_, bool> {
        self.locked.lock()
    }
}

impl File for FaultyFile {
    fn write_all_vectored_at(&self, parts: &[Bytes], offset: u64) -> io::Result<()> {
        self.disk_for(FileOperation::Write)?.write(self.id, &self.path, parts, offset)
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.disk_for(FileOperation::Read)?.read(self.id, &self.path, buffer, offset)
    }

    fn read_exact_at_cached(&self, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
        let mut disk = self.disk()?;
        if disk.misses_cache() {
            return Ok(false);
        }
        disk.read(self.id, &self.path, buffer, offset).map(|()| true)
    }

    fn read_exact_at_direct(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.disk_for(FileOperation::Read)?.read_device(self.id, &self.path, buffer, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.disk_for(FileOperation::Sync)?.sync_data(self.id, &self.path)
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        self.disk_for(FileOperation::Write)?.allocate(self.id, &self.path, length)
    }

    fn punch(&self, offset: u64, length: u64) -> io::Result<()> {
        self.disk_for(FileOperation::Write)?.punch(self.id, &self.path, offset, length)
    }

    fn next_data(&self, offset: u64) -> io::Result<Option<u64>> {
        self.disk()?.next_data(self.id, offset)
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.disk_for(FileOperation::Write)?.truncate(self.id, &self.path, length)
    }

    fn len(&self) -> io::Result<u64> {
        self.disk()?.len(self.id)
    }

    fn allocated_bytes(&self) -> io::Result<u64> {
        self.disk()?.allocated_bytes(self.id)
    }

    fn identity(&self) -> io::Result<FileIdentity> {
        Ok(identity_of(self.id))
    }

    fn try_lock(&self) -> io::Result<bool> {
        let mut locked = self.locked();
        if !*locked {
            *locked = self.disk()?.try_lock(self.id);
        }
        Ok(*locked)
    }
}

impl Drop for FaultyFile {
    fn drop(&mut self) {
        if *self.locked()
            && let Ok(mut disk) = self.disk()
        {
            disk.unlock(self.id);
        }
    }
}

#[cfg(test)]
mod tests;
