//! Probes the capabilities of a filesystem with a small temporary file.
//!
//! Hole punching depends on the kernel, the block size and the mount, so it is tried. A success is trusted only on types of
//! filesystem that report a file's allocated size truthfully. Cairn works without these capabilities, but less
//! efficiently.

use std::io;
use std::path::Path;

use bytes::Bytes;

use super::{Allocation, File, FileSystem};
use crate::format::BLOCK_BYTES;

/// The optional filesystem features that a journal uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FsCapabilities {
    /// Preallocation reserves space.
    pub preallocates: bool,
    /// Punching a hole of one journal block is certain to free that space.
    pub punches: bool,
    /// `SEEK_DATA` skips a punched hole of one journal block.
    pub reports_holes: bool,
    /// Direct reads work.
    pub reads_device: bool,
}

impl FsCapabilities {
    pub const ALL: Self = Self { preallocates: true, punches: true, reports_holes: true, reads_device: true };

    /// The name of the temporary file. A leftover from a crash is removed by the next probe.
    pub const PROBE_FILE: &str = "fitness.probe";

    /// The unit in which the probe file is laid out. It is at least the block size of any filesystem.
    const STEP_BYTES: usize = 64 * 1024;

    /// Probes an existing directory, blocking for a few milliseconds. Fails on I/O errors and on a full filesystem.
    pub fn probe(files: &dyn FileSystem, dir: &Path) -> io::Result<Self> {
        Self::with_probe_file(files, dir, |file| Self::probe_file(file, Self::assumed(files, dir)))
    }

    /// Calls `probe` with a new, temporary file. Calls for one directory must not overlap.
    pub fn with_probe_file<T>(
        files: &dyn FileSystem,
        dir: &Path,
        probe: impl FnOnce(&dyn File) -> io::Result<T>,
    ) -> io::Result<T> {
        let path = dir.join(Self::PROBE_FILE);
        match files.remove(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let file = files.create(&path)?;
        let found = probe(&*file);
        files.remove(&path)?;
        found
    }

    /// Guesses the capabilities from the filesystem's type. Used if the filesystem is too full for a probe.
    pub fn assumed(files: &dyn FileSystem, dir: &Path) -> Self {
        let allocation = files.allocation(dir).unwrap_or(Allocation::Unknown);
        let punches = allocation == Allocation::InPlace;
        Self {
            preallocates: allocation != Allocation::CopyOnWrite,
            punches,
            reports_holes: punches,
            reads_device: true,
        }
    }

    fn probe_file(file: &dyn File, assumed: Self) -> io::Result<Self> {
        let step = Self::STEP_BYTES as u64;
        file.allocate(4 * step)?;
        let preallocates = assumed.preallocates && file.allocated_bytes()? >= 4 * step;
        file.write_all_vectored_at(&[Bytes::from(vec![1; 3 * Self::STEP_BYTES])], 0)?;
        file.sync_data()?;
        let mut block = vec![0; Self::STEP_BYTES];
        // Test direct reads before the hole is punched, while the range still has data on the device.
        let reads_device =
            supported(file.read_exact_at_direct(&mut block, step))? && block.iter().all(|&byte| byte == 1);
        let before = file.allocated_bytes()?;
        let has_hole = supported(file.punch(step, BLOCK_BYTES))?;
        file.sync_data()?;
        let punches = assumed.punches && has_hole && file.allocated_bytes()? < before;
        let reports_holes = match file.next_data(step) {
            Ok(data) => has_hole && data == Some(step + BLOCK_BYTES),
            Err(error) if error.kind() == io::ErrorKind::Unsupported => false,
            Err(error) => return Err(error),
        };
        Ok(Self { preallocates, punches, reports_holes, reads_device })
    }

    /// One message for each missing capability and its consequence.
    pub fn warnings(&self) -> Vec<&'static str> {
        let mut warnings = Vec::new();
        if !self.preallocates {
            warnings.push(
                "preallocation reserves no space: if other files or snapshots fill the disk, the server may stop",
            );
        }
        if !self.punches {
            warnings.push("hole punching may free no space: segments are rewritten where it does not");
        }
        if self.punches && !self.reports_holes {
            warnings.push("SEEK_DATA is not supported: startup is slower");
        }
        if !self.reads_device {
            warnings.push("direct I/O is not supported: recovery after a failed write relies on the page cache");
        }
        warnings
    }
}

/// Maps `Unsupported` to false and passes other errors on.
fn supported(result: io::Result<()>) -> io::Result<bool> {
    match result {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::Unsupported => Ok(false),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::real::RealFs;
    use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs, FileOperation};

    fn probe(plan: FaultPlan) -> (FaultyFs, io::Result<FsCapabilities>) {
        let files = FaultyFs::new(1, plan);
        files.create_dir_all(Path::new("/drive")).unwrap();
        let found = FsCapabilities::probe(&files, Path::new("/drive"));
        (files, found)
    }

    #[test]
    fn missing_capabilities_are_reported() {
        let all = FsCapabilities::ALL;
        assert_eq!(probe(FaultPlan::default()).1.unwrap(), all);
        assert_eq!(all.warnings(), [""; 0]);
        let unpunched = probe(FaultPlan { punches: false, ..FaultPlan::default() }).1.unwrap();
        assert_eq!(unpunched, FsCapabilities { punches: false, reports_holes: false, ..all });
        assert_eq!(unpunched.warnings().len(), 1, "missing SEEK_DATA is implied by missing hole punching");
        let (files, undirect) = probe(FaultPlan { device_reads: false, ..FaultPlan::default() });
        assert_eq!(undirect.unwrap(), FsCapabilities { reads_device: false, ..all });
        assert_eq!(files.list(Path::new("/drive")).unwrap(), [], "nothing is left behind");
    }

    #[test]
    fn failed_probe_does_not_affect_the_next() {
        let (files, full) = probe(FaultPlan { capacity_bytes: 4096, ..FaultPlan::default() });
        assert_eq!(full.unwrap_err().kind(), io::ErrorKind::StorageFull);
        files.set_plan(FaultPlan::default());
        files.fail_next(FileOperation::Sync, FsCapabilities::PROBE_FILE);
        assert!(FsCapabilities::probe(&files, Path::new("/drive")).is_err());
        files.create(&Path::new("/drive").join(FsCapabilities::PROBE_FILE)).unwrap();
        assert!(FsCapabilities::probe(&files, Path::new("/drive")).unwrap().punches);
    }

    #[test]
    fn real_filesystem_can_be_probed() {
        let dir = tempfile::tempdir().unwrap();
        let found = FsCapabilities::probe(&RealFs, dir.path()).unwrap();
        assert!(!found.punches || RealFs.allocation(dir.path()).unwrap() == Allocation::InPlace, "{found:?}");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
