//! `node.toml`: the configuration of a cluster node. Paths are relative to the file.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::config::access_log::AccessLogConfig;
use crate::config::console::ConsoleSettings;
use crate::config::file::{self, FileError};
use crate::config::key_files::{self, InsideDrive};
use crate::config::log_retention::LogRetention;
use crate::config::node_tls::NodeTlsConfig;
use crate::config::tls::TlsConfig;
use crate::config::trusted_proxy::TrustedProxy;
use crate::config::vault::VaultConfig;

const DRIVES_MAX: usize = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    Gateway,
    Storage,
    /// Can be promoted to Raft voter.
    Metadata,
    /// Runs repair while it holds the repair lease.
    Repair,
}

impl Role {
    /// The default: every role.
    pub const ALL: [Self; 4] = [Self::Gateway, Self::Storage, Self::Metadata, Self::Repair];
}

/// Timeouts and delays, in seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Timeouts {
    /// How long a node may be unreachable before its drives are declared lost.
    pub grace_seconds: u64,
    /// How long a session outlives its process. The repair lease lasts as long.
    pub session_seconds: u64,
    /// How long there must be too few drives before data with no redundancy left is re-encoded.
    pub reencode_degraded_seconds: u64,
    /// The same delay for all other data, and for re-encoding data back to its profile after drives are added.
    pub reencode_all_seconds: u64,
    /// How long S3 is still served after a shutdown signal, if a load balancer polls readiness.
    pub shutdown_delay_seconds: u64,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self {
            grace_seconds: 15 * 60,
            session_seconds: 60,
            reencode_degraded_seconds: 60 * 60,
            reencode_all_seconds: 24 * 60 * 60,
            shutdown_delay_seconds: 5,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeConfig {
    pub cluster: PathBuf,
    /// One directory on each drive.
    pub drives: Vec<PathBuf>,
    /// The address on which other nodes reach this one.
    pub listen: SocketAddr,
    /// Peer addresses of some other nodes.
    #[serde(default)]
    pub seeds: Vec<SocketAddr>,
    /// The S3 address. Required for the `gateway` role.
    pub s3: Option<SocketAddr>,
    /// The address of the Prometheus endpoint. Off by default.
    pub metrics: Option<SocketAddr>,
    #[serde(default)]
    pub zone: String,
    #[serde(default = "all_roles")]
    pub roles: BTreeSet<Role>,
    #[serde(default = "default_true")]
    pub signature_v2: bool,
    /// The peers whose `X-Forwarded-For` and `X-Forwarded-Proto` headers describe the client.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub trusted_proxies: Vec<TrustedProxy>,
    /// If set, memtables are kept in sled in this directory, which is emptied at each start. Otherwise they are in
    /// memory.
    pub memtable_dir: Option<PathBuf>,
    /// If set, each drive keeps its chunk index in sled, with a cache of this size. Otherwise the index is in memory.
    pub index_cache_mib: Option<NonZeroU16>,
    /// The state directory, in which the node records its address and the root key for local commands.
    pub state: Option<PathBuf>,
    /// The master key file for encryption at rest. Without it or `vault`, only SSE-C is available.
    pub master_keys: Option<PathBuf>,
    /// The transit engine that holds further master keys.
    pub vault: Option<VaultConfig>,
    /// The certificate for S3. Without it S3 is served over plain HTTP.
    pub tls: Option<TlsConfig>,
    /// The certificate for connections between nodes. Without it they are authenticated but not encrypted.
    pub node_tls: Option<NodeTlsConfig>,
    #[serde(default)]
    pub log_retention: LogRetention,
    #[serde(default, skip_serializing_if = "AccessLogConfig::is_default")]
    pub access_log: AccessLogConfig,
    #[serde(default, skip_serializing_if = "ConsoleSettings::is_default")]
    pub console: ConsoleSettings,
    #[serde(default)]
    pub timeouts: Timeouts,
}

fn all_roles() -> BTreeSet<Role> {
    Role::ALL.into()
}

fn default_true() -> bool {
    true
}

impl NodeConfig {
    pub fn read(path: &Path) -> Result<Self, FileError> {
        let (mut config, dir): (Self, _) = file::read(path)?;
        config.validate().map_err(|reason| FileError::Malformed { path: path.to_owned(), reason })?;
        config.cluster = dir.join(&config.cluster);
        config.memtable_dir = config.memtable_dir.map(|path| dir.join(path));
        config.master_keys = config.master_keys.map(|keys| dir.join(keys));
        config.vault = config.vault.map(|vault| vault.relative_to(&dir));
        config.tls = config.tls.map(|tls| tls.relative_to(&dir));
        config.node_tls = config.node_tls.map(|tls| tls.relative_to(&dir));
        config.access_log = config.access_log.relative_to(&dir);
        config.state = config.state.map(|state| dir.join(state));
        for drive in &mut config.drives {
            *drive = dir.join(&*drive);
        }
        Ok(config)
    }

    /// Validates the settings. The error names the offending key.
    pub fn validate(&self) -> Result<(), String> {
        let reject_if = |condition: bool, reason: &str| if condition { Err(reason.to_owned()) } else { Ok(()) };
        reject_if(
            self.drives.is_empty(),
            "drives: at least one directory is required, because every node stores a copy of the log",
        )?;
        reject_if(self.drives.len() > DRIVES_MAX, "drives: at most 64 are supported")?;
        reject_if(
            self.drives.iter().collect::<BTreeSet<_>>().len() < self.drives.len(),
            "drives: a directory is listed twice",
        )?;
        reject_if(self.roles.is_empty(), "roles: at least one role is required")?;
        reject_if(
            self.roles.contains(&Role::Gateway) && self.s3.is_none(),
            "s3: the gateway role requires an S3 address",
        )?;
        reject_if(self.listen.port() == 0, "listen: port 0 is not allowed, because other nodes must know the port")?;
        reject_if(
            self.listen.ip().is_unspecified(),
            "listen: needs a routable address that other nodes can connect to, not 0.0.0.0",
        )?;
        reject_if(self.zone.len() > 64, "zone: at most 64 bytes")?;
        reject_if(self.timeouts.grace_seconds == 0, "timeouts.grace_seconds: must be at least 1")?;
        reject_if(self.timeouts.session_seconds < 4, "timeouts.session_seconds: must be at least 4")
    }

    /// Refuses key files that are inside a drive. Master keys are checked when they are read.
    pub fn require_keys_outside_drives(&self) -> Result<(), InsideDrive> {
        let tls_keys = self.tls.iter().map(|tls| &tls.key).chain(self.node_tls.iter().map(|tls| &tls.key));
        for file in tls_keys.chain([&self.cluster]) {
            key_files::require_outside_drives(file, &self.drives)?;
        }
        self.state.iter().try_for_each(|dir| key_files::require_state_outside_drives(dir, &self.drives))
    }

    pub fn has_role(&self, role: Role) -> bool {
        self.roles.contains(&role)
    }

    /// Serializes the configuration as TOML, with a header comment.
    pub fn to_toml(&self) -> Result<String, toml::ser::Error> {
        let header = "# A node of a Cairn cluster. Start it with: cairn node --config THIS_FILE\n\
                    # Paths are relative to this file. The settings are described in docs/reference/node.md.\n\n";
        Ok(format!("{header}{}", toml::to_string(self)?))
    }
}

impl Timeouts {
    pub fn grace(&self) -> Duration {
        Duration::from_secs(self.grace_seconds)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINIMAL: &str =
        "cluster = 'cluster.json'\ndrives = ['drive-1']\nlisten = '127.0.0.1:7001'\ns3 = '127.0.0.1:9000'\n";

    fn read(text: &str) -> Result<NodeConfig, FileError> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.toml");
        std::fs::write(&path, text).unwrap();
        NodeConfig::read(&path)
    }

    #[test]
    fn minimal_file_gets_defaults_and_absolute_paths() {
        let config = read(MINIMAL).unwrap();
        assert!(config.drives[0].is_absolute() && config.drives[0].ends_with("drive-1"));
        assert_eq!(config.roles, Role::ALL.into());
        assert_eq!(config.timeouts, Timeouts::default());
        let reparsed: NodeConfig = toml::from_str(&config.to_toml().unwrap()).unwrap();
        assert_eq!(reparsed, config);
    }

    #[test]
    fn invalid_settings_are_refused_by_key() {
        for (more, expected) in [
            ("colour = 'red'", "colour"),
            ("roles = []", "roles"),
            ("roles = ['king']", "king"),
            ("[timeouts]\ngrace_seconds = 0", "grace_seconds"),
            ("zone = 7", "zone"),
            ("trusted_proxies = ['10.0.0.0/8', 'proxy']", "not an IP address"),
        ] {
            let error = read(&format!("{MINIMAL}{more}\n")).unwrap_err().to_string();
            assert!(error.contains(expected), "{more}: {error}");
        }
        for (from, to, expected) in [
            ("['drive-1']", "[]", "drives"),
            ("['drive-1']", "['a', 'a']", "twice"),
            ("s3 = '127.0.0.1:9000'", "", "s3"),
            ("127.0.0.1:7001", "127.0.0.1:0", "listen"),
            ("127.0.0.1:7001", "0.0.0.0:7001", "listen"),
        ] {
            let error = read(&MINIMAL.replace(from, to)).unwrap_err().to_string();
            assert!(error.contains(expected), "{to}: {error}");
        }
    }
}
