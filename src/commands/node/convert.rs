//! `cairn node convert`: makes a standalone server the first node of a cluster.

use std::path::PathBuf;
use std::process::ExitCode;

use cairn_node::config::sources::{Scope, Settings};
use cairn_node::config::takeover;
use cairn_node::drives::user_state;
use cairn_node::process::modes::cluster_node::NodeOptions;
use cairn_node::setup::convert::{self, ConversionOptions, ConvertedNode};
use clap::Args;

use crate::commands::server;
use crate::connection::NODE_DIR_DEFAULT;
use crate::output::{self, Text};

/// The settings that can be written to `node.toml`.
#[derive(Debug)]
struct NodeSettings;

impl Scope for NodeSettings {
    fn includes(key: &str) -> bool {
        !key.starts_with("cluster_") && key != "vault.token" && !key.starts_with("otlp.headers")
    }
}

#[derive(Debug, Args)]
pub struct ConvertArgs {
    /// Directory for node.toml and cluster.json. It becomes the node's state directory
    #[arg(long, value_name = "DIR", env = "CAIRN_DIR", default_value = NODE_DIR_DEFAULT)]
    dir: PathBuf,
    /// Start the node afterwards, like `cairn server --config`
    #[arg(long)]
    run: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    settings: Settings<NodeSettings>,
}

impl ConvertArgs {
    fn options(&self) -> anyhow::Result<ConversionOptions> {
        Ok(ConversionOptions::new(&self.dir, self.settings.resolve()?)?)
    }
}

pub fn run(args: &ConvertArgs) -> anyhow::Result<ExitCode> {
    let mut options = args.options()?;
    if !takeover::locate(&mut options.config, args.settings.names_state())?
        && args.settings.allows_user_state()
        && let Some(state) = user_state::find(&options.config.drives)?
    {
        options.config.state = state;
    }
    let node = convert::run(&options)?;
    output::print(args.json, &node, render(&node))?;
    if !args.run {
        return Ok(ExitCode::SUCCESS);
    }
    server::run_node(Settings::from_file(&node.config).resolve()?, NodeOptions::default())
}

fn render(node: &ConvertedNode) -> String {
    let mut text = Text::default();
    text.line(&node.summary);
    for file in &node.files {
        text.line(format!("  {}  {}", file.path.display(), file.purpose));
    }
    text.line(format!("start it with: cairn server --config {}", node.config.display()));
    text.into()
}

#[cfg(test)]
mod tests {
    use crate::commands::node::NodeCommand;
    use crate::commands::{Command, parse};

    #[test]
    fn arguments_are_validated() {
        let options = |line: &str| match parse(line) {
            Ok(Command::Node(NodeCommand::Convert(args))) => args.options().map_err(|error| error.to_string()),
            other => panic!("{other:?}"),
        };
        let config = options("cairn node convert /srv/a /srv/b --peer-listen 10.0.0.1:7000").unwrap().config;
        assert_eq!((config.drives.len(), config.s3_address().to_string()), (2, "10.0.0.1:9000".to_owned()));
        assert!(options("cairn node convert --peer-listen 10.0.0.1:7000").unwrap_err().contains("no drives"));
        assert!(options("cairn node convert /srv/a --listen 10.0.0.1:7000").unwrap_err().contains("--advertise"));
    }
}
