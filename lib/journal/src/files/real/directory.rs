//! An open directory of the operating system, and the identity of files.

use std::fs;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, StatxFlags};
use rustix::io::Errno;

use super::{FILE_MODE, RealFile, SYNCS, space_of};
use crate::files::{DirEntry, File, FileIdentity, FileSystem, Space, relative_to};

/// Resolves the paths at and below `path` through the descriptor.
#[derive(Debug)]
pub(super) struct RealDirectory {
    path: PathBuf,
    descriptor: OwnedFd,
}

/// An empty `path` names `base` itself.
pub(super) fn identity_at(base: impl AsFd, path: &Path) -> io::Result<FileIdentity> {
    // Requesting the modification time would make the kernel record a precise one at the next write.
    let wanted = StatxFlags::TYPE | StatxFlags::INO | StatxFlags::BTIME;
    match rustix::fs::statx(&base, path, AtFlags::EMPTY_PATH, wanted) {
        Ok(found) => {
            // On overlayfs, the first change of a directory gives it a new creation time.
            let has_time = found.stx_mask & StatxFlags::BTIME.bits() != 0
                && FileType::from_raw_mode(found.stx_mode.into()) != FileType::Directory;
            Ok(FileIdentity {
                device: rustix::fs::makedev(found.stx_dev_major, found.stx_dev_minor),
                inode: found.stx_ino,
                created: has_time.then_some((found.stx_btime.tv_sec, found.stx_btime.tv_nsec)),
            })
        }
        Err(Errno::NOSYS) => {
            let found = rustix::fs::statat(&base, path, AtFlags::EMPTY_PATH)?;
            Ok(FileIdentity { device: found.st_dev, inode: found.st_ino, created: None })
        }
        Err(Errno::NOTDIR | Errno::LOOP) => Err(io::ErrorKind::NotFound.into()),
        Err(error) => Err(error.into()),
    }
}

impl RealDirectory {
    /// Opens the directory `name` in `base`, which callers know as `path`.
    pub fn open_at(base: impl AsFd, name: &Path, path: &Path) -> io::Result<Arc<dyn FileSystem>> {
        let descriptor = rustix::fs::openat(base, name, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
        Ok(Arc::new(Self { path: path.to_owned(), descriptor }))
    }

    fn name<'a>(&self, path: &'a Path) -> io::Result<&'a Path> {
        let name = relative_to(&self.path, path)?;
        Ok(if name.as_os_str().is_empty() { Path::new(".") } else { name })
    }

    fn descriptor_of(&self, path: &Path, flags: OFlags) -> io::Result<OwnedFd> {
        let mode = Mode::from_raw_mode(FILE_MODE);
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
        self.file(path, OFlags::RDWR | OFlags::CREATE | OFlags::EXCL)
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
        let name = self.name(path)?;
        match rustix::fs::unlinkat(&self.descriptor, name, AtFlags::empty()) {
            Err(Errno::ISDIR) => Ok(rustix::fs::unlinkat(&self.descriptor, name, AtFlags::REMOVEDIR)?),
            removed => Ok(removed?),
        }
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        SYNCS.fetch_add(1, Ordering::Relaxed);
        fs::File::from(self.descriptor_of(path, OFlags::DIRECTORY)?).sync_all()
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        Ok(space_of(&match path == self.path {
            true => rustix::fs::fstatvfs(&self.descriptor)?,
            false => rustix::fs::fstatvfs(self.descriptor_of(path, OFlags::PATH)?)?,
        }))
    }

    fn open_dir(&self, path: &Path) -> io::Result<Arc<dyn FileSystem>> {
        Self::open_at(&self.descriptor, self.name(path)?, path)
    }

    fn identity(&self, path: &Path) -> io::Result<FileIdentity> {
        identity_at(&self.descriptor, relative_to(&self.path, path)?)
    }

    fn system_path(&self, path: &Path) -> PathBuf {
        let base = PathBuf::from(format!("/proc/self/fd/{}", self.descriptor.as_raw_fd()));
        match self.name(path) {
            Ok(name) if base.exists() => base.join(name),
            _ => path.to_owned(),
        }
    }
}
