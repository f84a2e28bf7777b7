//! Files on this machine that hold a secret, and who may read them.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use crate::config::master_keys;
use crate::config::node::NodeConfig;
use crate::config::state_dir::{CLUSTER, NODE};

/// What is wrong with those of a server's directory, each with what mends it.
pub fn examine(dir: &Path) -> Vec<String> {
    let mut files = vec![dir.join("credentials.json"), dir.join(CLUSTER), master_keys::path_in(dir)];
    // A directory that is no node's has no such file; one that cannot be read was refused when the node was started.
    if let Ok(config) = NodeConfig::read(&dir.join(NODE)) {
        files.push(config.cluster);
        files.extend(config.master_keys);
    }
    files.sort();
    files.dedup();
    files.into_iter().filter(|file| is_open(file)).map(|file| in_words(&file)).collect()
}

/// What to do about access keys that cannot be decrypted, if there are any.
pub fn undecryptable_keys_advice(count: u64) -> Option<String> {
    let keys = if count == 1 { "key" } else { "keys" };
    (count > 0).then(|| {
        format!(
            "{count} access {keys} cannot be decrypted: restore the previous cluster.json and restart, or reissue or remove \
             the {keys} (docs/operations/keys.md)"
        )
    })
}

/// Whether others than its owner and group can read it. A directory above that keeps them out is enough.
fn is_open(file: &Path) -> bool {
    let open = |path: &Path, bits: u32| path.metadata().is_ok_and(|found| found.permissions().mode() & bits != 0);
    open(file, 0o004) && file.ancestors().skip(1).all(|dir| dir.as_os_str().is_empty() || open(dir, 0o001))
}

fn in_words(file: &Path) -> String {
    format!(
        "everybody on this machine can read {file}, which holds a secret: run `chmod 600 {file}`",
        file = file.display()
    )
}

#[cfg(test)]
mod tests {
    use std::fs::{Permissions, set_permissions};

    use super::*;

    #[test]
    fn a_secret_that_everybody_can_read_is_named() {
        let home = tempfile::tempdir().unwrap();
        let mode = |path: &Path, mode| set_permissions(path, Permissions::from_mode(mode)).unwrap();
        let key = home.path().join("credentials.json");
        std::fs::write(&key, "{}").unwrap();
        mode(home.path(), 0o755);
        mode(&key, 0o600);
        assert_eq!(examine(home.path()), Vec::<String>::new());
        mode(&key, 0o644);
        // Where the temporary directory itself is closed nobody can read anything below it.
        let reachable =
            home.path().ancestors().skip(1).all(|dir| dir.metadata().unwrap().permissions().mode() & 1 != 0);
        assert_eq!(examine(home.path()).len(), usize::from(reachable));
        mode(home.path(), 0o700);
        assert_eq!(examine(home.path()), Vec::<String>::new(), "the directory keeps them out");
    }
}
