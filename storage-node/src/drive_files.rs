//! The files of one drive, reached through the descriptors of its directories.
//!
//! A descriptor keeps working when its file is unlinked, moved or hidden by a mount, but the next start finds files by path.
//! A write is therefore durable only if the path still names the file:
//!
//! ```text
//! write -> sync -> does the path name this file? --yes--> acknowledge
//! each second: does it name the directories,     --no---> detached until the next start: syncs and changes of names fail,
//!              and the next files in turn?                reads continue so that repair can copy the data out
//! ```
//!
//! If the disk accepted no write when the drive was opened, the drive is **unwritable**: every change fails without reaching the disk.

mod file;
mod write_counter;

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};

use cairn_core::DriveId;
use cairn_core::chunk_store::REPLACED_MARKER;
use cairn_core::fault::Fault;
use cairn_core::lock::Mutex;
use cairn_journal::files::reserve::RESERVE_FILE;
use cairn_journal::files::{
    Allocation, DelayPoint, Detached, DirEntry, File, FileIdentity, FileSystem, SimulatedDelay, Space, is_read_only,
};

use self::file::DriveFile;
use self::write_counter::WriteCounter;
use crate::drive_dir::{CACHE, DirState, DriveDir, IDENTITY, INDEX, LOCK, MEMBER};
use crate::error_counter::ErrorCounter;
use crate::generation_dirs::RUNS;
use crate::write_probe;

/// How many files of each directory one check verifies. That takes about half a millisecond, during which a journal writes
/// nothing.
const FILES_PER_CHECK: usize = 256;

#[derive(Debug)]
pub(crate) struct DriveFiles {
    this: Weak<Self>,
    /// The underlying filesystem, which looks files up by path, as the next start will, and not through open directories.
    by_path: Arc<dyn FileSystem>,
    root: Arc<Directory>,
    /// The open subdirectories. This lock is never held during I/O.
    subdirs: Mutex<BTreeMap<PathBuf, Arc<Directory>>>,
    drive: DriveId,
    /// The identity of the lock file, which stays open as long as the drive is.
    lock_file: Arc<FileIdentity>,
    writes: WriteCounter,
    detached: OnceLock<Detachment>,
    pub unwritable: Option<Fault>,
    pub errors: Arc<ErrorCounter>,
}

#[derive(Debug)]
struct Directory {
    path: PathBuf,
    files: Arc<dyn FileSystem>,
    identity: FileIdentity,
    /// The files that should be in this directory, with their identities. The lock is held while this process creates, renames or
    /// removes a file, so that a check cannot mistake that for a change by another program.
    names: Mutex<Names>,
    /// The file after which the next check continues.
    checked: Mutex<PathBuf>,
}

/// A file's identity is kept only while the file is open. A closed file's identity can change by itself: on overlayfs when it is
/// copied up, and on FUSE or CIFS when it leaves the kernel's cache.
type Names = BTreeMap<PathBuf, Weak<FileIdentity>>;

#[derive(Debug)]
struct Detachment {
    reason: Arc<str>,
    cause: Cause,
}

#[derive(Debug)]
enum Cause {
    /// The path no longer names the expected file or directory.
    PathChanged {
        path: PathBuf,
        expected: Option<FileIdentity>,
    },
    Overwritten,
}

/// Compares device and inode. The creation time is not needed, because an inode number is not reused while its file is open.
fn is_same(found: Option<FileIdentity>, open: FileIdentity) -> bool {
    found.is_some_and(|found| (found.device, found.inode) == (open.device, open.inode))
}

impl Directory {
    fn read(files: Arc<dyn FileSystem>, path: &Path) -> io::Result<Arc<Self>> {
        let listed = files.list(path)?.into_iter().filter(|entry| !entry.is_dir);
        let names = Mutex::new(listed.map(|entry| (path.join(entry.name), Weak::new())).collect());
        let identity = files.identity(path)?;
        Ok(Arc::new(Self { path: path.to_owned(), files, identity, names, checked: Mutex::default() }))
    }
}

impl DriveFiles {
    /// `root` is the directory at `path`, opened with [`FileSystem::open_dir`] and locked by the caller.
    pub fn new(
        by_path: Arc<dyn FileSystem>,
        root: Arc<dyn FileSystem>,
        path: &Path,
        drive: DriveId,
        lock_file: &Arc<dyn File>,
        unwritable: Option<Fault>,
    ) -> io::Result<Arc<Self>> {
        let root = Directory::read(root, path)?;
        let writes = WriteCounter::new(lock_file)?;
        let lock_file = Arc::new(lock_file.identity()?);
        root.names.lock().insert(path.join(LOCK), Arc::downgrade(&lock_file));
        Ok(Arc::new_cyclic(|this| Self {
            this: this.clone(),
            by_path,
            root,
            subdirs: Mutex::default(),
            drive,
            lock_file,
            writes,
            detached: OnceLock::new(),
            unwritable,
            errors: Arc::default(),
        }))
    }

