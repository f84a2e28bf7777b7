//! `cluster.json`: the cluster id and the cluster secret. Every node has the same file, and anyone who can read it can
//! join the cluster. After a rotation it also holds the peer secrets.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use cairn_cluster::HandshakeKey;
use cairn_core::{ClusterId, Entropy};
use serde::{Deserialize, Serialize};
use zeroize::Zeroize;

use crate::config::cluster_secret::ClusterSecret;
use crate::config::peer_secrets::{Fingerprint, PeerSecrets};
use crate::config::{checksum, key_files};

/// The format in which the cluster secret is also the peer secret.
const FORMAT_SINGLE_SECRET: u32 = 1;

/// The format with separate peer secrets.
const FORMAT_VERSION: u32 = 2;

const BYTES_MAX: u64 = 4096;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterFile {
    pub cluster: ClusterId,
    /// Encrypts the secrets of access keys. `cairn secret rotate` does not change it.
    pub secret: ClusterSecret,
    pub peer_secrets: PeerSecrets,
}

#[derive(Debug, thiserror::Error)]
pub enum ClusterFileError {
    #[error("{path}: {source}")]
    File { path: PathBuf, source: std::io::Error },
    #[error(
        "{path} is not a valid cluster file: {reason}. Restore it from your backup of the keys (docs/how-to/keys.md)"
    )]
    Malformed { path: PathBuf, reason: String },
    #[error(
        "{path} is missing. Set the cluster secret, restore the file from a backup, or run `cairn secret renew --token TOKEN` \
         (TOKEN is the output of `cairn node token` on another node). If no node has it any more, start all nodes with a new cluster secret and \
         --accept-new-secret (docs/how-to/keys.md)"
    )]
    Missing { path: PathBuf },
    #[error(
        "{path} belongs to cluster {found}, but the drives belong to cluster {expected}. Restore the right file, or move this \
         one away to continue without the existing access keys"
    )]
    OtherCluster { path: PathBuf, found: ClusterId, expected: ClusterId },
    #[error(
        "the configured cluster secret is not the one in {path}, with which this cluster was created: correct the setting, or \
         remove it"
    )]
    OtherSecret { path: PathBuf },
    #[error("{path} can be read by others and holds the cluster secret: run `chmod 600 {path}`")]
    ReadableByOthers { path: PathBuf },
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Json {
    format: u32,
    cluster: ClusterId,
    secret: String,
    /// The accepted peer secrets, newest first. Absent in format 1, where `secret` is the peer secret.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    node_secrets: Vec<String>,
    /// Handshake keys derived from former peer secrets, with which a node that still uses one of those can be recognized.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    retired: Vec<String>,
    /// The fingerprint of `secret`, in format 2, where the handshake no longer verifies `secret`. Without the fingerprint, a node
    /// with a damaged `secret` would encrypt access keys that no other node can decrypt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    secret_fingerprint: Option<String>,
}

impl Drop for Json {
    fn drop(&mut self) {
        self.secret.zeroize();
        self.node_secrets.iter_mut().for_each(Zeroize::zeroize);
    }
}

fn decode_hex(text: &str) -> Option<[u8; 32]> {
    let mut bytes = [0; 32];
    hex::decode_to_slice(text, &mut bytes).ok().map(|()| bytes)
}

impl ClusterFile {
    pub fn generate(entropy: &dyn Entropy) -> Self {
        Self::new(ClusterId(entropy.next_u128()), ClusterSecret::generate(entropy))
    }

    /// The file of a cluster whose peer secret has never been rotated.
    pub fn new(cluster: ClusterId, secret: ClusterSecret) -> Self {
        Self { cluster, peer_secrets: PeerSecrets::initial(&secret), secret }
    }

    /// Reads the file if it exists. A dangling symbolic link is an error, because its target may only be unmounted.
    pub fn read_if_present(path: &Path) -> Result<Option<Self>, ClusterFileError> {
        match path.symlink_metadata() {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            _ => Self::read(path).map(Some),
        }
    }

