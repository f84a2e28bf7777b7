//! The arguments of `cairn dev`.

use std::net::SocketAddr;
use std::path::PathBuf;

use cairn_node::config::access_log::AccessLogConfig;
use cairn_node::config::console::ConsoleSettings;
use cairn_node::config::listen_address;
use cairn_node::config::log_retention::LogRetention;
use cairn_node::config::tls::TlsArgs;
use cairn_node::config::trusted_proxy::TrustedProxy;
use clap::Args;

#[derive(Debug, Args)]
pub struct DevArgs {
    /// Directory for all data and keys; created if missing
    #[arg(long, default_value = "./cairn-data", value_name = "DIR")]
    pub dir: PathBuf,
    /// Address of the S3 endpoint. Port 0 selects a free port and prints it
    #[arg(long, default_value = "127.0.0.1:9000", value_name = "HOST:PORT", value_parser = listen_address::parse)]
    pub listen: SocketAddr,
    /// Address of the unauthenticated Prometheus and health endpoints [default: off]
    #[arg(long, value_name = "HOST:PORT", value_parser = listen_address::parse, conflicts_with = "processes")]
    pub metrics: Option<SocketAddr>,
    /// Number of directories to use as drives [default: 6, or the number that DIR was created with]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=64))]
    pub drives: Option<u16>,
    /// Run N node processes with one drive each, serving S3 on consecutive ports from --listen
    /// [default: a single process, or the number that DIR was created with]
    #[arg(long, value_name = "N", conflicts_with = "drives", value_parser = clap::value_parser!(u16).range(1..=32))]
    pub processes: Option<u16>,
    /// Reject SigV2, which older clients use for presigned URLs and which does not cover the whole request
    #[arg(long)]
    pub no_signature_v2: bool,
    /// Take the client's address and protocol from X-Forwarded-For and X-Forwarded-Proto if the peer is in this network; repeatable
    #[arg(long, value_name = "CIDR", value_delimiter = ',', conflicts_with = "processes")]
    pub trusted_proxy: Vec<TrustedProxy>,
    /// Length of a day in lifecycle rules, for testing them [default: 86400]
    #[arg(long, value_name = "SECONDS", conflicts_with = "processes", value_parser = clap::value_parser!(u32).range(1..=86_400))]
    pub lifecycle_day: Option<u32>,
    #[command(flatten)]
    pub console: ConsoleSettings,
    #[command(flatten)]
    pub tls: TlsArgs,
    #[command(flatten)]
    pub log_retention: LogRetention,
    #[command(flatten)]
    pub access_log: AccessLogConfig,
    /// Fault injection: crash when repair reaches this failpoint
    #[arg(long, hide = true, value_name = "FAILPOINT", conflicts_with = "processes")]
    pub crash_at: Option<cairn_repair::execute::failpoints::Failpoint>,
    /// Fault injection: this drive acknowledges writes without storing them
    #[arg(long, hide = true, value_name = "LABEL", conflicts_with = "processes")]
    pub lose_writes_on: Option<String>,
}