    /// Why the drive is detached, if it is. Does not block.
    pub fn detached(&self) -> Option<Arc<str>> {
        self.detached.get().map(|detachment| detachment.reason.clone())
    }

    /// Checks every directory, and the next batch of files in each. Keep calling it after the drive is detached: a copy of the
    /// drive may appear at its path later, and [`Self::mark_copy`] must mark it as outdated.
    pub fn check(&self) {
        let subdirs: Vec<_> = self.subdirs.lock().values().cloned().collect();
        for dir in [&self.root].into_iter().chain(&subdirs) {
            if let Err(error) = self.verify_in_turn(dir) {
                // Logging is enough: either the drive is now detached, or reads and writes will report the error.
                tracing::debug!(path = %dir.path.display(), %error, "a directory of a drive failed its check");
            }
        }
        if let Err(error) = self.verify_not_overwritten().and_then(|()| self.writes.advance()) {
            tracing::debug!(path = %self.root.path.display(), %error, "the lock file of a drive failed its check");
        }
        self.mark_if_copied();
    }

    fn verify_not_overwritten(&self) -> io::Result<()> {
        if self.detached.get().is_none() && self.writes.is_overwritten()? {
            self.detach_for(Cause::Overwritten, &self.root.path, "was overwritten with a copy");
            self.mark_if_copied();
        }
        self.ensure_attached(io::ErrorKind::Other)
    }

    fn mark_if_copied(&self) {
        if let Err(error) = self.mark_copy() {
            tracing::warn!(path = %self.root.path.display(), %error, "cannot mark the copy that replaced a drive");
        }
    }

    /// Fails with `kind` if the drive is detached. A removal must not pass `NotFound`, which its callers treat as success.
    fn ensure_attached(&self, kind: io::ErrorKind) -> io::Result<()> {
        self.detached().map_or(Ok(()), |reason| Err(io::Error::new(kind, Detached(reason))))
    }

    fn ensure_writable(&self) -> io::Result<()> {
        match &self.unwritable {
            Some(reason) => Err(io::Error::new(io::ErrorKind::ReadOnlyFilesystem, reason.clone())),
            None => Ok(()),
        }
    }

    /// Fails unless files may be created, renamed and removed.
    fn ensure_changeable(&self) -> io::Result<()> {
        self.ensure_writable()?;
        self.ensure_attached(io::ErrorKind::Other)
    }

    /// Tests the disk again, even if the drive is unwritable.
    pub fn probe_writes(&self) -> Result<(), Fault> {
        write_probe::probe(&*self.root.files, &self.root.path)
    }

    fn detach(&self, path: &Path, expected: Option<FileIdentity>, found: Option<FileIdentity>) {
        let seen =
            if found.is_some() { "was replaced, or its mount changed" } else { "was deleted, moved or unmounted" };
        self.detach_for(Cause::PathChanged { path: path.to_owned(), expected }, path, seen);
    }

    fn detach_for(&self, cause: Cause, path: &Path, seen: &str) {
        let reason: Arc<str> =
            format!("detached: {} {seen}, so writes to the drive would be lost at the next start", path.display())
                .into();
        if self.detached.set(Detachment { reason: reason.clone(), cause }).is_ok() {
            tracing::error!(%reason, "a drive has failed, and repair copies out what is still open; run `cairn status` before a restart");
        }
    }

    /// Whether the drive's path now leads to something other than the original files.
    fn is_copy(&self, cause: &Cause) -> io::Result<bool> {
        let Cause::PathChanged { path, expected } = cause else { return Ok(true) };
        // Compare the lock file too. `path` may be a mount point, and the roots of two filesystems often have the same inode
        // number.
        let lock_path = self.root.path.join(LOCK);
        let mut is_copy = false;
        for (path, expected) in [(path, *expected), (&lock_path, Some(*self.lock_file))] {
            // Ignore the device number, which may change when a disk is attached again.
            let differs = |(found, expected): (FileIdentity, FileIdentity)| {
                FileIdentity { device: expected.device, ..found } != expected
            };
            is_copy |= self.look_up(path)?.zip(expected).is_some_and(differs);
        }
        Ok(is_copy)
    }

