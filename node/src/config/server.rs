//! The configuration of `cairn server`. Flags override the environment, which overrides the file. Paths in the file are
//! relative to it.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_gateway::GatewayConfig;
use serde::Deserialize;

use crate::config::access_log::AccessLogConfig;
use crate::config::console::ConsoleSettings;
use crate::config::file::{self, FileError};
use crate::config::log_retention::LogRetention;
use crate::config::tls::TlsConfig;
use crate::config::trusted_proxy::TrustedProxy;
use crate::config::vault::VaultConfig;

const DRIVES_MAX: usize = 64;

pub const DEFAULT_STATE_DIR: &str = "/var/lib/cairn";

/// The default S3 address, reachable only from this machine.
pub const DEFAULT_LISTEN: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 9000);

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    #[serde(default)]
    drives: Vec<PathBuf>,
    listen: Option<SocketAddr>,
    metrics: Option<SocketAddr>,
    state: Option<PathBuf>,
    signature_v2: Option<bool>,
    #[serde(default)]
    trusted_proxies: Vec<TrustedProxy>,
    shutdown_delay_seconds: Option<u64>,
    master_keys: Option<PathBuf>,
    vault: Option<VaultConfig>,
    tls: Option<TlsConfig>,
    #[serde(default)]
    log_retention: LogRetention,
    #[serde(default)]
    access_log: AccessLogConfig,
    #[serde(default)]
    console: ConsoleSettings,
}

/// Settings from flags and the environment. They take precedence over the configuration file.
#[derive(Debug, Default)]
pub struct ServerOverrides {
    pub config: Option<PathBuf>,
    pub drives: Vec<PathBuf>,
    pub listen: Option<SocketAddr>,
    pub metrics: Option<SocketAddr>,
    pub state: Option<PathBuf>,
    pub no_signature_v2: bool,
    pub trusted_proxies: Vec<TrustedProxy>,
    pub master_keys: Option<PathBuf>,
    pub tls: Option<TlsConfig>,
    pub log_retention: LogRetention,
    pub access_log: AccessLogConfig,
    pub console: ConsoleSettings,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerConfig {
    /// One directory on each drive.
    pub drives: Vec<PathBuf>,
    /// The S3 address.
    pub listen: SocketAddr,
    /// The address of the Prometheus endpoint. Off by default.
    pub metrics: Option<SocketAddr>,
    /// The state directory: the cluster file, the root key and the address of the process. It must be on no data drive.
    pub state: PathBuf,
    pub signature_v2: bool,
    /// The peers whose `X-Forwarded-For` and `X-Forwarded-Proto` headers describe the client.
    pub trusted_proxies: Vec<TrustedProxy>,
    /// How long S3 is still served after a shutdown signal, if a load balancer polls readiness.
    pub drain_delay: Duration,
    /// The master key file for encryption at rest. Without it or `vault`, only SSE-C is available.
    pub master_keys: Option<PathBuf>,
    /// The transit engine that holds further master keys.
    pub vault: Option<VaultConfig>,
    /// The certificate for S3. Without it S3 is served over plain HTTP.
    pub tls: Option<TlsConfig>,
    pub log_retention: LogRetention,
    pub access_log: AccessLogConfig,
    pub console: ConsoleSettings,
}

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(
        "no drives given: list their directories on the command line, in CAIRN_DRIVES or as `drives` in the \
         --config file"
    )]
    NoDrives,
    #[error("{0} directories given, but a machine supports at most {DRIVES_MAX} drives")]
    TooManyDrives(usize),
}

impl ServerConfig {
    /// Merges the overrides with the configuration file and the defaults.
    pub fn resolve(overrides: &ServerOverrides) -> Result<Self, ConfigError> {
        let file = overrides.config.as_deref().map(File::read).transpose()?.unwrap_or_default();
        let drives = if overrides.drives.is_empty() { file.drives } else { overrides.drives.clone() };
        if drives.is_empty() {
            return Err(ConfigError::NoDrives);
        }
        if drives.len() > DRIVES_MAX {
            return Err(ConfigError::TooManyDrives(drives.len()));
        }
        Ok(Self {
            drives,
            listen: overrides.listen.or(file.listen).unwrap_or(DEFAULT_LISTEN),
            metrics: overrides.metrics.or(file.metrics),
            state: overrides.state.clone().or(file.state).unwrap_or_else(|| PathBuf::from(DEFAULT_STATE_DIR)),
            signature_v2: !overrides.no_signature_v2 && file.signature_v2.unwrap_or(true),
            trusted_proxies: if overrides.trusted_proxies.is_empty() {
                file.trusted_proxies
            } else {
                overrides.trusted_proxies.clone()
            },
            drain_delay: file.shutdown_delay_seconds.map_or(GatewayConfig::default().drain_delay, Duration::from_secs),
            master_keys: overrides.master_keys.clone().or(file.master_keys),
            vault: file.vault,
            tls: overrides.tls.clone().or(file.tls),
            log_retention: overrides.log_retention.or(file.log_retention),
            access_log: overrides.access_log.clone().or(file.access_log),
            console: overrides.console.clone().or(file.console),
        })
    }
}

impl File {
    fn read(path: &Path) -> Result<Self, FileError> {
        let (mut file, dir): (Self, _) = file::read(path)?;
        file.tls = file.tls.map(|tls| tls.relative_to(&dir));
        file.vault = file.vault.map(|vault| vault.relative_to(&dir));
        file.access_log = file.access_log.relative_to(&dir);
        file.state = file.state.map(|state| dir.join(state));
        file.master_keys = file.master_keys.map(|keys| dir.join(keys));
        for drive in &mut file.drives {
            *drive = dir.join(&*drive);
        }
        Ok(file)
    }
}
