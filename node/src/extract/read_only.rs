//! A filesystem that behaves like a read-only mount of another one.

use std::io;
use std::path::Path;
use std::sync::Arc;

use cairn_journal::FileSystem;
use cairn_journal::files::{Allocation, DirEntry, File, FileIdentity, Space};

#[derive(Debug)]
pub struct ReadOnlyFs(pub Arc<dyn FileSystem>);

fn refuse<T>() -> io::Result<T> {
    Err(rustix::io::Errno::ROFS.into())
}

impl FileSystem for ReadOnlyFs {
    fn create(&self, _: &Path) -> io::Result<Arc<dyn File>> {
        refuse()
    }

    fn open(&self, _: &Path) -> io::Result<Arc<dyn File>> {
        refuse()
    }

    fn open_read_only(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.0.open_read_only(path)
    }

    fn create_dir_all(&self, _: &Path) -> io::Result<()> {
        refuse()
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.0.list(path)
    }

    fn rename(&self, _: &Path, _: &Path) -> io::Result<()> {
        refuse()
    }

    fn remove(&self, _: &Path) -> io::Result<()> {
        refuse()
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        self.0.space(path)
    }

    fn allocation(&self, dir: &Path) -> io::Result<Allocation> {
        self.0.allocation(dir)
    }

    fn open_dir(&self, path: &Path) -> io::Result<Arc<dyn FileSystem>> {
        Ok(Arc::new(Self(self.0.open_dir(path)?)))
    }

    fn identity(&self, path: &Path) -> io::Result<FileIdentity> {
        self.0.identity(path)
    }
}
