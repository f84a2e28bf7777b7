//! `cairn init --from-server`: the drives of a machine that ran alone become the first node of a cluster, with everything that is on them.
//!
//! Nothing is copied and no chunk is touched. The cluster has been one all along: it has an id and a secret, and the machine's log
//! is that of its first voter. What is missing is written here: the cluster's file and the node's for people to hand out, and then, on
//! each drive, under which id the node takes part. That last step is what makes it a node; before it the machine may be started as it was.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use cairn_journal::files::Files;
use cairn_journal::files::real::RealFiles;
use cairn_storage_node::enlistment::Progress;
use cairn_storage_node::{DirError, DriveDir, Enlistment, Membership};

use crate::cli::InitArgs;
use crate::commands::node_setup::{self, Made, MadeFile};
use cairn_node::config::cluster_file::{ClusterFile, ClusterFileError};
use cairn_node::config::file::FileError;
use cairn_node::config::key_files;
use cairn_node::config::node::NodeConfig;
use cairn_node::config::state_dir::{CLUSTER, NODE};
use cairn_node::drives::discovery::{self, StartError};
use cairn_node::runtime::storage::FIRST_VOTER;

/// Why the drives do not become a node. Unless it says otherwise, they may be started as they were.
#[derive(Debug, thiserror::Error)]
pub enum FoundingError {
    /// They are no drives of one machine.
    #[error(transparent)]
    Start(#[from] StartError),
    /// A drive cannot be opened; one that is in use is the running server's.
    #[error(transparent)]
    Dir(#[from] DirError),
    /// Some of them are not here. They could come back as the machine that they were.
    #[error("{} cannot be used ({why}): all drives of the machine become the node's", path.display())]
    NotThere {
        /// Which directory.
        path: PathBuf,
        /// Why.
        why: String,
    },
    /// They are a node's already.
    #[error("{} is the drive of a node: start it with `cairn node --config FILE`", path.display())]
    Node {
        /// One of them.
        path: PathBuf,
    },
    /// The cluster's file cannot be written, or belongs to another cluster.
    #[error(transparent)]
    Cluster(#[from] ClusterFileError),
    /// Another cluster's file stands where this one's should.
    #[error("{} is another cluster's file: name another directory", path.display())]
    Taken {
        /// Which file.
        path: PathBuf,
    },
    /// Without the server's cluster file its access keys would be lost.
    #[error(
        "{} has no cluster.json for these drives: name the server's state directory with --state. If the file is lost, start \
         `cairn server` once to create a new one",
        state.display()
    )]
    NoClusterFile {
        /// The state directory.
        state: PathBuf,
    },
    /// The flags make no node.
    #[error(transparent)]
    Making(#[from] node_setup::MakingError),
    /// A node could not be run so.
    #[error(transparent)]
    Config(#[from] FileError),
    /// A file or a directory cannot be read or written.
    #[error("{}: {source}", path.display())]
    File {
        /// Which file.
        path: PathBuf,
        /// Why.
        source: std::io::Error,
    },
}

/// Makes a node of a machine's drives. Doing it again, after it was cut short, goes on.
pub fn run(args: &InitArgs) -> Result<Made, FoundingError> {
    let files = RealFiles::shared();
    let mut drives = Vec::new();
    for path in &args.from_server {
        let failed = |source| FoundingError::File { path: path.clone(), source };
        drives.push(std::path::absolute(path).map_err(failed)?);
    }
    let found = discovery::look(&*files, &drives, false)?;
    if let Some(without) = found.without.into_iter().next() {
        return Err(FoundingError::NotThere { path: without.path, why: without.why });
    }
    let dirs = open(&files, &drives)?;
    let failed = |path: &Path| {
        let path = path.to_owned();
        move |source| FoundingError::File { path, source }
    };
    let place = &args.place;
    let config = node_setup::config(place, drives, vec![place.listen])?;
    let file = ClusterFile::read_if_present(&args.state.join(CLUSTER))?;
    let file = file.filter(|file| file.cluster == dirs[0].identity().cluster);
    let file = file.ok_or_else(|| FoundingError::NoClusterFile { state: args.state.clone() })?;
    key_files::create_directory(&place.dir, 0o750).map_err(failed(&place.dir))?;
    let out = std::path::absolute(&place.dir).map_err(failed(&place.dir))?;
    let (cluster, node) = (out.join(CLUSTER), out.join(NODE));
    match ClusterFile::read_if_present(&cluster)? {
        Some(known) if known != file => return Err(FoundingError::Taken { path: cluster }),
        Some(_) => {}
        None => file.write(&cluster)?,
    }
    let text = config.to_text().map_err(|error| failed(&node)(std::io::Error::other(error)))?;
    std::fs::write(&node, text).map_err(failed(&node))?;
    // What a node would refuse is refused before there is one.
    NodeConfig::read(&node)?;
    // Only now are they a node's: from here on the machine is not started as it was.
    let membership = Some(Membership { member: FIRST_VOTER, progress: Progress::Member });
    for dir in &dirs {
        dir.enlist(Enlistment { generation: 1, membership })?;
    }
    let identity = dirs[0].identity();
    Ok(Made {
        cluster: identity.cluster.to_string(),
        node: Some(identity.node.to_string()),
        what: format!("{} drives are the first node of a cluster now", dirs.len()),
        files: vec![
            MadeFile {
                path: cluster,
                purpose: "the cluster's id and secret: copy it to every node, readable by its owner alone",
            },
            MadeFile { path: node.clone(), purpose: "this node's file" },
        ],
        config: node,
        next: None,
    })
}

/// Opens, and so locks, all of them. A node has come no further than to its first start: then they are its own.
fn open(files: &Arc<dyn Files>, drives: &[PathBuf]) -> Result<Vec<DriveDir>, FoundingError> {
    let mut dirs = Vec::new();
    for path in drives {
        let dir = DriveDir::open(files.clone(), path)?;
        let enlisted = dir.enlistment()?;
        if enlisted.membership.is_some() && enlisted.generation > 1 {
            return Err(FoundingError::Node { path: path.clone() });
        }
        dirs.push(dir);
    }
    Ok(dirs)
}
