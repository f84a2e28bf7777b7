//! `cairn server`: runs a standalone server.

use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::path::PathBuf;

use cairn_node::config::access_log::AccessLogConfig;
use cairn_node::config::console::ConsoleSettings;
use cairn_node::config::file::FileError;
use cairn_node::config::listen_address;
use cairn_node::config::server::{ConfigError, ServerConfig, ServerOverrides};
use cairn_node::runtime::server_process::{self, ServerOptions};

use cairn_core::DriveId;
use cairn_node::config::log_retention::LogRetention;
use cairn_node::config::tls::TlsArgs;
use cairn_node::config::trusted_proxy::TrustedProxy;
use clap::Args;

#[derive(Debug, Args)]
pub struct ServerArgs {
    /// One directory per drive, in any order. Several may be joined with colons
    #[arg(value_name = "DIR", env = "CAIRN_DRIVES", value_delimiter = ':')]
    drives: Vec<PathBuf>,
    /// Configuration file; flags override it
    #[arg(long, value_name = "FILE", env = "CAIRN_CONFIG")]
    config: Option<PathBuf>,
    /// Address of the S3 endpoint [default: 127.0.0.1:9000]
    #[arg(long, value_name = "HOST:PORT", env = "CAIRN_LISTEN", value_parser = listen_address::parse)]
    listen: Option<SocketAddr>,
    /// Address of the unauthenticated Prometheus and health endpoints [default: off]
    #[arg(long, value_name = "HOST:PORT", env = "CAIRN_METRICS", value_parser = listen_address::parse)]
    metrics: Option<SocketAddr>,
    /// Directory for key files and the server's address; must not be on a data drive. Back up its cluster.json, which is needed to
    /// decrypt access keys [default: /var/lib/cairn]
    #[arg(long, value_name = "DIR", env = "CAIRN_STATE")]
    state: Option<PathBuf>,
    /// Create a new cluster on empty drives. Use it once, and never in a systemd unit
    #[arg(long)]
    form: bool,
    /// Declare these drives permanently lost and start without them. Required if too few drives remain to write the operation log
    #[arg(long, value_name = "ID,...", value_delimiter = ',')]
    without: Vec<DriveId>,
    /// With --without: start even if operations stored only on those drives are lost
    #[arg(long, requires = "without")]
    accept_loss: bool,
    /// Store each drive's chunk index on disk, with a cache of this size. This halves memory per chunk, but slows reads and startup
    /// [default: index in memory]
    #[arg(long, value_name = "MIB", env = "CAIRN_INDEX_CACHE_MIB")]
    index_cache_mib: Option<NonZeroU16>,
    /// Reject SigV2, which older clients use for presigned URLs and which does not cover the whole request
    #[arg(long)]
    no_signature_v2: bool,
    /// Take the client's address and protocol from X-Forwarded-For and X-Forwarded-Proto if the peer is in this network; repeatable
    #[arg(long, value_name = "CIDR", env = "CAIRN_TRUSTED_PROXIES", value_delimiter = ',')]
    trusted_proxy: Vec<TrustedProxy>,
    /// Master keys for encryption at rest, one `NAME KEY` per line; must not be on a data drive. Without it, only SSE-C is available
    #[arg(long, value_name = "FILE", env = "CAIRN_MASTER_KEYS")]
    master_keys: Option<PathBuf>,
    #[command(flatten)]
    console: ConsoleSettings,
    #[command(flatten)]
    tls: TlsArgs,
    #[command(flatten)]
    log_retention: LogRetention,
    #[command(flatten)]
    access_log: AccessLogConfig,
}

/// Runs the server until it is shut down.
pub async fn run(args: ServerArgs) -> anyhow::Result<()> {
    let config = config(&args)?;
    let ServerArgs { form, without, accept_loss, index_cache_mib, .. } = args;
    server_process::run(config, ServerOptions { form, without, accept_loss, index_cache_mib }).await
}

