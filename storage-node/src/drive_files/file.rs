//! An open file of a drive. Its sync succeeds only if its path still names it.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use cairn_journal::files::{File, FileIdentity};

use super::{Directory, DriveFiles};

#[derive(Debug)]
pub(super) struct DriveFile {
    /// Shared by all handles of the file. It is declared before `file` so that it is dropped first: the inode number may be
    /// reused once the file is closed.
    pub identity: Arc<FileIdentity>,
    pub file: Arc<dyn File>,
    pub drive: Arc<DriveFiles>,
    pub dir: Arc<Directory>,
    pub path: PathBuf,
}

impl DriveFile {
    fn change(&self, change: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.drive.ensure_writable()?;
        self.drive.errors.count_write(change())
    }
}

impl File for DriveFile {
    fn sync_data(&self) -> io::Result<()> {
        self.change(|| self.file.sync_data())?;
        self.drive.verify_file(&self.dir, &self.path, *self.identity)
    }

    fn write_all_vectored_at(&self, parts: &[Bytes], offset: u64) -> io::Result<()> {
        self.change(|| self.file.write_all_vectored_at(parts, offset))
    }

    fn write_all_vectored_at_direct(&self, parts: &[Bytes], offset: u64) -> io::Result<()> {
        self.change(|| self.file.write_all_vectored_at_direct(parts, offset))
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.drive.errors.count_read(self.file.read_exact_at(buffer, offset))
    }

    fn read_exact_at_cached(&self, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
        self.file.read_exact_at_cached(buffer, offset)
    }

    fn read_exact_at_direct(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.drive.errors.count_read(self.file.read_exact_at_direct(buffer, offset))
    }

    fn read_direct(&self, offset: u64, length: usize) -> io::Result<Bytes> {
        self.drive.errors.count_read(self.file.read_direct(offset, length))
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        self.change(|| self.file.allocate(length))
    }

    fn allocate_range(&self, offset: u64, length: u64) -> io::Result<()> {
        self.change(|| self.file.allocate_range(offset, length))
    }

    fn punch(&self, offset: u64, length: u64) -> io::Result<()> {
        self.change(|| self.file.punch(offset, length))
    }

    fn next_data(&self, offset: u64) -> io::Result<Option<u64>> {
        self.file.next_data(offset)
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.change(|| self.file.truncate(length))
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn allocated_bytes(&self) -> io::Result<u64> {
        self.file.allocated_bytes()
    }

    fn try_lock(&self) -> io::Result<bool> {
        self.file.try_lock()
    }
}
