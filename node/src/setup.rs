//! Commands that work on a node's files instead of calling a server: `cairn node convert`, `cairn node token` and
//! `cairn secret renew`.

pub mod convert;
pub mod renew;
pub mod token;

use std::net::SocketAddr;
use std::path::Path;

use crate::config::address::Address;
use crate::config::node::NodeConfig;
use crate::config::sources::{ConfigError, Settings};
use crate::config::state_dir::NODE_FILE;

/// The configuration of the node whose state directory is `dir`: its `node.toml`, or else what the environment says.
fn local_config(dir: &Path) -> Result<NodeConfig, ConfigError> {
    match dir.join(NODE_FILE) {
        file if file.exists() => Settings::from_file(&file).resolve(),
        _ => Ok(NodeConfig { state: dir.to_owned(), ..Settings::from_environment().resolve()? }),
    }
}

/// The addresses of those names that resolve now.
fn resolve(names: impl IntoIterator<Item = Address>) -> Vec<SocketAddr> {
    names.into_iter().flat_map(|name| name.resolve().into_iter().flatten()).collect()
}

fn other_peers(config: &NodeConfig) -> Vec<SocketAddr> {
    resolve(config.peer_addresses().into_iter().filter(|peer| Some(peer) != config.advertised().as_ref()))
}
