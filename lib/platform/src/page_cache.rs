//! Control over the page cache: direct I/O, and reads that never wait. The fallback is ordinary buffered I/O.

use std::fs::File;
use std::io;

#[cfg(target_os = "linux")]
use rustix::{
    fs::{Mode, OFlags},
    io::{Errno, ReadWriteFlags},
};

/// Opens the same file for direct I/O, even if it was renamed or removed. `None` if that is not supported. On a read-only
/// filesystem, the file is opened only for reading.
pub fn reopen_direct(file: &File) -> io::Result<Option<File>> {
    #[cfg(target_os = "linux")]
    if let Some(path) = crate::file_identity::descriptor_path(file) {
        let open = |access| rustix::fs::open(&path, access | OFlags::DIRECT | OFlags::CLOEXEC, Mode::empty());
        let opened = match open(OFlags::RDWR) {
            Err(Errno::ROFS) => open(OFlags::RDONLY),
            opened => opened,
        };
        match opened {
            Err(Errno::INVAL | Errno::NOENT | Errno::OPNOTSUPP) => {}
            result => return Ok(Some(result?.into())),
        }
    }
    Ok(None)
}

/// Fills the buffer from the page cache. Returns false on a miss. The portable fallback always returns false.
pub fn read_exact_at(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
    #[cfg(target_os = "linux")]
    if !crate::is_portable() {
        let mut filled = 0;
        while filled < buffer.len() {
            let slice = &mut [io::IoSliceMut::new(&mut buffer[filled..])];
            match rustix::io::preadv2(file, slice, offset + filled as u64, ReadWriteFlags::NOWAIT) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(read) => filled += read,
                Err(Errno::INTR) => {}
                // A cache miss, or `RWF_NOWAIT` is not supported.
                Err(Errno::AGAIN | Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) => return Ok(false),
                Err(error) => return Err(error.into()),
            }
        }
        return Ok(true);
    }
    Ok(false)
}
