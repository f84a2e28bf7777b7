//! The file of master keys, with which the gateway encrypts the data keys of objects. It must not be stored on a data drive.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cairn_core::Entropy;
use cairn_core::clock::SystemClock;
use cairn_objects::{MasterKeys, MasterKeysError};
use zeroize::Zeroizing;

use crate::config::import;
use crate::config::key_files::{self, InsideDrive};
use crate::config::vault::{VaultConfig, VaultConfigError};

const BYTES_MAX: u64 = 1 << 20;

const HEADER: &str = "# Cairn master keys: one name and 32 bytes in Base64 per line. The first key encrypts new objects; all keys decrypt.\n\
                    # Encrypted objects are lost without this file. Keep a backup, away from the data drives.\n";

#[derive(Debug, thiserror::Error)]
pub enum KeyFileError {
    #[error("cannot access the master key file {path}: {source}", path = path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("{path} is not a valid master key file: {source}", path = path.display())]
    Malformed { path: PathBuf, source: MasterKeysError },
    #[error(transparent)]
    OnDrive(#[from] InsideDrive),
}

/// The path that `cairn dev` uses in its state directory.
pub fn path_in(dir: &Path) -> PathBuf {
    dir.join("master.keys")
}

/// Combines the keys in the file with MinIO's KMS key and those in Vault.
pub fn open(path: Option<&Path>, vault: Option<&VaultConfig>, drives: &[PathBuf]) -> anyhow::Result<MasterKeys> {
    let mut keys = read(path, drives)?;
    if let Some(minio) = import::master_key()? {
        keys.add(minio.name, &minio.key);
    }
    let Some(vault) = vault else { return Ok(keys) };
    if let Some(token_file) = &vault.token_file {
        key_files::require_outside_drives(token_file, drives)?;
    }
    keys.external = Some(Arc::new(vault.open(SystemClock::start())?));
    if keys.default_name().is_none() {
        return Err(VaultConfigError::Invalid("default_key: required unless master_keys is set").into());
    }
    Ok(keys)
}

/// Reads the file, which must be outside `drives`. Without a path there are no keys.
pub fn read(path: Option<&Path>, drives: &[PathBuf]) -> Result<MasterKeys, KeyFileError> {
    let Some(path) = path else { return Ok(MasterKeys::default()) };
    let failed = |source| KeyFileError::File { path: path.to_owned(), source };
    let real = path.canonicalize().map_err(failed)?;
    key_files::require_outside_drives(path, drives)?;
    if fs::metadata(&real).map_err(failed)?.len() > BYTES_MAX {
        return Err(failed(io::Error::other("the file is too large")));
    }
    let text = Zeroizing::new(fs::read_to_string(&real).map_err(failed)?);
    let mut keys =
        MasterKeys::parse(&text).map_err(|source| KeyFileError::Malformed { path: path.to_owned(), source })?;
    keys.path = Some(path.to_owned());
    Ok(keys)
}

/// Creates the file with a random key unless it exists, atomically and with mode 0600.
///
/// The key's name is random too. If a lost file turns up after a new one was created, the two files can then be merged without a
/// clash of the names by which objects refer to their keys.
pub fn create_if_missing(dir: &Path, entropy: &dyn Entropy) -> Result<PathBuf, KeyFileError> {
    let path = path_in(dir);
    match path.symlink_metadata() {
        // A dangling symbolic link also counts as existing. It is not replaced, and `read` reports the error.
        Ok(_) => return Ok(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(source) => return Err(KeyFileError::File { path, source }),
    }
    let name = format!("key-{:08x}", entropy.next_u64() >> 32);
    let temporary = dir.join(".master.keys.new");
    let text = Zeroizing::new([HEADER, &MasterKeys::generate_line(&name, entropy)].concat());
    // The directory entry must be durable before anything is encrypted with the key.
    match key_files::replace(&path, &temporary, text.as_bytes()) {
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
    fn key_is_generated_once() {
        let dir = tempfile::tempdir().unwrap();
        let path = create_if_missing(dir.path(), &SystemEntropy).unwrap();
        let text = fs::read(&path).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(read(Some(&path), &[]).unwrap().default_name().unwrap().starts_with("key-"));
        assert_eq!(create_if_missing(dir.path(), &SystemEntropy).unwrap(), path);
        assert_eq!(fs::read(&path).unwrap(), text, "an existing key must not be replaced");
        assert!(read(None, &[]).unwrap().default_name().is_none());
    }

    #[test]
    fn keys_of_two_files_can_be_merged() {
        let [lost, recreated] = [(); 2].map(|()| {
            let dir = tempfile::tempdir().unwrap();
            fs::read_to_string(create_if_missing(dir.path(), &SystemEntropy).unwrap()).unwrap()
        });
        MasterKeys::parse(&format!("{recreated}{lost}")).unwrap();
    }

    #[test]
    fn dangling_link_is_not_replaced() {
        let dir = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink(dir.path().join("away"), path_in(dir.path())).unwrap();
        let path = create_if_missing(dir.path(), &SystemEntropy).unwrap();
        assert!(matches!(read(Some(&path), &[]), Err(KeyFileError::File { .. })));
    }

    #[test]
    fn missing_or_malformed_file_or_one_on_a_drive_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let drive = dir.path().join("drive-1");
        fs::create_dir(&drive).unwrap();
        let on_drive = create_if_missing(&drive, &SystemEntropy).unwrap();
        let drives = [dir.path().join("drive-2"), drive];
        assert!(matches!(read(Some(&on_drive), &drives), Err(KeyFileError::OnDrive(_))));
        assert!(read(Some(&on_drive), &drives[..1]).is_ok());
        let none = dir.path().join("none");
        assert!(matches!(read(Some(&none), &drives), Err(KeyFileError::File { .. })));
        fs::write(&none, "key-1 no key\n").unwrap();
        assert!(matches!(read(Some(&none), &drives), Err(KeyFileError::Malformed { .. })));
    }
}
