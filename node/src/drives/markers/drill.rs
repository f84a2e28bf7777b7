//! Keeps a recovery drill from contacting the production cluster, whose id, secret and addresses it shares (`docs/design/backup.md#metadata`).
//!
//! The drill's drives are marked before the new generation exists. A node with a marked drive cannot reach other nodes.

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context as _;
use cairn_cluster::Network;
use cairn_cluster::network::isolated::IsolatedNetwork;
use cairn_journal::FileSystem;
use cairn_storage_node::{DRILL_MARKER, DriveDir};

pub fn mark(dir: &DriveDir) -> anyhow::Result<()> {
    create_marker(&**dir.files(), dir.path(), DRILL_MARKER)
}

pub(super) fn create_marker(files: &dyn FileSystem, dir: &Path, name: &str) -> anyhow::Result<()> {
    let path = dir.join(name);
    let created = match files.create(&path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        created => created.and_then(|file| file.sync_data()),
    };
    created.and_then(|()| files.sync_dir(dir)).with_context(|| format!("cannot write {}", path.display()))
}

/// The first of these drives that has the drill marker. A drive that cannot be listed is skipped, because it cannot be opened
/// either.
pub fn find_marked<'a>(files: &dyn FileSystem, dirs: &'a [PathBuf]) -> Option<&'a PathBuf> {
    dirs.iter().find(|dir| files.list(dir).is_ok_and(|entries| entries.iter().any(|entry| entry.name == DRILL_MARKER)))
}

/// A network in memory, on which this process is alone.
pub fn network(own_address: IpAddr) -> Arc<dyn Network> {
    IsolatedNetwork::shared(own_address)
}