    pub fn read(path: &Path) -> Result<Self, ClusterFileError> {
        let failed = |source| ClusterFileError::File { path: path.to_owned(), source };
        let malformed = |reason: &str| ClusterFileError::Malformed { path: path.to_owned(), reason: reason.to_owned() };
        let metadata = fs::metadata(path).map_err(failed)?;
        if metadata.len() > BYTES_MAX {
            return Err(malformed("the file is too large"));
        }
        // Allow group access in a setgid directory. Kubernetes marks the directories of a volume that way, and gives the pod's
        // group access to every file in it.
        let in_group_volume =
            path.parent().and_then(|dir| dir.metadata().ok()).is_some_and(|dir| dir.mode() & 0o2000 != 0);
        let forbidden = if in_group_volume { 0o007 } else { 0o077 };
        if metadata.permissions().mode() & forbidden != 0 {
            return Err(ClusterFileError::ReadableByOthers { path: path.to_owned() });
        }
        let mut text = fs::read(path).map_err(failed)?;
        let parsed = checksum::decode::<Json>(&text);
        text.zeroize();
        let parsed = parsed.map_err(|error| malformed(&error.to_string()))?;
        if !(FORMAT_SINGLE_SECRET..=FORMAT_VERSION).contains(&parsed.format) {
            return Err(malformed("this release does not support its format version"));
        }
        let invalid_secret = || malformed("a secret is not 32 bytes in hexadecimal");
        let secret = |text: &String| decode_hex(text).map(ClusterSecret::from_bytes).ok_or_else(invalid_secret);
        let initial = Self::new(parsed.cluster, secret(&parsed.secret)?);
        if parsed.format == FORMAT_SINGLE_SECRET {
            return Ok(initial);
        }
        if parsed.secret_fingerprint != Some(Fingerprint::of(&initial.secret).to_string()) {
            return Err(malformed("its secret does not match its fingerprint"));
        }
        let accepted = parsed.node_secrets.iter().map(secret).collect::<Result<_, _>>()?;
        let retired =
            parsed.retired.iter().map(|text| decode_hex(text).map(HandshakeKey::from_bytes).ok_or_else(invalid_secret));
        let peer_secrets = PeerSecrets::from_parts(accepted, retired.collect::<Result<_, _>>()?);
        Ok(Self {
            peer_secrets: peer_secrets.ok_or_else(|| malformed("it has no node secret, or too many"))?,
            ..initial
        })
    }

    /// Updates the file atomically and durably, keeping its owner. A lock serializes nodes that share the file.
    pub fn update(path: &Path, modify: impl FnOnce(&mut Self)) -> Result<Self, ClusterFileError> {
        let failed = |source| ClusterFileError::File { path: path.to_owned(), source };
        let dir = path.parent().unwrap_or(path);
        let lock = fs::OpenOptions::new().create(true).truncate(false).write(true).open(dir.join(".cluster.lock"));
        let lock = lock.map_err(failed)?;
        lock.lock().map_err(failed)?;
        let before = Self::read(path)?;
        let mut after = before.clone();
        modify(&mut after);
        if after != before {
            let owner = fs::metadata(path).map_err(failed)?;
            let temporary = after.write_temporary(path)?;
            let written = std::os::unix::fs::chown(&temporary, Some(owner.uid()), Some(owner.gid()))
                .and_then(|()| fs::rename(&temporary, path))
                .and_then(|()| fs::File::open(dir)?.sync_all());
            written.map_err(failed)?;
        }
        Ok(after)
    }

    /// Creates the file atomically, with mode 0600. Fails if it exists.
    pub fn write(&self, path: &Path) -> Result<(), ClusterFileError> {
        let temporary = self.write_temporary(path)?;
        // Unlike a rename, a link never replaces a file, which might hold the only copy of a cluster's secret.
        let linked = fs::hard_link(&temporary, path).and_then(|()| fs::remove_file(&temporary));
        let linked = linked.and_then(|()| key_files::sync_parent(path));
        linked.map_err(|source| ClusterFileError::File { path: path.to_owned(), source })
    }

