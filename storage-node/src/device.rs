//! Identifies the physical disks that store a drive, so that an operator can find them in the machine.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use cairn_core::DriveId;
use cairn_journal::files::real::RealFs;
pub use cairn_platform::device::{DeviceLocation, Disk, Mount, locate_directory};

use crate::{DirState, DriveDir};

/// Why the drive seems no longer to be at `directory`, if so. An I/O error gives `None`: it suggests that the drive's disk is
/// still mounted there, and is failing.
fn absence_reason(drive: DriveId, directory: &Path) -> Option<String> {
    match fs::metadata(DriveDir::identity_path(directory)) {
        Ok(_) => match DriveDir::inspect(&RealFs, directory) {
            Ok(DirState::Drive { identity, .. }) if identity.drive != drive => {
                Some(format!("it now holds another drive, {}", identity.drive))
            }
            _ => None,
        },
        Err(error) => {
            matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::PermissionDenied)
                .then(|| format!("the drive cannot be found there, its disk may be unmounted: {error}"))
        }
    }
}

/// Locates a drive. This blocks, possibly for long if the disk hangs.
pub fn locate(drive: DriveId, directory: &Path) -> DeviceLocation {
    match absence_reason(drive, directory) {
        // The drive is not at this path, so name no disk: an operator could otherwise pull the healthy disk that is there now.
        Some(problem) => DeviceLocation { problem: Some(problem), ..DeviceLocation::default() },
        None => locate_directory(directory),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_disk_is_named_without_the_identity_file() {
        let home = tempfile::tempdir().unwrap();
        for directory in [home.path(), &home.path().join("gone")] {
            let location = locate(DriveId(1), directory);
            assert_eq!((location.mount, location.disks), (None, Vec::new()));
            assert!(location.problem.unwrap().contains("may be unmounted"));
        }
        fs::write(DriveDir::identity_path(home.path()), "damaged").unwrap();
        assert_eq!(locate(DriveId(1), home.path()).problem, None);
    }
}
