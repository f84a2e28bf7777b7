//! What `cairn init` and `cairn join` have in common: the files that a node is started by, and a look at its drives.
//!
//! ```text
//! looked at: flags, DIR, drives (, the cluster)  -> refused in one line, and nothing was written
//! written:   cluster.json (, credentials.json, drives), and node.toml last
//! ```
//! While there is no `node.toml` the command may be said again, and goes on with what it finds. Once there is one it is refused: a node
//! whose drives are gone is started with empty ones and joins again, and a cluster that was formed twice would be two.

use cairn_node::config::state_dir::{CLUSTER, NODE};
use std::fmt;
use std::path::{Path, PathBuf};

use cairn_core::ClusterId;
use cairn_gateway::tls::TlsError;
use cairn_journal::files::Files;
use cairn_storage_node::{DirError, DriveDir, Identity, Inspect};
use serde::Serialize;

use crate::cli::PlaceArgs;
use cairn_node::config::cluster_file::{ClusterFile, ClusterFileError};
use cairn_node::config::credentials::{Credentials, CredentialsError};
use cairn_node::config::join_token::InvalidToken;
use cairn_node::config::key_files::{self, InsideDrive};
use cairn_node::config::log_retention::History;
use cairn_node::config::node::{NodeConfig, Patience, Role};
use cairn_node::config::node_tls::NodeTlsConfig;
use cairn_node::config::tls::TlsConfig;
use cairn_node::drives::discovery::{self, StartError};

/// Why no node was made. What is refused was refused before anything was written.
#[derive(Debug, thiserror::Error)]
pub enum MakingError {
    /// A node could not be run so.
    #[error("{0}")]
    Senseless(String),
    /// The node was made before.
    #[error(
        "{path} is there: this node was made before. Start it with `cairn node --config {path}`, also with fresh drives; for one more node \
         on this machine name another --dir",
        path = .0.display()
    )]
    Exists(PathBuf),
    /// The drives do not go together.
    #[error(transparent)]
    Start(#[from] StartError),
    /// A drive is another cluster's, foreign, in use or damaged.
    #[error(transparent)]
    Dir(#[from] DirError),
    /// A new cluster would begin on a drive of one that exists.
    #[error("{path} is a drive of a cluster that exists: `cairn init` begins a new one, and takes fresh drives", path = .0.display())]
    Formed(PathBuf),
    /// The drives are at work elsewhere.
    #[error("{path} is a drive of node {node}, which is alive at {address}: stop it first, or move this copy away", path = path.display())]
    Alive {
        /// Which directory.
        path: PathBuf,
        /// Whose.
        node: String,
        /// Where that one is.
        address: String,
    },
    /// A key file would be stored on a drive.
    #[error(transparent)]
    InsideDrive(#[from] InsideDrive),
    /// The word is no token.
    #[error(transparent)]
    Token(#[from] InvalidToken),
    /// The cluster's file cannot be read or written.
    #[error(transparent)]
    Cluster(#[from] ClusterFileError),
    /// Another cluster's file stands where this one's should.
    #[error("{path} is another cluster's file: name another --dir", path = .0.display())]
    OtherCluster(PathBuf),
    /// The root key cannot be used.
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    /// No node of the cluster answers, or none that has this secret.
    #[error("no node of the cluster answers: {0}")]
    Nobody(String),
    /// The certificate cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// A drive could not be made.
    #[error("{0}")]
    Drives(String),
    /// A file or a directory cannot be read or written.
    #[error("{path}: {source}", path = path.display())]
    File {
        /// Which file.
        path: PathBuf,
        /// Why.
        source: std::io::Error,
    },
}

/// What was made. People are told in sentences, programs what they would have to read out of them.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Made {
    /// The cluster's id.
    pub cluster: String,
    /// The node's; none where it draws one at its first start.
    pub node: Option<String>,
    /// The node's file.
    pub config: PathBuf,
    /// All files that it needs.
    pub files: Vec<MadeFile>,
    /// What it is now.
    #[serde(skip)]
    pub what: String,
    /// What comes next, beside starting it.
    #[serde(skip)]
    pub next: Option<&'static str>,
}

/// One file of a node.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct MadeFile {
    /// Where it is.
    pub path: PathBuf,
    /// What it is for.
    pub purpose: &'static str,
}

impl fmt::Display for Made {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.what)?;
        for MadeFile { path, purpose } in &self.files {
            writeln!(f, "  {}  {purpose}", path.display())?;
        }
        writeln!(f, "start it with: cairn node --config {}", self.config.display())?;
        self.next.map_or(Ok(()), |next| writeln!(f, "{next}"))
    }
}

/// The file of a node that stands there and has these drives.
pub fn config(
    place: &PlaceArgs,
    drives: Vec<PathBuf>,
    seeds: Vec<std::net::SocketAddr>,
) -> Result<NodeConfig, MakingError> {
    let failed = |source| MakingError::File { path: place.dir.clone(), source };
    let (tls, node_tls) = (place.tls.config().map_err(failed)?, place.node_tls.config().map_err(failed)?);
    // What a start would refuse is refused here.
    key_files::require_state_outside_drives(&place.dir, &drives)?;
    for key in tls.iter().map(|tls| &tls.key).chain(node_tls.iter().map(|tls| &tls.key)) {
        key_files::require_outside_drives(key, &drives)?;
    }
    tls.as_ref().map(TlsConfig::open).transpose()?;
    node_tls.as_ref().map(NodeTlsConfig::open).transpose()?;
    Ok(NodeConfig {
        tls,
        node_tls,
        cluster: PathBuf::from(CLUSTER),
        drives,
        listen: place.listen,
        seeds,
        s3: Some(place.s3()),
        metrics: place.metrics,
        zone: place.zone.clone(),
        roles: Role::ALL.into(),
        signature_v2: true,
        overlay: None,
        index_cache_mib: None,
        master_keys: None,
        // Commands on this machine find the node and the key in the same directory.
        told_in: Some(PathBuf::from(".")),
        history: History::default(),
        patience: Patience::default(),
    })
}

