//! What can be typed to form a cluster and to have machines join it.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use clap::Args;

use crate::cli::{AdminArgs, Command, NodeArgs};
use cairn_node::config::node_tls::NodeTlsArgs;
use cairn_node::config::server::STATE_USUAL;
use cairn_node::config::tls::TlsArgs;

/// Where S3 is served unless something else is said: at the address of the node, on this port.
const S3_PORT: u16 = 9000;

/// Where a node's files are kept unless something else is said.
pub(super) const NODE_HOME: &str = "/etc/cairn";

/// How the first node of a cluster is made.
#[derive(Debug, Args)]
pub struct InitArgs {
    /// A directory on each drive of this machine: empty, or not there yet.
    #[arg(value_name = "DIR", required_unless_present = "from_server")]
    pub drives: Vec<PathBuf>,
    /// Instead of fresh drives, those of a machine that ran alone, all of them, with everything that is on them. The machine must
    /// not run; nothing is copied, and its log becomes that of the first voter.
    #[arg(long, value_name = "DIR", num_args = 1.., conflicts_with = "drives")]
    pub from_server: Vec<PathBuf>,
    /// With --from-server: that server's state directory, which holds its cluster.json.
    #[arg(long, value_name = "DIR", env = "CAIRN_STATE", default_value = STATE_USUAL)]
    pub state: PathBuf,
    /// Recreate this node's files from its existing drives, after every node has lost its files. Objects are kept. Access keys are
    /// lost unless a backup of cluster.json is in --dir. If any node still has its files, use `cairn join` instead.
    #[arg(long, conflicts_with = "from_server")]
    pub recover: bool,
    /// Where this node stands.
    #[command(flatten)]
    pub place: PlaceArgs,
}

/// How a machine joins a cluster.
#[derive(Debug, Args)]
pub struct JoinArgs {
    /// A directory on each drive of this machine: empty, not there yet, or a drive that this node had before.
    #[arg(value_name = "DIR", required = true)]
    pub drives: Vec<PathBuf>,
    /// What `cairn node token` prints on any node. It is as good as the cluster's secret. Other users of this machine see what is typed:
    /// where there are any, hand it over in the environment.
    #[arg(
        long,
        value_name = "TOKEN",
        env = "CAIRN_JOIN_TOKEN",
        hide_env_values = true,
        required_unless_present = "cluster"
    )]
    pub token: Option<String>,
    /// Instead of a token, a copy of the cluster's file; then --seeds says where the others are.
    #[arg(long, value_name = "FILE", conflicts_with = "token", requires = "seeds")]
    pub cluster: Option<PathBuf>,
    /// Where other nodes listen, beside those that the token names.
    #[arg(long, value_name = "IP:PORT,...", value_delimiter = ',')]
    pub seeds: Vec<SocketAddr>,
    /// Where this node stands.
    #[command(flatten)]
    pub place: PlaceArgs,
}

/// Where a node stands.
#[derive(Debug, Clone, Args)]
pub struct PlaceArgs {
    /// Where other nodes reach this one.
    #[arg(long, value_name = "IP:PORT")]
    pub listen: SocketAddr,
    /// Where it serves S3 [default: port 9000 of the same address].
    #[arg(long, value_name = "IP:PORT")]
    pub s3: Option<SocketAddr>,
    /// Where it tells metrics to Prometheus, without a signature. Nowhere unless said.
    #[arg(long, value_name = "IP:PORT")]
    pub metrics: Option<SocketAddr>,
    /// What fails together with it: a machine with several nodes, a rack, a room.
    #[arg(long, value_name = "NAME", default_value = "")]
    pub zone: String,
    /// Where its files are written: node.toml, cluster.json, credentials.json. Commands find the node by them.
    #[arg(long, alias = "out", value_name = "DIR", env = "CAIRN_DIR", default_value = NODE_HOME)]
    pub dir: PathBuf,
    /// The certificate that it serves S3 with.
    #[command(flatten)]
    pub tls: TlsArgs,
    /// How it speaks with other nodes.
    #[command(flatten)]
    pub node_tls: NodeTlsArgs,
    /// Go on and run the node, as `cairn node --config` does.
    #[arg(long)]
    pub run: bool,
    /// Print JSON for programs instead of lines for people.
    #[arg(long)]
    pub json: bool,
}

