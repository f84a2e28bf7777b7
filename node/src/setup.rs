//! Creates a node's configuration files and validates its drives, for `cairn init` and `cairn join`.
//!
//! Options, drives and the cluster are validated before anything is written. Then `cluster.json`, `credentials.json`
//! and the drives are written, and `node.toml` last. Until `node.toml` exists, an interrupted command can be repeated.
//! Afterwards it is rejected, because forming a cluster twice would create two clusters with one identity.

pub mod from_server;
pub mod init;
pub mod join;
pub mod recover;
pub mod renew;

use std::io::Write as _;
use std::path::{Path, PathBuf};

use cairn_admin_api::format::shell::quote;
use cairn_core::ClusterId;
use cairn_gateway::tls::TlsError;
use cairn_journal::files::FileSystem;
use cairn_storage_node::{DirError, DirState, DriveDir, DriveIdentity};
use serde::Serialize;

use crate::config::cluster_file::{ClusterFile, ClusterFileError};
use crate::config::credentials::{Credentials, CredentialsError};
use crate::config::join_token::InvalidToken;
use crate::config::key_files::{self, InsideDrive};
use crate::config::node::{Incomplete, NodeConfig};
use crate::config::node_tls::NodeTlsConfig;
use crate::config::state_dir::{CLUSTER_FILE, NODE_FILE};
use crate::config::tls::TlsConfig;
use crate::drives::discovery::{self, DiscoveryError};

