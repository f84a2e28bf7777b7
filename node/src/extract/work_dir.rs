//! The private directory of an extraction.
//!
//! ```text
//! moment.json    what a second run needs to continue. It is removed when the extraction has finished
//! temporary/     the restored rows, and the files that are being written. It is removed whenever the command ends
//! ```
//! The rows have the names of all objects, the contents of inline ones, and the access keys in encrypted form. The cluster secret,
//! which decrypts those keys, is never written here.
//!
//! A user who can write to the output directory can put a link in the place of this directory. Files are therefore created relative
//! to its handle, and it is removed only if its path still leads to it.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use cairn_core::Entropy;
use rustix::fs::{Mode, OFlags};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// No object can have this name, because it contains the marker of `names`.
const NAME: &str = ".cairn-extract";
const SAVED: &str = "moment.json";
const TEMPORARY: &str = "temporary";

pub const DIRECTORY_FLAGS: OFlags = OFlags::DIRECTORY.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

#[derive(Debug)]
pub struct WorkDir {
    path: PathBuf,
    /// Locked, so that two commands cannot share the directory.
    handle: File,
}

fn create_private(path: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(path)
}

/// Creates a file that does not exist yet, for reading and writing.
pub fn create_file_in(dir: &File, name: &str) -> io::Result<File> {
    let flags = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    Ok(rustix::fs::openat(dir, name, flags, Mode::from_raw_mode(0o666))?.into())
}

fn unless_missing(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

impl WorkDir {
    /// Uses the output's filesystem, because a finished file is renamed into place, and because the rows can be too large for `/tmp`.
    pub fn in_output(output: &Path) -> anyhow::Result<Self> {
        let created = DirBuilder::new().recursive(true).mode(0o700).create(output);
        created.with_context(|| format!("cannot create {}", output.display()))?;
        Self::open(output.join(NAME))
    }

    pub fn temporary(entropy: &dyn Entropy) -> anyhow::Result<Self> {
        Self::open(std::env::temp_dir().join(format!("cairn-extract-{:016x}", entropy.next_u64())))
    }

    fn open(path: PathBuf) -> anyhow::Result<Self> {
        let failed = || format!("cannot use the working directory {}", path.display());
        let existed = match create_private(&path) {
            Ok(()) => false,
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => true,
            Err(error) => return Err(error).with_context(failed),
        };
        let handle = File::from(rustix::fs::open(&path, DIRECTORY_FLAGS, Mode::empty()).with_context(failed)?);
        let is_own = handle.metadata().with_context(failed)?.uid() == rustix::process::geteuid().as_raw();
        anyhow::ensure!(
            is_own || !existed,
            "{} belongs to another user; choose another output directory",
            path.display()
        );
        match handle.try_lock() {
            Err(fs::TryLockError::WouldBlock) => anyhow::bail!("another extraction is using {}", path.display()),
            // Some network filesystems cannot lock a directory. Even two commands at once overwrite no file.
            Ok(()) | Err(fs::TryLockError::Error(_)) => {}
        }
        let temporary = path.join(TEMPORARY);
        unless_missing(fs::remove_dir_all(&temporary))
            .and_then(|()| create_private(&temporary))
            .with_context(failed)?;
        Ok(Self { path, handle })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    fn temporary_dir(&self) -> PathBuf {
        self.path.join(TEMPORARY)
    }

    pub fn open_temporary_dir(&self) -> io::Result<File> {
        Ok(rustix::fs::openat(&self.handle, TEMPORARY, DIRECTORY_FLAGS, Mode::empty())?.into())
    }

    fn require_in_place(&self) -> io::Result<()> {
        let (found, own) = (fs::symlink_metadata(&self.path)?, self.handle.metadata()?);
        if (found.dev(), found.ino()) != (own.dev(), own.ino()) {
            return Err(io::Error::other("another program has replaced the working directory"));
        }
        Ok(())
    }

    fn remove(&self, dir: &Path) -> io::Result<()> {
        unless_missing(self.require_in_place().and_then(|()| fs::remove_dir_all(dir)))
    }

    /// Removes the rows of any earlier attempt.
    pub fn empty_rows_dir(&self) -> anyhow::Result<PathBuf> {
        let dir = self.temporary_dir().join("rows");
        let created = self.remove(&dir).and_then(|()| create_private(&dir));
        created.with_context(|| format!("cannot create {}", dir.display()))?;
        Ok(dir)
    }

    pub fn load<T: DeserializeOwned>(&self) -> anyhow::Result<Option<T>> {
        let path = self.path.join(SAVED);
        let failed = || format!("cannot read {}; remove it to begin again", path.display());
        match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            text => serde_json::from_slice(&text.with_context(failed)?).with_context(failed),
        }
    }

    pub fn save(&self, value: &impl Serialize) -> anyhow::Result<()> {
        let write = || {
            let temporary_dir = self.open_temporary_dir()?;
            let file = create_file_in(&temporary_dir, SAVED)?;
            serde_json::to_writer(&file, value)?;
            file.sync_all()?;
            io::Result::Ok(rustix::fs::renameat(&temporary_dir, SAVED, &self.handle, SAVED)?)
        };
        write().with_context(|| format!("cannot write {}", self.path.join(SAVED).display()))
    }

    pub fn finish(self) -> anyhow::Result<()> {
        self.remove(&self.path).with_context(|| format!("cannot remove {}", self.path.display()))
    }
}

impl Drop for WorkDir {
    fn drop(&mut self) {
        // A thread that is still writing can add a file while the directory is being emptied, so try more than once.
        let remove = || self.remove(&self.temporary_dir());
        if let Err(error) = remove().or_else(|_| remove()).or_else(|_| remove()) {
            crate::terminal::notice(format_args!("cannot remove {}: {error}", self.path.display()));
        }
        // This fails, as it should, if the directory has a saved moment.
        drop(fs::remove_dir(&self.path));
    }
}
