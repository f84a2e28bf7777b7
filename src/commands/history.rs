//! The `cairn bucket` commands for history: its settings, diffs, deleted buckets and purges.

mod job;
mod restore;
pub mod snapshot;

use std::process::ExitCode;

use cairn_admin_api::api::history::{
    BucketHistory, BucketRequest, DeletedBucketRequest, DiffRequest, HistorySettings, KeyDiff, ListDeletedRequest,
    PurgeHistoryRequest, SetHistoryRequest, SettingsChange, UndeleteRequest,
};
use cairn_admin_api::format::{bytes, counted, duration, timestamp};
use cairn_admin_api::{Empty, endpoints};
use cairn_core::clock::SystemClock;
use cairn_core::{Clock as _, WallTime};
use cairn_loadgen::quantity::parse_size;
use clap::{Args, Subcommand};

use crate::connection::ConnectionArgs;
use crate::output::{self, Progress, Table, Text, or_dash};

pub const MOMENTS: &str = "A moment is a snapshot's name, a time (2026-12-25T18:00:00Z or 20261225t180000z), an age (10m or \"2h ago\") \
                       or a log index (i4711).";

#[derive(Debug, Subcommand)]
pub enum HistoryCommand {
    /// Show or set how much of its past a bucket keeps
    ///
    /// Any S3 client reads a moment within the window as the bucket BUCKET--MOMENT-s3alias. Only an administrator can lower the
    /// guaranteed age, raise the limit or switch history off.
    #[command(
        after_help = "Examples:\n  cairn bucket history photos --window 7d --guaranteed 2d --limit 1TiB\n  cairn bucket history photos\n  cairn bucket history --default --window 1d    # for new buckets"
    )]
    History(SettingsArgs),
    /// List the keys that differ between two moments
    ///
    /// With --json, prints one JSON document per line.
    #[command(
        after_help = "Examples:\n  cairn bucket diff photos 1h\n  cairn bucket diff photos monday tuesday --prefix 2026/"
    )]
    Diff(DiffArgs),
    /// Bring back deleted objects, and keep all newer ones
    ///
    /// It needs the bucket's history or its versions. Without them, the error says whether the backup has the objects; see
    /// `cairn extract --help`.
    ///
    /// Shows a plan and asks first. Nothing is deleted, and existing objects are replaced only with --changed. An interrupted command
    /// can be repeated. With --json, prints the result, or the plan if nothing was restored.
    ///
    /// Exit code: 0 on success, 3 if objects were refused, 1 on failure.
    #[command(
        after_help = "Examples:\n  cairn bucket restore photos --prefix 2026/\n  cairn bucket restore photos --prefix 2026/ --to 2h --changed --dry-run"
    )]
    Restore(restore::RestoreArgs),
    /// Return a bucket or a prefix to an earlier moment
    ///
    /// It also deletes the objects that were created since. To keep them, see `cairn bucket restore --help`.
    ///
    /// It needs the bucket's history. For a deleted bucket, first see `cairn bucket undelete --help`; for a backup,
    /// `cairn restore --help`; and after a hardware failure, `cairn repair --help` or `cairn recover --help`.
    ///
    /// Shows a plan and asks first. A snapshot is taken before the rewind starts, and a rewind to that snapshot undoes it. Keys
    /// that clients write in the meantime are left as they are. With --json, prints the job, or the plan if no job was started.
    ///
    /// Exit code: 0 on success, 3 if --wait was given and keys were refused or the job was cancelled, 1 on failure.
    #[command(
        after_help = "Examples:\n  cairn bucket rewind photos --to 10m --dry-run\n  cairn bucket rewind photos --to 2026-12-25T18:00:00Z --prefix 2026/ --yes --wait"
    )]
    Rewind(job::RewindArgs),
    /// Create a bucket with the versions that another has or had, without copying their data
    ///
    /// The source needs history. The new bucket is private, and responds with 503 until it is complete.
    ///
    /// Exit code: 0 on success, 3 if --wait was given and versions were refused or the job was cancelled, 1 on failure.
    #[command(after_help = "Example:\n  cairn bucket fork photos photos-test --at monday --wait")]
    Fork(job::ForkArgs),
    /// Show, wait for or cancel the rewind or fork of a bucket
    ///
    /// Exit code: 0 on success, 3 if --wait was given and keys were refused or the job was cancelled, 1 on failure.
    #[command(after_help = "Examples:\n  cairn bucket job photos --wait\n  cairn bucket job photos --cancel")]
    Job(job::JobArgs),
    /// List deleted buckets that have history, or bring one back
    ///
    /// The bucket returns empty and private, with its history. `cairn bucket rewind` refills it. For deleted objects, see
    /// `cairn bucket restore --help`. Without history, see `cairn extract --help`; after a hardware failure, `cairn repair --help` or `cairn recover --help`.
    #[command(after_help = "Examples:\n  cairn bucket undelete\n  cairn bucket undelete photos --as photos-old")]
    Undelete(UndeleteArgs),
    /// Remove the past of a key, a prefix or a deleted bucket for good, also from snapshots
    ///
    /// Current objects and versions stay, so delete them first. Forks are separate buckets.
    #[command(
        after_help = "Examples:\n  cairn bucket purge-history photos leaked.env\n  cairn bucket purge-history photos --prefix customers/17/ --yes\n  cairn bucket purge-history photos --deleted"
    )]
    PurgeHistory(PurgeArgs),
}

