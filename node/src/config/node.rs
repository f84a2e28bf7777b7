//! The configuration of a standalone server or a cluster node. `settings` describes each field, and `sources` fills them.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::num::NonZeroU16;
use std::path::PathBuf;
use std::time::Duration;

use bytesize::ByteSize;
use cairn_gateway::GatewayConfig;
use cairn_repair::RepairConfig;
use serde::{Deserialize, Serialize};

use crate::config::access_log::AccessLogConfig;
use crate::config::address::{self, Address, deserialize_listen};
use crate::config::backup::BackupSettings;
use crate::config::console::ConsoleSettings;
use crate::config::credentials::{Credentials, CredentialsError};
use crate::config::import::{ImportSettings, ROOT_PASSWORD, ROOT_USER, is_minio_root_disabled, minio_root};
use crate::config::join_token::SharedSecret;
use crate::config::key_files::{self, InsideDrive};
use crate::config::log_retention::LogRetention;
use crate::config::node_tls::NodeTlsConfig;
use crate::config::otlp::OtlpConfig;
use crate::config::secret::Secret;
use crate::config::state_dir::CLUSTER_FILE;
use crate::config::tls::TlsConfig;
use crate::config::trusted_proxy::{self, TrustedProxy};
use crate::config::vault::VaultConfig;
use crate::memory::{MEMORY_BYTES_MAX, MEMORY_BYTES_MIN};

pub const DEFAULT_STATE_DIR: &str = "/var/lib/cairn";

/// The value of `CAIRN_STATE` in the container image.
pub const IMAGE_STATE_DIR: &str = "/data/state";

/// The root secret key that a temporary server uses by default, and that is therefore publicly known.
pub(crate) const PUBLIC_SECRET_KEY: &str = "cairn-secret";

const DEFAULT_S3_PORT: u16 = 9000;

const DEFAULT_PEER_PORT: u16 = 7000;

pub(crate) const DRIVES_MAX: usize = 64;

const PEERS_MAX: usize = 256;

const CONNECTIONS_PER_CORE: usize = 512;

