//! The real filesystem, with counters.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use cairn_journal::files::{DirEntry, File, FileSystem, Space};

#[derive(Debug, Default)]
pub struct Counters {
    pub reads: AtomicU64,
    pub written_bytes: AtomicU64,
    pub removed_bytes: AtomicU64,
}

#[derive(Debug)]
pub struct Counting<T: ?Sized>(pub Arc<T>, pub Arc<Counters>);

impl FileSystem for Counting<dyn FileSystem> {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(Counting(self.0.create(path)?, self.1.clone())))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(Counting(self.0.open(path)?, self.1.clone())))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.0.create_dir_all(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.0.list(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.1.removed_bytes.fetch_add(self.0.open(path)?.len()?, Relaxed);
        self.0.remove(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.0.sync_dir(path)
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        self.0.space(path)
    }
}

impl File for Counting<dyn File> {
    fn write_all_vectored_at(&self, parts: &[Bytes], offset: u64) -> io::Result<()> {
        self.1.written_bytes.fetch_add(parts.iter().map(|part| part.len() as u64).sum(), Relaxed);
        self.0.write_all_vectored_at(parts, offset)
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.1.reads.fetch_add(1, Relaxed);
        self.0.read_exact_at(buffer, offset)
    }

    fn read_exact_at_cached(&self, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
        // Count only hits. After a miss the block is read again, and that read is counted.
        let hit = self.0.read_exact_at_cached(buffer, offset)?;
        self.1.reads.fetch_add(u64::from(hit), Relaxed);
        Ok(hit)
    }

    fn read_exact_at_direct(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.1.reads.fetch_add(1, Relaxed);
        self.0.read_exact_at_direct(buffer, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        self.0.allocate(length)
    }

    fn punch(&self, offset: u64, length: u64) -> io::Result<()> {
        self.0.punch(offset, length)
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.0.truncate(length)
    }

    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn allocated_bytes(&self) -> io::Result<u64> {
        self.0.allocated_bytes()
    }

    fn try_lock(&self) -> io::Result<bool> {
        self.0.try_lock()
    }
}
