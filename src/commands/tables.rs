//! `cairn tables`. The Iceberg catalog's code runs in this process, and reaches the bucket with S3 requests.

mod restore;
mod transport;

use std::process::ExitCode;
use std::sync::{Mutex, PoisonError};

use anyhow::anyhow;
use cairn_admin_api::format::{bytes, counted, timestamp};
use cairn_core::WallTime;
use cairn_tables::{Catalog, Directory, Error, Identifier, Kind, PARALLEL_REQUESTS, Purged};
use clap::{Args, Subcommand};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde::Serialize;

use self::transport::HttpTransport;
use crate::connection::ConnectionArgs;
use crate::output::{self, Progress, Table, Text, or_dash};

#[derive(Debug, Subcommand)]
pub enum TablesCommand {
    /// List the tables and views of a bucket, or the files that dropped ones have left
    ///
    /// It reads the current metadata file of each, but no manifest or data file.
    ///
    /// Exit code: 0 on success, 3 if a table or view is damaged, 1 on failure.
    #[command(
        after_help = "Examples:\n  cairn tables ls lake\n  cairn tables ls lake--monday-s3alias    # as of a snapshot\n  cairn tables ls lake --dropped"
    )]
    Ls(ListArgs),
    /// Return tables to an earlier moment, also after they were purged or overwritten
    ///
    /// The bucket needs history. Shows a plan and asks first. A snapshot is taken before the first change, and a restore to that
    /// snapshot undoes it. Tables that did not exist at the moment are dropped, but no file is deleted.
    ///
    /// Exit code: 0 on success, 3 if some tables or files could not be restored, 1 on failure.
    #[command(
        after_help = "Examples:\n  cairn tables restore lake --to 2h --dry-run\n  cairn tables restore lake --to monday --table sales.orders --yes"
    )]
    Restore(restore::RestoreArgs),
    /// Delete the files of a dropped table or view
    ///
    /// Shows a plan and asks first. It refuses a directory that belongs to a table or view. The bucket's history and its noncurrent
    /// versions keep the files until they expire.
    #[command(
        after_help = "Examples:\n  cairn tables ls lake --dropped\n  cairn tables purge lake sales/6f1c0a52d3b94e7788a1c2d3e4f50617"
    )]
    Purge(PurgeArgs),
}

