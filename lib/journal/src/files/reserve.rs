//! The metadata reserve of a drive: one preallocated file that takes over when the filesystem has no free space.
//!
//! [`Reserve`] is a [`FileSystem`] for the paths below a drive's directory. While the filesystem has space, every call passes
//! through. When creating or extending a file fails for lack of space, the rest of that file is stored in the reserve:
//!
//! ```text
//! runs/17.run        | ordinary file (the prefix) | extent | extent |
//!                                                     |        |
//! metadata.reserve   | table | table | .... | extent | .... | extent | .... |
//! ```
//!
//! Removing such a file returns its extents to the reserve and never to the filesystem, so another program that fills the disk
//! cannot take that space. Using the reserve needs no new inode, directory entry or block.
//!
//! - `store`: the reserve file, and the order in which changes become durable
//! - `allocator`: which ranges of it are in use; `table`: the persisted list of files
//! - `file`: an open file that may continue in the reserve; `set`: the reserves of all drives of a node

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cairn_core::lock::Mutex;
use cairn_core::units::MIB;

use super::{DirEntry, File, FileSystem, Space, is_full};

mod allocator;
mod file;
mod set;
mod store;
mod table;

use file::ReserveFile;
pub use set::Reserves;
use store::Store;

pub const RESERVE_FILE: &str = "metadata.reserve";

/// The part of a reserve that runs may not use, so that a compaction cannot stop the operation log.
pub const LOG_SHARE_BYTES: u64 = 32 * MIB;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ReserveUsage {
    pub size_bytes: u64,
    pub used_bytes: u64,
    /// The part of `used_bytes` that holds files other than runs: the operation log and a few small files.
    pub log_bytes: u64,
}

/// The files below one drive's directory, backed by its reserve.
#[derive(Debug)]
pub struct Reserve {
    files: Arc<dyn FileSystem>,
    root: PathBuf,
    store: Arc<Store>,
    /// Held during [`Self::resize`], so that a disk that hangs blocks one thread at most.
    resizing: Mutex<()>,
}

impl Reserve {
    /// Opens the reserve in a directory that the caller has locked. Writes nothing; without a file the reserve is empty
    /// until [`Self::resize`] creates one.
    pub fn load(files: Arc<dyn FileSystem>, root: &Path) -> io::Result<Arc<Self>> {
        let store = Arc::new(Store::open(files.clone(), root)?);
        Ok(Arc::new(Self { files, root: root.to_owned(), store, resizing: Mutex::default() }))
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The current size and use. Does not wait for the disk.
    pub fn usage(&self) -> ReserveUsage {
        self.store.usage()
    }

    /// Grows the reserve to `bytes_min`, as far as the filesystem has space, or shrinks it to that size if it is larger than
    /// `bytes_max`, as far as its end is unused. Returns the filesystem's space afterwards.
    ///
    /// Lack of space is not an error: compare [`Self::usage`]. Fails with `WouldBlock` while another call is running.
    pub fn resize(&self, bytes_min: u64, bytes_max: u64) -> io::Result<Space> {
        let _resizing = self.resizing.try_lock().ok_or(io::ErrorKind::WouldBlock)?;
        let (size, space) = (self.usage().size_bytes, self.files.space(&self.root)?);
        if size < bytes_min {
            match self.store.grow(bytes_min.min(size.saturating_add(space.available_bytes))) {
                Err(error) if is_full(&error) => {}
                grown => grown?,
            }
        } else if size > bytes_max {
            self.store.shrink(bytes_min)?;
        } else {
            return Ok(space);
        }
        self.files.space(&self.root)
    }

    /// The name under which the reserve's table lists a path. It is relative to the drive's directory, which may be mounted
    /// elsewhere later.
    fn name<'a>(&self, path: &'a Path) -> io::Result<&'a str> {
        let name = path.strip_prefix(&self.root).ok().and_then(Path::to_str);
        name.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "the path is outside the drive's directory"))
    }

    fn remove_ordinary(&self, path: &Path) -> io::Result<()> {
        match self.files.remove(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }
}

impl FileSystem for Reserve {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let name = self.name(path)?;
        if self.store.get(name).is_some() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        Ok(Arc::new(match self.files.create(path) {
            Ok(file) => ReserveFile::new(self.store.clone(), name, Some(file), None),
            Err(error) if is_full(&error) => {
                ReserveFile::new(self.store.clone(), name, None, Some(self.store.add(name, 0)?))
            }
            Err(error) => return Err(error),
        }))
    }

    /// A file that has no part in the reserve is opened as an ordinary file. It cannot grow into the reserve: only the handle
    /// from `create` can do that.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let name = self.name(path)?;
        let Some(stored) = self.store.get(name) else { return self.files.open(path) };
        let prefix = (stored.prefix_bytes > 0).then(|| self.files.open(path)).transpose()?;
        Ok(Arc::new(ReserveFile::new(self.store.clone(), name, prefix, Some(stored))))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.files.create_dir_all(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let mut entries = self.files.list(path)?;
        let stored = self.store.names_in(Path::new(self.name(path)?));
        entries.extend(stored.into_iter().map(|name| DirEntry { name, is_dir: false }));
        entries.sort_by(|a, b| a.name.cmp(&b.name));
        entries.dedup();
        Ok(entries)
    }

    /// Renaming a file that is entirely in the reserve is atomic: it takes effect when the reserve's table is committed, and from
    /// then on the file hides any ordinary file named `to`.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let (old, new) = (self.name(from)?, self.name(to)?);
        let (source, target) = (self.store.get(old), self.store.get(new));
        if source.iter().chain(&target).any(|stored| stored.prefix_bytes > 0) {
            return Err(io::Error::new(io::ErrorKind::Unsupported, "the file is partly stored in the reserve"));
        }
        if source.is_some() {
            self.remove_ordinary(from)?;
            return self.store.rename(old, new);
        }
        self.files.rename(from, to)?;
        if target.is_some() {
            self.files.sync_dir(to.parent().unwrap_or(&self.root))?;
            self.store.remove(new)?;
        }
        Ok(())
    }

    /// Removes both parts of a file. After a crash before the directory is synced, the ordinary part may reappear alone, and then
    /// looks like an incompletely written file.
    fn remove(&self, path: &Path) -> io::Result<()> {
        let name = self.name(path)?;
        if self.store.get(name).is_none() {
            return self.files.remove(path);
        }
        self.remove_ordinary(path)?;
        self.store.remove(name)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.files.sync_dir(path)?;
        self.store.sync_names()
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        self.files.space(path)
    }

    fn verify(&self, dir: &Path) -> io::Result<()> {
        self.files.verify(dir)
    }

    fn reserved_bytes(&self) -> u64 {
        self.store.free_bytes()
    }

    fn allocation(&self, dir: &Path) -> io::Result<super::Allocation> {
        self.files.allocation(dir)
    }

    fn simulated_delay(&self, path: &Path, point: super::DelayPoint) -> Option<super::SimulatedDelay> {
        self.files.simulated_delay(path, point)
    }
}

#[cfg(test)]
mod tests;
