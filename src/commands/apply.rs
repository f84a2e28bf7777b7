//! `cairn apply` and `cairn export`.

use std::path::{Path, PathBuf};

use cairn_apply::Setup;
use clap::Args;

use crate::connection::ConnectionArgs;
use crate::output;

#[derive(Debug, Args)]
pub struct ApplyArgs {
    /// The TOML file, or - for standard input
    file: PathBuf,
    /// Show the changes without making them
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub async fn apply(ApplyArgs { file, dry_run, connection }: ApplyArgs) -> anyhow::Result<()> {
    let setup = if file == Path::new("-") {
        Setup::from_reader(std::io::stdin(), "standard input", Path::new(""))?
    } else {
        Setup::read(&file)?
    };
    let report = setup.apply(&connection.client()?, dry_run).await?;
    let text = report.to_string().lines().map(|line| output::escape(line) + "\n").collect();
    output::print(connection.json, &report, text)
}

pub async fn export(connection: ConnectionArgs) -> anyhow::Result<()> {
    let file = cairn_apply::export(&connection.client()?).await?;
    let tables: serde_json::Value = toml::from_str(&file)?;
    output::print(connection.json, &tables, file)
}