#[derive(Debug, Args)]
pub struct SettingsArgs {
    /// Bucket name
    #[arg(required_unless_present = "default")]
    bucket: Option<String>,
    /// Show or set the history of new buckets instead
    #[arg(long, conflicts_with_all = ["bucket", "feed"])]
    default: bool,
    /// How long every moment stays readable, such as 7d; 0 keeps only snapshots
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    window: Option<u64>,
    /// Refuse writes instead of giving up history younger than this, at the limit or on full drives. It starts equal to
    /// the window, and grows with it as long as the two are equal
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    guaranteed: Option<u64>,
    /// The most space that history may hold, such as 1TiB, or `none`
    #[arg(long, value_name = "SIZE", value_parser = |text: &str| unless_none(text, parse_size))]
    limit: Option<Removable>,
    /// How long the change feed is kept even without history, such as 24h, or `none`
    #[arg(long, value_name = "DURATION", value_parser = |text: &str| unless_none(text, duration::parse))]
    feed: Option<Removable>,
    /// Switch history off and release it; delete the snapshots first
    #[arg(long, conflicts_with_all = ["window", "guaranteed", "limit"])]
    off: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

#[derive(Debug, Args)]
pub struct DiffArgs {
    /// Bucket name
    bucket: String,
    #[arg(value_parser = parse_moment, help = format!("The first moment. {MOMENTS}"))]
    from: String,
    /// The second moment [default: now]
    #[arg(value_parser = parse_moment)]
    to: Option<String>,
    /// Only keys with this prefix
    #[arg(long)]
    prefix: Option<String>,
    #[command(flatten)]
    connection: ConnectionArgs,
}

#[derive(Debug, Args)]
pub struct UndeleteArgs {
    /// The name that the bucket had [default: list the deleted buckets]
    bucket: Option<String>,
    /// Its id, if several deleted buckets had the name
    #[arg(long, requires = "bucket")]
    id: Option<String>,
    /// Give it another name
    #[arg(long = "as", value_name = "NAME", requires = "bucket")]
    name: Option<String>,
    #[command(flatten)]
    connection: ConnectionArgs,
}

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("subject").required(true))]
pub struct PurgeArgs {
    /// Bucket name
    bucket: String,
    /// The key
    #[arg(group = "subject")]
    key: Option<String>,
    /// All keys with this prefix
    #[arg(long, group = "subject")]
    prefix: Option<String>,
    /// All history and snapshots of the deleted bucket that had this name
    #[arg(long, group = "subject")]
    deleted: bool,
    /// Its id, if several deleted buckets had the name
    #[arg(long, conflicts_with_all = ["key", "prefix"])]
    id: Option<String>,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

/// A setting that the value `none` removes. Without the alias, clap would take `Option<Option<u64>>` for an option whose value
/// may be omitted.
type Removable = Option<u64>;

fn unless_none<E>(text: &str, parse: fn(&str) -> Result<u64, E>) -> Result<Removable, E> {
    (text != "none").then(|| parse(text)).transpose()
}

pub fn parse_moment(text: &str) -> Result<String, &'static str> {
    cairn_admin_api::api::history::parse_moment(text, SystemClock::start().wall())
}

