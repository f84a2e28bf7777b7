//! The arguments of `cairn dev`.

use std::net::SocketAddr;
use std::path::PathBuf;

use cairn_node::config::address;
use cairn_node::config::sources::{Scope, Settings};
use clap::Args;

/// The settings of `cairn server` that `cairn dev` has too.
#[derive(Debug)]
pub struct DevSettings;

impl Scope for DevSettings {
    fn includes(key: &str) -> bool {
        let tables = ["tls.", "console.", "root_", "log.", "log_retention.", "backup.", "access_log.", "otlp."];
        tables.iter().any(|table| key.starts_with(table))
            || [
                "persistent_root",
                "memory",
                "connections_max",
                "signature_v2",
                "http2",
                "domains",
                "region",
                "cors_origins",
                "trusted_proxies",
                "default_buckets",
                "apply",
            ]
            .contains(&key)
    }
}

#[derive(Debug, Args)]
pub struct DevArgs {
    /// Directory for all data and keys; created if missing
    #[arg(long, default_value = "./cairn-data", value_name = "DIR")]
    pub dir: PathBuf,
    /// Address of the S3 endpoint. Port 0 selects a free port and prints it
    /// [default: 127.0.0.1:9000; with --temp, any free port if that is in use]
    #[arg(long, value_name = "HOST:PORT", value_parser = address::parse_listen)]
    pub listen: Option<SocketAddr>,
    /// Use one drive in a temporary directory, and delete it at exit. The root key defaults to `cairn` with the secret `cairn-secret`,
    /// and --memory to 1GiB. Settings in environment variables are ignored, except those of the log
    #[arg(long, conflicts_with_all = ["dir", "drives", "processes"])]
    pub temp: bool,
    /// With --temp: create a bucket for each subdirectory of DIR, and fill it with the files below that
    #[arg(long, value_name = "DIR", requires = "temp", conflicts_with_all = ["dir", "drives", "processes"])]
    pub seed: Option<PathBuf>,
    /// With --temp: when ready, print one line of JSON with endpoint, access_key and secret_key instead of the banner
    #[arg(long, requires = "temp", conflicts_with_all = ["dir", "drives", "processes"])]
    pub json: bool,
    /// Stop when the parent process exits. Give its PID if it may exit before the server has started
    #[arg(long, value_name = "PID", require_equals = true, conflicts_with = "processes", value_parser = clap::value_parser!(u32).range(1..))]
    pub exit_with_parent: Option<Option<u32>>,
    /// Address of the unauthenticated Prometheus and health endpoints [default: off]
    #[arg(long, value_name = "HOST:PORT", value_parser = address::parse_listen, conflicts_with = "processes")]
    pub metrics: Option<SocketAddr>,
    /// Number of directories to use as drives [default: 6, or the number that DIR was created with]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=64))]
    pub drives: Option<u16>,
    /// Run N node processes with one drive each, serving S3 on consecutive ports from --listen
    /// [default: a single process, or the number that DIR was created with]
    #[arg(long, value_name = "N", conflicts_with = "drives", value_parser = clap::value_parser!(u16).range(1..=32))]
    pub processes: Option<u16>,
    /// Length of a day in lifecycle rules, for testing them [default: 86400]
    #[arg(long, value_name = "SECONDS", conflicts_with = "processes", value_parser = clap::value_parser!(u32).range(1..=86_400))]
    pub lifecycle_day: Option<u32>,
    /// Fault injection: crash when repair reaches this failpoint
    #[arg(long, hide = true, value_name = "FAILPOINT", conflicts_with = "processes")]
    pub crash_at: Option<cairn_repair::execute::failpoints::Failpoint>,
    /// Fault injection: the first repair task that reaches this failpoint panics
    #[arg(long, hide = true, value_name = "FAILPOINT", conflicts_with = "processes")]
    pub panic_at: Option<cairn_repair::execute::failpoints::Failpoint>,
    /// Fault injection: this drive acknowledges writes without storing them
    #[arg(long, hide = true, value_name = "LABEL", conflicts_with = "processes")]
    pub lose_writes_on: Option<String>,
    #[command(flatten)]
    pub settings: Settings<DevSettings>,
}
