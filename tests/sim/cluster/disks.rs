//! Additional disks of a machine, each with its own mount point. They can be added and can fail.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cairn_core::lock::{Mutex, MutexGuard};
use cairn_journal::FileSystem as _;
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs};

#[derive(Debug)]
struct Disk {
    files: FaultyFs,
    /// Whether the machine's power failures affect this disk. False for a dead or remote disk.
    is_attached: bool,
}

/// Clones share the same disks.
#[derive(Debug, Clone, Default)]
pub struct Disks(Arc<Mutex<BTreeMap<PathBuf, Disk>>>);

impl Disks {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<PathBuf, Disk>> {
        self.0.lock()
    }

    pub fn mount(&self, at: &Path, seed: u64) {
        let files = FaultyFs::new(seed, FaultPlan::default());
        files.create_dir_all(at).unwrap();
        files.sync_dir(Path::new("/")).unwrap();
        let before = self.lock().insert(at.to_owned(), Disk { files, is_attached: true });
        assert!(before.is_none(), "{} is taken", at.display());
    }

    /// Mounts a filesystem that several machines share, in place of any earlier one.
    pub fn mount_remote(&self, at: &Path, files: FaultyFs) {
        self.lock().insert(at.to_owned(), Disk { files, is_attached: false });
    }

    pub fn unmount(&self, at: &Path) {
        self.lock().remove(at);
    }

    /// Fails the disk, including across reboots.
    pub fn fail(&self, at: &Path) {
        let mut disks = self.lock();
        let disk = disks.get_mut(at).expect("a disk is there");
        disk.is_attached = false;
        disk.files.power_off_after(0);
        // The power cut takes effect on the next mutation, so trigger one.
        disk.files.sync_dir(at).unwrap_err();
    }

    /// Brings a failed disk back with what it had synced. Files that were open stay unusable.
    pub fn reattach(&self, at: &Path) {
        let mut disks = self.lock();
        let disk = disks.get_mut(at).expect("a disk is there");
        disk.is_attached = true;
        disk.files.crash();
    }

    /// The disk that contains `path`, or `None` for the machine's first disk.
    pub fn disk_for(&self, path: &Path) -> Option<FaultyFs> {
        self.lock().iter().find(|(at, _)| path.starts_with(at)).map(|(_, disk)| disk.files.clone())
    }

    pub fn cut_power(&self) {
        self.lock().values().filter(|disk| disk.is_attached).for_each(|disk| disk.files.power_off_after(0));
    }

    /// Power-cycles all working disks.
    pub fn crash(&self) {
        self.lock().values().filter(|disk| disk.is_attached).for_each(|disk| disk.files.crash());
    }
}
