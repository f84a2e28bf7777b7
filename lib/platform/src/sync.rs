//! Syncs of whole directory trees.
//!
//! Sync a single file with [`File::sync_data`] or [`File::sync_all`]. On macOS, both use `F_FULLFSYNC`, which flushes the
//! disk's cache. A plain `fsync` there does not, so `tests/tidy` forbids it.

use std::fs::{self, File};
use std::io;
use std::path::Path;

/// Makes a directory, its name and everything below it durable. `opened` must be a file in `dir` that was opened before the
/// writes, because `syncfs` reports only the write errors that occurred after its descriptor was opened.
pub fn sync_tree(dir: &Path, opened: &File) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    if !crate::is_portable() {
        return Ok(rustix::fs::syncfs(opened)?);
    }
    sync_each(dir)?;
    File::open(dir.join(".."))?.sync_all()
}

fn sync_each(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let kind = entry.file_type()?;
        if kind.is_dir() {
            sync_each(&entry.path())?;
        } else if kind.is_file() {
            File::open(entry.path())?.sync_all()?;
        }
    }
    File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fallback_does_not_follow_links() {
        let home = tempfile::tempdir().unwrap();
        fs::create_dir(home.path().join("dir")).unwrap();
        fs::write(home.path().join("dir/file"), "data").unwrap();
        std::os::unix::fs::symlink("missing", home.path().join("dir/link")).unwrap();
        sync_each(home.path()).unwrap();
    }
}
