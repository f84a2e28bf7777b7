//! Finds out whether a disk accepts writes at all. One that does not is opened only for reading (ADR 0156).

use std::io;
use std::path::Path;

use bytes::Bytes;
use cairn_core::fault::{Fault, FaultKind};
use cairn_journal::files::capabilities::FsCapabilities;
use cairn_journal::files::{FileSystem, is_full};

/// A disk that fails only some of its writes must not count as unwritable, because the server can still run on it.
const ATTEMPTS: usize = 3;

/// Writes and removes a small file in a locked drive's directory. Fails only if every attempt fails.
pub(crate) fn probe(files: &dyn FileSystem, dir: &Path) -> Result<(), Fault> {
    let mut attempts = 0;
    loop {
        attempts += 1;
        let written = FsCapabilities::with_probe_file(files, dir, |file| {
            file.write_all_vectored_at(&[Bytes::from_static(b"probe")], 0)?;
            file.sync_data()
        });
        match written {
            Ok(()) => return Ok(()),
            // These two errors say nothing about the disk, and the existing files may well be writable.
            Err(error) if is_full(&error) || error.kind() == io::ErrorKind::PermissionDenied => return Ok(()),
            Err(_) if attempts < ATTEMPTS => {}
            Err(error) => return Err(Fault::new(FaultKind::Failed, format!("the disk can only be read: {error}"))),
        }
    }
}

/// The mount option, if any, with which the filesystem of `dir` was mounted without replaying its own journal. A sync writes only to
/// that journal, so such a mount shows an earlier state, in which acknowledged data is missing without a trace.
pub(crate) fn option_that_skips_the_journal(dir: &Path) -> Option<String> {
    let options = cairn_platform::device::locate_directory(dir).mount?.options;
    options.into_iter().find(|option| option == "norecovery" || option.contains("nologreplay"))
}
