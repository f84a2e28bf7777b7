//! The file of master keys, with which the gateway encrypts the data keys of objects. It must not be stored on a data drive.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use cairn_core::Entropy;
use cairn_gateway::{MasterKeys, MasterKeysError};
use zeroize::Zeroizing;

use crate::config::key_files::{self, InsideDrive};

/// Longer than any file of keys.
const BYTES_MAX: u64 = 1 << 20;

/// What stands above it.
const HEAD: &str = "# Master keys of Cairn: a name and 32 bytes in BASE64 each. The first seals what is new, all open what they have sealed.\n\
                    # What is encrypted is lost without them: keep a copy, and not beside the drives.\n";

/// Why a file of master keys cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum KeyFileError {
    /// It cannot be read or written.
    #[error("{path}: {source}", path = path.display())]
    File {
        /// Which file.
        path: PathBuf,
        /// Why not.
        source: io::Error,
    },
    /// It is no such file.
    #[error("{path} is no file of master keys: {source}", path = path.display())]
    Malformed {
        /// Which file.
        path: PathBuf,
        /// What is wrong.
        source: MasterKeysError,
    },
    /// It lies where what it protects lies.
    #[error(transparent)]
    OnDrive(#[from] InsideDrive),
}

/// Where `cairn dev` has them, beside the root key.
pub fn path_in(dir: &Path) -> PathBuf {
    dir.join("master.keys")
}

/// Reads a file that lies on none of these drives; no file has no keys.
pub fn read(path: Option<&Path>, drives: &[PathBuf]) -> Result<MasterKeys, KeyFileError> {
    let Some(path) = path else { return Ok(MasterKeys::default()) };
    let failed = |source| KeyFileError::File { path: path.to_owned(), source };
    let real = path.canonicalize().map_err(failed)?;
    key_files::require_outside_drives(path, drives)?;
    if fs::metadata(&real).map_err(failed)?.len() > BYTES_MAX {
        return Err(failed(io::Error::other("it is too long")));
    }
    let text = Zeroizing::new(fs::read_to_string(&real).map_err(failed)?);
    MasterKeys::parse(&text).map_err(|source| KeyFileError::Malformed { path: path.to_owned(), source })
}

/// Makes the file below a directory where there is none, with a key that is drawn, readable by its owner alone; whole or not at all.
///
/// The key's name is drawn, too. Where a file was lost and made anew, and the old one is found again, both keys are needed, and rows know
/// them by their names.
pub fn settle(dir: &Path, entropy: &dyn Entropy) -> Result<PathBuf, KeyFileError> {
    let path = path_in(dir);
    match path.symlink_metadata() {
        // Also a link that leads nowhere at the moment: whoever reads it says so.
        Ok(_) => return Ok(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(source) => return Err(KeyFileError::File { path, source }),
    }
    let name = format!("key-{:08x}", entropy.next_u64() >> 32);
    let beside = dir.join(".master.keys.new");
    let written = || -> io::Result<()> {
        let text = Zeroizing::new([HEAD, &MasterKeys::drawn(&name, entropy)].concat());
        key_files::write_temporary(&beside, text.as_bytes())?;
        fs::rename(&beside, &path)?;
        // The name is on the disk, too, before anything is sealed with the key.
        key_files::sync_parent(&path)
    };
    match written() {
        Ok(()) => Ok(path),
        Err(source) => Err(KeyFileError::File { path, source }),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use cairn_core::entropy::SystemEntropy;

    use super::*;

    #[test]
    fn a_key_is_drawn_once_and_read_again() {
        let dir = tempfile::tempdir().unwrap();
        let path = settle(dir.path(), &SystemEntropy).unwrap();
        let text = fs::read(&path).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(read(Some(&path), &[]).unwrap().first().unwrap().name.starts_with("key-"));
        assert_eq!(settle(dir.path(), &SystemEntropy).unwrap(), path);
        assert_eq!(fs::read(&path).unwrap(), text, "what is sealed with it stays readable");
        assert!(read(None, &[]).unwrap().first().is_none());
    }

    #[test]
    fn keys_of_two_files_can_stand_in_one() {
        let [lost, anew] = [(); 2].map(|()| {
            let dir = tempfile::tempdir().unwrap();
            fs::read_to_string(settle(dir.path(), &SystemEntropy).unwrap()).unwrap()
        });
        MasterKeys::parse(&format!("{anew}{lost}")).unwrap();
    }

    #[test]
    fn a_link_to_keys_that_are_away_is_not_replaced() {
        let dir = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink(dir.path().join("away"), path_in(dir.path())).unwrap();
        let path = settle(dir.path(), &SystemEntropy).unwrap();
        assert!(matches!(read(Some(&path), &[]), Err(KeyFileError::File { .. })));
    }

    #[test]
    fn a_file_that_protects_nothing_or_is_none_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let drive = dir.path().join("drive-1");
        fs::create_dir(&drive).unwrap();
        let on_drive = settle(&drive, &SystemEntropy).unwrap();
        let drives = [dir.path().join("drive-2"), drive];
        assert!(matches!(read(Some(&on_drive), &drives), Err(KeyFileError::OnDrive(_))));
        assert!(read(Some(&on_drive), &drives[..1]).is_ok());
        let none = dir.path().join("none");
        assert!(matches!(read(Some(&none), &drives), Err(KeyFileError::File { .. })));
        fs::write(&none, "key-1 no key\n").unwrap();
        assert!(matches!(read(Some(&none), &drives), Err(KeyFileError::Malformed { .. })));
    }
}
