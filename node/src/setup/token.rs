//! `cairn node token`: encodes the cluster's secrets and the addresses of its nodes.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use super::{local_config, other_peers, resolve};
use crate::config::cluster_file::ClusterFile;
use crate::config::join_token::JoinToken;
use crate::config::sources::ConfigError;
use crate::config::state_dir::{StateFileError, read_nodes};

pub fn run(dir: &Path) -> Result<String, TokenError> {
    let config = local_config(dir)?;
    let mut seeds: Vec<SocketAddr> = read_nodes(dir)?.into_iter().filter_map(|node| node.peer).collect();
    for seed in resolve(config.advertised()).into_iter().chain(other_peers(&config)) {
        if !seeds.contains(&seed) {
            seeds.push(seed);
        }
    }
    if seeds.is_empty() {
        return Err(TokenError::NoNode(dir.to_owned()));
    }
    let token = JoinToken { cluster: ClusterFile::read(&config.cluster_file_path())?, seeds };
    Ok(token.encode().to_string())
}

#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    #[error("no node configuration in {path}: run this on a cluster node, or pass its --dir. A standalone server needs \
         `cairn node convert` first", path = .0.display())]
    NoNode(PathBuf),
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    State(#[from] StateFileError),
    #[error(transparent)]
    Cluster(#[from] crate::config::cluster_file::ClusterFileError),
}
