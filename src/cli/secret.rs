//! What can be typed behind `cairn secret`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::cli::AdminArgs;
use crate::cli::life::NODE_HOME;

/// What can be done about the secret with which nodes know each other.
#[derive(Debug, Subcommand)]
pub enum SecretCommand {
    /// Draw a new secret for the nodes while they run, and refuse the old one: after a token or a node's files have leaked.
    ///
    /// Every node is told first, and only when all of them know the new secret the old one is refused. Clients notice nothing. Cut short, it
    /// may be said again and goes on. Whoever had joined with the old secret has seen the keys of users, too: change those as well.
    ///
    /// Exit code: 0 when it is changed, 1 when it is not; the nodes know each other either way.
    #[command(
        after_help = "Examples:\n  cairn secret rotate\n  cairn secret rotate --without 10.0.0.3:7000    # a node that is away"
    )]
    Rotate(RotateArgs),
    /// List the nodes, and what their secrets are told apart by.
    #[command(after_help = "Example:\n  cairn secret status")]
    Status(AdminArgs),
    /// Bring the node of this machine the secret that was changed while it was away, or recreate its lost cluster.json. Then start it.
    #[command(after_help = "Example:\n  cairn secret renew --token $(ssh one cairn node token)")]
    Renew(RenewArgs),
}

/// How the secret is changed.
#[derive(Debug, Args)]
pub struct RotateArgs {
    /// Leave a node behind that is away: its id or the beginning of it, or one of its addresses. It is refused when it comes back, until
    /// `cairn secret renew` was run there.
    #[arg(long, value_name = "NODE,...", value_delimiter = ',')]
    pub without: Vec<String>,
    /// Which server is asked.
    #[command(flatten)]
    pub server: AdminArgs,
}

/// What a node is brought.
#[derive(Debug, Args)]
pub struct RenewArgs {
    /// What `cairn node token` prints on any other node.
    #[arg(long, value_name = "TOKEN", env = "CAIRN_JOIN_TOKEN", hide_env_values = true)]
    pub token: String,
    /// The directory of the node on this machine.
    #[arg(long, value_name = "DIR", env = "CAIRN_DIR", default_value = NODE_HOME)]
    pub dir: PathBuf,
    /// Print JSON for programs instead of lines for people.
    #[arg(long)]
    pub json: bool,
}