#[derive(Debug, Args)]
pub struct ListArgs {
    /// Bucket name, or the alias of a moment
    bucket: String,
    /// List the directories that belong to no table or view instead
    #[arg(long)]
    dropped: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

#[derive(Debug, Args)]
pub struct PurgeArgs {
    /// Bucket name
    bucket: String,
    /// A directory from `cairn tables ls --dropped`
    directory: Directory,
    /// Only show the plan
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

#[derive(Debug, Serialize)]
struct ListedEntry {
    kind: Kind,
    identifier: Identifier,
    directory: Option<Directory>,
    metadata_location: Option<String>,
    updated_ms: Option<u64>,
    /// Why it cannot be loaded.
    damage: Option<String>,
    /// Whether the caller may not read it.
    is_denied: bool,
}

pub async fn run(command: TablesCommand) -> anyhow::Result<ExitCode> {
    let result = match command {
        TablesCommand::Ls(args) if args.dropped => list_dropped(args).await,
        TablesCommand::Ls(args) => list(args).await,
        TablesCommand::Restore(args) => restore::run(args).await,
        TablesCommand::Purge(args) => purge(args).await,
    };
    // Escape catalog errors, because they can quote object keys and stored documents.
    result.map_err(|error| if error.is::<Error>() { anyhow!(output::escape(&format!("{error:#}"))) } else { error })
}

fn noun(kind: Kind) -> &'static str {
    match kind {
        Kind::Table => "table",
        Kind::View => "view",
    }
}

async fn list(ListArgs { bucket, connection, .. }: ListArgs) -> anyhow::Result<ExitCode> {
    let transport = HttpTransport::connect(&connection.client()?).await?;
    let catalog = transport.catalog(&bucket)?;
    let reads = stream::iter(catalog.contents().await?.entries).map(|(kind, id)| read_entry(catalog, kind, id));
    let entries: Vec<_> = reads.buffered(PARALLEL_REQUESTS).try_collect().await?;
    let entries = Vec::from_iter(entries.into_iter().flatten());
    let text = if entries.is_empty() { format!("{bucket} has no tables or views\n") } else { render(&entries) };
    output::print(connection.json, &entries, text)?;
    Ok(output::exit_code(entries.iter().all(|entry| entry.damage.is_none())))
}

/// Returns `None` if the table or view has been dropped since the listing.
async fn read_entry(catalog: Catalog<'_>, kind: Kind, identifier: Identifier) -> Result<Option<ListedEntry>, Error> {
    let mut entry = ListedEntry {
        kind,
        identifier,
        directory: None,
        metadata_location: None,
        updated_ms: None,
        damage: None,
        is_denied: false,
    };
    match catalog.load(kind, &entry.identifier).await {
        Ok(loaded) => {
            entry.directory = Some(loaded.directory);
            entry.metadata_location = loaded.metadata_url;
            entry.updated_ms = Some(loaded.metadata.summary().updated_ms);
        }
        Err(Error::Damaged { key, reason }) => entry.damage = Some(format!("{key}: {reason}")),
        Err(Error::Forbidden(_)) => entry.is_denied = true,
        Err(Error::NoSuchEntry(..)) => return Ok(None),
        Err(error) => return Err(error),
    }
    Ok(Some(entry))
}

fn render(entries: &[ListedEntry]) -> String {
    let mut table = Table::new(&["NAME", "KIND", "STATE", "UPDATED", "DIRECTORY"]);
    let mut damages = Vec::new();
    for ListedEntry { kind, identifier, directory, updated_ms, damage, is_denied, .. } in entries {
        let state = if damage.is_some() {
            "damaged"
        } else if *is_denied {
            "denied"
        } else {
            "ok"
        };
        let updated = or_dash(updated_ms.map(WallTime).map(timestamp));
        table.row(&[
            &output::escape(&identifier.to_string()),
            noun(*kind),
            state,
            &updated,
            &or_dash(directory.as_ref()),
        ]);
        damages.extend(damage.as_ref().map(|damage| output::escape(&format!("{identifier}: {damage}"))));
    }
    let mut text = Text::default();
    text.append(&table.render());
    if !damages.is_empty() {
        text.line("Damaged:");
        text.list(damages);
        text.line("To bring back an earlier state, see `cairn tables restore --help`.");
    }
    text.into()
}

async fn list_dropped(ListArgs { bucket, connection, .. }: ListArgs) -> anyhow::Result<ExitCode> {
    let transport = HttpTransport::connect(&connection.client()?).await?;
    let dropped = transport.catalog(&bucket)?.dropped_directories().await?;
    let mut table = Table::new(&["DIRECTORY", "FILES", "SIZE", "LAST WRITTEN", "PURGE"]).align_right(1..=2);
    for it in &dropped {
        let written = or_dash(it.last_written.as_ref());
        let purge = if it.is_purging { "incomplete" } else { "-" };
        table.row(&[&it.directory.to_string(), &it.files.to_string(), &bytes(it.bytes), &written, purge]);
    }
    output::print(connection.json, &dropped, table.render_or(&format!("{bucket} has no files of dropped tables")))?;
    Ok(ExitCode::SUCCESS)
}

async fn purge(PurgeArgs { bucket, directory, dry_run, yes, connection }: PurgeArgs) -> anyhow::Result<ExitCode> {
    let transport = HttpTransport::connect(&connection.client()?).await?;
    let catalog = transport.catalog(&bucket)?;
    let plan = catalog.plan_purge(&directory).await?;
    let location = format!("s3://{bucket}/{}", directory.prefix());
    let text = match &plan.last_written {
        None => format!("There are no files in {location}.\n"),
        Some(time) => format!(
            "A purge deletes {} ({}) in {location}.\n\
             The last was written at {time}. If an engine is still creating a table there, its commit will fail.\n\
             Unless the bucket has history or versioning, this cannot be undone.\n",
            counted(plan.files, "file"),
            bytes(plan.bytes)
        ),
    };
    if dry_run || plan.files == 0 {
        output::print(connection.json, &plan, text)?;
        return Ok(ExitCode::SUCCESS);
    }
    output::print_interim(connection.json, &text);
    output::confirm(yes, &format!("Purge {directory}?"))?;
    let progress = Mutex::new(Progress::new());
    let report = |purged: Purged| {
        let mut progress = progress.lock().unwrap_or_else(PoisonError::into_inner);
        progress.remaining(plan.files.saturating_sub(purged.files), "deleting files");
    };
    report(Purged::default());
    let purged = catalog.purge(&plan, &report).await?;
    drop(progress);
    let text = format!("Deleted {} ({}).\n", counted(purged.files, "file"), bytes(purged.bytes));
    output::print(connection.json, &purged, text)?;
    Ok(ExitCode::SUCCESS)
}
