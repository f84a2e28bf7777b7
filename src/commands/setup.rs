//! `cairn init` and `cairn join`: write the configuration of a cluster node, for clusters that are built one node at a time.

use std::path::PathBuf;
use std::process::ExitCode;

use cairn_node::config::cluster_file::ClusterFile;
use cairn_node::config::join_token::JoinToken;
use cairn_node::config::sources::{Scope, Settings};
use cairn_node::config::takeover;
use cairn_node::drives::user_state;
use cairn_node::process::modes::cluster_node::NodeOptions;
use cairn_node::setup::{self, NodeSetup, SetupOptions};
use clap::Args;

use super::server;
use crate::connection::NODE_DIR_DEFAULT;
use crate::output::{self, Text};

#[derive(Debug, Args)]
pub struct InitArgs {
    /// Convert a stopped standalone server, keeping its data in place. List all of its drives, and name its state directory with
    /// --state
    #[arg(long)]
    from_server: bool,
    /// Recreate this node's files from its existing drives, after every node has lost its files. Objects are kept. Access keys are
    /// lost unless a backup of cluster.json is in --dir. If any node still has its files, use `cairn join` instead
    #[arg(long, conflicts_with = "from_server")]
    recover: bool,
    #[command(flatten)]
    setup: SetupArgs,
}

#[derive(Debug, Args)]
pub struct JoinArgs {
    /// Join token, from `cairn node token` on any node. It contains the cluster secret; on a shared machine, pass it in the
    /// environment, because other users can see command lines
    #[arg(
        long,
        value_name = "TOKEN",
        env = "CAIRN_JOIN_TOKEN",
        hide_env_values = true,
        required_unless_present = "cluster"
    )]
    token: Option<String>,
    /// Use a copy of cluster.json instead of a token; requires --peers
    #[arg(long, value_name = "FILE", conflicts_with = "token", requires = "peers")]
    cluster: Option<PathBuf>,
    #[command(flatten)]
    setup: SetupArgs,
}

/// The settings that can be written to `node.toml`, and the root key, which has a file of its own.
#[derive(Debug)]
struct SetupSettings;

impl Scope for SetupSettings {
    fn includes(key: &str) -> bool {
        !key.starts_with("cluster_") && key != "vault.token" && !key.starts_with("otlp.headers")
    }
}

#[derive(Debug, Args)]
struct SetupArgs {
    /// Directory for node.toml, cluster.json and credentials.json. It becomes the node's state directory
    #[arg(long,  value_name = "DIR", env = "CAIRN_DIR", default_value = NODE_DIR_DEFAULT)]
    dir: PathBuf,
    /// Start the node afterwards, like `cairn server --config`
    #[arg(long)]
    run: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    settings: Settings<SetupSettings>,
}

impl SetupArgs {
    fn options(&self) -> anyhow::Result<SetupOptions> {
        Ok(SetupOptions::new(&self.dir, self.settings.resolve()?)?)
    }

    /// Prints the result, and starts the node if `--run` was given.
    fn finish(&self, node: &NodeSetup) -> anyhow::Result<ExitCode> {
        output::print(self.json, node, render(node))?;
        if !self.run {
            return Ok(ExitCode::SUCCESS);
        }
        server::run_node(Settings::from_file(&node.config).resolve()?, NodeOptions::default())
    }
}

pub fn init(args: &InitArgs) -> anyhow::Result<ExitCode> {
    let mut options = args.setup.options()?;
    let node = if args.recover {
        setup::recover::run(&options)?
    } else if args.from_server {
        if !takeover::locate(&mut options.config, args.setup.settings.names_state())?
            && args.setup.settings.allows_user_state()
            && let Some(state) = user_state::find(&options.config.drives)?
        {
            options.config.state = state;
        }
        setup::from_server::run(&options)?
    } else {
        setup::init::run(&options)?
    };
    args.setup.finish(&node)
}

pub fn join(args: &JoinArgs) -> anyhow::Result<ExitCode> {
    let token = match (&args.cluster, &args.token) {
        (Some(file), _) => JoinToken { cluster: ClusterFile::read(file)?, seeds: Vec::new() },
        (None, Some(token)) => JoinToken::decode(token)?,
        (None, None) => anyhow::bail!("--token or --cluster is required"),
    };
    let options = args.setup.options()?;
    args.setup.finish(&super::block_on(async { Ok(setup::join::run(&options, token).await?) })?)
}

fn render(node: &NodeSetup) -> String {
    let mut text = Text::default();
    text.line(&node.summary);
    for file in &node.files {
        text.line(format!("  {}  {}", file.path.display(), file.purpose));
    }
    text.line(format!("start it with: cairn server --config {}", node.config.display()));
    if let Some(next) = node.next {
        text.line(next);
    }
    text.into()
}

#[cfg(test)]
mod tests {
    use crate::commands::{Command, parse};

    #[test]
    fn init_and_join_arguments_are_validated() {
        let options = |line: &str| match parse(line) {
            Ok(Command::Init(args)) => args.setup.options().map_err(|error| error.to_string()),
            other => panic!("{other:?}"),
        };
        let config = options("cairn init --from-server /srv/a /srv/b --peer-listen 10.0.0.1:7000").unwrap().config;
        assert_eq!((config.drives.len(), config.s3_address().to_string()), (2, "10.0.0.1:9000".to_owned()));
        assert!(options("cairn init --peer-listen 10.0.0.1:7000").unwrap_err().contains("no drives"));
        assert!(options("cairn init /srv/a --listen 10.0.0.1:7000").unwrap_err().contains("--advertise"));
        assert!(parse("cairn join /srv/a --advertise two --token x").is_ok());
        assert!(parse("cairn join /srv/a --advertise two --cluster x").is_err(), "--peers is required");
        assert!(parse("cairn join /srv/a --advertise two --cluster x --peers one,three").is_ok());
    }
}
