//! `cairn migrate`: copies buckets from another S3 server or from files.

mod iam;
mod plan;
mod prune;

use std::process::ExitCode;
use std::time::Duration;

use cairn_admin_api::api::migration::{
    ASSUMED, ControlMigrationRequest, LEFTOVER, Migration, MigrationAction, MigrationReport, MigrationRequest,
    MigrationState,
};
use cairn_admin_api::client::Client;
use cairn_admin_api::format::{bytes, counted};
use cairn_admin_api::{Empty, endpoints};
use clap::{Args, Subcommand};

use self::plan::PlanArgs;
use crate::connection::ConnectionArgs;
use crate::output::{self, Progress, Text};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Subcommand)]
pub enum MigrateCommand {
    /// Show what a migration would copy
    #[command(after_help = "Examples:\n  cairn migrate plan old\n  cairn migrate plan old photos logs=archive --json")]
    Plan(PlanArgs),
    /// Create and configure the buckets, and start copying
    ///
    /// The cluster copies in the background, continues after restarts, and then verifies the copy. Clients can use the buckets at
    /// once. To limit the bandwidth, use --bandwidth of `cairn target add`.
    ///
    /// Exit code: 0 on success, 3 if --wait ends with differences, 1 on failure.
    #[command(
        after_help = "Examples:\n  cairn migrate start old --wait\n  cairn migrate start old photos logs=archive --yes"
    )]
    Start {
        #[command(flatten)]
        plan: PlanArgs,
        /// Do not serve objects from the source before they are copied
        #[arg(long)]
        no_read_through: bool,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
        /// Show progress until the copy is verified
        #[arg(long)]
        wait: bool,
    },
    /// Show the progress of migrations
    ///
    /// Exit code: 0 if all is well, 3 if a migration has an error, failed keys or differences, 1 on failure.
    #[command(after_help = "Examples:\n  cairn migrate status\n  cairn migrate status photos --wait")]
    Status {
        /// Destination buckets [default: all]
        buckets: Vec<String>,
        /// Show progress until the migrations are verified
        #[arg(long)]
        wait: bool,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// List the keys that failed, differ, or whose object at the source is only assumed to be older
    ///
    /// Exit code: 0 if there are none, 3 if there are, 1 on failure.
    #[command(after_help = "Examples:\n  cairn migrate report photos\n  cairn migrate report photos --json")]
    Report {
        /// Destination bucket
        bucket: String,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Compare with the source again, and optionally copy what has changed
    ///
    /// Keys that a client has written or deleted here are never overwritten.
    ///
    /// Exit code: 0 on success, 3 if --wait ends with differences, 1 on failure.
    #[command(
        after_help = "Examples:\n  cairn migrate verify photos --wait\n  cairn migrate verify photos --repair --wait"
    )]
    Verify {
        #[command(flatten)]
        control: ControlArgs,
        /// First copy what is missing or has changed at the source
        #[arg(long)]
        repair: bool,
        /// Also delete the copied versions that the source no longer has
        #[arg(long, requires = "repair")]
        delete: bool,
    },
    /// End a verified migration. The source is no longer read, and lifecycle rules begin to apply
    ///
    /// The server first compares with the source once more, which lists both sides. The command fails if they differ. If it is
    /// interrupted, the server continues.
    #[command(after_help = "Examples:\n  cairn migrate finish photos --wait\n  cairn migrate finish --yes")]
    Finish {
        #[command(flatten)]
        control: ControlArgs,
        /// Do not compare again, and accept any differences
        #[arg(long)]
        force: bool,
    },
    /// Stop a migration for good. What has been copied remains
    #[command(after_help = "Example:\n  cairn migrate cancel photos")]
    Cancel(ControlArgs),
    /// Delete the source files of copied keys, to free their space. This cannot be undone
    ///
    /// For MinIO's drives and other files. The server compares the bytes of each key, and deletes nothing unless its own data is fully
    /// redundant. It can prune while it copies, and continues after restarts.
    ///
    /// Exit code: 0 on success, 3 if --wait ends with keys that were kept, 1 on failure.
    #[command(after_help = "Examples:\n  cairn migrate prune photos --dry-run\n  cairn migrate prune --all --wait")]
    Prune(prune::PruneArgs),
    /// Import users, groups, policies and keys from MinIO
    #[command(
        after_help = "Examples:\n  cairn migrate iam old-iam-info.zip --dry-run\n  cairn migrate iam /old/disk1 /old/disk2"
    )]
    Iam(iam::IamArgs),
}

