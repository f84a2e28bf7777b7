//! `cairn node convert`: converts a standalone server into the first node of a cluster, keeping its data.
//!
//! No data is copied: a standalone server already has a cluster id and secret, and its log becomes that of the first
//! voter. This writes the configuration files and then a member record on each drive. Until that last step, the drives
//! can still be started as a standalone server.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cairn_admin_api::format::counted;
use cairn_core::DriveId;
use cairn_gateway::tls::TlsError;
use cairn_journal::files::FileSystem;
use cairn_journal::files::real::RealFs;
use cairn_storage_node::member_record::MemberStage;
use cairn_storage_node::{DirError, DriveDir, MemberRecord, RaftMember};
use serde::Serialize;

use crate::config::cluster_file::{ClusterFile, ClusterFileError};
use crate::config::key_files::{self, InsideDrive};
use crate::config::node::{Incomplete, NodeConfig, StorageOnlyCreator};
use crate::config::node_tls::NodeTlsConfig;
use crate::config::sources::{ConfigError, Settings};
use crate::config::state_dir::{CLUSTER_FILE, NODE_FILE};
use crate::config::tls::TlsConfig;
use crate::drives::discovery::{self, DiscoveryError};
use crate::drives::metadata_drives;
use crate::drives::raft_identity::first_voter;
use crate::drives::remembered::{self, RememberedError};
use crate::drives::witness::WitnessFile;

#[derive(Debug, thiserror::Error)]
pub enum ConversionError {
    #[error(transparent)]
    Incomplete(#[from] Incomplete),
    #[error(
        "give the address at which other nodes reach this one, with --advertise HOST or with a --peer-listen other than 0.0.0.0"
    )]
    NoAddress,
    #[error(transparent)]
    InsideDrive(#[from] InsideDrive),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Start(#[from] DiscoveryError),
    #[error(transparent)]
    Dir(#[from] DirError),
    #[error(transparent)]
    Remembered(#[from] RememberedError),
    /// All drives are required; one left out could later start as the old standalone server.
    #[error("{} cannot be used ({reason}): the conversion needs all of the server's drives", path.display())]
    Unusable { path: PathBuf, reason: String },
    #[error("{} already belongs to a cluster node: start it with `cairn server --config FILE` (FILE is that node's configuration)", path.display())]
    Node { path: PathBuf },
    /// The server has continued without this drive. A cluster node does not read the server's witness, so after the conversion
    /// it would not notice that the drive is stale.
    #[error(
        "the server has continued without {}: start the server once with all its drives, so that this one can rejoin. If it was \
         drained or replaced, leave it out",
        path.display()
    )]
    LeftBehind { path: PathBuf },
    #[error("the server keeps its metadata on metadata drives: give all its settings, including --metadata-drives")]
    NoMetadataDrives,
    #[error(
        "the server last ran with drive {drive}, which is missing or not listed: the conversion needs all of its drives, and its \
         --metadata-drives. If the drive is lost, start the server and replace it first"
    )]
    Unlisted { drive: DriveId },
    #[error(transparent)]
    Cluster(#[from] ClusterFileError),
    #[error("{} belongs to another cluster: use a different --dir", path.display())]
    OtherCluster { path: PathBuf },
    /// Without the server's cluster file its access keys would be lost.
    #[error(
        "{} has no cluster.json for these drives: name the server's state directory with --state. If the file is lost, start \
         `cairn server` once to create a new one",
        state.display()
    )]
    NoClusterFile { state: PathBuf },
    #[error(transparent)]
    StorageOnly(#[from] StorageOnlyCreator),
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: std::io::Error },
}

#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct ConvertedNode {
    pub cluster: String,
    pub node: String,
    pub config: PathBuf,
    pub files: Vec<CreatedFile>,
    #[serde(skip)]
    pub summary: String,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct CreatedFile {
    pub path: PathBuf,
    pub purpose: &'static str,
}

#[derive(Debug)]
pub struct ConversionOptions {
    pub dir: PathBuf,
    /// The settings as given. Its peers include this node.
    pub config: NodeConfig,
}

impl ConversionOptions {
    /// Validates the settings, so that the conversion rejects what the node would reject at its start.
    pub fn new(dir: &Path, mut config: NodeConfig) -> Result<Self, ConversionError> {
        config.require_complete()?;
        let own = config.advertised().ok_or(ConversionError::NoAddress)?;
        if !config.peer_addresses().contains(&own) {
            config.peers.push(own);
        }
        NodeConfig { state: dir.to_owned(), ..config.clone() }.require_keys_outside_drives()?;
        config.tls.as_ref().map(TlsConfig::open).transpose()?;
        config.node_tls.as_ref().map(NodeTlsConfig::open).transpose()?;
        Ok(Self { dir: dir.to_owned(), config })
    }
}

