//! What a server is told: by flags, else by the environment, else by a file. Paths in the file are relative to it.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_gateway::GatewayConfig;
use serde::Deserialize;

use crate::config::file::{self, FileError};
use crate::config::log_retention::History;
use crate::config::tls::TlsConfig;

/// More drives than a machine can have here.
const DRIVES_MAX: usize = 64;

/// The default state directory.
pub const STATE_USUAL: &str = "/var/lib/cairn";

/// Where S3 is served, when nobody says: to this machine alone.
pub const LISTEN_USUAL: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 9000);

/// What stands in a server's file.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    /// A directory on each disk.
    #[serde(default)]
    drives: Vec<PathBuf>,
    listen: Option<SocketAddr>,
    metrics: Option<SocketAddr>,
    state: Option<PathBuf>,
    signature_v2: Option<bool>,
    balancer_seconds: Option<u64>,
    master_keys: Option<PathBuf>,
    tls: Option<TlsConfig>,
    #[serde(default)]
    history: History,
}

/// Settings from flags and the environment. They take precedence over the configuration file.
#[derive(Debug, Default)]
pub struct ServerOverrides {
    /// The configuration file.
    pub config: Option<PathBuf>,
    pub drives: Vec<PathBuf>,
    pub listen: Option<SocketAddr>,
    pub metrics: Option<SocketAddr>,
    pub state: Option<PathBuf>,
    pub no_signature_v2: bool,
    pub master_keys: Option<PathBuf>,
    pub tls: Option<TlsConfig>,
    pub history: History,
}

/// What a server runs with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerConfig {
    /// A directory on each disk.
    pub drives: Vec<PathBuf>,
    /// Where S3 is served.
    pub listen: SocketAddr,
    /// Where metrics are told, if anywhere.
    pub metrics: Option<SocketAddr>,
    /// The state directory: the cluster file, the root key and the address of the process. It must be on no data drive.
    pub state: PathBuf,
    /// Whether signatures of version 2 are accepted.
    pub signature_v2: bool,
    /// How long it goes on serving when it is told to end, where somebody polls whether it is ready.
    pub balancer_patience: Duration,
    /// The file of keys that seal what objects are encrypted with. Without it only customers' keys encrypt.
    pub master_keys: Option<PathBuf>,
    /// The certificate that S3 is served with; in plain text where there is none.
    pub tls: Option<TlsConfig>,
    /// How much of the log is kept.
    pub history: History,
}

/// Why a server does not know what to run with.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// Its file, or one that it names, cannot be used.
    #[error(transparent)]
    File(#[from] FileError),
    /// Nobody named a drive.
    #[error(
        "name the drives' directories: on the command line, in CAIRN_DRIVES or as `drives` in the file of --config"
    )]
    NoDrives,
    /// Too many were named.
    #[error("{0} directories are named, a machine has at most {DRIVES_MAX} drives")]
    TooMany(usize),
}

impl ServerConfig {
    /// Puts flags, environment and file together. Clap has looked at flags and environment already.
    pub fn settle(args: &ServerOverrides) -> Result<Self, ConfigError> {
        let file = args.config.as_deref().map(File::read).transpose()?.unwrap_or_default();
        let drives = if args.drives.is_empty() { file.drives } else { args.drives.clone() };
        if drives.is_empty() {
            return Err(ConfigError::NoDrives);
        }
        if drives.len() > DRIVES_MAX {
            return Err(ConfigError::TooMany(drives.len()));
        }
        Ok(Self {
            drives,
            listen: args.listen.or(file.listen).unwrap_or(LISTEN_USUAL),
            metrics: args.metrics.or(file.metrics),
            state: args.state.clone().or(file.state).unwrap_or_else(|| PathBuf::from(STATE_USUAL)),
            signature_v2: !args.no_signature_v2 && file.signature_v2.unwrap_or(true),
            balancer_patience: file
                .balancer_seconds
                .map_or(GatewayConfig::default().balancer_patience, Duration::from_secs),
            master_keys: args.master_keys.clone().or(file.master_keys),
            tls: args.tls.clone().or(file.tls),
            history: args.history.or(file.history),
        })
    }
}

impl File {
    fn read(path: &Path) -> Result<Self, FileError> {
        let (mut file, dir): (Self, _) = file::read(path)?;
        file.tls = file.tls.map(|tls| tls.below(&dir));
        file.state = file.state.map(|state| dir.join(state));
        file.master_keys = file.master_keys.map(|keys| dir.join(keys));
        for drive in &mut file.drives {
            *drive = dir.join(&*drive);
        }
        Ok(file)
    }
}
