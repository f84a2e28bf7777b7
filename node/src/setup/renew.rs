//! `cairn secret renew`: installs the current peer secret on a node that missed a rotation, or recreates its lost
//! cluster file.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cairn_cluster::{ConnectionKey, Network, Pool};
use cairn_core::NodeId;
use cairn_core::entropy::SystemEntropy;
use cairn_gateway::tls::TlsError;
use cairn_journal::files::real::RealFs;
use cairn_storage_node::{DirState, DriveDir};
use serde::Serialize;

use super::{local_config, other_peers};
use crate::config::cluster_file::{ClusterFile, ClusterFileError};
use crate::config::join_token::{InvalidToken, JoinToken};
use crate::config::key_files::{self, InsideDrive};
use crate::config::node_tls;
use crate::config::sources::ConfigError;
use crate::peers::node_info;

#[derive(Debug, thiserror::Error)]
pub enum RenewError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Cluster(#[from] ClusterFileError),
    #[error(transparent)]
    Token(#[from] InvalidToken),
    #[error(transparent)]
    InsideDrive(#[from] InsideDrive),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("cannot reach any node of the cluster: {0}")]
    Unreachable(String),
    #[error("the token is for another cluster: this node belongs to {0}")]
    OtherCluster(cairn_core::ClusterId),
    /// Replacing the file could destroy the only copy of the secret that decrypts the access keys.
    #[error("{0} has a different cluster secret from the token: keep a copy, move it away and run this command again")]
    OtherSecret(PathBuf),
}

#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Renewed {
    pub cluster_file: PathBuf,
}

/// Verifies the token against the cluster, then writes its secret to the cluster file of the node in `dir`.
pub async fn run(dir: &Path, token: &str) -> Result<Renewed, RenewError> {
    let config = local_config(dir)?;
    let file = config.cluster_file_path();
    let known = ClusterFile::read_if_present(&file)?;
    let token = JoinToken::decode(token)?;
    match &known {
        Some(known) if known.cluster != token.cluster.cluster => return Err(RenewError::OtherCluster(known.cluster)),
        Some(known) if known.secret != token.cluster.secret => return Err(RenewError::OtherSecret(file)),
        Some(_) => {}
        None => {
            config.require_keys_outside_drives()?;
            for path in &config.drives {
                // A drive that cannot be inspected is reported when the node starts.
                if let Ok(DirState::Drive { identity, .. }) = DriveDir::inspect(&RealFs, path)
                    && identity.cluster != token.cluster.cluster
                {
                    return Err(RenewError::OtherCluster(identity.cluster));
                }
            }
        }
    }
    let network = node_tls::connect_network(config.node_tls.as_ref())?;
    let mut seeds = token.seeds;
    seeds.extend(other_peers(&config));
    contact_cluster(&token.cluster, &seeds, network).await?;
    let newest = token.cluster.peer_secrets.newest().clone();
    let renewed = match known {
        Some(_) => ClusterFile::update(&file, |file| file.peer_secrets.replace_all(newest, file.cluster)).map(drop),
        None => {
            if let Some(dir) = file.parent() {
                let created = key_files::create_directory(dir, 0o750);
                created.map_err(|source| ClusterFileError::File { path: dir.to_owned(), source })?;
            }
            token.cluster.write(&file)
        }
    };
    renewed?;
    Ok(Renewed { cluster_file: file })
}

/// Checks that one of the seeds accepts the secret.
async fn contact_cluster(
    cluster: &ClusterFile,
    seeds: &[SocketAddr],
    network: Arc<dyn Network>,
) -> Result<(), RenewError> {
    let entropy = SystemEntropy::shared();
    let key = ConnectionKey::derive(cluster.peer_secrets.newest().expose(), cluster.cluster);
    let temporary_id = NodeId(entropy.next_u64().max(1));
    let pool = Pool::new(temporary_id, key, network, entropy);
    let mut errors = Vec::new();
    for &seed in seeds {
        match node_info::request(&pool, seed).await {
            Ok(_) => return Ok(()),
            Err(error) => errors.push(error.to_string()),
        }
    }
    Err(RenewError::Unreachable(errors.join("; ")))
}
