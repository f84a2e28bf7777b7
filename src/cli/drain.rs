//! How drives are taken out of use.

use clap::Args;

use crate::cli::AdminArgs;

/// What is drained, and how.
#[derive(Debug, Args)]
pub struct DrainArgs {
    /// A drive by its path (in a cluster ADDRESS:PATH) or id; a node by its address or id.
    #[arg(value_name = "NAME")]
    pub name: String,
    /// Use it again: what has not left it stays.
    #[arg(long)]
    pub undo: bool,
    /// Wait until nothing is left on it, and say how far it is.
    #[arg(long, conflicts_with = "undo")]
    pub wait: bool,
    /// Do what the plan says without a question: for scripts.
    #[arg(long)]
    pub yes: bool,
    /// Which server is asked.
    #[command(flatten)]
    pub server: AdminArgs,
}
