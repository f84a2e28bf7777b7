//! `cairn secret renew`: a node that was away while the cluster changed its secret is brought the new one, and a lost cluster file is recreated. The cluster is asked first, as by
//! `cairn join`.

use std::fmt;
use std::path::PathBuf;

use cairn_journal::files::real::RealFiles;
use cairn_storage_node::{DriveDir, Inspect};
use serde::Serialize;

use crate::cli::RenewArgs;
use crate::commands::join;
use crate::commands::node_setup::MakingError;
use cairn_node::config::cluster_file::ClusterFile;
use cairn_node::config::file::FileError;
use cairn_node::config::join_token::JoinToken;
use cairn_node::config::node::NodeConfig;
use cairn_node::config::node_tls;
use cairn_node::config::state_dir::NODE;

/// Why the node has not got it.
#[derive(Debug, thiserror::Error)]
pub enum RenewError {
    /// There is no node.
    #[error(transparent)]
    Config(#[from] FileError),
    /// Its files, the token, or the cluster's answer.
    #[error(transparent)]
    Making(#[from] MakingError),
    /// The token leads elsewhere.
    #[error("the token is another cluster's: this node belongs to {0}")]
    OtherCluster(cairn_core::ClusterId),
    /// Replacing the file could destroy the only copy of the secret that decrypts the access keys.
    #[error("{0} has another cluster secret than the token: keep a copy, move it away and run this command again")]
    OtherSecret(PathBuf),
}

/// A node that knows the others again.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Renewed {
    /// The cluster's file, which has the secret now.
    pub cluster_file: PathBuf,
    /// The node's own.
    pub config: PathBuf,
}

impl fmt::Display for Renewed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cluster_file, config } = self;
        writeln!(f, "this node has the cluster's secret again, in {}", cluster_file.display())?;
        writeln!(f, "start it with: cairn node --config {}", config.display())
    }
}

/// Writes it into the cluster's file.
pub async fn run(args: &RenewArgs) -> Result<Renewed, RenewError> {
    let path = args.dir.join(NODE);
    let config = NodeConfig::read(&path)?;
    let known = ClusterFile::read_if_present(&config.cluster).map_err(MakingError::from)?;
    let token = JoinToken::decode(&args.token).map_err(MakingError::from)?;
    match &known {
        Some(known) if known.cluster != token.cluster.cluster => return Err(RenewError::OtherCluster(known.cluster)),
        Some(known) if known.secret != token.cluster.secret => return Err(RenewError::OtherSecret(config.cluster)),
        Some(_) => {}
        None => {
            config.require_keys_outside_drives().map_err(MakingError::from)?;
            for path in &config.drives {
                // A drive that cannot be inspected is reported when the node starts.
                if let Ok(Inspect::Drive { identity, .. }) = DriveDir::inspect(&RealFiles, path)
                    && identity.cluster != token.cluster.cluster
                {
                    return Err(RenewError::OtherCluster(identity.cluster));
                }
            }
        }
    }
    let network = node_tls::way(config.node_tls.as_ref()).map_err(MakingError::from)?;
    let mut seeds = token.seeds;
    seeds.extend(config.seeds.iter().filter(|seed| **seed != config.listen));
    join::ask(&token.cluster, &seeds, network).await?;
    let newest = token.cluster.passes.newest().clone();
    let renewed = match known {
        Some(_) => ClusterFile::update(&config.cluster, |file| file.passes.renew(newest, file.cluster)).map(drop),
        None => token.cluster.write(&config.cluster),
    };
    renewed.map_err(MakingError::from)?;
    Ok(Renewed { cluster_file: config.cluster, config: path })
}
