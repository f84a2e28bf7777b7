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

use crate::config::address::Address;
use crate::config::cluster_file::ClusterFile;
use crate::config::join_token::{JoinToken, SEEDS_MAX};
use crate::config::node::NodeConfig;
use crate::config::node_tls;
use crate::config::sources::{ConfigError, Settings};
use crate::config::state_dir::{NODE_FILE, StateFileError, read_nodes};
use crate::peers::node_info::{self, NodeInfoResponse};
use crate::setup::{self, CreatedFile, NodeDir, NodeSetup, SetupError, SetupOptions};
use cairn_admin_api::format::counted;

/// Creates the node's files. It can be repeated after an interruption.
pub async fn run(options: &SetupOptions, token: JoinToken) -> Result<NodeSetup, SetupError> {
    let files = RealFs::shared();
    let node_dir = NodeDir::new(&options.dir)?;
    let JoinToken { cluster, mut seeds } = token;
    let (config, drives) = (&options.config, &options.config.drives);
    seeds.extend(other_peers(config));
    let known = setup::inspect_drives(&*files, drives, Some(cluster.cluster))?;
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
    let (mut peers, listed) = (config.peer_addresses(), resolve(config.peer_addresses()));
    seeds.retain(|seed| !listed.contains(seed));
    peers.extend(seeds.into_iter().take(SEEDS_MAX).map(Address::from));
    peers.sort();
    peers.dedup();
    let cluster_path = node_dir.write_cluster(&cluster)?;
    node_dir.remove_saved_root_key()?;
    let path = node_dir.write_node(&NodeConfig {
        peers,
        peer_listen: Some(config.peer_listen_address()),
        ..config.clone()
    })?;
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

/// The addresses of those names that resolve now.
fn resolve(names: impl IntoIterator<Item = Address>) -> Vec<SocketAddr> {
    names.into_iter().flat_map(|name| name.resolve().into_iter().flatten()).collect()
}

pub(super) fn other_peers(config: &NodeConfig) -> Vec<SocketAddr> {
    resolve(config.peer_addresses().into_iter().filter(|peer| Some(peer) != config.advertised().as_ref()))
}

/// The configuration of the node whose state directory is `dir`: its `node.toml`, or else what the environment says.
pub fn local_config(dir: &Path) -> Result<NodeConfig, ConfigError> {
    match dir.join(NODE_FILE) {
        file if file.exists() => Settings::from_file(&file).resolve(),
        _ => Ok(NodeConfig { state: dir.to_owned(), ..Settings::from_environment().resolve()? }),
    }
}

pub fn token(dir: &Path) -> Result<String, TokenError> {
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
    #[error("no node configuration in {path}: run this on a cluster node, or pass its --dir", path = .0.display())]
    NoNode(PathBuf),
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    State(#[from] StateFileError),
    #[error(transparent)]
    Cluster(#[from] crate::config::cluster_file::ClusterFileError),
}