    /// Marks a copy that has replaced the drive at its path. The copy lacks later acknowledged writes, and without the marker the
    /// next start could not tell it from the original.
    fn mark_copy(&self) -> io::Result<()> {
        let Some(detachment) = self.detached.get() else { return Ok(()) };
        if !self.is_copy(&detachment.cause)? {
            return Ok(());
        }
        let root = &self.root.path;
        let copy = self.by_path.open_dir(root)?;
        match DriveDir::inspect(&*copy, root).map_err(io::Error::other)? {
            DirState::Drive { identity, .. } if identity.drive == self.drive => {
                match copy.create(&root.join(REPLACED_MARKER)) {
                    Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
                    _ => copy.sync_dir(root),
                }
            }
            _ => Ok(()),
        }
    }

    fn look_up(&self, path: &Path) -> io::Result<Option<FileIdentity>> {
        match self.by_path.identity(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            found => found.map(Some),
        }
    }

    /// Detaches the drive unless the paths of the root and of `dir` still lead to the open directories.
    fn verify_directory(&self, dir: &Directory) -> io::Result<()> {
        for dir in [&*self.root, dir] {
            let found = self.look_up(&dir.path)?;
            let is_in_use = || dir.path == self.root.path || self.subdirs.lock().contains_key(&dir.path);
            if !is_same(found, dir.identity) && is_in_use() {
                self.detach(&dir.path, Some(dir.identity), found);
            }
        }
        Ok(())
    }

    /// Returns whether `found` is the file expected at `path`. If not, forgets the name, and detaches the drive if the file is
    /// essential.
    fn observe(&self, names: &mut Names, path: &Path, found: Option<FileIdentity>) -> bool {
        let expected = names.get(path).and_then(Weak::upgrade).map(|open| *open);
        let matches = expected.map_or(found.is_some(), |open| is_same(found, open));
        if !matches && names.remove(path).is_some() && is_essential(path, found.is_some()) {
            self.detach(path, expected, found);
        }
        matches
    }

    fn verify_in_turn(&self, dir: &Directory) -> io::Result<()> {
        self.ensure_attached(io::ErrorKind::NotFound)?;
        self.verify_directory(dir)?;
        let last = dir.checked.lock().clone();
        let paths: Vec<PathBuf> = {
            let names = dir.names.lock();
            let later = names.range::<Path, _>((Bound::Excluded(&*last), Bound::Unbounded));
            later.chain(names.iter()).take(FILES_PER_CHECK.min(names.len())).map(|(path, _)| path.clone()).collect()
        };
        for path in paths {
            self.ensure_attached(io::ErrorKind::NotFound)?;
            dir.checked.lock().clone_from(&path);
            let mut names = dir.names.lock();
            self.observe(&mut names, &path, self.look_up(&path)?);
        }
        self.ensure_attached(io::ErrorKind::NotFound)
    }

    /// Called after a sync. Fails unless the next start would find the synced file by its path. It normally costs two system
    /// calls.
    fn verify_file(&self, dir: &Directory, path: &Path, identity: FileIdentity) -> io::Result<()> {
        self.writes.record_write();
        if is_same(self.look_up(path)?, identity) {
            return self.verify_not_overwritten();
        }
        self.verify_directory(dir)?;
        // `path` no longer names the file, but this process may have renamed it. Look for its current name.
        let mut names = dir.names.lock();
        let current =
            names.iter().find(|(_, known)| known.upgrade().as_deref() == Some(&identity)).map(|(path, _)| path.clone());
        let is_found = match current {
            Some(path) => self.observe(&mut names, &path, self.look_up(&path)?),
            None => false,
        };
        drop(names);
        self.mark_if_copied();
        self.ensure_attached(io::ErrorKind::Other)?;
        if is_found { Ok(()) } else { Err(io::Error::other("the file was deleted or replaced")) }
    }

    /// Whether a path is in a directory that may be deleted at any time.
    fn is_disposable(&self, path: &Path) -> bool {
        path.strip_prefix(&self.root.path).is_ok_and(|name| name.starts_with(CACHE) || name.starts_with(INDEX))
    }

    /// The directory through which `path` and its files are reached. It stays open from its first use on.
    fn directory(&self, path: &Path) -> io::Result<Arc<Directory>> {
        if path == self.root.path || self.is_disposable(path) {
            return Ok(self.root.clone());
        }
        if let Some(dir) = self.subdirs.lock().get(path) {
            return Ok(dir.clone());
        }
        let dir = Directory::read(self.root.files.open_dir(path)?, path)?;
        Ok(self.subdirs.lock().entry(path.to_owned()).or_insert(dir).clone())
    }

