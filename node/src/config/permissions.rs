//! Checks the permissions of the key files on this machine.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use cairn_admin_api::api::problem::{Problem, ProblemKind, Severity};
use cairn_admin_api::format::shell::quote;

use crate::config::host::is_image;
use crate::config::master_keys;
use crate::config::node::NodeConfig;

pub fn key_files(config: &NodeConfig) -> Vec<PathBuf> {
    let mut files = vec![config.state.join("credentials.json"), config.cluster_file_path()];
    // Docker and Kubernetes mount secrets world-readable, in a container that has only one user.
    if !is_image() {
        files.push(config.master_keys.clone().unwrap_or_else(|| master_keys::path_in(&config.state)));
        files.extend(config.vault.as_ref().and_then(|vault| vault.token_file.clone()));
    }
    files
}

/// Returns a problem for each of the files that is world-readable.
pub fn check(files: &[PathBuf]) -> Vec<Problem> {
    files.iter().filter(|file| is_world_readable(file)).map(|file| warning(file)).collect()
}

/// Whether the file is world-readable and every directory above it is world-searchable.
fn is_world_readable(file: &Path) -> bool {
    let has_mode =
        |path: &Path, bits: u32| path.metadata().is_ok_and(|metadata| metadata.permissions().mode() & bits != 0);
    has_mode(file, 0o004) && file.ancestors().skip(1).all(|dir| dir.as_os_str().is_empty() || has_mode(dir, 0o001))
}

fn warning(file: &Path) -> Problem {
    let file = file.to_string_lossy();
    let message = format!("every user on the machine can read {file}, which holds a secret");
    let next = format!("Run `chmod 600 {}`.", quote(&file));
    Problem::new(ProblemKind::KeyFileExposed, Severity::Warning, message, next).about(&*file)
}

#[cfg(test)]
mod tests {
    use std::fs::{Permissions, set_permissions};

    use super::*;

    #[test]
    fn world_readable_key_file_is_reported() {
        let home = tempfile::tempdir().unwrap();
        let mode = |path: &Path, mode| set_permissions(path, Permissions::from_mode(mode)).unwrap();
        let key = home.path().join("master.keys");
        let files = key_files(&NodeConfig { master_keys: Some(key.clone()), ..NodeConfig::default() });
        std::fs::write(&key, "{}").unwrap();
        mode(home.path(), 0o755);
        mode(&key, 0o600);
        assert_eq!(check(&files), []);
        mode(&key, 0o644);
        // If the temporary directory is itself private, nothing below it is world-readable.
        let reachable =
            home.path().ancestors().skip(1).all(|dir| dir.metadata().unwrap().permissions().mode() & 1 != 0);
        assert_eq!(check(&files).len(), usize::from(reachable));
        mode(home.path(), 0o700);
        assert_eq!(check(&files), [], "a private directory protects its files");
    }
}
