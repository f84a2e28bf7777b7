//! The disk space of a file: preallocation and holes.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use rustix::fs::{StatFs, StatVfs};
#[cfg(target_os = "linux")]
use rustix::{fs::FallocateFlags, fs::SeekFrom, io::Errno};

#[cfg(target_os = "linux")]
const BTRFS_MAGIC: u32 = 0x9123_683e;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    /// Bytes available to this process.
    pub available_bytes: u64,
    pub total_bytes: u64,
}

/// The space of a file's filesystem, limited by its directory's quota. `statvfs` includes that quota, except on btrfs, where it
/// is read separately.
pub fn space(file: impl AsFd) -> io::Result<Space> {
    Ok(space_of(&rustix::fs::fstatvfs(&file)?, &rustix::fs::fstatfs(&file)?))
}

/// Like [`space`], without opening the file.
pub fn space_at(path: &Path) -> io::Result<Space> {
    Ok(space_of(&rustix::fs::statvfs(path)?, &rustix::fs::statfs(path)?))
}

fn space_of(stat: &StatVfs, filesystem: &StatFs) -> Space {
    let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
    let space = Space { available_bytes: bytes(stat.f_bavail), total_bytes: bytes(stat.f_blocks) };
    #[cfg(target_os = "linux")]
    if filesystem.f_type as u32 == BTRFS_MAGIC {
        return within_subvolume_quota(space, stat.f_fsid).unwrap_or(space);
    }
    space
}

/// Returns `None` if quotas are off, or if sysfs does not show them, as before Linux 5.9.
#[cfg(target_os = "linux")]
fn within_subvolume_quota(mut space: Space, fsid: u64) -> Option<Space> {
    // Find the subvolume's quota group. btrfs forms `fsid` as the XOR of the two halves of its UUID and the subvolume's number,
    // so XOR with the right UUID yields that number.
    let group = std::fs::read_dir("/sys/fs/btrfs").ok()?.flatten().find_map(|entry| {
        let uuid = u128::from_str_radix(&entry.file_name().to_str()?.replace('-', ""), 16).ok()?;
        let subvolume = u32::try_from((uuid >> 64) as u64 ^ uuid as u64 ^ fsid.rotate_left(32)).ok()?;
        Some(entry.path().join(format!("qgroups/0_{subvolume}")))
    })?;
    let read = |name| std::fs::read_to_string(group.join(name)).ok()?.trim().parse::<u64>().ok();
    for (limit, used) in [(read("max_referenced")?, "referenced"), (read("max_exclusive")?, "exclusive")] {
        if limit > 0 {
            // Subtract `rsv_data` too: btrfs counts new data as reserved, not as used, until its next commit.
            let left = limit.saturating_sub(read("rsv_data")?).saturating_sub(read(used)?);
            space.available_bytes = space.available_bytes.min(left);
            space.total_bytes = space.total_bytes.min(limit);
        }
    }
    Some(space)
}

/// Preallocates a range, extending the file with zeros if necessary. The fallback only extends the file, so a later write
/// may fail for lack of space.
pub fn allocate(file: &File, offset: u64, length: u64) -> io::Result<()> {
    // Call `fallocate` only on Linux: on macOS, rustix emulates it in a way that truncates a longer file.
    #[cfg(target_os = "linux")]
    if !crate::is_portable() {
        match rustix::fs::fallocate(file, FallocateFlags::empty(), offset, length) {
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => {}
            result => return Ok(result?),
        }
    }
    if file.metadata()?.len() < offset + length { file.set_len(offset + length) } else { Ok(()) }
}

/// Frees a range, which then reads as zeros. The fallback fails with `Unsupported`: if it wrote zeros instead, the caller
/// would count the range as free.
pub fn punch(file: &File, offset: u64, length: u64) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    if !crate::is_portable() {
        match rustix::fs::fallocate(file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, length) {
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => {}
            result => return Ok(result?),
        }
    }
    Err(io::ErrorKind::Unsupported.into())
}

/// The first offset at or after `offset` that is not in a hole. Moves the file's cursor. The fallback fails with `Unsupported`.
pub fn next_data(file: &File, offset: u64) -> io::Result<Option<u64>> {
    #[cfg(target_os = "linux")]
    if !crate::is_portable() {
        match rustix::fs::seek(file, SeekFrom::Data(offset)) {
            Err(Errno::INVAL | Errno::OPNOTSUPP) => {}
            Err(Errno::NXIO) => return Ok(None),
            result => return Ok(Some(result?)),
        }
    }
    Err(io::ErrorKind::Unsupported.into())
}

/// How a filesystem allocates space. This is derived from its type, because a quick probe cannot measure it: btrfs updates its
/// free space only every 30 seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Allocation {
    /// The blocks that a file reports are the blocks that it occupies: ext4, XFS and tmpfs.
    InPlace,
    /// Each write takes new blocks, and an extent stays as long as any part of it is in use: btrfs, ZFS and bcachefs.
    CopyOnWrite,
    Unknown,
}

/// Looks up how the file's type of filesystem allocates space. The portable fallback always returns `Unknown`.
pub fn allocation(file: impl AsFd) -> io::Result<Allocation> {
    #[cfg(target_os = "linux")]
    if !crate::is_portable() {
        // The magic numbers of statfs(2) for ext4, XFS and tmpfs, and then for btrfs, ZFS and bcachefs.
        match rustix::fs::fstatfs(file)?.f_type as u32 {
            0xef53 | 0x5846_5342 | 0x0102_1994 => return Ok(Allocation::InPlace),
            BTRFS_MAGIC | 0x2fc1_2fc1 | 0xca45_1a4e => return Ok(Allocation::CopyOnWrite),
            _ => {}
        }
    }
    Ok(Allocation::Unknown)
}

/// Makes btrfs overwrite this file in place, so that its preallocated space can be reused. The file must be empty. No-op
/// elsewhere.
pub fn disable_copy_on_write(file: impl AsFd) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    if allocation(&file)? == Allocation::CopyOnWrite {
        match rustix::fs::ioctl_setflags(file, rustix::fs::IFlags::NOCOW) {
            Err(Errno::OPNOTSUPP | Errno::NOTTY | Errno::INVAL | Errno::PERM) => {}
            result => result?,
        }
    }
    Ok(())
}
