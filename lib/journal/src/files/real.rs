//! The implementation of the filesystem interface on the operating system.

use std::fs;
use std::io::{self, IoSlice};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use cairn_platform::file_identity::identity_at;
use cairn_platform::{page_cache, space};
use rustix::fs::{AtFlags, CWD, FlockOperation};
use rustix::io::Errno;

use self::directory::RealDirectory;
use super::{DirEntry, File, FileIdentity, FileSystem, Space, direct};

mod directory;

/// Stored data must not be readable by other local users.
const FILE_MODE: u32 = 0o600;

static SYNCS: AtomicU64 = AtomicU64::new(0);

/// The number of file and directory syncs that this process has attempted.
pub fn syncs() -> u64 {
    SYNCS.load(Ordering::Relaxed)
}

#[derive(Debug, Clone, Copy, Default)]
pub struct RealFs;

impl RealFs {
    pub fn shared() -> Arc<dyn FileSystem> {
        Arc::new(Self)
    }
}

impl FileSystem for RealFs {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let file = fs::OpenOptions::new().read(true).write(true).create_new(true).mode(FILE_MODE).open(path)?;
        Ok(Arc::new(RealFile { file, direct: OnceLock::new() }))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let file = fs::OpenOptions::new().read(true).write(true).open(path)?;
        Ok(Arc::new(RealFile { file, direct: OnceLock::new() }))
    }

    fn open_read_only(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(RealFile { file: fs::File::open(path)?, direct: OnceLock::new() }))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        fs::create_dir_all(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let mut entries = Vec::new();
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            // Cairn creates only UTF-8 names, but others are listed too.
            let name = entry.file_name().to_string_lossy().into_owned();
            entries.push(DirEntry { name, is_dir: entry.file_type()?.is_dir() });
        }
        entries.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(entries)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        remove_at(CWD, path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        SYNCS.fetch_add(1, Ordering::Relaxed);
        fs::File::open(path)?.sync_all()
    }

    fn allocation(&self, dir: &Path) -> io::Result<space::Allocation> {
        space::allocation(fs::File::open(dir)?)
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        space::space_at(path)
    }

    fn open_dir(&self, path: &Path) -> io::Result<Arc<dyn FileSystem>> {
        RealDirectory::open_at(CWD, path, path)
    }

    fn identity(&self, path: &Path) -> io::Result<FileIdentity> {
        identity_at(CWD, path)
    }
}

/// Removes a file or an empty directory.
fn remove_at(base: impl AsFd, name: &Path) -> io::Result<()> {
    match rustix::fs::unlinkat(&base, name, AtFlags::empty()) {
        // Unlinking a directory fails with `EISDIR` on Linux and with `EPERM` on macOS.
        Err(error @ (Errno::ISDIR | Errno::PERM)) => match rustix::fs::unlinkat(&base, name, AtFlags::REMOVEDIR) {
            Err(Errno::NOTDIR) => Err(error.into()),
            removed => Ok(removed?),
        },
        removed => Ok(removed?),
    }
}

/// IOV_MAX on Linux and macOS.
const PARTS_MAX: usize = 1024;

#[derive(Debug)]
struct RealFile {
    file: fs::File,
    /// The same file with `O_DIRECT`, opened on first use. `None` if that is not supported.
    direct: OnceLock<Option<fs::File>>,
}

impl RealFile {
    fn direct(&self) -> io::Result<&fs::File> {
        if self.direct.get().is_none() {
            let opened = page_cache::reopen_direct(&self.file)?;
            // If two threads raced to open the file, the loser's descriptor is closed here.
            drop(self.direct.set(opened));
        }
        self.direct.get().and_then(Option::as_ref).ok_or_else(|| io::ErrorKind::Unsupported.into())
    }
}

impl File for RealFile {
    fn write_all_vectored_at_direct(&self, parts: &[Bytes], offset: u64) -> io::Result<()> {
        // Fall back to buffered I/O if direct I/O is unsupported or lacks a descriptor or memory.
        if direct::is_aligned(parts, offset)
            && let Ok(file) = self.direct()
        {
            match direct::write_all(file, parts, offset) {
                Err(error) if matches!(error.kind(), io::ErrorKind::Unsupported | io::ErrorKind::OutOfMemory) => {}
                written => return written,
            }
        }
        self.write_all_vectored_at(parts, offset)
    }

    fn write_all_vectored_at(&self, parts: &[Bytes], offset: u64) -> io::Result<()> {
        let mut slices: Vec<IoSlice<'_>> =
            parts.iter().filter(|part| !part.is_empty()).map(|part| IoSlice::new(part)).collect();
        let (mut rest, mut at) = (slices.as_mut_slice(), offset);
        while !rest.is_empty() {
            let few = &rest[..rest.len().min(PARTS_MAX)];
            let written = match rustix::io::pwritev(&self.file, few, at) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => written,
                Err(Errno::INTR) => continue,
                Err(error) => return Err(error.into()),
            };
            at += written as u64;
            IoSlice::advance_slices(&mut rest, written);
        }
        Ok(())
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset)
    }

    fn read_exact_at_cached(&self, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
        page_cache::read_exact_at(&self.file, buffer, offset)
    }

    fn read_direct(&self, offset: u64, length: usize) -> io::Result<Bytes> {
        // Opening the `O_DIRECT` descriptor fails at the limit of open files. Report that as `Unsupported`, so that the caller
        // falls back to a buffered read.
        let file = self.direct().map_err(|_| io::ErrorKind::Unsupported)?;
        direct::read(file, offset, length)
    }

    fn read_exact_at_direct(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        direct::read_exact(self.direct()?, buffer, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        SYNCS.fetch_add(1, Ordering::Relaxed);
        self.file.sync_data()
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        self.allocate_range(0, length)
    }

    fn allocate_range(&self, offset: u64, length: u64) -> io::Result<()> {
        space::allocate(&self.file, offset, length)
    }

    fn punch(&self, offset: u64, length: u64) -> io::Result<()> {
        space::punch(&self.file, offset, length)
    }

    fn next_data(&self, offset: u64) -> io::Result<Option<u64>> {
        // Moving the file cursor is harmless, because all I/O is positional.
        space::next_data(&self.file, offset)
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.file.set_len(length)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn allocated_bytes(&self) -> io::Result<u64> {
        let stat = rustix::fs::fstat(self.file.as_fd())?;
        // `st_blocks` is always in units of 512 bytes.
        Ok(u64::try_from(stat.st_blocks).unwrap_or(0) * 512)
    }

    fn identity(&self) -> io::Result<FileIdentity> {
        identity_at(&self.file, Path::new(""))
    }

    fn try_lock(&self) -> io::Result<bool> {
        match rustix::fs::flock(&self.file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(true),
            Err(Errno::WOULDBLOCK) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn syncs_of_files_and_directories_are_counted() {
        let dir = tempfile::tempdir().unwrap();
        let file = RealFs.create(&dir.path().join("file")).unwrap();
        let before = syncs();
        file.sync_data().unwrap();
        RealFs.sync_dir(dir.path()).unwrap();
        // The count is for the whole process, so other tests may have raised it too.
        assert!(syncs() >= before + 2);
    }
}