/// Converts the drives, and is safe to repeat after an interruption. The `state` setting is the server's state directory.
pub fn run(options: &ConversionOptions) -> Result<ConvertedNode, ConversionError> {
    if options.config.is_storage_only() {
        return Err(StorageOnlyCreator.into());
    }
    let files = RealFs::shared();
    let state = &options.config.state;
    let drives = &remembered::resolve(&*files, &options.config, &options.config.drives)?;
    let found = discovery::discover(&*files, drives, false)?;
    if let Some(without) = found.skipped.into_iter().next() {
        return Err(ConversionError::Unusable { path: without.path, reason: without.reason.to_string() });
    }
    let (dirs, generation) = open(&files, drives)?;
    let failed = |path: &Path| {
        let path = path.to_owned();
        move |source| ConversionError::File { path, source }
    };
    let config = NodeConfig { state: ".".into(), drives: drives.clone(), ..options.config.clone() };
    let file = ClusterFile::read_if_present(&state.join(CLUSTER_FILE))?;
    let file = file.filter(|file| file.cluster == dirs[0].identity().cluster);
    let file = file.ok_or_else(|| ConversionError::NoClusterFile { state: state.to_owned() })?;
    if config.metadata_drives.is_empty() && dirs.iter().any(metadata_drives::is_marked) {
        return Err(ConversionError::NoMetadataDrives);
    }
    let current = WitnessFile::new(files.clone(), state).drives();
    // If the witness names only one or two drives, the server may have continued on them after losing the others. Refuse any
    // drive that it does not name.
    if matches!(current.len(), 1 | 2)
        && config.metadata_drives.is_empty()
        && let Some(dir) = dirs.iter().find(|dir| !current.contains(&dir.identity().drive))
    {
        return Err(ConversionError::LeftBehind { path: dir.path().to_owned() });
    }
    let paths = drives.iter().chain(&config.metadata_drives);
    let listed: Vec<DriveId> = paths.filter_map(|path| Some(remembered::identity(&*files, path)?.drive)).collect();
    if let Some(&drive) = current.iter().find(|drive| !listed.contains(drive)) {
        return Err(ConversionError::Unlisted { drive });
    }
    key_files::create_directory(&options.dir, 0o750).map_err(failed(&options.dir))?;
    let dir = std::path::absolute(&options.dir).map_err(failed(&options.dir))?;
    let (cluster, node) = (dir.join(CLUSTER_FILE), dir.join(NODE_FILE));
    match ClusterFile::read_if_present(&cluster)? {
        Some(known) if known != file => return Err(ConversionError::OtherCluster { path: cluster }),
        Some(_) => {}
        None => file.write(&cluster)?,
    }
    let text = config.to_toml().map_err(|error| failed(&node)(std::io::Error::other(error)))?;
    write_node_file(&node, &text).map_err(failed(&node))?;
    // Validate the configuration before the irreversible step.
    Settings::from_file(&node).resolve()?;
    // From here on, the drives cannot be started as a standalone server.
    let membership = Some(RaftMember { member: first_voter(generation), stage: MemberStage::Member });
    for dir in &dirs {
        dir.set_member_record(MemberRecord { starts: 1, generation, membership, ..MemberRecord::default() })?;
    }
    let identity = dirs[0].identity();
    Ok(ConvertedNode {
        cluster: identity.cluster.to_string(),
        node: identity.node.to_string(),
        summary: format!(
            "converted the server and its {} into the first node of a cluster",
            counted(dirs.len(), "drive")
        ),
        files: vec![
            CreatedFile { path: cluster, purpose: "cluster id and secret (keep private)" },
            CreatedFile { path: node.clone(), purpose: "node configuration" },
        ],
        config: node,
    })
}

/// Opens and locks the drives, and returns their generation. Fails if they have already been started as a cluster node.
fn open(files: &Arc<dyn FileSystem>, drives: &[PathBuf]) -> Result<(Vec<DriveDir>, u64), ConversionError> {
    let (mut dirs, mut generation) = (Vec::new(), 0);
    for path in drives {
        let dir = DriveDir::open(files.clone(), path)?;
        let record = dir.member_record()?;
        // A cluster node raises the start counter. An interrupted conversion leaves it at 1, with a membership, so allow that.
        if record.starts > u64::from(record.membership.is_some()) {
            return Err(ConversionError::Node { path: path.clone() });
        }
        generation = generation.max(record.generation);
        dirs.push(dir);
    }
    Ok((dirs, generation))
}

/// Replaces `node.toml` atomically and durably. If a crash left it empty, the node could neither start nor be set up again.
fn write_node_file(path: &Path, text: &str) -> std::io::Result<()> {
    let temporary = path.with_extension("new");
    let mut file = std::fs::File::create(&temporary)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    std::fs::rename(&temporary, path)?;
    key_files::sync_parent(path)
}