fn config(args: &ServerArgs) -> Result<ServerConfig, ConfigError> {
    ServerConfig::resolve(&ServerOverrides {
        config: args.config.clone(),
        drives: args.drives.clone(),
        listen: args.listen,
        metrics: args.metrics,
        state: args.state.clone(),
        no_signature_v2: args.no_signature_v2,
        trusted_proxies: args.trusted_proxy.clone(),
        master_keys: args.master_keys.clone(),
        tls: args.tls.config().map_err(|source| FileError::Unreadable { path: ".".into(), source })?,
        log_retention: args.log_retention,
        access_log: args.access_log.clone(),
        console: args.console.clone(),
    })
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::time::Duration;

    use cairn_node::config::server::{DEFAULT_LISTEN, DEFAULT_STATE_DIR};
    use clap::Parser;

    use super::*;
    use crate::commands::{Cli, Command, parse};

    fn resolve(line: &[&str]) -> Result<ServerConfig, ConfigError> {
        let parsed = Cli::try_parse_from(["cairn", "server"].iter().chain(line)).unwrap();
        let Command::Server(args) = parsed.command else { panic!("another command") };
        config(&args)
    }

    #[test]
    fn flags_override_file_and_file_overrides_defaults() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("server.toml");
        std::fs::write(
            &path,
            "drives = ['a', '/b']\nlisten = '0.0.0.0:80'\nmetrics = '127.0.0.1:81'\nsignature_v2 = false\nshutdown_delay_seconds = 3\nmaster_keys = 'keys'\n[log_retention]\ndays = 30\n",
        )
        .unwrap();
        let file = path.to_str().unwrap();
        let from_file = resolve(&["--config", file]).unwrap();
        assert_eq!(from_file.drives, [home.path().join("a"), PathBuf::from("/b")]);
        assert_eq!((from_file.listen.port(), from_file.signature_v2), (80, false));
        assert_eq!(from_file.drain_delay, Duration::from_secs(3));
        assert_eq!(from_file.master_keys, Some(home.path().join("keys")));
        assert_eq!(from_file.state, Path::new(DEFAULT_STATE_DIR));
        assert_eq!(from_file.metrics.map(|metrics| metrics.port()), Some(81));
        let mixed =
            resolve(&["/c", "--config", file, "--listen", "127.0.0.1:9", "--state", "s", "--log-retention-mib", "64"])
                .unwrap();
        assert_eq!((mixed.drives, mixed.listen.port()), (vec![PathBuf::from("/c")], 9));
        assert_eq!(mixed.state, Path::new("s"));
        assert_eq!(from_file.log_retention, LogRetention { days: Some(30), mib: None });
        assert_eq!(mixed.log_retention, LogRetention { days: Some(30), mib: Some(64) });
        assert_eq!(resolve(&["/c"]).unwrap().listen, DEFAULT_LISTEN);
        assert_eq!(resolve(&["/c"]).unwrap().metrics, None, "metrics are off by default");
    }

    #[test]
    fn invalid_configuration_error_names_key_and_file() {
        assert!(matches!(resolve(&[]), Err(ConfigError::NoDrives)));
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("server.toml");
        std::fs::write(&path, "drivs = []\n").unwrap();
        let error = resolve(&["--config", path.to_str().unwrap()]).unwrap_err().to_string();
        assert!(error.contains("drivs") && error.contains("server.toml"), "{error}");
    }

    #[test]
    fn accept_loss_requires_drive_ids() {
        assert!(parse("cairn server a b c --form").is_ok());
        assert!(parse("cairn server a --accept-loss").is_err());
        let Ok(Command::Server(args)) =
            parse("cairn server a:b --without 00000000000000ab,00000000000000cd --accept-loss")
        else {
            panic!("rejected")
        };
        assert_eq!((args.drives.len(), args.without), (2, vec![DriveId(0xab), DriveId(0xcd)]));
        assert!(parse("cairn server a --without x").is_err());
        assert!(parse("cairn drive replace disk-3 /srv/disk-7 --dir x").is_ok());
    }
}
