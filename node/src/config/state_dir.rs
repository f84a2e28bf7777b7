//! The state directory: the names of its files, and `nodes.json`, in which commands find the processes on this machine.

use std::io;
use std::path::{Path, PathBuf};

use cairn_journal::files::is_full;
use serde::{Deserialize, Serialize};

use crate::config::credentials::Credentials;

pub const CLUSTER_FILE: &str = "cluster.json";

pub const WITNESS_FILE: &str = "log-witness.json";

pub const NODE_FILE: &str = "node.toml";

#[derive(Debug, thiserror::Error)]
#[error("{path}: {source}")]
pub struct StateFileError {
    pub path: PathBuf,
    pub source: io::Error,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningNode {
    pub id: String,
    pub pid: u32,
    /// The S3 endpoint. Empty if the node has no gateway role.
    pub s3: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<PathBuf>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
    /// The address at which other nodes reach it. A standalone server has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer: Option<std::net::SocketAddr>,
    /// The metrics address of a storage-only node, which serves its health checks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metrics: Option<std::net::SocketAddr>,
}

pub fn nodes_path(dir: &Path) -> PathBuf {
    dir.join("nodes.json")
}

/// Reads `nodes.json`. A missing file counts as empty. So does a malformed one: the file is not synced, so a power failure can
/// lose its contents, together with the processes that it lists.
pub fn read_nodes(dir: &Path) -> Result<Vec<RunningNode>, StateFileError> {
    let path = nodes_path(dir);
    let text = match std::fs::read(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(StateFileError { path, source: error }),
    };
    Ok(serde_json::from_slice(&text).unwrap_or_default())
}

/// Adds or replaces a node's entry, and saves the root key if the node knows it. A lock serializes nodes that start at the same time.
pub fn record_node(dir: &Path, node: RunningNode, key: Option<&Credentials>) -> io::Result<()> {
    let _lock = lock(dir)?;
    let mut nodes = read_nodes(dir).map_err(io::Error::other)?;
    // Also drop any entry with the same endpoint: a node that lost its drives returns with a new id.
    nodes.retain(|entry| entry.id != node.id && (entry.s3 != node.s3 || node.s3.is_empty()));
    nodes.push(node);
    nodes.sort_by(|a, b| (a.s3.len(), &a.s3).cmp(&(b.s3.len(), &b.s3)));
    write_nodes(dir, &nodes)?;
    let Some(key) = key else { return Ok(()) };
    // An unreadable credentials file is rewritten, because the log is authoritative.
    if Credentials::read(dir).ok().flatten().as_ref() == Some(key) {
        return Ok(());
    }
    key.write(dir).map_err(io::Error::other)
}

/// Replaces `credentials.json`, which several processes may share.
pub fn save_root_key(dir: &Path, key: &Credentials) -> io::Result<()> {
    let _lock = lock(dir)?;
    key.write(dir).map_err(io::Error::other)
}

/// Makes `site-key.json` hold this key, or removes it.
pub fn save_site_key(dir: &Path, key: Option<&Credentials>) -> io::Result<()> {
    let path = Credentials::site_path_in(dir);
    if Credentials::read_file(path.clone()).is_ok_and(|saved| saved.as_ref() == key) {
        return Ok(());
    }
    let _lock = lock(dir)?;
    match key {
        Some(key) => key.write_file(path).map_err(io::Error::other),
        None => std::fs::remove_file(path),
    }
}

/// Serializes the processes that share a state directory, until the file is closed.
pub fn lock(dir: &Path) -> io::Result<std::fs::File> {
    let file = std::fs::OpenOptions::new().create(true).truncate(false).write(true).open(dir.join(".nodes.lock"))?;
    file.lock()?;
    Ok(file)
}

/// Replaces `nodes.json` atomically, or in place if the disk is full.
pub fn write_nodes(dir: &Path, nodes: &[RunningNode]) -> io::Result<()> {
    let temporary = spare_nodes_path(dir);
    let mut text = serde_json::to_vec_pretty(nodes)?;
    text.push(b'\n');
    // Do not truncate before writing: on a full disk, the file could not get its block back.
    let overwrite = |path: &Path, create: bool| {
        let file = std::fs::OpenOptions::new().write(true).create(create).truncate(false).open(path)?;
        std::os::unix::fs::FileExt::write_all_at(&file, &text, 0)?;
        file.set_len(text.len() as u64)
    };
    match overwrite(&temporary, true) {
        Err(error) if is_full(&error) => overwrite(&nodes_path(dir), false).or(Err(error)),
        written => written.and_then(|()| std::fs::rename(&temporary, nodes_path(dir))),
    }
}

/// The temporary file for `nodes.json`. A server that stops renames `nodes.json` to this instead of deleting it, so that the next
/// start has a block to write to even on a full disk.
pub fn spare_nodes_path(dir: &Path) -> PathBuf {
    dir.join(".nodes.json.new")
}

/// Ignores a disk-full error, so that a server starts even if it cannot record its address.
pub fn ignore_disk_full(dir: &Path, recorded: io::Result<()>) -> io::Result<()> {
    match recorded {
        Err(error) if is_full(&error) => {
            tracing::warn!(path = %nodes_path(dir).display(), "disk full: the address is not recorded; commands need --endpoint");
            Ok(())
        }
        recorded => recorded,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_is_recorded_after_a_power_failure_has_damaged_the_list() {
        let dir = tempfile::tempdir().unwrap();
        let node: RunningNode = serde_json::from_str(r#"{"id": "a", "pid": 1, "s3": ""}"#).unwrap();
        for contents in ["", "\0\0\0", "[{"] {
            std::fs::write(nodes_path(dir.path()), contents).unwrap();
            record_node(dir.path(), node.clone(), None).unwrap();
            assert_eq!(read_nodes(dir.path()).unwrap(), std::slice::from_ref(&node));
        }
    }
}
