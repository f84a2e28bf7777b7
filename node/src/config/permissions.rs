//! Checks the permissions of the key files on this machine.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use cairn_admin_api::api::problem::{Problem, ProblemKind, Severity};
use cairn_admin_api::format::shell::quote;

use crate::config::master_keys;
use crate::config::sources::Settings;
use crate::config::state_dir::{CLUSTER_FILE, NODE_FILE};

/// Returns a problem for each world-readable key file of a state directory.
pub fn check(dir: &Path) -> Vec<Problem> {
    let mut files = vec![dir.join("credentials.json"), dir.join(CLUSTER_FILE), master_keys::path_in(dir)];
    // Ignore a missing or invalid `node.toml`: most nodes have none, and no node starts with an invalid one.
    if let Ok(config) = Settings::from_file(&dir.join(NODE_FILE)).resolve() {
        files.extend(config.cluster_file);
        files.extend(config.master_keys);
        files.extend(config.vault.and_then(|vault| vault.token_file));
    }
    files.sort();
    files.dedup();
    files.into_iter().filter(|file| is_world_readable(file)).map(|file| warning(&file)).collect()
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
        let key = home.path().join("credentials.json");
        std::fs::write(&key, "{}").unwrap();
        mode(home.path(), 0o755);
        mode(&key, 0o600);
        assert_eq!(check(home.path()), []);
        mode(&key, 0o644);
        // If the temporary directory is itself private, nothing below it is world-readable.
        let reachable =
            home.path().ancestors().skip(1).all(|dir| dir.metadata().unwrap().permissions().mode() & 1 != 0);
        assert_eq!(check(home.path()).len(), usize::from(reachable));
        mode(home.path(), 0o700);
        assert_eq!(check(home.path()), [], "a private directory protects its files");
    }
}