/// The directory of a node that is being made.
#[derive(Debug)]
pub struct Home(PathBuf);

impl Home {
    /// Refuses one that is a node's already. Makes nothing.
    pub fn look(out: &Path) -> Result<Self, MakingError> {
        let out = absolute(out)?;
        let node = out.join(NODE);
        if node.exists() { Err(MakingError::Exists(node)) } else { Ok(Self(out)) }
    }

    /// The directory.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// What a command that was cut short has left of the cluster's file.
    pub fn cluster(&self) -> Result<Option<ClusterFile>, MakingError> {
        Ok(ClusterFile::read_if_present(&self.0.join(CLUSTER))?)
    }

    /// Makes the directory, and the cluster's file in it.
    pub fn write_cluster(&self, cluster: &ClusterFile) -> Result<PathBuf, MakingError> {
        let made = key_files::create_directory(&self.0, 0o750);
        made.map_err(|source| MakingError::File { path: self.0.clone(), source })?;
        let path = self.0.join(CLUSTER);
        match self.cluster()? {
            None => cluster.write(&path)?,
            Some(known) if known == *cluster => {}
            // Cut short, and said again after the nodes were given another secret.
            Some(known) if (known.cluster, &known.secret) == (cluster.cluster, &cluster.secret) => {
                let newest = cluster.passes.newest().clone();
                ClusterFile::update(&path, |file| file.passes.renew(newest, file.cluster))?;
            }
            Some(_) => return Err(MakingError::OtherCluster(path)),
        }
        Ok(path)
    }

    /// Removes a leftover root key. It may have been rotated since, and a node that finds no decryptable root key in the log
    /// would bring it back. The node writes the current one when it starts.
    pub fn remove_saved_root_key(&self) -> Result<(), MakingError> {
        let path = Credentials::path_in(&self.0);
        match std::fs::remove_file(&path) {
            Err(source) if source.kind() != std::io::ErrorKind::NotFound => Err(MakingError::File { path, source }),
            _ => Ok(()),
        }
    }

    /// Writes the node's file: from here on there is a node.
    pub fn write_node(&self, config: &NodeConfig) -> Result<PathBuf, MakingError> {
        let path = self.0.join(NODE);
        let failed = |source| MakingError::File { path: path.clone(), source };
        let text = config.to_text().map_err(|error| failed(std::io::Error::other(error)))?;
        let beside = path.with_extension("new");
        std::fs::write(&beside, text).and_then(|()| std::fs::rename(&beside, &path)).map_err(failed)?;
        Ok(path)
    }
}

fn absolute(path: &Path) -> Result<PathBuf, MakingError> {
    std::path::absolute(path).map_err(|source| MakingError::File { path: path.to_owned(), source })
}

/// The directories as the node's file names them.
pub fn absolutes(paths: &[PathBuf]) -> Result<Vec<PathBuf>, MakingError> {
    paths.iter().map(|path| absolute(path)).collect()
}

/// Looks at directories that are to be a node's, and touches nothing. What is fresh is left out of the answer; a drive has to be of this
/// cluster, and all of them of one node.
pub fn look_at_drives(
    files: &dyn Files,
    paths: &[PathBuf],
    cluster: Option<ClusterId>,
) -> Result<Vec<(PathBuf, Identity)>, MakingError> {
    discovery::named_once(paths)?;
    let mut present = Vec::new();
    for path in paths {
        let path = path.clone();
        match DriveDir::inspect(files, &path)? {
            Inspect::Missing | Inspect::Empty => cairn_storage_node::require_capacity(files, &path)?,
            Inspect::Drive { identity, .. } => match cluster {
                Some(cluster) if cluster == identity.cluster => present.push((path, identity)),
                Some(expected) => return Err(DirError::OtherCluster { path, found: identity.cluster, expected }.into()),
                None => return Err(MakingError::Formed(path)),
            },
            Inspect::Foreign(names) => return Err(DirError::Foreign { path, names }.into()),
            Inspect::Corrupt(what) => return Err(DirError::Corrupt { file: path, what }.into()),
            Inspect::Newer(found) => return Err(DirError::Newer { path, found }.into()),
        }
    }
    discovery::belong_together(&present)?;
    Ok(present)
}

#[cfg(test)]
mod tests {
    use cairn_core::entropy::SeededEntropy;

    use super::*;
    use cairn_node::config::cluster_secret::ClusterSecret;
    use cairn_node::config::peer_secrets::Passes;

    #[test]
    fn a_command_that_is_said_again_takes_the_newest_secret_of_the_same_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let home = Home::look(dir.path()).unwrap();
        let mut cluster = ClusterFile::draw(&*SeededEntropy::new(3));
        home.write_cluster(&cluster).unwrap();
        cluster.passes = Passes::first(&ClusterSecret::from_bytes([9; 32]));
        for _ in 0..2 {
            let path = home.write_cluster(&cluster).unwrap();
            assert_eq!(ClusterFile::read(&path).unwrap().passes.newest(), cluster.passes.newest());
        }
        let other = home.write_cluster(&ClusterFile::draw(&*SeededEntropy::new(4)));
        assert!(matches!(other, Err(MakingError::OtherCluster(_))));
    }
}
