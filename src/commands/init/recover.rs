//! `cairn init --recover`: recreates a node's files from its drives after every node of a cluster has lost them.
//!
//! The drives supply the cluster id and the node's place in the log, and are not modified. The secret is new unless a backup
//! of `cluster.json` is in the directory. The other nodes then use `cairn join`.

use cairn_core::entropy::SystemEntropy;
use cairn_journal::files::real::RealFiles;
use cairn_storage_node::DriveDir;

use crate::cli::InitArgs;
use crate::commands::node_setup::{self, Home, Made, MadeFile, MakingError};
use cairn_node::config::cluster_file::ClusterFile;
use cairn_node::config::cluster_secret::ClusterSecret;
use cairn_node::config::credentials::Credentials;

/// Writes the files. It can be repeated after an interruption.
pub fn run(args: &InitArgs) -> Result<Made, MakingError> {
    let files = RealFiles::shared();
    let home = Home::look(&args.place.dir)?;
    let drives = node_setup::absolutes(&args.drives)?;
    let config = node_setup::config(&args.place, drives.clone(), vec![args.place.listen])?;
    config.check().map_err(MakingError::Senseless)?;
    // Holding the locks refuses drives that a running process uses.
    let dirs = drives.iter().map(|path| DriveDir::open(files.clone(), path)).collect::<Result<Vec<_>, _>>()?;
    let identity = dirs[0].identity();
    node_setup::look_at_drives(&*files, &drives, Some(identity.cluster))?;
    if dirs[0].enlistment()?.membership.is_none() {
        let path = drives[0].display();
        return Err(MakingError::Drives(format!("{path} is not the drive of a cluster node: start `cairn server`")));
    }
    // A leftover credentials.json is not reused: it may hold a root key that was rotated since.
    let key = Credentials::from_environment()?.unwrap_or_else(|| Credentials::draw(&SystemEntropy));
    let restored = home.cluster()?.filter(|file| file.cluster == identity.cluster);
    let purpose = match restored {
        Some(_) => "the cluster's id and secret, unchanged",
        None => "the cluster's id and a new secret: existing access keys cannot be decrypted",
    };
    let cluster = restored.unwrap_or_else(|| ClusterFile::begin(identity.cluster, ClusterSecret::draw(&SystemEntropy)));
    let cluster_path = home.write_cluster(&cluster)?;
    key.write(home.path())?;
    let path = home.write_node(&config)?;
    Ok(Made {
        cluster: identity.cluster.to_string(),
        node: Some(identity.node.to_string()),
        what: format!("recreated the files of node {} of cluster {}", identity.node, identity.cluster),
        files: vec![
            MadeFile { path: path.clone(), purpose: "this node's file" },
            MadeFile { path: cluster_path, purpose },
            MadeFile {
                path: Credentials::path_in(home.path()),
                purpose: "the root key, if the old one cannot be decrypted",
            },
        ],
        config: path,
        next: Some(
            "then run `cairn join` on the other machines, with their drives and the token of `cairn node token`",
        ),
    })
}
