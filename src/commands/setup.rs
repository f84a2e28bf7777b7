//! `cairn init` and `cairn join`: set up this machine as a cluster node.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context as _;
use cairn_node::config::cluster_file::ClusterFile;
use cairn_node::config::join_token::JoinToken;
use cairn_node::config::node_tls::NodeTlsArgs;
use cairn_node::config::server::DEFAULT_STATE_DIR;
use cairn_node::config::tls::TlsArgs;
use cairn_node::setup::{self, NodeSetup, SetupOptions};
use clap::Args;

use super::node;
use crate::connection::NODE_DIR_DEFAULT;
use crate::output::{self, Text};

const S3_PORT_DEFAULT: u16 = 9000;

#[derive(Debug, Args)]
pub struct InitArgs {
    /// One directory per drive; each must be empty or not exist
    #[arg(value_name = "DIR", required_unless_present = "from_server")]
    drives: Vec<PathBuf>,
    /// Convert a stopped standalone server instead, keeping its data in place. List all of its drives
    #[arg(long, value_name = "DIR", num_args = 1.., conflicts_with = "drives")]
    from_server: Vec<PathBuf>,
    /// With --from-server: the server's state directory, which holds its cluster.json
    #[arg(long, value_name = "DIR", env = "CAIRN_STATE", default_value = DEFAULT_STATE_DIR)]
    state: PathBuf,
    /// Recreate this node's files from its existing drives, after every node has lost its files. Objects are kept. Access keys are
    /// lost unless a backup of cluster.json is in --dir. If any node still has its files, use `cairn join` instead
    #[arg(long, conflicts_with = "from_server")]
    recover: bool,
    #[command(flatten)]
    setup: SetupArgs,
}

#[derive(Debug, Args)]
pub struct JoinArgs {
    /// One directory per drive; each must be empty, not exist, or be a drive that this node had before
    #[arg(value_name = "DIR", required = true)]
    drives: Vec<PathBuf>,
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
    /// Use a copy of cluster.json instead of a token; requires --seeds
    #[arg(long, value_name = "FILE", conflicts_with = "token", requires = "seeds")]
    cluster: Option<PathBuf>,
    /// Addresses of existing nodes, in addition to those in the token
    #[arg(long, value_name = "IP:PORT,...", value_delimiter = ',')]
    seeds: Vec<SocketAddr>,
    #[command(flatten)]
    setup: SetupArgs,
}

#[derive(Debug, Args)]
struct SetupArgs {
    /// Address at which other nodes reach this node; must be routable
    #[arg(long, value_name = "IP:PORT")]
    listen: SocketAddr,
    /// Address of the S3 endpoint [default: port 9000 on the --listen IP address]
    #[arg(long, value_name = "IP:PORT")]
    s3: Option<SocketAddr>,
    /// Address of the unauthenticated Prometheus endpoint [default: off]
    #[arg(long, value_name = "IP:PORT")]
    metrics: Option<SocketAddr>,
    /// Failure domain of this node, such as a host, rack or room
    #[arg(long, value_name = "NAME", default_value = "")]
    zone: String,
    /// Directory for node.toml, cluster.json and credentials.json
    #[arg(long, alias = "out", value_name = "DIR", env = "CAIRN_DIR", default_value = NODE_DIR_DEFAULT)]
    dir: PathBuf,
    #[command(flatten)]
    tls: TlsArgs,
    #[command(flatten)]
    node_tls: NodeTlsArgs,
    /// Start the node afterwards, like `cairn node --config`
    #[arg(long)]
    run: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl SetupArgs {
    fn options(&self) -> anyhow::Result<SetupOptions> {
        Ok(SetupOptions {
            dir: self.dir.clone(),
            listen: self.listen,
            s3: self.s3.unwrap_or(SocketAddr::new(self.listen.ip(), S3_PORT_DEFAULT)),
            metrics: self.metrics,
            zone: self.zone.clone(),
            tls: self.tls.config().context("invalid TLS file path")?,
            node_tls: self.node_tls.config().context("invalid node TLS file path")?,
        })
    }

    /// Prints the result, and starts the node if `--run` was given.
    fn finish(&self, node: NodeSetup) -> anyhow::Result<ExitCode> {
        output::print(self.json, &node, render(&node))?;
        if self.run { super::serve(node::serve_config(node.config)) } else { Ok(ExitCode::SUCCESS) }
    }
}

pub fn init(args: InitArgs) -> anyhow::Result<ExitCode> {
    let options = args.setup.options()?;
    let node = if args.recover {
        setup::recover::run(&options, &args.drives)?
    } else if args.from_server.is_empty() {
        setup::init::run(&options, &args.drives)?
    } else {
        setup::from_server::run(&options, &args.from_server, &args.state)?
    };
    args.setup.finish(node)
}

pub fn join(args: JoinArgs) -> anyhow::Result<ExitCode> {
    let mut token = match (&args.cluster, &args.token) {
        (Some(file), _) => JoinToken { cluster: ClusterFile::read(file)?, seeds: Vec::new() },
        (None, Some(token)) => JoinToken::decode(token)?,
        (None, None) => anyhow::bail!("--token or --cluster is required"),
    };
    token.seeds.extend(&args.seeds);
    let options = args.setup.options()?;
    let node = super::block_on(async { Ok(setup::join::run(&options, &args.drives, token).await?) })?;
    args.setup.finish(node)
}

fn render(node: &NodeSetup) -> String {
    let mut text = Text::default();
    text.line(&node.summary);
    for file in &node.files {
        text.line(format!("  {}  {}", file.path.display(), file.purpose));
    }
    text.line(format!("start it with: cairn node --config {}", node.config.display()));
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
        let Ok(Command::Init(args)) = parse("cairn init /srv/a /srv/b --listen 10.0.0.1:7000") else { panic!("init") };
        assert_eq!((args.drives.len(), args.setup.options().unwrap().s3.to_string()), (2, "10.0.0.1:9000".to_owned()));
        let Ok(Command::Init(args)) = parse("cairn init --from-server /srv/a /srv/b --listen 10.0.0.1:7000") else {
            panic!("init --from-server")
        };
        assert_eq!((args.drives.len(), args.from_server.len()), (0, 2));
        assert!(parse("cairn init --listen 10.0.0.1:7000").is_err());
        assert!(parse("cairn join /srv/a --listen 10.0.0.2:7000 --token x").is_ok());
        assert!(parse("cairn join /srv/a --listen 10.0.0.2:7000 --cluster x").is_err(), "--seeds is required");
        assert!(
            parse("cairn join /srv/a --listen 10.0.0.2:7000 --cluster x --seeds 10.0.0.1:7000,10.0.0.3:7000").is_ok()
        );
        assert!(parse("cairn join --listen 10.0.0.2:7000 --token x").is_err());
    }
}