    fn write_temporary(&self, path: &Path) -> Result<PathBuf, ClusterFileError> {
        let failed = |source| ClusterFileError::File { path: path.to_owned(), source };
        let initial = self.peer_secrets == PeerSecrets::initial(&self.secret);
        let text = Json {
            format: if initial { FORMAT_SINGLE_SECRET } else { FORMAT_VERSION },
            cluster: self.cluster,
            secret: hex::encode(self.secret.expose()),
            node_secrets: if initial {
                Vec::new()
            } else {
                self.peer_secrets.accepted().iter().map(|secret| hex::encode(secret.expose())).collect()
            },
            retired: self.peer_secrets.retired().iter().map(|key| hex::encode(key.expose())).collect(),
            secret_fingerprint: (!initial).then(|| Fingerprint::of(&self.secret).to_string()),
        };
        let mut bytes = checksum::encode(&text).map_err(failed)?;
        let temporary = path.with_extension("new");
        let written = key_files::write_temporary(&temporary, &bytes);
        bytes.zeroize();
        written.map_err(failed)?;
        Ok(temporary)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt as _;

    use cairn_core::entropy::SeededEntropy;

    use super::*;

    #[test]
    fn every_bit_flip_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cluster.json");
        ClusterFile::generate(&*SeededEntropy::new(3)).write(&path).unwrap();
        let file = fs::File::options().write(true).open(&path).unwrap();
        for flipped in checksum::bit_flips(&fs::read(&path).unwrap()) {
            file.write_all_at(&flipped, 0).unwrap();
            assert!(matches!(ClusterFile::read(&path), Err(ClusterFileError::Malformed { .. })));
        }
    }

    #[test]
    fn file_round_trips_and_is_never_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cluster.json");
        let cluster = ClusterFile::generate(&*SeededEntropy::new(3));
        cluster.write(&path).unwrap();
        assert_eq!(ClusterFile::read(&path).unwrap(), cluster);
        assert!(ClusterFile::generate(&*SeededEntropy::new(4)).write(&path).is_err());
        assert_eq!(ClusterFile::read(&path).unwrap(), cluster);
    }

    #[test]
    fn rotated_peer_secret_round_trips_with_the_cluster_secret() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cluster.json");
        let cluster = ClusterFile::generate(&*SeededEntropy::new(3));
        cluster.write(&path).unwrap();
        let next = ClusterSecret::from_bytes([9; 32]);
        let two = ClusterFile::update(&path, |file| file.peer_secrets.accept(next.clone())).unwrap();
        assert_eq!((two.peer_secrets.newest(), two.peer_secrets.previous()), (&next, Some(&cluster.secret)));
        assert_eq!(ClusterFile::read(&path).unwrap(), two);
        let one = ClusterFile::update(&path, |file| {
            assert!(file.peer_secrets.retire_others(Fingerprint::of(&next), file.cluster))
        });
        let one = one.unwrap();
        assert_eq!(ClusterFile::read(&path).unwrap(), one);
        assert_eq!((one.secret.clone(), one.peer_secrets.retired().len()), (cluster.secret, 1));
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        let text = fs::read_to_string(&path).unwrap();
        fs::write(&path, text.trim_end().replace("\"format\": 2", "\"format\": 3")).unwrap();
        assert!(matches!(ClusterFile::read(&path), Err(ClusterFileError::Malformed { .. })));
    }

    #[test]
    fn damaged_secret_is_refused_after_a_rotation() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cluster.json");
        let mut cluster = ClusterFile::generate(&*SeededEntropy::new(3));
        cluster.peer_secrets = PeerSecrets::initial(&ClusterSecret::from_bytes([9; 32]));
        cluster.write(&path).unwrap();
        let text = fs::read_to_string(&path).unwrap();
        fs::write(&path, text.trim_end().replace(&hex::encode(cluster.secret.expose()), &"7".repeat(64))).unwrap();
        assert!(ClusterFile::read(&path).unwrap_err().to_string().contains("fingerprint"));
    }

    #[test]
    fn group_may_read_the_file_in_a_setgid_directory() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cluster.json");
        ClusterFile::generate(&*SeededEntropy::new(3)).write(&path).unwrap();
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o2775)).unwrap();
        for (mode, accepted) in [(0o660, true), (0o664, false)] {
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(ClusterFile::read(&path).is_ok(), accepted);
        }
    }

    #[test]
    fn readable_or_malformed_file_is_refused_without_quoting_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cluster.json");
        ClusterFile::generate(&*SeededEntropy::new(3)).write(&path).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        assert!(matches!(ClusterFile::read(&path), Err(ClusterFileError::ReadableByOthers { .. })));
        fs::write(&path, "{\"format\": 1, \"secret\": hush}").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        let error = ClusterFile::read(&path).unwrap_err();
        assert!(matches!(error, ClusterFileError::Malformed { .. }) && !error.to_string().contains("hush"));
    }
}
