//! `cairn join`: sets up a node for an existing cluster. The cluster is contacted before anything is written, so that a
//! wrong secret or address fails the command instead of the service that starts later.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cairn_cluster::{ConnectionKey, Network, Pool};
use cairn_core::NodeId;
use cairn_core::entropy::SystemEntropy;
use cairn_journal::files::real::RealFs;
use cairn_storage_node::DriveDir;

use crate::config::cluster_file::ClusterFile;
use crate::config::file::FileError;
use crate::config::join_token::{JoinToken, SEEDS_MAX};
use crate::config::node::NodeConfig;
use crate::config::node_tls;
use crate::config::state_dir::NODE_FILE;
use crate::peers::node_info::{self, NodeInfoResponse};
use crate::setup::{self, CreatedFile, NodeDir, NodeSetup, SetupError, SetupOptions};
use cairn_admin_api::format::counted;

/// Creates the node's files. It can be repeated after an interruption.
pub async fn run(options: &SetupOptions, drives: &[PathBuf], token: JoinToken) -> Result<NodeSetup, SetupError> {
    let files = RealFs::shared();
    let node_dir = NodeDir::new(&options.dir)?;
    let JoinToken { cluster, mut seeds } = token;
    let drives = setup::absolute_paths(drives)?;
    let config = setup::config(options, drives.clone(), Vec::new())?;
    config.validate().map_err(SetupError::InvalidConfig)?;
    let known = setup::inspect_drives(&*files, &drives, Some(cluster.cluster))?;
    for (path, _) in &known {
        // Opening fails if another process uses the drive.
        DriveDir::open(files.clone(), path)?;
    }
    let info = contact_cluster(&cluster, &seeds, node_tls::connect_network(config.node_tls.as_ref())?).await?;
    if let Some((path, identity)) = known.first()
        && let Some(node) = info.nodes.iter().find(|node| node.alive && node.node == identity.node)
    {
        let (node, address) = (identity.node.to_string(), node.address.clone());
        return Err(SetupError::Alive { path: path.clone(), node, address });
    }
    for node in info.nodes.iter().filter(|node| node.alive) {
        if let Ok(address) = node.address.parse::<SocketAddr>()
            && !seeds.contains(&address)
        {
            seeds.push(address);
        }
    }
    seeds.retain(|seed| *seed != options.listen);
    seeds.truncate(SEEDS_MAX);
    let cluster_path = node_dir.write_cluster(&cluster)?;
    node_dir.remove_saved_root_key()?;
    let path = node_dir.write_node(&NodeConfig { seeds, ..config })?;
    let as_node =
        known.first().map_or_else(String::new, |(_, identity)| format!(" as existing node {}", identity.node));
    Ok(NodeSetup {
        cluster: cluster.cluster.to_string(),
        node: known.first().map(|(_, identity)| identity.node.to_string()),
        summary: format!(
            "this machine will join cluster {}{as_node}, with {}",
            cluster.cluster,
            counted(drives.len(), "drive")
        ),
        files: vec![
            CreatedFile { path: path.clone(), purpose: "node configuration" },
            CreatedFile { path: cluster_path, purpose: "cluster id and secret (keep private)" },
        ],
        config: path,
        next: None,
    })
}

/// Requests the member list from the first seed that responds.
pub(super) async fn contact_cluster(
    cluster: &ClusterFile,
    seeds: &[SocketAddr],
    network: Arc<dyn Network>,
) -> Result<NodeInfoResponse, SetupError> {
    let entropy = SystemEntropy::shared();
    let key = ConnectionKey::derive(cluster.peer_secrets.newest().expose(), cluster.cluster);
    // A temporary id. The node generates its own when it starts.
    let temporary_id = NodeId(entropy.next_u64().max(1));
    let pool = Pool::new(temporary_id, key, network, entropy);
    let mut errors = Vec::new();
    for &seed in seeds {
        match node_info::request(&pool, seed).await {
            Ok(info) => return Ok(info),
            Err(error) => errors.push(error.to_string()),
        }
    }
    Err(SetupError::Unreachable(errors.join("; ")))
}

pub fn token(dir: &Path) -> Result<String, TokenError> {
    if !dir.join(NODE_FILE).exists() {
        return Err(TokenError::NoNode(dir.to_owned()));
    }
    let config = NodeConfig::read(&dir.join(NODE_FILE))?;
    let mut seeds = vec![config.listen];
    seeds.extend(config.seeds.iter().filter(|seed| **seed != config.listen));
    let token = JoinToken { cluster: ClusterFile::read(&config.cluster)?, seeds };
    Ok(token.encode().to_string())
}

#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    #[error("no node configuration in {path}: run this on a cluster node, or pass its --dir", path = .0.display())]
    NoNode(PathBuf),
    #[error(transparent)]
    Config(#[from] FileError),
    #[error(transparent)]
    Cluster(#[from] crate::config::cluster_file::ClusterFileError),
}
