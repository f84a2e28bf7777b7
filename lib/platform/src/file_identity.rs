//! Recognizes and reaches a file independently of its path.

use std::io;
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd};
use std::path::{Path, PathBuf};

use rustix::fs::AtFlags;
#[cfg(target_os = "linux")]
use rustix::fs::{FileType, StatxFlags};
use rustix::io::Errno;

/// Distinguishes a file or directory from all others, also from its copies. It survives a rename.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileIdentity {
    pub device: u64,
    pub inode: u64,
    /// The creation time in seconds and nanoseconds, if known. When the device number changes, this shows whether the file is a
    /// copy or the original on a renumbered disk.
    pub created: Option<(i64, u32)>,
}

/// Follows symbolic links. An empty `path` names `base` itself.
pub fn identity_at(base: impl AsFd, path: &Path) -> io::Result<FileIdentity> {
    match look_up(base.as_fd(), path) {
        Err(Errno::NOTDIR | Errno::LOOP) => Err(io::ErrorKind::NotFound.into()),
        result => Ok(result?),
    }
}

fn look_up(base: BorrowedFd<'_>, path: &Path) -> Result<FileIdentity, Errno> {
    #[cfg(target_os = "linux")]
    if !crate::is_portable() {
        // Do not request the modification time, or the kernel would record a fine-grained timestamp at the next write.
        let wanted = StatxFlags::TYPE | StatxFlags::INO | StatxFlags::BTIME;
        match rustix::fs::statx(base, path, AtFlags::EMPTY_PATH, wanted) {
            Ok(found) => {
                // Ignore the creation time of a directory: on overlayfs, its first change gives it a new one.
                let has_time = found.stx_mask & StatxFlags::BTIME.bits() != 0
                    && FileType::from_raw_mode(found.stx_mode.into()) != FileType::Directory;
                return Ok(FileIdentity {
                    device: rustix::fs::makedev(found.stx_dev_major, found.stx_dev_minor),
                    inode: found.stx_ino,
                    created: has_time.then_some((found.stx_btime.tv_sec, found.stx_btime.tv_nsec)),
                });
            }
            Err(Errno::NOSYS) => {}
            Err(error) => return Err(error),
        }
    }
    let found = match path.as_os_str().is_empty() {
        true => rustix::fs::fstat(base)?,
        false => rustix::fs::statat(base, path, AtFlags::empty())?,
    };
    #[cfg(target_os = "macos")]
    let created = Some((found.st_birthtime, found.st_birthtime_nsec as u32));
    #[cfg(not(target_os = "macos"))]
    let created = None;
    Ok(FileIdentity { device: found.st_dev as _, inode: found.st_ino, created })
}

/// A path that names an open file or directory wherever it is moved. It exists only if `/proc` is mounted.
pub fn descriptor_path(file: impl AsFd) -> Option<PathBuf> {
    (!crate::is_portable()).then(|| format!("/proc/self/fd/{}", file.as_fd().as_raw_fd()).into())
}
