//! The directory of a temporary server, and the removal of those that killed servers have left.
//!
//! A server holds a lock on its directory, which the kernel releases however the process ends. Only the holder of the lock removes a
//! directory, and a name is never used twice.

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use cairn_core::Entropy;
use rustix::fs::{Mode, OFlags};

use crate::config::key_files;
use crate::terminal;

/// The name of a temporary directory is this prefix and 32 hexadecimal digits.
const PREFIX: &str = "cairn-temp-";

/// An attempt fails only if another start removes the new directory before it is locked.
const CREATE_ATTEMPTS_MAX: usize = 100;

/// A locked directory that is removed on drop.
#[derive(Debug)]
pub struct TemporaryDir {
    path: PathBuf,
    _lock: File,
}

impl TemporaryDir {
    /// Removes this user's abandoned directories from `TMPDIR`, and creates a new one there.
    pub fn create(entropy: &dyn Entropy) -> anyhow::Result<Self> {
        let parent = Some(std::env::temp_dir()).filter(|dir| !dir.as_os_str().is_empty());
        let parent = parent.unwrap_or_else(|| "/tmp".into());
        Self::create_in(&parent, entropy)
            .with_context(|| format!("cannot create a directory in {} (TMPDIR selects another)", parent.display()))
    }

    fn create_in(parent: &Path, entropy: &dyn Entropy) -> anyhow::Result<Self> {
        let parent = parent.canonicalize()?;
        key_files::require_outside_drives(&parent, &[])?;
        if let Err(error) = remove_abandoned(&parent) {
            terminal::notice(format_args!("cannot search {} for abandoned servers: {error}", parent.display()));
        }
        for _ in 0..CREATE_ATTEMPTS_MAX {
            let path = parent.join(format!("{PREFIX}{:032x}", entropy.next_u128()));
            fs::DirBuilder::new().mode(0o700).create(&path)?;
            if let Some(dir) = Self::lock(&path)? {
                return Ok(dir);
            }
        }
        anyhow::bail!("another process removes each new directory")
    }

    /// Returns `None` if another process holds the lock, or has removed the directory.
    fn lock(path: &Path) -> io::Result<Option<Self>> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let dir = match rustix::fs::open(path, flags, Mode::empty()) {
            Err(rustix::io::Errno::NOENT) => return Ok(None),
            opened => File::from(opened?),
        };
        match dir.try_lock() {
            Ok(()) => Ok(path.try_exists()?.then(|| Self { path: path.to_owned(), _lock: dir })),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for TemporaryDir {
    fn drop(&mut self) {
        // `remove_dir_all` follows no symbolic link, even one that is created during the removal.
        if let Err(error) = fs::remove_dir_all(&self.path) {
            terminal::notice(format_args!("cannot remove {}: {error}", self.path.display()));
        }
    }
}

fn remove_abandoned(parent: &Path) -> io::Result<()> {
    let is_own_dir = |found: fs::Metadata| found.is_dir() && found.uid() == rustix::process::geteuid().as_raw();
    for entry in fs::read_dir(parent)? {
        let path = entry?.path();
        if has_temporary_name(&path) && path.symlink_metadata().is_ok_and(is_own_dir) {
            match TemporaryDir::lock(&path) {
                Ok(abandoned) => drop(abandoned),
                Err(error) => terminal::notice(format_args!("cannot remove {}: {error}", path.display())),
            }
        }
    }
    Ok(())
}

fn has_temporary_name(path: &Path) -> bool {
    let suffix = path.file_name().and_then(|name| name.to_str()?.strip_prefix(PREFIX));
    suffix.is_some_and(|suffix| suffix.len() == 32 && suffix.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// Refuses to run an ordinary server inside a directory that is named like a temporary one, because the next temporary server
/// would remove it as abandoned.
pub fn require_permanent(dir: &Path) -> anyhow::Result<()> {
    match key_files::resolve(dir).ancestors().find(|dir| has_temporary_name(dir)) {
        Some(dir) => anyhow::bail!("{} belongs to a temporary server, and will be removed: rename it", dir.display()),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::entropy::SystemEntropy;

    use super::*;

    #[test]
    fn concurrent_starts_keep_their_own_directories() {
        let parent = tempfile::tempdir().unwrap();
        std::thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(|| {
                    for _ in 0..100 {
                        let dir = TemporaryDir::create_in(parent.path(), &SystemEntropy).unwrap();
                        fs::write(dir.path().join("file"), "").unwrap();
                        std::thread::yield_now();
                        assert!(dir.path().join("file").exists());
                    }
                });
            }
        });
        assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 0);
    }
}