    fn parent(&self, path: &Path) -> io::Result<Arc<Directory>> {
        self.directory(path.parent().ok_or(io::ErrorKind::InvalidInput)?)
    }

    fn wrap(
        &self,
        file: Arc<dyn File>,
        dir: &Arc<Directory>,
        path: &Path,
        identity: Arc<FileIdentity>,
    ) -> Arc<dyn File> {
        let drive = self.this.upgrade().expect("the caller holds a reference");
        Arc::new(DriveFile { file, drive, dir: dir.clone(), path: path.to_owned(), identity })
    }
}

/// Opens a file for writing, or only for reading if its filesystem is read-only. Linux makes a filesystem read-only after an error,
/// so that can happen at any time.
pub(crate) fn open_as_allowed(files: &dyn FileSystem, path: &Path) -> io::Result<Arc<dyn File>> {
    match files.open(path) {
        Err(error) if is_read_only(&error) => files.open_read_only(path),
        opened => opened,
    }
}

/// Whether deleting this file (or replacing it, if `is_replaced`) fails the drive. A deleted run does not, because the LSM tree
/// restores it.
fn is_essential(path: &Path, is_replaced: bool) -> bool {
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    [IDENTITY, MEMBER, LOCK, RESERVE_FILE].contains(&name)
        || cairn_journal::segment_ordinal(name).is_some()
        || (is_replaced && path.parent().is_some_and(|dir| dir.ends_with(RUNS)))
}

impl FileSystem for DriveFiles {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.ensure_changeable()?;
        if self.is_disposable(path) {
            return self.root.files.create(path);
        }
        let dir = self.parent(path)?;
        let mut names = dir.names.lock();
        let file = self.errors.count_write(dir.files.create(path))?;
        let identity = Arc::new(file.identity()?);
        names.insert(path.to_owned(), Arc::downgrade(&identity));
        Ok(self.wrap(file, &dir, path, identity))
    }

    /// Also returns a file that another program has replaced: it may be an intact copy, and readers verify checksums.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        if self.is_disposable(path) {
            return open_as_allowed(&*self.root.files, path);
        }
        let dir = self.parent(path)?;
        let mut names = dir.names.lock();
        let file = open_as_allowed(&*dir.files, path).inspect_err(|error| {
            if error.kind() == io::ErrorKind::NotFound {
                self.observe(&mut names, path, None);
            }
        })?;
        let identity = file.identity()?;
        self.observe(&mut names, path, Some(identity));
        let identity = names.get(path).and_then(Weak::upgrade).unwrap_or_else(|| Arc::new(identity));
        names.insert(path.to_owned(), Arc::downgrade(&identity));
        Ok(self.wrap(file, &dir, path, identity))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.ensure_changeable()?;
        self.root.files.create_dir_all(path)?;
        self.directory(path).map(drop)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.ensure_attached(io::ErrorKind::NotFound)?;
        self.directory(path)?.files.list(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        assert_eq!(from.parent(), to.parent(), "a file stays in its directory");
        self.ensure_changeable()?;
        let dir = self.parent(from)?;
        let mut names = dir.names.lock();
        // Forget both names first, because a rename that fails may still have taken effect.
        let known = names.remove(from);
        names.remove(to);
        dir.files.rename(from, to)?;
        names.extend(known.map(|identity| (to.to_owned(), identity)));
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.ensure_changeable()?;
        let dir = self.parent(path)?;
        let mut names = dir.names.lock();
        names.remove(path);
        self.subdirs.lock().remove(path);
        dir.files.remove(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.ensure_writable()?;
        let dir = self.directory(path)?;
        let synced = self.errors.count_write(dir.files.sync_dir(path));
        self.verify_directory(&dir)?;
        self.ensure_attached(io::ErrorKind::Other).and(synced)
    }

    fn allocation(&self, dir: &Path) -> io::Result<Allocation> {
        self.by_path.allocation(dir)
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        self.ensure_attached(io::ErrorKind::NotFound)?;
        self.directory(path)?.files.space(path)
    }

    fn verify(&self, dir: &Path) -> io::Result<()> {
        self.verify_in_turn(&*self.directory(dir)?)
    }

    fn system_path(&self, path: &Path) -> PathBuf {
        self.root.files.system_path(path)
    }

    fn simulated_delay(&self, path: &Path, point: DelayPoint) -> Option<SimulatedDelay> {
        self.by_path.simulated_delay(path, point)
    }
}

#[cfg(test)]
mod tests;