/// Why a node could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    #[error(transparent)]
    Incomplete(#[from] Incomplete),
    #[error(
        "give the address at which other nodes reach this one, with --advertise HOST or with a --peer-listen other than 0.0.0.0"
    )]
    NoAddress,
    #[error(
        "{path} already exists: start this node with `cairn server --config {path}`, even if its drives are new. To add another \
         node on this machine, use a different --dir",
        path = quote(&.0.to_string_lossy())
    )]
    Exists(PathBuf),
    #[error(transparent)]
    Start(#[from] DiscoveryError),
    #[error(transparent)]
    Dir(#[from] DirError),
    #[error("{path} belongs to an existing cluster: `cairn init` creates a new cluster and needs empty drives", path = .0.display())]
    Formed(PathBuf),
    #[error("{path} is a drive of node {node}, which is alive at {address}: stop it first, or move this copy away", path = path.display())]
    Alive { path: PathBuf, node: String, address: String },
    #[error(transparent)]
    InsideDrive(#[from] InsideDrive),
    #[error(transparent)]
    Token(#[from] InvalidToken),
    #[error(transparent)]
    Cluster(#[from] ClusterFileError),
    #[error("{path} belongs to another cluster: use a different --dir", path = .0.display())]
    OtherCluster(PathBuf),
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    #[error(transparent)]
    StorageOnly(#[from] crate::config::node::StorageOnlyCreator),
    #[error("cannot reach any node of the cluster: {0}")]
    Unreachable(String),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("{0}")]
    Drives(String),
    #[error("{path}: {source}", path = path.display())]
    File { path: PathBuf, source: std::io::Error },
}

#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct NodeSetup {
    pub cluster: String,
    /// `None` if the node generates its id at its first start.
    pub node: Option<String>,
    pub config: PathBuf,
    pub files: Vec<CreatedFile>,
    #[serde(skip)]
    pub summary: String,
    /// The next step, other than starting the node.
    #[serde(skip)]
    pub next: Option<&'static str>,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct CreatedFile {
    pub path: PathBuf,
    pub purpose: &'static str,
}

/// The options that all ways of setting up a node share.
#[derive(Debug)]
pub struct SetupOptions {
    pub dir: PathBuf,
    /// The settings as given. Its peers include this node.
    pub config: NodeConfig,
}

impl SetupOptions {
    /// Validates the settings, so that the setup rejects what the node would reject at its start.
    pub fn new(dir: &Path, mut config: NodeConfig) -> Result<Self, SetupError> {
        config.require_complete()?;
        let own = config.advertised().ok_or(SetupError::NoAddress)?;
        if !config.peer_addresses().contains(&own) {
            config.peers.push(own);
        }
        NodeConfig { state: dir.to_owned(), ..config.clone() }.require_keys_outside_drives()?;
        config.tls.as_ref().map(TlsConfig::open).transpose()?;
        config.node_tls.as_ref().map(NodeTlsConfig::open).transpose()?;
        Ok(Self { dir: dir.to_owned(), config })
    }
}

/// The configuration directory of a node that is being set up.
#[derive(Debug)]
pub struct NodeDir(PathBuf);

impl NodeDir {
    /// Fails if the directory already holds a node. Creates nothing.
    pub fn new(dir: &Path) -> Result<Self, SetupError> {
        let dir = absolute(dir)?;
        let node = dir.join(NODE_FILE);
        if node.exists() { Err(SetupError::Exists(node)) } else { Ok(Self(dir)) }
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// The cluster file left by an interrupted command, if any.
    pub fn cluster(&self) -> Result<Option<ClusterFile>, SetupError> {
        Ok(ClusterFile::read_if_present(&self.0.join(CLUSTER_FILE))?)
    }

    pub fn write_cluster(&self, cluster: &ClusterFile) -> Result<PathBuf, SetupError> {
        let created = key_files::create_directory(&self.0, 0o750);
        created.map_err(|source| SetupError::File { path: self.0.clone(), source })?;
        let path = self.0.join(CLUSTER_FILE);
        match self.cluster()? {
            None => cluster.write(&path)?,
            Some(known) if known == *cluster => {}
            // The command was interrupted, and the peer secret was rotated before it was repeated.
            Some(known) if (known.cluster, &known.secret) == (cluster.cluster, &cluster.secret) => {
                let newest = cluster.peer_secrets.newest().clone();
                ClusterFile::update(&path, |file| file.peer_secrets.replace_all(newest, file.cluster))?;
            }
            Some(_) => return Err(SetupError::OtherCluster(path)),
        }
        Ok(path)
    }

    /// Removes a leftover `credentials.json`. Its root key may have been rotated since, and a node that finds no decryptable root
    /// key in the log would make the old one valid again. The node writes the current one when it starts.
    pub fn remove_saved_root_key(&self) -> Result<(), SetupError> {
        let path = Credentials::path_in(&self.0);
        match std::fs::remove_file(&path) {
            Err(source) if source.kind() != std::io::ErrorKind::NotFound => Err(SetupError::File { path, source }),
            _ => Ok(()),
        }
    }

    pub fn write_node(&self, config: &NodeConfig) -> Result<PathBuf, SetupError> {
        let path = self.0.join(NODE_FILE);
        let failed = |source| SetupError::File { path: path.clone(), source };
        // Make this directory the state directory, so that commands on this machine find the endpoint and the root key there.
        let config = NodeConfig { state: ".".into(), ..config.clone() };
        let text = config.to_toml().map_err(|error| failed(std::io::Error::other(error)))?;
        write_node_file(&path, &text).map_err(failed)?;
        Ok(path)
    }
}

/// Replaces `node.toml` atomically and durably. If a crash left it empty, the node could neither start nor be set up again.
fn write_node_file(path: &Path, text: &str) -> std::io::Result<()> {
    let temporary = path.with_extension("new");
    let mut file = std::fs::File::create(&temporary)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    std::fs::rename(&temporary, path)?;
    key_files::sync_parent(path)
}

fn absolute(path: &Path) -> Result<PathBuf, SetupError> {
    std::path::absolute(path).map_err(|source| SetupError::File { path: path.to_owned(), source })
}

/// Inspects directories without changing them, and returns those that already hold a drive. These must all belong to
/// `cluster` and to one node.
pub fn inspect_drives(
    files: &dyn FileSystem,
    paths: &[PathBuf],
    cluster: Option<ClusterId>,
) -> Result<Vec<(PathBuf, DriveIdentity)>, SetupError> {
    discovery::require_distinct(paths)?;
    let mut present = Vec::new();
    for path in paths {
        let path = path.clone();
        match DriveDir::inspect(files, &path)? {
            DirState::Missing | DirState::Empty => cairn_storage_node::require_capacity(files, &path)?,
            DirState::Drive { identity, .. } => match cluster {
                Some(cluster) if cluster == identity.cluster => present.push((path, identity)),
                Some(expected) => return Err(DirError::OtherCluster { path, found: identity.cluster, expected }.into()),
                None => return Err(SetupError::Formed(path)),
            },
            unusable => unusable.require_formattable(&path)?,
        }
    }
    discovery::require_one_node(&present)?;
    Ok(present)
}

#[cfg(test)]
mod tests {
    use cairn_core::entropy::SeededEntropy;

    use super::*;
    use crate::config::cluster_secret::ClusterSecret;
    use crate::config::peer_secrets::PeerSecrets;

    #[test]
    fn repeated_setup_adopts_newest_secret_of_same_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let node_dir = NodeDir::new(dir.path()).unwrap();
        let mut cluster = ClusterFile::generate(&*SeededEntropy::new(3));
        node_dir.write_cluster(&cluster).unwrap();
        cluster.peer_secrets = PeerSecrets::initial(&ClusterSecret::from_bytes([9; 32]));
        for _ in 0..2 {
            let path = node_dir.write_cluster(&cluster).unwrap();
            assert_eq!(ClusterFile::read(&path).unwrap().peer_secrets.newest(), cluster.peer_secrets.newest());
        }
        let other = node_dir.write_cluster(&ClusterFile::generate(&*SeededEntropy::new(4)));
        assert!(matches!(other, Err(SetupError::OtherCluster(_))));
    }
}
