//! The filesystem that sends the calls on drives through the [`Watchdog`].

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use cairn_journal::files::{Allocation, DirEntry, File, FileIdentity, FileSystem, Space};

use super::{Watchdog, WatchedDrive, abandoned};

#[derive(Debug)]
struct WatchedFs {
    watchdog: Arc<Watchdog>,
    files: Arc<dyn FileSystem>,
    /// Set if this is an open directory on a drive. Otherwise the path of each call determines the drive.
    drive: Option<Arc<WatchedDrive>>,
}

#[derive(Debug)]
struct WatchedFile {
    watchdog: Arc<Watchdog>,
    /// `None` only while it is dropped.
    file: Option<Arc<dyn File>>,
    drive: Arc<WatchedDrive>,
}

type PathCall<T> = fn(&dyn FileSystem, &Path) -> io::Result<T>;

type ReadCall = fn(&dyn File, &mut [u8], u64) -> io::Result<()>;

impl Watchdog {
    pub fn filesystem(self: &Arc<Self>) -> Arc<dyn FileSystem> {
        Arc::new(WatchedFs { watchdog: self.clone(), files: self.files.clone(), drive: None })
    }
}

impl WatchedFs {
    fn drive(&self, path: &Path) -> Option<Arc<WatchedDrive>> {
        self.drive.clone().or_else(|| self.watchdog.drive_at(path))
    }

    fn at<T: Send + 'static>(
        &self,
        path: &Path,
        call: impl FnOnce(&dyn FileSystem, &Path) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let Some(drive) = self.drive(path) else { return call(&*self.files, path) };
        let files = self.files.clone();
        let path = path.to_owned();
        self.watchdog.run(&drive, move || call(&*files, &path))
    }

    fn open_with(&self, path: &Path, open: PathCall<Arc<dyn File>>) -> io::Result<Arc<dyn File>> {
        let file = self.at(path, open)?;
        let Some(drive) = self.drive(path) else { return Ok(file) };
        Ok(Arc::new(WatchedFile { watchdog: self.watchdog.clone(), file: Some(file), drive }))
    }
}

impl FileSystem for WatchedFs {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.open_with(path, FileSystem::create)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.open_with(path, FileSystem::open)
    }

    fn open_read_only(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.open_with(path, FileSystem::open_read_only)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.at(path, FileSystem::create_dir_all)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.at(path, FileSystem::list)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.at(path, FileSystem::remove)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.at(path, FileSystem::sync_dir)
    }

    fn allocation(&self, dir: &Path) -> io::Result<Allocation> {
        self.at(dir, FileSystem::allocation)
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        self.at(path, FileSystem::space)
    }

    fn identity(&self, path: &Path) -> io::Result<FileIdentity> {
        self.at(path, FileSystem::identity)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let from = from.to_owned();
        self.at(to, move |files, to| files.rename(&from, to))
    }

    fn open_dir(&self, path: &Path) -> io::Result<Arc<dyn FileSystem>> {
        if self.drive.is_none() {
            self.watchdog.watch(path);
        }
        let files = self.at(path, FileSystem::open_dir)?;
        Ok(Arc::new(Self { watchdog: self.watchdog.clone(), files, drive: self.drive(path) }))
    }

    fn system_path(&self, path: &Path) -> PathBuf {
        self.files.system_path(path)
    }
}

impl WatchedFile {
    fn file(&self) -> io::Result<&Arc<dyn File>> {
        self.file.as_ref().filter(|_| !self.drive.is_abandoned()).ok_or_else(abandoned)
    }

    fn call<T: Send + 'static>(&self, call: impl FnOnce(&dyn File) -> io::Result<T> + Send + 'static) -> io::Result<T> {
        let file = self.file()?.clone();
        self.watchdog.run(&self.drive, move || call(&*file))
    }

    /// Gives the worker thread a buffer of its own, because the worker may outlive the caller.
    fn read(&self, buffer: &mut [u8], offset: u64, read: ReadCall) -> io::Result<()> {
        if !self.watchdog.is_active() {
            return read(&**self.file()?, buffer, offset);
        }
        let mut own = vec![0; buffer.len()];
        buffer.copy_from_slice(&self.call(move |file| read(file, &mut own, offset).map(|()| own))?);
        Ok(())
    }
}

impl Drop for WatchedFile {
    fn drop(&mut self) {
        self.watchdog.close(&self.drive, Box::new(self.file.take()));
    }
}

impl File for WatchedFile {
    fn write_all_vectored_at(&self, parts: &[Bytes], offset: u64) -> io::Result<()> {
        let parts = parts.to_vec();
        self.call(move |file| file.write_all_vectored_at(&parts, offset))
    }

    fn write_all_vectored_at_direct(&self, parts: &[Bytes], offset: u64) -> io::Result<()> {
        let parts = parts.to_vec();
        self.call(move |file| file.write_all_vectored_at_direct(&parts, offset))
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        if self.watchdog.is_active() && self.read_exact_at_cached(buffer, offset)? {
            return Ok(());
        }
        self.read(buffer, offset, File::read_exact_at)
    }

    fn read_exact_at_cached(&self, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
        self.file()?.read_exact_at_cached(buffer, offset)
    }

    fn read_exact_at_direct(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.read(buffer, offset, File::read_exact_at_direct)
    }

    fn read_direct(&self, offset: u64, length: usize) -> io::Result<Bytes> {
        self.call(move |file| file.read_direct(offset, length))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.call(File::sync_data)
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        self.call(move |file| file.allocate(length))
    }

    fn allocate_range(&self, offset: u64, length: u64) -> io::Result<()> {
        self.call(move |file| file.allocate_range(offset, length))
    }

    fn punch(&self, offset: u64, length: u64) -> io::Result<()> {
        self.call(move |file| file.punch(offset, length))
    }

    fn next_data(&self, offset: u64) -> io::Result<Option<u64>> {
        self.call(move |file| file.next_data(offset))
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.call(move |file| file.truncate(length))
    }

    // These calls bypass the watchdog, because the attributes of an open file are in memory.
    fn len(&self) -> io::Result<u64> {
        self.file()?.len()
    }

    fn allocated_bytes(&self) -> io::Result<u64> {
        self.file()?.allocated_bytes()
    }

    fn identity(&self) -> io::Result<FileIdentity> {
        self.file()?.identity()
    }

    fn try_lock(&self) -> io::Result<bool> {
        self.call(File::try_lock)
    }
}
