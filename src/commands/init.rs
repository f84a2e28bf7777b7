//! `cairn init`: a new cluster, and its first node.
//!
//! That this node forms the cluster is written on its drives, once (`founding` in `member.json`), and nowhere else: a node whose drives were
//! lost and replaced has forgotten it, asks the others, and never forms a second cluster under the id and secret of the first.

pub mod from_server;
pub mod recover;

use std::sync::Arc;

use cairn_core::clock::SystemClock;
use cairn_core::entropy::SystemEntropy;
use cairn_journal::Shell;
use cairn_journal::files::real::RealFiles;
use cairn_lsm::MemoryOverlays;
use cairn_storage_node::enlistment::Progress;
use cairn_storage_node::{Enlistment, Formation, Membership};

use crate::cli::InitArgs;
use crate::commands::node_setup::{self, Home, Made, MadeFile, MakingError};
use cairn_node::config::cluster_file::ClusterFile;
use cairn_node::config::credentials::Credentials;
use cairn_node::config::log_retention::History;
use cairn_node::runtime::Parts;
use cairn_node::runtime::storage::{FIRST_VOTER, Rooms};

/// Makes them. Saying it again, after it was cut short, goes on.
pub fn run(args: &InitArgs) -> Result<Made, MakingError> {
    let parts = Parts {
        files: RealFiles::shared(),
        overlays: Arc::new(MemoryOverlays),
        index_cache_mib: None,
        clock: SystemClock::start(),
        entropy: SystemEntropy::shared(),
        shell: Shell::Thread,
        history: History::default(),
    };
    let home = Home::look(&args.place.dir)?;
    let drives = node_setup::absolutes(&args.drives)?;
    let config = node_setup::config(&args.place, drives.clone(), vec![args.place.listen])?;
    config.check().map_err(MakingError::Senseless)?;
    let begun = home.cluster()?;
    let known = node_setup::look_at_drives(&*parts.files, &drives, begun.as_ref().map(|cluster| cluster.cluster))?;
    if let Some((path, _)) = known.into_iter().find(|(_, identity)| identity.state == Formation::Formed) {
        return Err(MakingError::Formed(path));
    }
    let key = match (Credentials::from_environment()?, Credentials::read(home.path())?) {
        (Some(demanded), _) => demanded,
        (None, Some(known)) => known,
        (None, None) => Credentials::draw(&*parts.entropy),
    };
    let cluster = begun.unwrap_or_else(|| ClusterFile::draw(&*parts.entropy));
    let cluster_path = home.write_cluster(&cluster)?;
    // Before anything is formed with it: a key that was only in the log and in no file would lock its owner out.
    key.write(home.path())?;
    let rooms = Rooms::open_node(&parts, &drives, cluster.cluster, &cluster.secret);
    let rooms = rooms.map_err(|error| MakingError::Drives(format!("{error:#}")))?;
    let membership = Some(Membership { member: FIRST_VOTER, progress: Progress::Founding });
    for dir in rooms.dirs() {
        dir.enlist(Enlistment { generation: 1, membership })?;
    }
    let path = home.write_node(&config)?;
    Ok(Made {
        cluster: cluster.cluster.to_string(),
        node: Some(rooms.node().to_string()),
        what: format!(
            "node {} is the first of cluster {}, with {} drives",
            rooms.node(),
            cluster.cluster,
            drives.len()
        ),
        files: vec![
            MadeFile { path: path.clone(), purpose: "this node's file" },
            MadeFile { path: cluster_path, purpose: "the cluster's id and secret, for its owner alone" },
            MadeFile { path: Credentials::path_in(home.path()), purpose: "the root key, for S3 and for commands" },
        ],
        config: path,
        next: Some("other machines join with `cairn join` and the token that `cairn node token` prints here"),
    })
}
