//! An open directory of the operating system.

use std::fs;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use cairn_platform::file_identity::{descriptor_path, identity_at};
use cairn_platform::space::{disable_copy_on_write, space};
use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags};
use rustix::io::Errno;

use super::{FILE_MODE, RealFile, SYNCS, remove_at};
use crate::files::{DirEntry, File, FileIdentity, FileSystem, Space, relative_to};

/// Resolves the paths at and below `path` through the descriptor.
#[derive(Debug)]
pub(super) struct RealDirectory {
    path: PathBuf,
    descriptor: OwnedFd,
}

impl RealDirectory {
    /// Opens the directory `name` relative to `base`. Callers refer to the opened directory as `path`.
    pub fn open_at(base: impl AsFd, name: &Path, path: &Path) -> io::Result<Arc<dyn FileSystem>> {
        let descriptor = rustix::fs::openat(base, name, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
        Ok(Arc::new(Self { path: path.to_owned(), descriptor }))
    }

    fn name<'a>(&self, path: &'a Path) -> io::Result<&'a Path> {
        let name = relative_to(&self.path, path)?;
        Ok(if name.as_os_str().is_empty() { Path::new(".") } else { name })
    }

    fn descriptor_of(&self, path: &Path, flags: OFlags) -> io::Result<OwnedFd> {
        let mode = Mode::from_raw_mode(FILE_MODE as _);
        Ok(rustix::fs::openat(&self.descriptor, self.name(path)?, flags | OFlags::CLOEXEC, mode)?)
    }

    fn file(&self, path: &Path, flags: OFlags) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(RealFile { file: fs::File::from(self.descriptor_of(path, flags)?), direct: OnceLock::new() }))
    }

    fn is_dir(&self, path: &Path, flags: AtFlags) -> io::Result<bool> {
        let found = rustix::fs::statat(&self.descriptor, self.name(path)?, flags)?;
        Ok(FileType::from_raw_mode(found.st_mode) == FileType::Directory)
    }
}

impl FileSystem for RealDirectory {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let file = self.file(path, OFlags::RDWR | OFlags::CREATE | OFlags::EXCL)?;
        // The reserve must be overwritten in place, so disable copy-on-write for it. Other files keep copy-on-write, because
        // disabling it also turns off the checksums of btrfs.
        if path.ends_with(crate::files::reserve::RESERVE_FILE) {
            disable_copy_on_write(self.descriptor_of(path, OFlags::RDWR)?)?;
        }
        Ok(file)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.file(path, OFlags::RDWR)
    }

    fn open_read_only(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.file(path, OFlags::RDONLY)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut created = self.path.clone();
        for component in relative_to(&self.path, path)? {
            created.push(component);
            match rustix::fs::mkdirat(&self.descriptor, self.name(&created)?, Mode::from_raw_mode(0o777)) {
                Err(Errno::EXIST) if self.is_dir(&created, AtFlags::empty())? => {}
                result => result?,
            }
        }
        Ok(())
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let mut entries = Vec::new();
        for entry in Dir::new(self.descriptor_of(path, OFlags::DIRECTORY)?)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if name == "." || name == ".." {
                continue;
            }
            let is_dir = match entry.file_type() {
                FileType::Unknown => self.is_dir(&path.join(&name), AtFlags::SYMLINK_NOFOLLOW)?,
                known => known == FileType::Directory,
            };
            entries.push(DirEntry { name, is_dir });
        }
        entries.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(entries)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        Ok(rustix::fs::renameat(&self.descriptor, self.name(from)?, &self.descriptor, self.name(to)?)?)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        remove_at(&self.descriptor, self.name(path)?)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        SYNCS.fetch_add(1, Ordering::Relaxed);
        fs::File::from(self.descriptor_of(path, OFlags::DIRECTORY)?).sync_all()
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        match path == self.path {
            true => space(&self.descriptor),
            false => space(self.descriptor_of(path, OFlags::RDONLY)?),
        }
    }

    fn open_dir(&self, path: &Path) -> io::Result<Arc<dyn FileSystem>> {
        Self::open_at(&self.descriptor, self.name(path)?, path)
    }

    fn identity(&self, path: &Path) -> io::Result<FileIdentity> {
        identity_at(&self.descriptor, relative_to(&self.path, path)?)
    }

    fn system_path(&self, path: &Path) -> PathBuf {
        match (descriptor_path(&self.descriptor), self.name(path)) {
            (Some(base), Ok(name)) if base.exists() => base.join(name),
            _ => path.to_owned(),
        }
    }
}
