//! `cairn init`: creates a cluster and its first node.
//!
//! Only the drives record that this node bootstraps the cluster (in `member.json`). A node whose drives were replaced
//! therefore joins the others, and never creates a second cluster with the same id and secret.

use cairn_storage_node::member_record::MemberStage;
use cairn_storage_node::{Formation, MemberRecord, RaftMember};

use crate::config::cluster_file::ClusterFile;
use crate::config::credentials::Credentials;
use crate::config::node::{NodeConfig, StorageOnlyCreator};
use crate::drives::locked::LockedDrives;
use crate::drives::raft_identity::FIRST_VOTER;
use crate::environment::Environment;
use crate::setup::{self, CreatedFile, NodeDir, NodeSetup, SetupError, SetupOptions};
use cairn_admin_api::format::counted;

/// Creates the node. It can be repeated after an interruption.
pub fn run(options: &SetupOptions) -> Result<NodeSetup, SetupError> {
    let (config, drives) = (&options.config, &options.config.drives);
    if config.is_storage_only() {
        return Err(StorageOnlyCreator.into());
    }
    let env = Environment::real(&NodeConfig::default()).map_err(|error| SetupError::Drives(format!("{error:#}")))?;
    let node_dir = NodeDir::new(&options.dir)?;
    let existing = node_dir.cluster()?;
    let known = setup::inspect_drives(&*env.files, drives, existing.as_ref().map(|cluster| cluster.cluster))?;
    if let Some((path, _)) = known.into_iter().find(|(_, identity)| identity.state == Formation::Formed) {
        return Err(SetupError::Formed(path));
    }
    let key = match (config.root_key()?, Credentials::read(node_dir.path())?) {
        (Some(from_environment), _) => from_environment,
        (None, Some(known)) => known,
        (None, None) => Credentials::generate(&*env.entropy),
    };
    let cluster = existing.unwrap_or_else(|| ClusterFile::generate(&*env.entropy));
    let cluster_path = node_dir.write_cluster(&cluster)?;
    // Save the root key first: a key that exists only in the log would lock the operator out.
    key.write(node_dir.path())?;
    let locked = LockedDrives::open_node(&env, drives, cluster.cluster, &cluster.secret);
    let locked = locked.map_err(|error| SetupError::Drives(format!("{:#}", anyhow::Error::from(error))))?;
    let membership = Some(RaftMember { member: FIRST_VOTER, stage: MemberStage::Founding });
    for dir in locked.dirs() {
        dir.set_member_record(MemberRecord { starts: 1, membership, ..MemberRecord::default() })?;
    }
    let path = node_dir.write_node(config)?;
    Ok(NodeSetup {
        cluster: cluster.cluster.to_string(),
        node: Some(locked.node().to_string()),
        summary: format!(
            "created node {}, the first node of cluster {}, with {}",
            locked.node(),
            cluster.cluster,
            counted(drives.len(), "drive")
        ),
        files: vec![
            CreatedFile { path: path.clone(), purpose: "node configuration" },
            CreatedFile { path: cluster_path, purpose: "cluster id and secret (keep private)" },
            CreatedFile {
                path: Credentials::path_in(node_dir.path()),
                purpose: "root key for S3 clients and cairn commands",
            },
        ],
        config: path,
        next: Some(
            "to add a machine, run `cairn join --token TOKEN DIR` there. DIR is each of its drives, and TOKEN is the output of `cairn node token` here",
        ),
    })
}
