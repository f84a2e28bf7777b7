//! `cairn secret renew`: installs the current peer secret on a node that missed a rotation, or recreates its lost
//! cluster file.

use std::path::{Path, PathBuf};

use cairn_journal::files::real::RealFs;
use cairn_storage_node::{DirState, DriveDir};
use serde::Serialize;

use crate::config::cluster_file::ClusterFile;
use crate::config::join_token::JoinToken;
use crate::config::node_tls;
use crate::config::sources::ConfigError;
use crate::setup::SetupError;
use crate::setup::join;

#[derive(Debug, thiserror::Error)]
pub enum RenewError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Setup(#[from] SetupError),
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
    let config = join::local_config(dir)?;
    let file = config.cluster_file_path();
    let known = ClusterFile::read_if_present(&file).map_err(SetupError::from)?;
    let token = JoinToken::decode(token).map_err(SetupError::from)?;
    match &known {
        Some(known) if known.cluster != token.cluster.cluster => return Err(RenewError::OtherCluster(known.cluster)),
        Some(known) if known.secret != token.cluster.secret => return Err(RenewError::OtherSecret(file)),
        Some(_) => {}
        None => {
            config.require_keys_outside_drives().map_err(SetupError::from)?;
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
    let network = node_tls::connect_network(config.node_tls.as_ref()).map_err(SetupError::from)?;
    let mut seeds = token.seeds;
    seeds.extend(join::other_peers(&config));
    join::contact_cluster(&token.cluster, &seeds, network).await?;
    let newest = token.cluster.peer_secrets.newest().clone();
    let renewed = match known {
        Some(_) => ClusterFile::update(&file, |file| file.peer_secrets.replace_all(newest, file.cluster)).map(drop),
        None => token.cluster.write(&file),
    };
    renewed.map_err(SetupError::from)?;
    Ok(Renewed { cluster_file: file })
}
