//! The files and ports of a multi-process development cluster. They are created at the first start and reused
//! afterwards.

use std::fs::{File, TryLockError};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use cairn_admin_api::format::shell::quote;
use cairn_core::entropy::SystemEntropy;
use cairn_journal::files::real::RealFs;
use cairn_node::config::console::{self, ConsoleListen, ConsoleSettings};
use cairn_storage_node::{DirError, DirState, DriveDir};

use crate::dev::processes::ports::Port;
use cairn_node::config::cluster_file::ClusterFileError;
use cairn_node::config::credentials::{Credentials, CredentialsError};
use cairn_node::config::key_files;
use cairn_node::config::master_keys::{self, KeyFileError};
use cairn_node::config::node::{NodeConfig, Timeouts};
use cairn_node::config::sources::{ConfigError, Settings};

/// Short timeouts, so that failure handling can be observed within seconds.
const TIMEOUTS: Timeouts = Timeouts {
    grace_seconds: 10,
    session_seconds: 10,
    reencode_degraded_seconds: 10,
    reencode_all_seconds: 10,
    shutdown_delay_seconds: 5,
};

/// The directory cannot be used for a multi-process cluster. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum LayoutError {
    #[error("{0} was created for one process: omit --processes, or choose another --dir")]
    SingleProcess(PathBuf),
    #[error("{dir} was created for {existing} processes; --processes {requested} cannot change that")]
    ProcessCountMismatch { dir: PathBuf, existing: u16, requested: u16 },
    #[error("cannot listen on {address}: {source}")]
    Port { address: SocketAddr, source: std::io::Error },
    #[error("{0} is in use by another `cairn dev`: stop that process first")]
    Locked(PathBuf),
    #[error("{path}: {source}")]
    File { path: PathBuf, source: std::io::Error },
    #[error(transparent)]
    Cluster(#[from] ClusterFileError),
    #[error(transparent)]
    Drive(#[from] DirError),
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    #[error(transparent)]
    MasterKeys(#[from] KeyFileError),
}

#[derive(Debug, Clone)]
pub struct NodeSpec {
    /// Starts at 1.
    pub number: u16,
    pub config: PathBuf,
    pub s3: SocketAddr,
    pub console: Option<SocketAddr>,
}

impl NodeSpec {
    pub fn command(&self) -> String {
        let program = std::env::current_exe().map_or_else(|_| "cairn".to_owned(), |path| path.display().to_string());
        format!("{} server --config {}", quote(&program), quote(&self.config.to_string_lossy()))
    }
}

/// A prepared directory, with its ports and its lock.
#[derive(Debug)]
pub struct Layout {
    nodes: Vec<NodeSpec>,
    credentials: Credentials,
    bootstrapped: bool,
    _ports: [Vec<Port>; 3],
    /// Held until the last node has exited, because a second `cairn dev` in this directory would stop the nodes of the first.
    _lock: File,
}

fn node_dir(dir: &Path, number: u16) -> PathBuf {
    dir.join(format!("node-{number}"))
}

fn cluster_path(dir: &Path) -> PathBuf {
    dir.join("cluster.json")
}

pub fn existing_node_count(dir: &Path) -> Option<u16> {
    let exists = |number: &u16| node_dir(dir, *number).join("node.toml").exists() || drive_dir(dir, *number).exists();
    let existing = (1..=u16::MAX).take_while(exists).count();
    u16::try_from(existing).ok().filter(|&existing| existing > 0)
}

/// Locks the directory until the returned file is closed.
fn lock(dir: &Path) -> Result<File, LayoutError> {
    let path = dir.join(".lock");
    let failed = |source| LayoutError::File { path: path.clone(), source };
    let file = File::options().create(true).truncate(false).write(true).open(&path).map_err(failed)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(LayoutError::Locked(dir.to_owned())),
        Err(TryLockError::Error(source)) => Err(failed(source)),
    }
}

impl Layout {
    /// Creates any missing files, and assigns free addresses to the nodes.
    pub fn prepare(dir: &Path, requested: u16, listen: SocketAddr, shared: &NodeConfig) -> Result<Self, LayoutError> {
        let dir = std::path::absolute(dir).map_err(|source| LayoutError::File { path: dir.to_owned(), source })?;
        let dir = &*dir;
        if dir.join("drive-1").exists() {
            return Err(LayoutError::SingleProcess(dir.to_owned()));
        }
        if let Some(existing) = existing_node_count(dir).filter(|&existing| existing != requested) {
            return Err(LayoutError::ProcessCountMismatch { dir: dir.to_owned(), existing, requested });
        }
        let from_env = shared.root_key()?;
        let mut identities = Vec::new();
        for number in 1..=requested {
            match DriveDir::inspect(&RealFs, &drive_dir(dir, number)) {
                Ok(DirState::Drive { identity, .. }) => identities.push(identity),
                Err(error @ DirError::Older { .. }) => return Err(error.into()),
                // Ignore any other problem here: it affects only that drive's node, which reports it when it starts.
                _ => {}
            }
        }
        create_directory(dir)?;
        let lock = lock(dir)?;
        let s3 = Port::consecutive(listen, requested)?;
        let peer_ports: Vec<Port> =
            (1..=requested).map(|number| peer_port(dir, number, listen.ip())).collect::<Result<_, _>>()?;
        let consoles = console_ports(&shared.console, listen, requested)?;
        // If cluster.json exists but no drive does, the first start was interrupted: keep that file as it is.
        if !identities.is_empty() || !cluster_path(dir).exists() {
            key_files::load_or_create_cluster_file(dir, identities, None, &SystemEntropy)?;
        }
        // Save the root key before the cluster is formed with it. Otherwise a crash could leave the user without any key.
        let credentials = match (from_env, Credentials::read(dir)?) {
            (Some(from_env), _) => from_env,
            (None, Some(known)) => known,
            (None, None) => Credentials::generate(&*SystemEntropy::shared()),
        };
        credentials.write(dir)?;
        master_keys::create_if_missing(dir, &*SystemEntropy::shared())?;
        let mut nodes = Vec::new();
        for number in 1..=requested {
            let at = usize::from(number) - 1;
            let spec = NodeSpec {
                number,
                config: node_dir(dir, number).join("node.toml"),
                s3: s3[at].address,
                console: consoles.get(at).map(|port| port.address),
            };
            create_directory(&node_dir(dir, number))?;
            write_config(&spec, &peer_ports, shared)?;
            nodes.push(spec);
        }
        // If any node has a member record, the cluster exists.
        let bootstrapped = (1..=requested).any(|number| drive_dir(dir, number).join("member.json").exists());
        Ok(Self { nodes, credentials, bootstrapped, _ports: [s3, consoles, peer_ports], _lock: lock })
    }

    pub fn nodes(&self) -> &[NodeSpec] {
        &self.nodes
    }

    pub fn node(&self, number: u16) -> &NodeSpec {
        &self.nodes[usize::from(number) - 1]
    }

    pub fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    pub fn bootstraps(&self, spec: &NodeSpec) -> bool {
        !self.bootstrapped && spec.number == 1
    }
}

fn drive_dir(dir: &Path, number: u16) -> PathBuf {
    node_dir(dir, number).join(format!("drive-{number}"))
}

fn create_directory(dir: &Path) -> Result<(), LayoutError> {
    let created = key_files::create_directory(dir, 0o700);
    created.map_err(|source| LayoutError::File { path: dir.to_owned(), source })
}

/// One port for the console of each node, or none.
fn console_ports(settings: &ConsoleSettings, s3: SocketAddr, count: u16) -> Result<Vec<Port>, LayoutError> {
    let default = || anyhow::Ok(Port::consecutive(console::default_address(s3)?, count)?);
    match settings.listen {
        Some(ConsoleListen::Off) => Ok(Vec::new()),
        Some(ConsoleListen::At(first)) => Port::consecutive(first, count),
        None => Ok(default().unwrap_or_else(|error| {
            crate::output::notice(console::default_address_warning(error));
            Vec::new()
        })),
    }
}

/// Claims the port on which a node listens for its peers: the one in its node.toml if that is still free, or else a random one.
fn peer_port(dir: &Path, number: u16, ip: IpAddr) -> Result<Port, LayoutError> {
    let path = node_dir(dir, number).join("node.toml");
    let before = if path.exists() { Settings::from_file(&path).resolve()?.peer_listen } else { None };
    Port::reuse(before, if ip.is_unspecified() { std::net::Ipv4Addr::LOCALHOST.into() } else { ip })
}

fn write_config(spec: &NodeSpec, peer_ports: &[Port], shared: &NodeConfig) -> Result<(), LayoutError> {
    let config = NodeConfig {
        console: ConsoleSettings {
            listen: Some(spec.console.map_or(ConsoleListen::Off, ConsoleListen::At)),
            url: shared.console.url.clone().filter(|_| spec.number == 1),
            s3_url: shared.console.s3_url.clone(),
        },
        drives: vec![PathBuf::from(format!("drive-{}", spec.number))],
        peer_listen: Some(peer_ports[usize::from(spec.number) - 1].address),
        peers: peer_ports.iter().map(|port| port.address.into()).collect(),
        listen: Some(spec.s3),
        master_keys: Some(PathBuf::from("../master.keys")),
        state: PathBuf::from(".."),
        timeouts: TIMEOUTS,
        ..shared.clone()
    };
    let failed = |source| LayoutError::File { path: spec.config.clone(), source };
    let text = config.to_toml().map_err(|error| failed(std::io::Error::other(error)))?;
    let temporary = spec.config.with_extension("new");
    std::fs::write(&temporary, text).and_then(|()| std::fs::rename(&temporary, &spec.config)).map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_node::config::cluster_file::ClusterFile;

    fn prepare(dir: &Path, nodes: u16) -> Result<Layout, LayoutError> {
        Layout::prepare(dir, nodes, "127.0.0.1:0".parse().unwrap(), &NodeConfig::default())
    }

    #[test]
    fn layout_is_created_once_and_reused() {
        // Where there are more loopback addresses, use one on which no other test can take a port between the two starts.
        let listen = if cfg!(target_os = "linux") { "127.0.0.2:0" } else { "127.0.0.1:0" };
        let prepare = |dir: &Path, nodes| Layout::prepare(dir, nodes, listen.parse().unwrap(), &NodeConfig::default());
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(existing_node_count(dir.path()), None);
        let existing = prepare(dir.path(), 3).unwrap();
        assert_eq!(existing_node_count(dir.path()), Some(3));
        assert!(existing.bootstraps(existing.node(1)) && !existing.bootstraps(existing.node(2)));
        let ports: Vec<u16> = existing.nodes().iter().map(|spec| spec.s3.port()).collect();
        assert!(ports[1] == ports[0] + 1 && ports[2] == ports[0] + 2, "{ports:?}");
        let before = Settings::from_file(&existing.node(2).config).resolve().unwrap();
        let cluster = ClusterFile::read(&before.cluster_file_path()).unwrap();
        let (again, existing) = {
            let known = existing.credentials().clone();
            drop(existing);
            (prepare(dir.path(), 3).unwrap(), known)
        };
        let after = Settings::from_file(&again.node(2).config).resolve().unwrap();
        assert_eq!((after.peer_listen, &after.peers), (before.peer_listen, &before.peers));
        assert_eq!(ClusterFile::read(&after.cluster_file_path()).unwrap(), cluster);
        assert_eq!(again.credentials(), &existing);
    }

    #[test]
    fn locked_or_mismatched_directory_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let held = prepare(dir.path(), 3).unwrap();
        let again = prepare(dir.path(), 3);
        assert!(matches!(again, Err(LayoutError::Locked(_))));
        drop(held);
        let other = prepare(dir.path(), 4);
        assert!(matches!(other, Err(LayoutError::ProcessCountMismatch { existing: 3, requested: 4, .. })));
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("drive-1")).unwrap();
        assert!(matches!(prepare(dir.path(), 3), Err(LayoutError::SingleProcess(_))));
    }
}
