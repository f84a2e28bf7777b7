//! Marker files: empty files whose names record facts that cannot be stored in the operation log. They are read at startup, and
//! written at shutdown or by a recovery.
//!
//! `docs/design/start.md` lists them all. The witness is not among them, because the running log reads and writes it.

pub(crate) mod abandoned;
pub(crate) mod drill;
pub(crate) mod log;
pub(crate) mod log_end;
pub mod unfinished_restore;

use std::io;
use std::path::Path;

use cairn_journal::FileSystem;

/// Whether a marker file exists. A dead disk fails to open any name, so after such an error the directory listing decides. If
/// listing fails too, `false` is harmless, because the directory cannot be opened as a drive anyway.
pub(crate) fn is_present(files: &dyn FileSystem, dir: &Path, name: &str) -> bool {
    match files.open_read_only(&dir.join(name)) {
        Ok(_) => true,
        Err(error) if error.kind() == io::ErrorKind::NotFound => false,
        Err(_) => files.list(dir).is_ok_and(|entries| entries.iter().any(|entry| entry.name == name)),
    }
}

#[cfg(test)]
mod tests {
    use cairn_journal::files::real::RealFs;

    use super::*;

    #[test]
    fn unreadable_marker_is_present() {
        let dir = tempfile::tempdir().unwrap();
        assert!(!is_present(&RealFs, dir.path(), "marker"));
        // Use a socket as the unreadable marker, because not even root can open one.
        std::os::unix::net::UnixListener::bind(dir.path().join("marker")).unwrap();
        assert!(is_present(&RealFs, dir.path(), "marker"));
    }
}