#[derive(Debug, Args)]
pub struct ControlArgs {
    /// Destination buckets; required to cancel, and with --force or --delete [default: all whose migration has not ended]
    buckets: Vec<String>,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    /// Show progress until it is done
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub async fn run(command: MigrateCommand) -> anyhow::Result<ExitCode> {
    match command {
        MigrateCommand::Plan(args) => plan::show(args).await,
        MigrateCommand::Start { plan, no_read_through, yes, wait } => {
            let buckets = plan::start(&plan, no_read_through, yes).await?;
            let is_healthy = follow(&plan.connection, &buckets, wait).await?;
            Ok(output::exit_code(is_healthy || !wait))
        }
        MigrateCommand::Status { buckets, wait, connection } => {
            follow(&connection, &buckets, wait).await.map(output::exit_code)
        }
        MigrateCommand::Report { bucket, connection } => report(bucket, &connection).await,
        MigrateCommand::Verify { control, repair: false, .. } => change(control, MigrationAction::Verify).await,
        MigrateCommand::Verify { control, delete: false, .. } => change(control, MigrationAction::Repair).await,
        MigrateCommand::Verify { control, .. } => change(control, MigrationAction::RepairAndDelete).await,
        MigrateCommand::Finish { control, force: false } => change(control, MigrationAction::Finish).await,
        MigrateCommand::Finish { control, .. } => change(control, MigrationAction::ForceFinish).await,
        MigrateCommand::Cancel(control) => change(control, MigrationAction::Cancel).await,
        MigrateCommand::Prune(args) => prune::run(args).await,
        MigrateCommand::Iam(args) => iam::run(args).await,
    }
}

async fn change(args: ControlArgs, action: MigrationAction) -> anyhow::Result<ExitCode> {
    let ControlArgs { buckets, yes, wait, connection } = args;
    let client = connection.client()?;
    let is_named = !buckets.is_empty();
    // Destructive actions need bucket names, so that an empty shell variable cannot select every migration.
    let can_lose_data =
        matches!(action, MigrationAction::Cancel | MigrationAction::ForceFinish | MigrationAction::RepairAndDelete);
    anyhow::ensure!(
        is_named || !can_lose_data,
        "name the buckets, because this can lose data; `cairn migrate status` lists them"
    );
    let buckets = if is_named { buckets } else { open_migrations(&client, action).await? };
    let question = match action {
        MigrationAction::Cancel => {
            Some("Objects that are not copied yet will be missing, and a migration cannot be resumed. Cancel")
        }
        MigrationAction::Finish if !is_named => Some("Nothing more can be copied afterwards. Finish"),
        _ => None,
    };
    if let Some(question) = question {
        output::confirm(yes, &format!("{question} the migration of {}?", buckets.join(", ")))?;
    }
    for bucket in &buckets {
        client.call(endpoints::CONTROL_MIGRATION, &ControlMigrationRequest { bucket: bucket.clone(), action }).await?;
    }
    // The server's final verification ends a migration only if it finds no difference.
    if action == MigrationAction::Finish
        && let Some(it) = wait_for_verification(&client, &buckets).await?.iter().find(|it| it.differences() > 0)
    {
        anyhow::bail!("{}. {}. To finish with these differences, add --force", describe(it), advice(it).join(". "));
    }
    Ok(output::exit_code(follow(&connection, &buckets, wait).await? || !wait))
}

/// The buckets whose migration has not ended. Fails if any is not yet ready for `action`, so that it applies to all or none.
async fn open_migrations(client: &Client, action: MigrationAction) -> anyhow::Result<Vec<String>> {
    let mut buckets = Vec::new();
    for Migration { bucket, state, .. } in list(client, &[]).await? {
        let is_ready = match state {
            MigrationState::Copying => false,
            MigrationState::Verifying => action == MigrationAction::Finish,
            MigrationState::Verified => true,
            MigrationState::Ending | MigrationState::Finished | MigrationState::Cancelled => continue,
        };
        anyhow::ensure!(
            is_ready,
            "the migration of {bucket} is still {state}, so nothing was changed: name other buckets, or run `cairn migrate status --wait` first"
        );
        buckets.push(bucket);
    }
    anyhow::ensure!(!buckets.is_empty(), "no migration is in progress");
    Ok(buckets)
}

async fn wait_for_verification(client: &Client, buckets: &[String]) -> anyhow::Result<Vec<Migration>> {
    let mut progress = Progress::new();
    loop {
        let migrations = list(client, buckets).await?;
        let Some(running) = migrations.iter().find(|it| it.state == MigrationState::Verifying) else {
            return Ok(migrations);
        };
        if let Some(error) = &running.last_error {
            let bucket = &running.bucket;
            let error = output::escape(error);
            anyhow::bail!(
                "cannot verify {bucket}: {error}. The server keeps trying, and finishes the migration if it finds no difference. \
                 To finish without verifying, add --force"
            );
        }
        progress.message(&describe(running));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn list(client: &Client, buckets: &[String]) -> anyhow::Result<Vec<Migration>> {
    let mut all = client.call(endpoints::LIST_MIGRATIONS, &Empty {}).await?;
    all.retain(|migration| buckets.is_empty() || buckets.contains(&migration.bucket));
    match buckets.iter().find(|bucket| all.iter().all(|migration| migration.bucket != **bucket)) {
        Some(bucket) => anyhow::bail!("bucket {bucket} has no migration"),
        None => Ok(all),
    }
}

/// Prints migrations, after waiting for them if `wait` is set. Returns whether none needs attention.
async fn follow(connection: &ConnectionArgs, buckets: &[String], wait: bool) -> anyhow::Result<bool> {
    use MigrationState::{Cancelled, Copying, Ending, Finished, Verifying};
    let client = connection.client()?;
    let mut progress = Progress::new();
    let mut migrations = list(&client, buckets).await?;
    while let Some(running) =
        migrations.iter().find(|it| wait && (matches!(it.state, Copying | Verifying | Ending) || it.is_pruning()))
    {
        match running.expected.filter(|_| running.state == Copying && running.last_error.is_none()) {
            Some(all) => progress.remaining(all.bytes.saturating_sub(running.done.bytes), &describe(running)),
            None => progress.message(&describe(running)),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        migrations = list(&client, buckets).await?;
    }
    drop(progress);
    let mut text = Text::default();
    for migration in &migrations {
        text.line(describe(migration));
        assumption(migration).into_iter().chain(advice(migration)).for_each(|advice| text.line(format!("  {advice}")));
    }
    if migrations.is_empty() {
        text.line("There are no migrations. See `cairn migrate start --help`.");
    }
    output::print(connection.json, &migrations, text.into())?;
    let is_healthy = |it: &Migration| it.last_error.is_none() && it.failed + it.differences() == 0;
    let mut prunings = migrations.iter().filter_map(|it| it.pruning.as_ref());
    Ok(prunings.all(|it| it.last_error.is_none())
        && migrations.iter().all(|it| matches!(it.state, Finished | Cancelled) || is_healthy(it)))
}

fn describe(migration: &Migration) -> String {
    let Migration { bucket, target, source_bucket, state, done, expected, .. } = migration;
    let differs = *state == MigrationState::Verified && migration.differences() > 0;
    let summary = if differs { "differs from the source".to_owned() } else { state.to_string() };
    let mut text = format!("{bucket} from {target}/{source_bucket}: {summary}, {}", counted(done.versions, "version"));
    text += &format!(", {}", bytes(done.bytes));
    text.extend(expected.filter(|_| *state == MigrationState::Copying).map(|all| format!(" of {}", bytes(all.bytes))));
    let Migration { failed, equal, changed, missing, extra, different, .. } = *migration;
    let keys = [(failed, "failed"), (equal, "equal"), (changed, "changed here")].into_iter();
    let keys = keys.chain([(missing, "missing"), (extra, "extra"), (different, "different")]).filter(|it| it.0 > 0);
    let keys: Vec<_> = keys.map(|(count, what)| format!("{count} {what}")).collect();
    text.extend((!keys.is_empty()).then(|| format!("; keys: {}", keys.join(", "))));
    text.extend(migration.last_error.as_ref().map(|error| format!("; retrying: {}", output::escape(error))));
    text.extend(migration.pruning.as_ref().map(|pruning| output::escape(&format!("; pruning: {pruning}"))));
    text
}

/// A warning about keys that a client has changed here, where the source's object could not be proved to be the older one.
fn assumption(Migration { bucket, assumed, .. }: &Migration) -> Option<String> {
    (*assumed > 0).then(|| {
        format!(
            "For up to {} changed here, the source's object is only assumed to be older. If the source was written to after the start, \
             see whether you need those objects before you delete the source: cairn migrate report {bucket}",
            counted(*assumed, "key")
        )
    })
}

fn advice(migration: &Migration) -> Vec<String> {
    let Migration { bucket, missing, extra, different, .. } = migration;
    match migration.state {
        MigrationState::Verified if migration.differences() == 0 => {
            vec![format!("To end it: cairn migrate finish {bucket}")]
        }
        MigrationState::Verified => {
            let repair = format!("cairn migrate verify {bucket} --repair");
            let copy = (missing + different > 0).then(|| format!("To copy what the source has added: {repair}"));
            let delete = (extra + different > 0 && migration.pruning.is_none())
                .then(|| format!("To delete what the source has deleted: {repair} --delete"));
            let by_hand = "Stop all writes to the source. Keys that still differ after a repair must be resolved by hand: \
                           see docs/how-to/migrate.md#keys-that-both-sides-change";
            let by_hand = (*different > 0).then(|| by_hand.to_owned());
            let list = Some(format!("To list the keys: cairn migrate report {bucket}"));
            [list, copy, delete, by_hand].into_iter().flatten().collect()
        }
        MigrationState::Verifying if migration.finishes => vec!["It ends if no difference is found".to_owned()],
        MigrationState::Copying => vec![format!("To follow it: cairn migrate status {bucket} --wait")],
        _ if migration.pruning.as_ref().is_some_and(|pruning| pruning.kept_keys > 0) => {
            vec![format!("To list the keys that were kept: cairn migrate report {bucket}")]
        }
        _ => Vec::new(),
    }
}

async fn report(bucket: String, connection: &ConnectionArgs) -> anyhow::Result<ExitCode> {
    let report = connection.client()?.call(endpoints::MIGRATION_REPORT, &MigrationRequest { bucket }).await?;
    let MigrationReport { migration, findings, warnings } = &report;
    let mut text = Text::default();
    text.line(describe(migration));
    for finding in findings.iter().chain(migration.pruning.iter().flat_map(|pruning| &pruning.kept)) {
        let reason = finding.reason.as_ref().map_or(String::new(), |reason| format!(": {reason}"));
        text.line(output::escape(&format!("  {:<9} {}{reason}", finding.kind, finding.key)));
    }
    let differences =
        findings.iter().filter(|finding| ![LEFTOVER, ASSUMED].contains(&finding.kind.as_str())).count() as u64;
    if let more @ 1.. = migration.differences().max(migration.failed).saturating_sub(differences) {
        text.line(format!("  and {more} more"));
    }
    let listed = findings.iter().filter(|finding| finding.kind == ASSUMED).count() as u64;
    if let more @ 1.. = migration.assumed.saturating_sub(listed) {
        text.line(format!(
            "  Assumed, but not listed: up to {more}. Search the servers' logs for \"assumed to be older\""
        ));
    }
    warnings.iter().for_each(|warning| text.field("Warning", output::escape(warning)));
    output::print(connection.json, &report, text.into())?;
    Ok(output::exit_code(warnings.is_empty() && differences == 0 && migration.differences() == 0))
}