/// A grace period shorter than this indicates a development cluster.
const DEV_GRACE_MAX: Duration = Duration::from_secs(60);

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

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Timeouts {
    pub grace_seconds: u64,
    pub session_seconds: u64,
    pub reencode_degraded_seconds: u64,
    pub reencode_all_seconds: u64,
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

impl Timeouts {
    pub fn grace(&self) -> Duration {
        Duration::from_secs(self.grace_seconds)
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LogConfig {
    pub filter: Option<String>,
    pub format: LogFormat,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    #[default]
    Text,
    Json,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct NodeConfig {
    pub drives: Vec<PathBuf>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub metadata_drives: Vec<PathBuf>,
    #[serde(skip_serializing_if = "is_default")]
    pub metadata_cache_only: bool,
    pub state: PathBuf,
    #[serde(skip_serializing_if = "is_default")]
    pub persistent_root: bool,
    pub memory: Option<String>,
    pub index_cache_mib: Option<NonZeroU16>,
    #[serde(deserialize_with = "deserialize_listen")]
    pub listen: Option<SocketAddr>,
    #[serde(deserialize_with = "deserialize_listen")]
    pub metrics: Option<SocketAddr>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub trusted_proxies: Vec<TrustedProxy>,
    pub connections_max: Option<usize>,
    pub signature_v2: bool,
    pub auto_heal: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub domains: Vec<String>,
    pub region: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub cors_origins: Vec<String>,
    #[serde(skip_serializing)]
    pub root_access_key: Option<Secret>,
    #[serde(skip_serializing)]
    pub root_secret_key: Option<Secret>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub default_buckets: Vec<String>,
    pub apply: Option<PathBuf>,
    /// Empty for a standalone server.
    pub peers: Vec<Address>,
    #[serde(skip_serializing)]
    pub cluster_secret: Option<Secret>,
    #[serde(deserialize_with = "deserialize_listen")]
    pub peer_listen: Option<SocketAddr>,
    pub advertise: Option<Address>,
    pub node_name: Option<String>,
    pub zone: String,
    pub roles: BTreeSet<Role>,
    pub cluster_file: Option<PathBuf>,
    pub master_keys: Option<PathBuf>,
    pub vault: Option<VaultConfig>,
    pub tls: Option<TlsConfig>,
    pub node_tls: Option<NodeTlsConfig>,
    #[serde(skip_serializing_if = "is_default")]
    pub log_retention: LogRetention,
    #[serde(skip_serializing_if = "is_default")]
    pub backup: BackupSettings,
    #[serde(skip_serializing_if = "is_default")]
    pub log: LogConfig,
    #[serde(skip_serializing_if = "is_default")]
    pub access_log: AccessLogConfig,
    #[serde(skip_serializing_if = "is_default")]
    pub otlp: OtlpConfig,
    #[serde(skip_serializing_if = "is_default")]
    pub console: ConsoleSettings,
    pub timeouts: Timeouts,
    #[serde(skip_serializing_if = "is_default")]
    pub import: ImportSettings,
    /// In a takeover, MinIO's directories as the user listed them. `drives` then has Cairn's drives inside them.
    #[serde(skip)]
    pub taken_over: Vec<PathBuf>,
    /// All files that the settings refer to. Filled in only if `import.dirs` is set.
    #[serde(skip)]
    pub named_files: Vec<PathBuf>,
    /// Set only by `cairn dev --temp`.
    #[serde(skip)]
    pub is_temporary: bool,
}

fn is_region(name: &str) -> bool {
    (1..=64).contains(&name.len()) && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
}

/// Whether this is a valid pattern for `cors_origins`. Patterns that no browser's `Origin` header could match are invalid.
fn is_origin_pattern(pattern: &str) -> bool {
    let is_origin = pattern.split_once("://").is_some_and(|(_, host)| !host.is_empty() && !host.contains('/'));
    let is_plain = pattern.bytes().all(|byte| byte.is_ascii_graphic() && !byte.is_ascii_uppercase());
    pattern == "*" || (is_origin && is_plain && pattern.matches('*').count() <= 1)
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl Default for NodeConfig {
    fn default() -> Self {
        Self {
            drives: Vec::new(),
            metadata_drives: Vec::new(),
            metadata_cache_only: false,
            state: DEFAULT_STATE_DIR.into(),
            persistent_root: false,
            memory: None,
            index_cache_mib: None,
            listen: None,
            metrics: None,
            trusted_proxies: Vec::new(),
            connections_max: None,
            signature_v2: true,
            auto_heal: true,
            domains: Vec::new(),
            region: None,
            cors_origins: Vec::new(),
            root_access_key: None,
            root_secret_key: None,
            default_buckets: Vec::new(),
            apply: None,
            peers: Vec::new(),
            cluster_secret: None,
            peer_listen: None,
            advertise: None,
            node_name: None,
            zone: String::new(),
            roles: Role::ALL.into(),
            cluster_file: None,
            master_keys: None,
            vault: None,
            import: ImportSettings::default(),
            taken_over: Vec::new(),
            named_files: Vec::new(),
            tls: None,
            node_tls: None,
            log_retention: LogRetention::default(),
            backup: BackupSettings::default(),
            log: LogConfig::default(),
            access_log: AccessLogConfig::default(),
            otlp: OtlpConfig::default(),
            console: ConsoleSettings::default(),
            timeouts: Timeouts::default(),
            is_temporary: false,
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("expected a size of at least 512MiB and at most 64TiB, such as 4GiB")]
pub struct InvalidMemory;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MetadataDriveSettings {
    pub dirs: Vec<PathBuf>,
    /// Keeps the log and the durable copies of the runs on the data drives, however many metadata drives there are.
    pub cache_only: bool,
}

/// A setting is missing that is required to run a server, though not for other commands.
#[derive(Debug, thiserror::Error)]
pub enum Incomplete {
    #[error(
        "no drives given: list their directories on the command line, in CAIRN_DRIVES or as `drives` in the --config file"
    )]
    NoDrives,
    #[error("the peers use different ports, so --peer-listen must say which one is this node's")]
    NoPeerPort,
    #[error("--{0} is a setting of a cluster node, but --peers is missing")]
    NoPeers(&'static str),
}

#[derive(Debug, thiserror::Error)]
#[error("a storage-only node cannot create a cluster: give the first node the role `metadata`, and let this one join")]
pub struct StorageOnlyCreator;

impl NodeConfig {
    /// Checks the constraints that the types cannot express. The error is the setting's key and a reason.
    #[expect(clippy::too_many_lines, reason = "a table of all rules")]
    pub fn validate(&self) -> Result<(), (&'static str, String)> {
        fn has_duplicate<T: Ord>(items: &[T]) -> bool {
            items.iter().collect::<BTreeSet<_>>().len() < items.len()
        }
        const YEAR: u64 = 365 * 24 * 60 * 60;
        let (Timeouts { grace_seconds, session_seconds, shutdown_delay_seconds, .. }, peers) =
            (self.timeouts, self.peer_addresses());
        let advertised = self.advertised();
        let is_unroutable = |address: &Address| {
            address.port() == Some(0) || address.literal().is_some_and(|address| address.ip().is_unspecified())
        };
        let unroutable = "other nodes cannot connect to port 0 or to an address such as 0.0.0.0";
        let rules = [
            (self.drives.len() > DRIVES_MAX, "drives", "at most 64 are supported"),
            (has_duplicate(&self.drives), "drives", "a directory is listed twice"),
            (
                self.all_drives().len() > DRIVES_MAX,
                "metadata_drives",
                "at most 64 drives of both classes are supported",
            ),
            (
                has_duplicate(&self.all_drives()),
                "metadata_drives",
                "a directory is listed twice, or also as a data drive",
            ),
            (
                !self.metadata_drives.is_empty() && (self.is_storage_only() || !self.has_role(Role::Storage)),
                "metadata_drives",
                "only a node with both chunks and metadata has two classes of drives: remove this setting, or change --roles",
            ),
            (peers.len() > PEERS_MAX, "peers", "at most 256 can be listed"),
            (has_duplicate(&peers), "peers", "an address is listed twice"),
            (peers.iter().any(is_unroutable), "peers", unroutable),
            (self.peer_listen.is_some_and(|listen| listen.port() == 0), "peer_listen", unroutable),
            (advertised.as_ref().is_some_and(is_unroutable), "advertise", unroutable),
            (
                self.domains.iter().any(|name| name.parse::<Address>().map_or(true, |it| it.port().is_some())),
                "domains",
                "expected host names without a port, such as s3.example.org",
            ),
            (
                !self.region.as_deref().is_none_or(is_region),
                "region",
                "expected up to 64 lower-case letters, digits and hyphens",
            ),
            (
                !self.cors_origins.iter().all(|origin| is_origin_pattern(origin)),
                "cors_origins",
                "expected *, or origins in lower case without a path and with at most one *, such as https://*.example.org",
            ),
            (self.connections_max.is_some_and(|count| count < 16), "connections_max", "must be at least 16"),
            (self.roles.is_empty(), "roles", "at least one role is required"),
            (self.import.reserve_percent > Some(100), "import.reserve_percent", "must be at most 100"),
            (
                !self.node_name.as_deref().is_none_or(crate::config::host::is_node_name),
                "node_name",
                "expected a host name of up to 63 characters, without a port",
            ),
            (self.zone.len() > 64, "zone", "at most 64 bytes"),
            (!(1..=YEAR).contains(&grace_seconds), "timeouts.grace_seconds", "must be at least 1, and at most a year"),
            (!(4..=86_400).contains(&session_seconds), "timeouts.session_seconds", "must be between 4 and 86400"),
            (shutdown_delay_seconds > 3600, "timeouts.shutdown_delay_seconds", "must be at most 3600"),
            (self.log_retention.days > Some(36_500), "log_retention.days", "must be at most 36500"),
            (
                self.log_retention.audit_days.is_some_and(|days| !(1..=36_500).contains(&days)),
                "log_retention.audit_days",
                "must be from 1 to 36500",
            ),
            (
                self.backup.interval_seconds.is_some_and(|seconds| !(1..=86_400).contains(&seconds)),
                "backup.interval_seconds",
                "must be between 1 and 86400",
            ),
        ];
        if let Some((_, key, reason)) = rules.into_iter().find(|(is_violated, ..)| *is_violated) {
            return Err((key, reason.to_owned()));
        }
        self.memory_bytes().map_err(|reason| ("memory", reason.to_string()))?;
        self.otlp.validate().map_err(|(key, reason)| (key, reason.to_owned()))?;
        self.shared_secret().map(drop).map_err(|reason| ("cluster_secret", reason.to_string()))
    }

    /// The memory budget, if one is set.
    pub fn memory_bytes(&self) -> Result<Option<u64>, InvalidMemory> {
        let parse = |text: &String| match text.trim().parse() {
            Ok(ByteSize(bytes @ MEMORY_BYTES_MIN..=MEMORY_BYTES_MAX)) => Ok(bytes),
            _ => Err(InvalidMemory),
        };
        self.memory.as_ref().map(parse).transpose()
    }

    pub fn require_complete(&self) -> Result<(), Incomplete> {
        let ports_differ = self.peers.iter().filter_map(Address::port).collect::<BTreeSet<_>>().len() > 1;
        let has_own_port = self.peer_listen.is_some() || self.advertise.as_ref().and_then(Address::port).is_some();
        if self.drives.is_empty() {
            return Err(Incomplete::NoDrives);
        }
        if ports_differ && !has_own_port { Err(Incomplete::NoPeerPort) } else { Ok(()) }
    }

    /// Fails if a setting that applies only to cluster nodes is given, because the user has probably forgotten `--peers`.
    pub fn require_standalone(&self) -> Result<(), Incomplete> {
        let given = [
            ("peer-listen", self.peer_listen.is_some()),
            ("advertise", self.advertise.is_some()),
            ("node-cert", self.node_tls.is_some()),
            ("cluster-file", self.cluster_file.is_some()),
            ("roles", self.roles.len() < Role::ALL.len()),
        ];
        given.into_iter().find(|(_, is_given)| *is_given).map_or(Ok(()), |(flag, _)| Err(Incomplete::NoPeers(flag)))
    }

    /// Refuses key files that are inside a drive. Master keys are checked when they are read.
    pub fn require_keys_outside_drives(&self) -> Result<(), InsideDrive> {
        let drives = self.all_drives();
        key_files::require_state_outside_drives(&self.state, &drives)?;
        let tls_keys = self.tls.iter().map(|tls| &tls.key).chain(self.node_tls.iter().map(|tls| &tls.key));
        tls_keys.chain(&self.cluster_file).try_for_each(|file| key_files::require_outside_drives(file, &drives))
    }

    /// The data drives and the metadata drives.
    pub fn all_drives(&self) -> Vec<PathBuf> {
        [&self.drives[..], &self.metadata_drives].concat()
    }

    pub fn metadata_drive_settings(&self) -> MetadataDriveSettings {
        MetadataDriveSettings { dirs: self.metadata_drives.clone(), cache_only: self.metadata_cache_only }
    }

    pub fn is_cluster_node(&self) -> bool {
        !self.peers.is_empty()
    }

    pub fn has_role(&self, role: Role) -> bool {
        self.roles.contains(&role)
    }

    /// Whether the node only stores chunks, and has no log and no rows.
    pub fn is_storage_only(&self) -> bool {
        self.roles.iter().eq([&Role::Storage])
    }

    /// By default, a standalone server is reachable only from its own machine.
    pub fn s3_address(&self) -> SocketAddr {
        let host = if self.is_cluster_node() { self.peer_listen_address().ip() } else { Ipv4Addr::LOCALHOST.into() };
        self.listen.unwrap_or(SocketAddr::new(host, DEFAULT_S3_PORT))
    }

    pub fn peer_listen_address(&self) -> SocketAddr {
        self.peer_listen.unwrap_or_else(|| address::all_interfaces(self.peer_port()))
    }

    fn peer_port(&self) -> u16 {
        let configured = self.peer_listen.map(|listen| listen.port());
        configured
            .or_else(|| self.advertise.iter().chain(&self.peers).find_map(Address::port))
            .unwrap_or(DEFAULT_PEER_PORT)
    }

    /// The peers with their ports, sorted, so that the order in which they were listed does not matter.
    pub fn peer_addresses(&self) -> Vec<Address> {
        let mut peers: Vec<Address> = self.peers.iter().map(|peer| peer.with_default_port(self.peer_port())).collect();
        peers.sort();
        peers
    }

    /// The address at which other nodes reach this one, if the settings determine it.
    pub fn advertised(&self) -> Option<Address> {
        let listen = self.peer_listen.filter(|listen| !listen.ip().is_unspecified()).map(Address::from);
        self.advertise.as_ref().map(|address| address.with_default_port(self.peer_port())).or(listen)
    }

    /// The settings of the gateway that need no files or sockets.
    pub fn gateway(&self) -> GatewayConfig {
        let default = GatewayConfig::default();
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let urls = self.console.url.iter().chain(&self.console.s3_url);
        let own_names = urls.map(|url| url.host().to_owned()).chain([cairn_platform::network::host_name()]).collect();
        GatewayConfig {
            connections_max: self.connections_max.unwrap_or(default.connections_max.max(CONNECTIONS_PER_CORE * cores)),
            signature_v2: self.signature_v2,
            domains: self.domains.clone(),
            own_names,
            has_public_key: self.root_secret_key.as_ref().is_some_and(|key| key.expose() == PUBLIC_SECRET_KEY),
            region: self.region.clone(),
            // The `cairn` command, the console and `mc admin` sign without knowing the region.
            accepts_other_regions: true,
            cors_origins: self.cors_origins.clone(),
            s3_url: self.console.s3_url.as_ref().map(|url| url.origin()),
            trusted_proxies: trusted_proxy::networks(&self.trusted_proxies),
            drain_delay: Duration::from_secs(self.timeouts.shutdown_delay_seconds),
            ..default
        }
    }

    /// The repair settings. A very short grace period indicates a development cluster, which gets shorter intervals throughout.
    pub fn repair(&self) -> RepairConfig {
        let timeouts = &self.timeouts;
        let default = if timeouts.grace() < DEV_GRACE_MAX { RepairConfig::for_dev() } else { RepairConfig::default() };
        RepairConfig {
            auto_heal: self.auto_heal,
            unseen_node_grace: timeouts.grace(),
            critical_reshape_delay: Duration::from_secs(timeouts.reencode_degraded_seconds),
            reshape_delay: Duration::from_secs(timeouts.reencode_all_seconds),
            ..default
        }
    }

    pub fn cluster_file_path(&self) -> PathBuf {
        self.cluster_file.clone().unwrap_or_else(|| self.state.join(CLUSTER_FILE))
    }

    pub fn shared_secret(&self) -> Result<Option<SharedSecret>, crate::config::join_token::InvalidToken> {
        self.cluster_secret.as_ref().map(|secret| SharedSecret::parse(secret.expose())).transpose()
    }

    /// The root key that the settings or the environment prescribe.
    pub fn root_key(&self) -> Result<Option<Credentials>, CredentialsError> {
        let text = |secret: &Option<Secret>| secret.as_ref().map(|secret| secret.expose().to_owned());
        match Credentials::from_pair(text(&self.root_access_key), text(&self.root_secret_key))? {
            None if !self.taken_over.is_empty() && is_minio_root_disabled() => Ok(None),
            None if !self.taken_over.is_empty() => {
                Credentials::from_pair(minio_root(ROOT_USER)?, minio_root(ROOT_PASSWORD)?)
            }
            None => Credentials::from_minio_environment(),
            key => Ok(key),
        }
    }

    /// Serializes the configuration as TOML, without secrets.
    pub fn to_toml(&self) -> Result<String, toml::ser::Error> {
        let header = "# A node of a Cairn cluster. Start it with: cairn server --config THIS_FILE\n\
                    # Paths are relative to this file. The settings are described in docs/reference/configuration.md.\n\n";
        Ok(format!("{header}{}", toml::to_string(self)?))
    }
}