pub async fn run(command: HistoryCommand) -> anyhow::Result<ExitCode> {
    match command {
        HistoryCommand::History(args) => settings(args).await?,
        HistoryCommand::Diff(args) => diff(args).await?,
        HistoryCommand::Restore(args) => return restore::run(args).await,
        HistoryCommand::Rewind(args) => return job::rewind(args).await,
        HistoryCommand::Fork(args) => return job::fork(args).await,
        HistoryCommand::Job(args) => return job::show(args).await,
        HistoryCommand::Undelete(args) => undelete(args).await?,
        HistoryCommand::PurgeHistory(args) => purge(args).await?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn settings(args: SettingsArgs) -> anyhow::Result<()> {
    let SettingsArgs { bucket, window, guaranteed, limit, feed, off, connection, .. } = args;
    let change = SettingsChange {
        window_seconds: window,
        guaranteed_seconds: guaranteed,
        limit_bytes: limit,
        schedule: None,
        off,
    };
    if let Some(bucket) = bucket {
        return show_or_set(&connection, SetHistoryRequest { bucket, settings: change, feed_seconds: feed }).await;
    }
    let client = connection.client()?;
    let default = if change == SettingsChange::default() {
        client.call(endpoints::GET_DEFAULT_HISTORY, &Empty {}).await?
    } else {
        client.call(endpoints::SET_DEFAULT_HISTORY, &change).await?
    };
    let text = format!("History of new buckets: {}\n", describe_settings(default.settings));
    output::print(connection.json, &default, text)
}

async fn show_or_set(connection: &ConnectionArgs, request: SetHistoryRequest) -> anyhow::Result<()> {
    let client = connection.client()?;
    let history = if request.settings == SettingsChange::default() && request.feed_seconds.is_none() {
        client.call(endpoints::GET_HISTORY, &BucketRequest { bucket: request.bucket }).await?
    } else {
        client.call(endpoints::SET_HISTORY, &request).await?
    };
    output::print(connection.json, &history, render(&history))
}

fn describe_settings(settings: Option<HistorySettings>) -> String {
    let Some(settings) = settings else { return "off".to_owned() };
    let [window, guaranteed] = [settings.window_seconds, settings.guaranteed_seconds].map(duration::exact);
    let limit = settings.limit_bytes.map_or_else(|| "no limit".to_owned(), |limit| format!("limit {}", bytes(limit)));
    format!("window {window}, guaranteed {guaranteed}, {limit}")
}

fn render(history: &BucketHistory) -> String {
    let mut text = Text::default();
    let is_received = history.settings.is_none() && history.oldest.is_some();
    let exception = if is_received { ", except for what this site has kept as a standby" } else { "" };
    text.field("History", describe_settings(history.settings) + exception);
    if let Some(oldest) = history.oldest {
        text.field("Oldest", format!("{} ({})", timestamp(WallTime(oldest.time_ms)), oldest.moment()));
    }
    if history.settings.is_some() || history.bytes > 0 {
        let limit = if history.at_limit { "; the limit is reached, so writes are refused" } else { "" };
        text.field("Holds", format!("{}, {}{limit}", bytes(history.bytes), counted(history.snapshots, "snapshot")));
    }
    if let Some(schedule) = history.settings.and_then(|settings| settings.schedule) {
        let (every, protected) = (duration::exact(schedule.every_seconds), ["", ", protected"]);
        let protected = protected[usize::from(schedule.protected)];
        text.field("Schedule", format!("a snapshot every {every}, keeping {}{protected}", schedule.keep));
    }
    if let Some(seconds) = history.feed_seconds {
        text.field("Feed", duration::exact(seconds));
    }
    if let Some(job) = &history.job {
        text.field("Job", job::describe(job));
    }
    text.into()
}

async fn diff(DiffArgs { bucket, from, to, prefix, connection }: DiffArgs) -> anyhow::Result<()> {
    let (client, mut request) = (connection.client()?, DiffRequest { bucket, from, to, prefix, after: None });
    loop {
        let page = client.call(endpoints::DIFF_BUCKET, &request).await?;
        for key in &page.keys {
            output::println(if connection.json { serde_json::to_string(key)? } else { describe_key(key) });
        }
        if page.next.is_none() {
            return Ok(());
        }
        (request.from, request.to, request.after) = (page.from.moment(), Some(page.to.moment()), page.next);
    }
}

fn describe_key(KeyDiff { key, change, old_size, new_size, .. }: &KeyDiff) -> String {
    let sizes: Vec<String> = old_size.iter().chain(new_size).map(|size| bytes(*size)).collect();
    format!("{change:<8} {} ({})", output::escape(key), sizes.join(" -> "))
}

async fn undelete(UndeleteArgs { bucket, id, name, connection }: UndeleteArgs) -> anyhow::Result<()> {
    let client = connection.client()?;
    if let Some(bucket) = bucket {
        let history = client.call(endpoints::UNDELETE_BUCKET, &UndeleteRequest { bucket, id, name }).await?;
        let (name, state) = (&history.bucket, render(&history));
        // A bucket that has history only because the site is paired has no change feed.
        let search = match history.settings {
            Some(_) => format!("To find a time before its objects were deleted: `cairn bucket changes {name}`\n"),
            None => String::new(),
        };
        let text = format!(
            "Bucket {name} is back, empty and private.\n{state}{search}\
             To refill it: `cairn bucket rewind {name} --to TIME` (TIME is the one that you choose)\n\
             If it was versioned, only a fork restores all versions with their ids: `cairn bucket fork {name} {name}-restored --at TIME` (TIME is as above)\n"
        );
        return output::print(connection.json, &history, text);
    }
    let request = |after| ListDeletedRequest { after };
    let buckets = client.call_paged(endpoints::LIST_DELETED_BUCKETS, request, |page| (page.buckets, page.next)).await?;
    let mut table = Table::new(&["BUCKET", "ID", "DELETED", "HISTORY", "SNAPSHOTS"]);
    for it in &buckets {
        let snapshots = or_dash(Some(it.snapshots).filter(|count| *count > 0));
        table.row(&[&it.name, &it.id, &timestamp(WallTime(it.deleted_ms)), &bytes(it.bytes), &snapshots]);
    }
    output::print(
        connection.json,
        &buckets,
        table.render_or("no deleted bucket has history; to get its files from a backup, see `cairn extract --help`"),
    )
}

async fn purge(PurgeArgs { bucket, key, prefix, id, yes, connection, .. }: PurgeArgs) -> anyhow::Result<()> {
    let (client, is_prefix) = (connection.client()?, prefix.is_some());
    let Some(key) = key.or(prefix) else {
        output::confirm(
            yes,
            &format!("Give up the history and the snapshots of the deleted bucket {bucket} for good?"),
        )?;
        let text = format!("The history of the deleted bucket {bucket} is being released.\n");
        let released = client.call(endpoints::RELEASE_DELETED_BUCKET, &DeletedBucketRequest { bucket, id }).await?;
        return output::print(connection.json, &released, text);
    };
    // An unset variable in a script must not purge the whole bucket.
    anyhow::ensure!(
        !key.is_empty(),
        "the key or prefix is empty; to give up all history, use `cairn bucket history {bucket} --off`"
    );
    let subject = if is_prefix { "all keys that start with " } else { "" };
    output::confirm(yes, &format!("Remove the past of {subject}{key:?} in {bucket} for good, also from snapshots?"))?;
    let mut request = PurgeHistoryRequest { bucket, key, prefix: is_prefix, after: None };
    let (mut total, mut progress) = (client.call(endpoints::PURGE_HISTORY, &request).await?, Progress::new());
    while total.next.is_some() {
        progress.message(&format!("purged {}", counted(total.keys, "key")));
        request.after = total.next;
        let step = client.call(endpoints::PURGE_HISTORY, &request).await?;
        (total.keys, total.next) = (total.keys + step.keys, step.next);
    }
    drop(progress);
    let text = match total.keys {
        0 => "Nothing was purged: no such key has a past.".to_owned(),
        keys => format!("Purged the past of {}.", counted(keys, "key")),
    };
    let mut text = format!("{text}\nObjects that still exist, and forks, are not affected.\n");
    if total.is_paired {
        text += "The other site of the pair has its own history. Repeat the command there, with its site key.\n";
    }
    output::print(connection.json, &total, text)
}
