//! Creates files below the output directory. It follows no symbolic link there, and replaces nothing.
//!
//! A file is written in the working directory, synced, and only then given its final name, so not even a power failure leaves a part
//! of it under that name. All calls block.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Context as _;
use cairn_core::WallTime;
use cairn_core::lock::Mutex;
use rustix::fs::{AtFlags, FileType, Mode, OFlags};
use rustix::io::Errno;

use super::work_dir::{DIRECTORY_FLAGS, WorkDir, create_file_in};

const COMPARED_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub struct Tree {
    path: PathBuf,
    root: File,
    temporary_dir: Arc<File>,
    next_number: AtomicU64,
    /// Whether the filesystem distinguishes names that differ only in case or in their Unicode form.
    has_exact_names: bool,
    /// Held while a name is checked and taken, on a filesystem that cannot do that in one step.
    renaming: Mutex<()>,
}

/// A file that is being written. Dropping it removes its temporary name.
#[derive(Debug)]
pub struct PartialFile {
    pub file: File,
    dir: Arc<File>,
    name: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Placed {
    Written,
    /// A file with the same content was already there.
    Present,
    /// Something else has the name.
    Occupied,
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        // The name may be gone already. Any leftover is removed with the working directory.
        _ = rustix::fs::unlinkat(&*self.dir, &self.name, AtFlags::empty());
    }
}

impl Tree {
    pub fn open(path: &Path, work: &WorkDir) -> anyhow::Result<Self> {
        let open = || io::Result::Ok((File::open(path)?, Arc::new(work.open_temporary_dir()?)));
        let (root, temporary_dir) = open().with_context(|| format!("cannot open {}", path.display()))?;
        let is_distinct = |other| rustix::fs::statat(&*temporary_dir, other, AtFlags::empty()).is_err();
        let has_exact_names = create_file_in(&temporary_dir, "probe-\u{e9}").is_ok()
            && is_distinct("PROBE-\u{e9}")
            && is_distinct("probe-e\u{301}");
        let (next_number, renaming) = Default::default();
        Ok(Self { path: path.to_owned(), root, temporary_dir, next_number, has_exact_names, renaming })
    }

    /// Whether an earlier run has written a file with this name, size and time. If the filesystem ignores case, that could be the
    /// file of another key, so the result is false, and [`Self::place`] compares the contents.
    pub fn has(&self, path: &[String], bytes: u64, modified: WallTime) -> bool {
        let matches = || {
            let (name, folders) = path.split_last().expect("a path has a name");
            let found = open_regular(&self.open_folder(folders, false).ok()?, name).ok()??.metadata().ok()?;
            Some(found.len() == bytes && found.modified().ok()? == modified.to_system())
        };
        self.has_exact_names && matches() == Some(true)
    }

    pub fn create_folder(&self, path: &[String]) -> io::Result<()> {
        self.open_folder(path, true).map(drop)
    }

    pub fn begin_file(&self) -> io::Result<PartialFile> {
        let name = self.next_number.fetch_add(1, Ordering::Relaxed).to_string();
        Ok(PartialFile { file: create_file_in(&self.temporary_dir, &name)?, dir: self.temporary_dir.clone(), name })
    }

    /// Gives a complete file its final name.
    pub fn place(&self, partial: &PartialFile, path: &[String]) -> io::Result<Placed> {
        let (name, folders) = path.split_last().expect("a path has a name");
        let folder = self.open_folder(folders, true)?;
        match self.rename(&partial.name, &folder, name) {
            Ok(()) => Ok(Placed::Written),
            Err(Errno::EXIST) => match open_regular(&folder, name)? {
                Some(existing) if has_same_content(&existing, &partial.file)? => Ok(Placed::Present),
                _ => Ok(Placed::Occupied),
            },
            Err(error) => Err(error.into()),
        }
    }

    /// Makes the names of the files durable.
    pub fn sync(&self) -> anyhow::Result<()> {
        let synced = cairn_platform::sync::sync_tree(&self.path, &self.root);
        synced.with_context(|| format!("cannot sync {}", self.path.display()))
    }

    fn rename(&self, from: &str, folder: &OwnedFd, name: &str) -> Result<(), Errno> {
        // Unlike a rename, a link never replaces a file. The temporary name is removed with its `PartialFile`.
        if let result @ (Ok(()) | Err(Errno::EXIST)) =
            rustix::fs::linkat(&*self.temporary_dir, from, folder, name, AtFlags::empty())
        {
            return result;
        }
        // Some filesystems, such as exFAT, have no links. Any other error occurs again here.
        let _renaming = self.renaming.lock();
        match rustix::fs::statat(folder, name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(_) => Err(Errno::EXIST),
            Err(Errno::NOENT) => rustix::fs::renameat(&*self.temporary_dir, from, folder, name),
            Err(error) => Err(error),
        }
    }

    fn open_folder(&self, path: &[String], creates: bool) -> io::Result<OwnedFd> {
        let mut folder = OwnedFd::from(self.root.try_clone()?);
        for name in path {
            let mut opened = rustix::fs::openat(&folder, name, DIRECTORY_FLAGS, Mode::empty());
            if creates && matches!(opened, Err(Errno::NOENT)) {
                match rustix::fs::mkdirat(&folder, name, Mode::from_raw_mode(0o777)) {
                    Ok(()) | Err(Errno::EXIST) => {
                        opened = rustix::fs::openat(&folder, name, DIRECTORY_FLAGS, Mode::empty())
                    }
                    Err(error) => return Err(error.into()),
                }
            }
            folder = opened.map_err(|error| match error {
                Errno::NOTDIR | Errno::LOOP => io::Error::new(
                    io::ErrorKind::NotADirectory,
                    format!("{name:?} is a file or a link, not a directory"),
                ),
                error => error.into(),
            })?;
        }
        Ok(folder)
    }
}

/// `None` if the name belongs to a link, a directory or a special file.
fn open_regular(folder: &OwnedFd, name: &str) -> io::Result<Option<File>> {
    if FileType::from_raw_mode(rustix::fs::statat(folder, name, AtFlags::SYMLINK_NOFOLLOW)?.st_mode)
        != FileType::RegularFile
    {
        return Ok(None);
    }
    let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    Ok(Some(rustix::fs::openat(folder, name, flags, Mode::empty())?.into()))
}

fn has_same_content(first: &File, second: &File) -> io::Result<bool> {
    let length = first.metadata()?.len();
    if length != second.metadata()?.len() {
        return Ok(false);
    }
    for offset in (0..length).step_by(COMPARED_BYTES) {
        let read = |file: &File| {
            let mut bytes = vec![0; (length - offset).min(COMPARED_BYTES as u64) as usize];
            file.read_exact_at(&mut bytes, offset).map(|()| bytes)
        };
        if read(first)? != read(second)? {
            return Ok(false);
        }
    }
    Ok(true)
}
