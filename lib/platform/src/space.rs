//! The disk space of a file: preallocation and holes.

use std::fs::File;
use std::io;

#[cfg(target_os = "linux")]
use rustix::{fs::FallocateFlags, fs::SeekFrom, io::Errno};

/// Preallocates a range, extending the file with zeros if necessary. The fallback only extends the file, so a later write
/// may fail for lack of space.
pub fn allocate(file: &File, offset: u64, length: u64) -> io::Result<()> {
    // On macOS, rustix emulates this call in a way that truncates a longer file.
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
