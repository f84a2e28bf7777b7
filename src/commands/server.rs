//! `cairn server`: runs a standalone server.

use cairn_node::config::file::FileError;
use cairn_node::config::server::{ConfigError, ServerConfig, ServerOverrides};
use cairn_node::runtime::server_process::{self, ServerOptions};

use crate::cli::ServerArgs;

/// Runs the server until it is shut down.
pub async fn run(args: ServerArgs) -> anyhow::Result<()> {
    let config = config(&args)?;
    let ServerArgs { form, without, accept_loss, index_cache_mib, .. } = args;
    server_process::run(config, ServerOptions { form, without, accept_loss, index_cache_mib }).await
}

fn config(args: &ServerArgs) -> Result<ServerConfig, ConfigError> {
    ServerConfig::settle(&ServerOverrides {
        config: args.config.clone(),
        drives: args.drives.clone(),
        listen: args.listen,
        metrics: args.metrics,
        state: args.state.clone(),
        no_signature_v2: args.no_signature_v2,
        master_keys: args.master_keys.clone(),
        tls: args.tls.config().map_err(|source| FileError::Unreadable { path: ".".into(), source })?,
        history: args.history,
    })
}

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};
    use std::time::Duration;

    use cairn_node::config::log_retention::History;
    use cairn_node::config::server::{LISTEN_USUAL, STATE_USUAL};
    use clap::Parser;

    use super::*;
    use crate::cli::{Cli, Command};

    fn settled(line: &[&str]) -> Result<ServerConfig, ConfigError> {
        let parsed = Cli::try_parse_from(["cairn", "server"].iter().chain(line)).unwrap();
        let Command::Server(args) = parsed.command else { panic!("another command") };
        config(&args)
    }

    #[test]
    fn flags_stand_above_the_file_and_the_file_above_what_is_usual() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("server.toml");
        std::fs::write(
            &path,
            "drives = ['a', '/b']\nlisten = '0.0.0.0:80'\nmetrics = '127.0.0.1:81'\nsignature_v2 = false\nbalancer_seconds = 3\nmaster_keys = 'keys'\n[history]\ndays = 30\n",
        )
        .unwrap();
        let file = path.to_str().unwrap();
        let from_file = settled(&["--config", file]).unwrap();
        assert_eq!(from_file.drives, [home.path().join("a"), PathBuf::from("/b")]);
        assert_eq!((from_file.listen.port(), from_file.signature_v2), (80, false));
        assert_eq!(from_file.balancer_patience, Duration::from_secs(3));
        assert_eq!(from_file.master_keys, Some(home.path().join("keys")));
        assert_eq!(from_file.state, Path::new(STATE_USUAL));
        assert_eq!(from_file.metrics.map(|metrics| metrics.port()), Some(81));
        let mixed =
            settled(&["/c", "--config", file, "--listen", "127.0.0.1:9", "--state", "s", "--history-mib", "64"])
                .unwrap();
        assert_eq!((mixed.drives, mixed.listen.port()), (vec![PathBuf::from("/c")], 9));
        assert_eq!(mixed.state, Path::new("s"));
        assert_eq!(from_file.history, History { days: Some(30), mib: None });
        assert_eq!(mixed.history, History { days: Some(30), mib: Some(64) });
        assert_eq!(settled(&["/c"]).unwrap().listen, LISTEN_USUAL);
        assert_eq!(settled(&["/c"]).unwrap().metrics, None, "nobody listens unless told to");
    }

    #[test]
    fn what_makes_no_sense_is_refused_by_name() {
        assert!(matches!(settled(&[]), Err(ConfigError::NoDrives)));
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("server.toml");
        std::fs::write(&path, "drivs = []\n").unwrap();
        let error = settled(&["--config", path.to_str().unwrap()]).unwrap_err().to_string();
        assert!(error.contains("drivs") && error.contains("server.toml"), "{error}");
    }
}
