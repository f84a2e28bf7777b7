//! `cairn join`: this machine becomes a node of a cluster that exists. The cluster is asked before anything is written, so that a wrong
//! secret or address is noticed where it was typed, and not in the log of a service.

use std::net::SocketAddr;
use std::sync::Arc;

use cairn_cluster::{ConnectionKey, Network, Pool};
use cairn_core::NodeId;
use cairn_core::entropy::SystemEntropy;
use cairn_journal::files::real::RealFiles;
use cairn_storage_node::DriveDir;

use crate::cli::{JoinArgs, TokenArgs};
use crate::commands::node_setup::{self, Home, Made, MadeFile, MakingError};
use cairn_node::config::cluster_file::ClusterFile;
use cairn_node::config::file::FileError;
use cairn_node::config::join_token::{JoinToken, SEEDS_MAX};
use cairn_node::config::node::NodeConfig;
use cairn_node::config::node_tls;
use cairn_node::config::state_dir::NODE;
use cairn_node::peers::node_info::{self, Introduction};

/// Makes the node's files. Saying it again, after it was cut short, goes on.
pub async fn run(args: &JoinArgs) -> Result<Made, MakingError> {
    let files = RealFiles::shared();
    let home = Home::look(&args.place.dir)?;
    let (cluster, mut seeds) = whom(args)?;
    let drives = node_setup::absolutes(&args.drives)?;
    let flags = node_setup::config(&args.place, drives.clone(), Vec::new())?;
    flags.check().map_err(MakingError::Senseless)?;
    let known = node_setup::look_at_drives(&*files, &drives, Some(cluster.cluster))?;
    for (path, _) in &known {
        // Refuses one that a process on this machine has.
        DriveDir::open(files.clone(), path)?;
    }
    let introduced = ask(&cluster, &seeds, node_tls::way(flags.node_tls.as_ref())?).await?;
    if let Some((path, identity)) = known.first()
        && let Some(node) = introduced.nodes.iter().find(|node| node.alive && node.node == identity.node)
    {
        let (node, address) = (identity.node.to_string(), node.address.clone());
        return Err(MakingError::Alive { path: path.clone(), node, address });
    }
    for node in introduced.nodes.iter().filter(|node| node.alive) {
        if let Ok(address) = node.address.parse::<SocketAddr>()
            && !seeds.contains(&address)
        {
            seeds.push(address);
        }
    }
    seeds.retain(|seed| *seed != args.place.listen);
    seeds.truncate(SEEDS_MAX);
    let cluster_path = home.write_cluster(&cluster)?;
    home.remove_saved_root_key()?;
    let path = home.write_node(&NodeConfig { seeds, ..flags })?;
    let as_whom = known.first().map_or_else(String::new, |(_, identity)| format!(" as node {} again", identity.node));
    Ok(Made {
        cluster: cluster.cluster.to_string(),
        node: known.first().map(|(_, identity)| identity.node.to_string()),
        what: format!("this machine joins cluster {}{as_whom}, with {} drives", cluster.cluster, drives.len()),
        files: vec![
            MadeFile { path: path.clone(), purpose: "this node's file" },
            MadeFile { path: cluster_path, purpose: "the cluster's id and secret, for its owner alone" },
        ],
        config: path,
        next: None,
    })
}

/// Which cluster, and where some of its nodes are.
fn whom(args: &JoinArgs) -> Result<(ClusterFile, Vec<SocketAddr>), MakingError> {
    let (cluster, mut seeds) = match (&args.cluster, &args.token) {
        (Some(file), _) => (ClusterFile::read(file)?, Vec::new()),
        (None, Some(token)) => JoinToken::decode(token).map(|token| (token.cluster, token.seeds))?,
        (None, None) => return Err(MakingError::Senseless("say --token or --cluster".to_owned())),
    };
    seeds.extend(&args.seeds);
    Ok((cluster, seeds))
}

/// Whoever answers first, in the cluster's own words.
pub(super) async fn ask(
    cluster: &ClusterFile,
    seeds: &[SocketAddr],
    network: Arc<dyn Network>,
) -> Result<Introduction, MakingError> {
    let entropy = SystemEntropy::shared();
    let key = ConnectionKey::derive(cluster.passes.newest().expose(), cluster.cluster);
    // Nobody yet: the node draws its own id when it is started.
    let visitor = NodeId(entropy.next_u64().max(1));
    let pool = Pool::new(visitor, key, network, entropy);
    let mut why = Vec::new();
    for &seed in seeds {
        match node_info::ask(&pool, seed).await {
            Ok(introduced) => return Ok(introduced),
            Err(error) => why.push(error.to_string()),
        }
    }
    Err(MakingError::Nobody(why.join("; ")))
}

/// `cairn node token`: the word with which others join.
pub fn token(args: &TokenArgs) -> Result<String, TokenError> {
    if !args.dir.join(NODE).exists() {
        return Err(TokenError::NoNode(args.dir.clone()));
    }
    let config = NodeConfig::read(&args.dir.join(NODE))?;
    let mut seeds = vec![config.listen];
    seeds.extend(config.seeds.iter().filter(|seed| **seed != config.listen));
    let token = JoinToken { cluster: ClusterFile::read(&config.cluster)?, seeds };
    Ok(token.encode().to_string())
}

/// Why there is no token.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    /// There is none.
    #[error("no node of this machine keeps its files in {path}: run this on a member of the cluster, or name its --dir", path = .0.display())]
    NoNode(std::path::PathBuf),
    /// This machine's node has no file there.
    #[error(transparent)]
    Config(#[from] FileError),
    /// The cluster's file cannot be read.
    #[error(transparent)]
    Cluster(#[from] cairn_node::config::cluster_file::ClusterFileError),
}
