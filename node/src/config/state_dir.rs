//! The state directory: the names of its files, and `nodes.json`, in which commands find the processes on this machine.

use std::io;
use std::path::{Path, PathBuf};

use cairn_journal::files::is_full;
use serde::{Deserialize, Serialize};

use crate::config::credentials::Credentials;

/// The cluster's file, in the directory of a node.
pub const CLUSTER: &str = "cluster.json";

/// The node's own.
pub const NODE: &str = "node.toml";

/// A file in the state directory cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("{path}: {source}")]
pub struct StateFileError {
    /// The file.
    pub path: PathBuf,
    /// The cause.
    pub source: io::Error,
}

/// One process of a server, as its directory names it in `nodes.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningNode {
    /// Its id.
    pub id: String,
    /// The process.
    pub pid: u32,
    /// Where it serves S3.
    pub s3: String,
    /// The certificate that it serves it with, where it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<PathBuf>,
}

/// Where a server's directory names its processes.
pub fn nodes_path(dir: &Path) -> PathBuf {
    dir.join("nodes.json")
}

/// Which processes serve a directory; none where nothing says so.
pub fn read_nodes(dir: &Path) -> Result<Vec<RunningNode>, StateFileError> {
    let path = nodes_path(dir);
    let text = match std::fs::read(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(StateFileError { path, source: error }),
    };
    serde_json::from_slice(&text).map_err(|error| StateFileError { path, source: error.into() })
}

/// Writes down that a node runs, in the place of what was known of it, and the key to ask it with. Nodes that start at once take
/// turns.
pub fn tell_node(dir: &Path, node: RunningNode, key: &Credentials) -> io::Result<()> {
    let lock = std::fs::OpenOptions::new().create(true).truncate(false).write(true).open(dir.join(".nodes.lock"))?;
    lock.lock()?;
    let mut nodes = read_nodes(dir).map_err(io::Error::other)?;
    // Whoever served at its address before serves no more: a node that lost its drives comes back under another id.
    nodes.retain(|known| known.id != node.id && (known.s3 != node.s3 || node.s3.is_empty()));
    nodes.push(node);
    nodes.sort_by(|a, b| (a.s3.len(), &a.s3).cmp(&(b.s3.len(), &b.s3)));
    write_nodes(dir, &nodes)?;
    // One that cannot be read is written anew: the log has the truth.
    if Credentials::read(dir).ok().flatten().as_ref() == Some(key) {
        return Ok(());
    }
    key.write(dir).map_err(io::Error::other)
}

/// Writes down which processes serve a directory; whole or not at all.
pub fn write_nodes(dir: &Path, nodes: &[RunningNode]) -> io::Result<()> {
    let beside = spare_nodes_path(dir);
    let mut text = serde_json::to_vec_pretty(nodes)?;
    text.push(b'\n');
    // Not truncated first: on a full disk, the block that a file already has is the only one that it can get.
    let overwrite = |path: &Path, create: bool| {
        let file = std::fs::OpenOptions::new().write(true).create(create).truncate(false).open(path)?;
        std::os::unix::fs::FileExt::write_all_at(&file, &text, 0)?;
        file.set_len(text.len() as u64)
    };
    match overwrite(&beside, true) {
        Err(error) if is_full(&error) => overwrite(&nodes_path(dir), false).or(Err(error)),
        written => written.and_then(|()| std::fs::rename(&beside, nodes_path(dir))),
    }
}

/// Where `nodes.json` is written before it is renamed. A server that stops moves it back there, to keep its block.
pub fn spare_nodes_path(dir: &Path) -> PathBuf {
    dir.join(".nodes.json.new")
}

/// A server starts even if its state directory is full and its address cannot be recorded there.
pub fn unless_full(dir: &Path, recorded: io::Result<()>) -> io::Result<()> {
    match recorded {
        Err(error) if is_full(&error) => {
            tracing::warn!(path = %nodes_path(dir).display(), "disk full: the address is not recorded; commands need --endpoint");
            Ok(())
        }
        recorded => recorded,
    }
}
