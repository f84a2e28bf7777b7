//! `cairn init --recover`: recreates a node's files from its drives after every node of a cluster has lost them.
//!
//! The drives supply the cluster id and the node's place in the log, and are not modified. The secret is new unless a backup
//! of `cluster.json` is in the directory. The other nodes then use `cairn join`.

use cairn_core::entropy::SystemEntropy;
use cairn_journal::files::real::RealFs;
use cairn_storage_node::DriveDir;

use crate::config::cluster_file::ClusterFile;
use crate::config::cluster_secret::ClusterSecret;
use crate::config::credentials::Credentials;
use crate::setup::{self, CreatedFile, NodeDir, NodeSetup, SetupError, SetupOptions};

/// Writes the files. It can be repeated after an interruption.
pub fn run(options: &SetupOptions) -> Result<NodeSetup, SetupError> {
    let files = RealFs::shared();
    let node_dir = NodeDir::new(&options.dir)?;
    let (config, drives) = (&options.config, &options.config.drives);
    // Opening locks the drives, and so fails if a running process uses them.
    let dirs = drives.iter().map(|path| DriveDir::open(files.clone(), path)).collect::<Result<Vec<_>, _>>()?;
    let identity = dirs[0].identity();
    setup::inspect_drives(&*files, drives, Some(identity.cluster))?;
    let record = dirs[0].member_record()?;
    if record.membership.is_none() {
        let path = drives[0].display();
        return Err(SetupError::Drives(match record.is_cluster_node() {
            true => format!(
                "{path} holds no metadata: run this on a node that does, and `cairn join --token TOKEN DIR` here. DIR is each drive, \
         and TOKEN is the output of `cairn node token` there"
            ),
            false => format!("{path} is not the drive of a cluster node: start `cairn server`"),
        }));
    }
    // A leftover credentials.json is not reused: it may hold a root key that was rotated since.
    let key = config.root_key()?.unwrap_or_else(|| Credentials::generate(&SystemEntropy));
    let restored = node_dir.cluster()?.filter(|file| file.cluster == identity.cluster);
    let purpose = match restored {
        Some(_) => "cluster id and secret (unchanged)",
        None => "cluster id and a new secret: existing access keys cannot be decrypted",
    };
    let cluster =
        restored.unwrap_or_else(|| ClusterFile::new(identity.cluster, ClusterSecret::generate(&SystemEntropy)));
    let cluster_path = node_dir.write_cluster(&cluster)?;
    key.write(node_dir.path())?;
    let path = node_dir.write_node(config)?;
    Ok(NodeSetup {
        cluster: identity.cluster.to_string(),
        node: Some(identity.node.to_string()),
        summary: format!("recreated the files of node {} of cluster {}", identity.node, identity.cluster),
        files: vec![
            CreatedFile { path: path.clone(), purpose: "node configuration" },
            CreatedFile { path: cluster_path, purpose },
            CreatedFile {
                path: Credentials::path_in(node_dir.path()),
                purpose: "root key, used if its id is new and the old one cannot be decrypted",
            },
        ],
        config: path,
        next: Some(
            "then run `cairn join --token TOKEN DIR` on the other machines. DIR is each of their drives, and TOKEN is the output of `cairn node token`",
        ),
    })
}
