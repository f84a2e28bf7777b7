//! `cairn migrate prune`.

use std::process::ExitCode;

use cairn_admin_api::api::migration::{Migration, MigrationState, PruneRequest};
use cairn_admin_api::client::Client;
use cairn_admin_api::format::{bytes, counted, safety};
use cairn_admin_api::{Empty, endpoints};
use clap::Args;

use super::{follow, list};
use crate::connection::ConnectionArgs;
use crate::output::{self, Text};

#[derive(Debug, Args)]
pub struct PruneArgs {
    /// Destination buckets
    #[arg(required_unless_present = "all")]
    buckets: Vec<String>,
    /// All buckets that were migrated from files
    #[arg(long, conflicts_with = "buckets")]
    all: bool,
    /// Stop pruning. A later run continues
    #[arg(long, conflicts_with = "dry_run")]
    stop: bool,
    /// Show the plan without deleting anything
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// Show progress until it is done
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub async fn run(
    PruneArgs { buckets, all, stop, dry_run, yes, wait, connection }: PruneArgs,
) -> anyhow::Result<ExitCode> {
    let client = connection.client()?;
    let mut migrations = list(&client, &buckets).await?;
    migrations.retain(|migration| !all || (migration.is_from_files && migration.state != MigrationState::Cancelled));
    anyhow::ensure!(!migrations.is_empty(), "no bucket was migrated from files");
    let buckets: Vec<String> = migrations.iter().map(|migration| migration.bucket.clone()).collect();
    let request = async |dry_run| {
        for bucket in buckets.iter().cloned() {
            client.call(endpoints::PRUNE_SOURCE, &PruneRequest { bucket, stop, dry_run }).await?;
        }
        anyhow::Ok(())
    };
    if !stop {
        request(true).await?;
        let plan = plan(&client, &migrations).await?;
        if dry_run {
            output::print(connection.json, &migrations, plan)?;
            return Ok(ExitCode::SUCCESS);
        }
        eprint!("{plan}");
        output::confirm(yes, "Delete these files?")?;
    }
    request(false).await?;
    let is_healthy = follow(&connection, &buckets, wait && !stop).await?;
    let has_kept = list(&client, &buckets).await?.into_iter().filter_map(|it| it.pruning).any(|it| it.kept_keys > 0);
    Ok(output::exit_code(!wait || (is_healthy && !has_kept)))
}

async fn plan(client: &Client, migrations: &[Migration]) -> anyhow::Result<String> {
    let status = client.call(endpoints::GET_STATUS, &Empty {}).await?;
    let targets = client.call(endpoints::LIST_TARGETS, &Empty {}).await?;
    let mut text = Text::default();
    text.line("This deletes the source files of:");
    for Migration { target, source_bucket, bucket, done, state, .. } in migrations {
        let more = if *state == MigrationState::Copying { ", and the rest as it is copied" } else { "" };
        let paths = targets.iter().find(|it| it.name == *target).map_or("", |it| &it.url);
        let versions = counted(done.versions, "version");
        text.line(format!(
            "  {target}/{source_bucket} ({paths}), copied to {bucket}: up to {versions}, {}{more}",
            bytes(done.bytes)
        ));
    }
    text.line("Each key is first compared byte by byte, and kept if it differs or was not copied.");
    text.line("A key is also kept if clients have since deleted or replaced a version of it.");
    text.line(format!("This cannot be undone. Cairn then has the only copy, coded as {}:", status.standard));
    safety::banner_lines(&status.verdict()).for_each(|line| text.line(line));
    Ok(text.into())
}
