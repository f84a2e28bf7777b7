//! Determines the id and secret of a node's cluster: from its cluster file, from its drives and the configured secret, or
//! by asking its peers. Everything is validated before a drive is formatted.

use std::path::Path;

use anyhow::{anyhow, bail};
use cairn_core::ClusterId;
use cairn_journal::FileSystem;
use cairn_storage_node::{DirError, DriveDir, DriveIdentity, Formation};

use crate::config::cluster_file::{ClusterFile, ClusterFileError};
use crate::config::cluster_secret::ClusterSecret;
use crate::config::join_token::SharedSecret;
use crate::config::key_files;
use crate::config::node::NodeConfig;
use crate::drives::locked::{LockError, LockedDrives, retry_while_locked};
use crate::drives::raft_identity::RaftIdentity;
use crate::drives::{discovery, remembered};
use crate::environment::Environment;
use crate::peers::formation::{Applicant, Decision, History};
use crate::peers::seeds::{Advertised, Seeds};
use crate::start::phase::{Phase, Startup};
use crate::terminal;

#[derive(Debug)]
pub struct FoundCluster {
    pub file: ClusterFile,
    /// Whether the cluster file exists. If not, it is written after the start, so that a wrong secret is never saved.
    pub is_saved: bool,
    /// How many of the listed peers were seen running, either as members or waiting to join with this node.
    pub expected_nodes: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Drives {
    Blank,
    /// The drives are formatted, but hold no data, because the node was never admitted to the cluster.
    Formatted(ClusterId),
    Member(ClusterId),
}

pub async fn run(
    config: &NodeConfig,
    env: &Environment,
    peers: &Seeds,
    own_address: &Advertised,
    network: &std::sync::Arc<dyn cairn_cluster::Network>,
    startup: &Startup,
) -> anyhow::Result<FoundCluster> {
    let (path, configured) = (config.cluster_file_path(), config.shared_secret()?);
    let saved = ClusterFile::read_if_present(&path)?;
    let drives = retry_while_locked(|| inspect(env, config)).await?;
    let is_saved = saved.is_some();
    if let Some(file) = &saved {
        configured.iter().try_for_each(|secret| secret.require_match(file, &path))?;
    } else {
        key_files::require_writable(&config.state)?;
        key_files::require_writable(path.parent().unwrap_or(&path))?;
    }
    let storage_only = config.is_storage_only();
    let applicant = |secret| Applicant { secret, peers, network, entropy: &env.entropy, storage_only };
    let decide = async |secret: ClusterSecret, history| {
        startup.enter(Phase::Peers);
        // A node must not form or join a cluster before it has an address to announce, so wait until that is known.
        own_address.current().await;
        let decided = applicant(secret).decide(config.peer_listen_address(), history).await;
        startup.enter(Phase::Opening);
        decided
    };
    let is_self_forming = configured.is_some();
    let secret = match (saved, configured) {
        (Some(file), _) | (None, Some(SharedSecret::Token(file))) => {
            // The node knows its cluster, but its drives are empty. Format nothing until a member confirms that the cluster still
            // exists.
            if drives == Drives::Blank && is_self_forming {
                let (decision, _) = decide(file.peer_secrets.newest().clone(), History::Returning).await?;
                if let Decision::Join(other) = decision
                    && other != file.cluster
                {
                    bail!(
                        "the peers belong to cluster {other}, but {} or the join token names another",
                        path.display()
                    );
                }
            }
            return Ok(FoundCluster { file, is_saved, expected_nodes: 0 });
        }
        (None, Some(SharedSecret::Phrase(secret))) => secret,
        (None, None) if drives == Drives::Blank => bail!(
            "--peers needs a cluster secret: generate one with `openssl rand -hex 32`, and give it to every node in \
             CAIRN_CLUSTER_SECRET or --cluster-secret-file. To join an existing cluster, use the output of `cairn node token` instead"
        ),
        (None, None) => return Err(ClusterFileError::Missing { path }.into()),
    };
    let (decision, expected_nodes) = match drives {
        Drives::Member(cluster) => {
            // Only warn if a peer rejects the secret, because that peer may be the one with the wrong secret.
            applicant(secret.clone()).rejections().await.into_iter().take(1).for_each(terminal::notice);
            (Decision::Join(cluster), 0)
        }
        Drives::Formatted(cluster) => decide(secret.clone(), History::New(Some(cluster))).await?,
        Drives::Blank => decide(secret.clone(), History::New(None)).await?,
    };
    let cluster = match decision {
        Decision::Join(cluster) => cluster,
        Decision::Create(interrupted) => {
            let cluster = interrupted.unwrap_or_else(|| ClusterId(env.entropy.next_u128()));
            // Make the cluster id durable before any peer learns it, so that a crash cannot leave the peers waiting.
            let locked = LockedDrives::open_node(env, &config.drives, cluster, &secret)?;
            RaftIdentity::load(env, &locked)?.bootstrap(&locked)?;
            terminal::notice(format_args!("all peers are present and empty: creating cluster {cluster}"));
            cluster
        }
    };
    Ok(FoundCluster { file: ClusterFile::new(cluster, secret), is_saved, expected_nodes })
}

fn inspect(env: &Environment, config: &NodeConfig) -> Result<Drives, LockError> {
    discovery::require_distinct(&config.drives).map_err(anyhow::Error::from)?;
    // Skip a directory without an identity. If no directory has one, `require_usable` checks them below; otherwise the problem is
    // reported when the drives are opened.
    let identity = |path: &Path| remembered::identity(&*env.files, path);
    let present: Vec<(&Path, DriveIdentity)> =
        config.drives.iter().filter_map(|path| Some((&**path, identity(path)?))).collect();
    let Some((first, DriveIdentity { cluster, .. })) = present.first() else {
        require_usable(&*env.files, config)?;
        return Ok(Drives::Blank);
    };
    for (path, identity) in &present {
        // A node is a member if its record has a Raft membership. A storage-only node never has one, so it counts as a member if
        // its drives are `Formed`, which they become when it is registered, or are in a later generation.
        let is_formed = identity.state == Formation::Formed;
        match DriveDir::open(env.files.clone(), path).and_then(|dir| dir.member_record()) {
            Ok(record)
                if record.membership.is_none()
                    && !(record.is_cluster_node() && (is_formed || record.generation > 0)) => {}
            Err(error @ DirError::Locked(_)) => return Err(error.into()),
            // An unreadable record may be that of a member, so treat it as one.
            _ => return Ok(Drives::Member(*cluster)),
        }
    }
    if present.iter().any(|(_, identity)| identity.state == Formation::Formed) {
        return Err(LockError::Other(anyhow!(
            "{} belongs to a standalone server: start it without --peers, or convert it with `cairn node convert`",
            first.display()
        )));
    }
    Ok(Drives::Formatted(*cluster))
}

/// Refuses directories that could not be formatted.
fn require_usable(files: &dyn FileSystem, config: &NodeConfig) -> anyhow::Result<()> {
    let blank = discovery::discover(files, &config.drives, true)?.to_format;
    crate::config::takeover::refuse_beside_minio(config, &blank)?;
    Ok(blank.iter().try_for_each(|path| key_files::require_writable(path))?)
}