impl PlaceArgs {
    /// Where it serves S3.
    pub fn s3(&self) -> SocketAddr {
        let ip: IpAddr = self.listen.ip();
        self.s3.unwrap_or(SocketAddr::new(ip, S3_PORT))
    }
}

impl NodeArgs {
    /// Runs the node of a file.
    pub fn of(config: PathBuf) -> Self {
        Self {
            command: None,
            config: Some(config),
            master_keys: None,
            form: false,
            clock_ahead: 0,
            function: cairn_state_machine::FUNCTION_VERSION,
            until_input_ends: false,
        }
    }
}

impl From<NodeArgs> for Command {
    fn from(args: NodeArgs) -> Self {
        Self::Node(args)
    }
}

/// Whose token is printed.
#[derive(Debug, Args)]
pub struct TokenArgs {
    /// The directory of a node on this machine.
    #[arg(long, value_name = "DIR", env = "CAIRN_DIR", default_value = NODE_HOME)]
    pub dir: PathBuf,
    /// Print JSON for programs instead of the bare token.
    #[arg(long)]
    pub json: bool,
}

/// Which node is to be stopped.
#[derive(Debug, Args)]
pub struct CanStopArgs {
    /// Which: its id or the beginning of it, or one of its addresses.
    pub node: String,
    /// Wait until it can be stopped.
    #[arg(long)]
    pub wait: bool,
    /// Which server is asked.
    #[command(flatten)]
    pub server: AdminArgs,
}

/// Which node is gone for good.
#[derive(Debug, Args)]
pub struct RemoveNodeArgs {
    /// Which: its id or the beginning of it, or one of its addresses.
    pub node: String,
    /// It never comes back: give its drives up now, and do not wait for the grace time.
    #[arg(long)]
    pub gone: bool,
    /// Wait until what it held is rebuilt elsewhere, and the node is forgotten.
    #[arg(long)]
    pub wait: bool,
    /// Do not ask.
    #[arg(long)]
    pub yes: bool,
    /// Which server is asked.
    #[command(flatten)]
    pub server: AdminArgs,
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use crate::cli::{Cli, Command};

    #[test]
    fn a_machine_is_made_a_node_in_one_line() {
        let parsed = |line: &str| Cli::try_parse_from(line.split(' ')).map(|cli| cli.command);
        let Ok(Command::Init(args)) = parsed("cairn init /srv/a /srv/b --listen 10.0.0.1:7000") else { panic!("init") };
        assert_eq!((args.drives.len(), args.place.s3().to_string()), (2, "10.0.0.1:9000".to_owned()));
        let Ok(Command::Init(args)) = parsed("cairn init --from-server /srv/a /srv/b --listen 10.0.0.1:7000") else {
            panic!("init --from-server")
        };
        assert_eq!((args.drives.len(), args.from_server.len()), (0, 2));
        assert!(parsed("cairn init --listen 10.0.0.1:7000").is_err());
        assert!(parsed("cairn join /srv/a --listen 10.0.0.2:7000 --token x").is_ok());
        assert!(parsed("cairn join /srv/a --listen 10.0.0.2:7000 --cluster x").is_err(), "and where are the others?");
        assert!(
            parsed("cairn join /srv/a --listen 10.0.0.2:7000 --cluster x --seeds 10.0.0.1:7000,10.0.0.3:7000").is_ok()
        );
        assert!(parsed("cairn join --listen 10.0.0.2:7000 --token x").is_err());
    }
}
