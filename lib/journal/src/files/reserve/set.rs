//! The reserves of all drives of a node, as one [`FileSystem`] that routes each path to its drive.

use std::io;
use std::path::Path;
use std::sync::Arc;

use cairn_core::lock::RwLock;

use super::Reserve;
use crate::files::{DirEntry, File, FileSystem, Space};

/// The reserves of a node. A path that is on none of their drives is not found.
#[derive(Debug, Default)]
pub struct Reserves(RwLock<Vec<Arc<Reserve>>>);

impl Reserves {
    /// Adds a drive's reserve, in place of an earlier one in the same directory.
    pub fn insert(&self, reserve: Arc<Reserve>) {
        let mut all = self.0.write();
        all.retain(|known| known.root() != reserve.root());
        all.push(reserve);
    }

    /// Drops a reserve, so that its disk can be unmounted.
    pub fn forget(&self, reserve: &Arc<Reserve>) {
        self.0.write().retain(|known| !Arc::ptr_eq(known, reserve));
    }

    pub fn of(&self, path: &Path) -> io::Result<Arc<Reserve>> {
        let all = self.0.read();
        let above = all.iter().filter(|reserve| path.starts_with(reserve.root()));
        above.max_by_key(|reserve| reserve.root()).cloned().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// The largest number of bytes that the operation log occupies in any one reserve. Does not wait for a disk.
    pub fn log_bytes_max(&self) -> u64 {
        let all = self.0.read();
        all.iter().map(|reserve| reserve.usage().log_bytes).max().unwrap_or(0)
    }
}

impl FileSystem for Reserves {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.of(path)?.create(path)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.of(path)?.open(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.of(path)?.create_dir_all(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.of(path)?.list(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.of(from)?.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.of(path)?.remove(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.of(path)?.sync_dir(path)
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        self.of(path)?.space(path)
    }
}
