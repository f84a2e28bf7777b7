//! `cairn backup`: configures, inspects and verifies the backups.

pub mod location;
mod settings;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use cairn_admin_api::api::backup::{
    BackupContents, BackupPoint, BackupRequest, BackupStatus, BackupTarget, BackupVerification, Backups,
    StartVerificationRequest, VerificationRequest,
};
use cairn_admin_api::client::Client;
use cairn_admin_api::format::{backup, bytes, counted, duration, timestamp};
use cairn_admin_api::{Empty, endpoints};
use cairn_core::WallTime;
use cairn_loadgen::quantity::parse_duration;
use clap::Subcommand;

use crate::connection::ConnectionArgs;
use crate::output::{self, Progress, Table, Text};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Back up the objects and the metadata continuously to a directory or an S3 bucket
    ///
    /// The backup is encrypted with the key in --key-file, which is created if it does not exist. The server tests the location
    /// first. A directory is a path on the server; in a cluster, every node with the repair role must mount it. Run the command
    /// again to change an option or the credentials; the options that it omits keep their values.
    #[command(
        after_help = "Examples:\n  cairn backup enable /mnt/backup/cairn --key-file backup.key\n  cairn backup enable s3://backups/cairn --s3-endpoint https://s3.example.org --key-file backup.key --window 7d\n  cairn backup enable s3://locked/cairn --key-file backup.key --rate 50MiB --lock 30d\n  cairn backup enable --drives"
    )]
    Enable(Box<settings::EnableArgs>),
    /// Stop the external backup, or the one on the drives
    #[command(after_help = "Examples:\n  cairn backup disable\n  cairn backup disable --drives --yes")]
    Disable(settings::DisableArgs),
    /// Leave the object data of a bucket, and of its later forks, out of the external backup
    ///
    /// Its metadata and objects of up to 64 KiB are still backed up. Existing copies stay until their objects are deleted.
    #[command(after_help = "Example:\n  cairn backup exclude scratch")]
    Exclude(settings::BucketArgs),
    /// Back up the object data of a bucket again
    #[command(after_help = "Example:\n  cairn backup include scratch")]
    Include(settings::BucketArgs),
    /// Make this cluster the owner of the external backup, after another copy of it has used the location
    ///
    /// Run it on production when `cairn backup status` reports another copy, such as a cloned machine. If that copy wrote last,
    /// this cluster begins a new timeline, the other's is kept, and its backup stops. Otherwise the command only ends the warning,
    /// and old files are deleted again as they leave the restore window.
    #[command(after_help = "Example:\n  cairn backup take-over")]
    TakeOver {
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Show the age and the state of both backups
    ///
    /// Exit code: 0 on success, 3 if a backup is failing, behind, paused or contested, or --wait timed out, 1 if no node responds.
    #[command(after_help = "Examples:\n  cairn backup status\n  cairn backup status --wait --timeout 1m")]
    Status {
        /// Wait until the enabled backups contain everything that was committed before this command
        #[arg(long)]
        wait: bool,
        /// How long to wait
        #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = parse_duration, requires = "wait")]
        timeout: Duration,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// List the log indexes and times to which the metadata can be restored
    ///
    /// Exit code: 0 on success, 3 if a file is known to be damaged or missing, 1 on failure.
    #[command(after_help = "Example:\n  cairn backup ls")]
    Ls(ConnectionArgs),
    /// Read and authenticate the enabled backups, and check that they form one history
    ///
    /// All metadata is read. Of the object data, only the listing is checked unless you give --sample or --all. What is
    /// found missing or damaged in the external backup is uploaded again.
    ///
    /// The verification runs on a node, and continues if this command is interrupted. Running the command again joins it.
    ///
    /// Exit code: 0 if all files are intact and the newest point can be restored, 3 if not, 1 on failure.
    #[command(
        after_help = "Examples:\n  cairn backup verify\n  cairn backup verify --sample 1%\n  cairn backup verify --all"
    )]
    Verify {
        /// Also read this share of the files with object data, and at least one
        #[arg(long, value_name = "PERCENT", value_parser = parse_sample)]
        sample: Option<u64>,
        /// Also read all object data
        #[arg(long, conflicts_with = "sample")]
        all: bool,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
}

/// Returns parts per million.
fn parse_sample(text: &str) -> Result<u64, &'static str> {
    let percent = text
        .strip_suffix('%')
        .and_then(|number| number.parse::<f64>().ok())
        .filter(|percent| *percent > 0.0 && *percent <= 100.0);
    percent
        .map(|percent| (percent * 10_000.0).ceil() as u64)
        .ok_or("expected a percentage above 0 and up to 100, such as 1%")
}

pub async fn run(command: BackupCommand) -> anyhow::Result<ExitCode> {
    match command {
        BackupCommand::Enable(args) => settings::enable(*args).await.map(|()| ExitCode::SUCCESS),
        BackupCommand::Disable(args) => settings::disable(args).await.map(|()| ExitCode::SUCCESS),
        BackupCommand::Exclude(args) => settings::set_bucket(args, true).await.map(|()| ExitCode::SUCCESS),
        BackupCommand::Include(args) => settings::set_bucket(args, false).await.map(|()| ExitCode::SUCCESS),
        BackupCommand::TakeOver { yes, connection } => {
            settings::take_over(yes, &connection).await.map(|()| ExitCode::SUCCESS)
        }
        BackupCommand::Status { wait, timeout, connection } => status(wait.then_some(timeout), &connection).await,
        BackupCommand::Ls(connection) => list(&connection).await,
        BackupCommand::Verify { sample, all, connection } => {
            verify(sample.or(all.then_some(1_000_000)), &connection).await
        }
    }
}

async fn status(wait: Option<Duration>, connection: &ConnectionArgs) -> anyhow::Result<ExitCode> {
    let (client, started, mut progress) = (connection.client()?, Instant::now(), Progress::new());
    let mut status = client.call(endpoints::GET_BACKUPS, &Empty {}).await?;
    let needed = status.last_change_index;
    let is_behind = |backup: &&BackupStatus| {
        let last = backup.data.filter(|data| data.enabled).map_or(backup.last, |data| data.complete_point);
        backup.enabled
            && (last.is_none_or(|last| last.index < needed) || backup.lock.is_some_and(|lock| lock.until_ms.is_none()))
    };
    let mut gave_up = false;
    while let Some(timeout) = wait {
        let behind =
            match (status.backups.iter().find(is_behind), status.backups.iter().find(|it| it.location.is_some())) {
                (Some(behind), _) => behind,
                (None, Some(external))
                    if external.failure.is_none() && !location_has(&client, external, needed).await =>
                {
                    external
                }
                (None, _) => break,
            };
        let name = backup::name(behind.target);
        if behind.paused || behind.displaced {
            gave_up = true;
            break;
        }
        gave_up = started.elapsed() >= timeout;
        if gave_up {
            output::notice(format_args!("the {name} did not reach index {needed} within {timeout:?}"));
            break;
        }
        let data = behind.data.as_ref().filter(|data| data.enabled && behind.failure.is_none());
        progress.message(&format!(
            "waiting for the {name}: {}",
            data.map_or_else(|| backup::summary(behind), backup::data_summary)
        ));
        tokio::time::sleep(POLL_INTERVAL).await;
        status = client.call(endpoints::GET_BACKUPS, &Empty {}).await?;
    }
    drop(progress);
    if wait.is_some() {
        enabled_targets(&status)?;
    }
    let mut text = render_status(&status);
    if wait.is_some() && !gave_up && status.backups.iter().any(|it| it.enabled && it.pending) {
        text.push_str(
            "Everything that was committed before this command is backed up; the pending changes were made later.\n",
        );
    }
    output::print(connection.json, &status, text)?;
    Ok(output::exit_code(!gave_up && !status.backups.iter().any(backup::needs_action)))
}

/// Whether a listing of the backup location reaches `index`. The status alone may be out of date, because it describes the
/// backup's last run. An error counts as false, and the next run reports its cause.
async fn location_has(client: &Client, external: &BackupStatus, index: u64) -> bool {
    let Ok(contents) = client.call(endpoints::LIST_BACKUP, &BackupRequest { target: external.target }).await else {
        return false;
    };
    let ranges = if backup::lacks_objects(external) { contents.ranges } else { contents.data_ranges };
    ranges.iter().any(|range| range.last.index >= index)
}

fn render_point(point: BackupPoint) -> String {
    match point.time_ms {
        // The beginning of the log has no time.
        0 => format!("index {}", point.index),
        time => format!("index {} ({})", point.index, timestamp(WallTime(time))),
    }
}

fn render_status(status: &Backups) -> String {
    let mut text = Text::default();
    for it in &status.backups {
        text.field(if it.target == BackupTarget::Drives { "Drives" } else { "External" }, backup::summary(it));
        let window = duration::elapsed(it.window_seconds.unwrap_or(0));
        let details = [
            it.location.as_ref().map(|location| format!("in {location}, with a restore window of {window}")),
            backup::omission(it),
            it.last.map(|last| format!("contains the metadata up to {}", render_point(last))),
            it.hold_index.map(|hold| format!("data that was deleted after index {hold} is kept")),
        ];
        details.iter().flatten().for_each(|detail| text.field("", detail));
        if let Some(data) = it.data.as_ref().filter(|_| !it.paused) {
            text.field("Data", backup::data_summary(data));
            let details = [
                data.complete_point.map(|point| format!("a restore onto new drives reaches {}", render_point(point))),
                data.bytes_per_second.map(|rate| format!("uploads are limited to {} per second", bytes(rate))),
                (data.remote_bytes > 0)
                    .then(|| format!("{} in remote storage classes has no other copy", bytes(data.remote_bytes))),
            ];
            details.iter().flatten().for_each(|detail| text.field("", detail));
        }
        it.lock
            .iter()
            .filter(|lock| !it.paused || lock.until_ms.is_some())
            .for_each(|lock| text.field("Lock", backup::lock_summary(lock)));
    }
    status.backups.iter().filter_map(backup::advice).for_each(|advice| text.field("Warning", advice));
    text.into()
}

fn enabled_targets(status: &Backups) -> anyhow::Result<Vec<BackupTarget>> {
    let targets: Vec<_> = status.backups.iter().filter(|it| it.enabled).map(|it| it.target).collect();
    anyhow::ensure!(!targets.is_empty(), "no backup is enabled: see `cairn backup enable --help`");
    Ok(targets)
}

async fn list(connection: &ConnectionArgs) -> anyhow::Result<ExitCode> {
    let (client, mut contents) = (connection.client()?, Vec::new());
    let status = client.call(endpoints::GET_BACKUPS, &Empty {}).await?;
    for target in enabled_targets(&status)? {
        contents.push(client.call(endpoints::LIST_BACKUP, &BackupRequest { target }).await?);
    }
    output::print(connection.json, &contents, render_contents(&contents, &status))?;
    Ok(output::exit_code(contents.iter().all(|it| it.problems.is_empty())))
}

fn render_contents(contents: &[BackupContents], status: &Backups) -> String {
    let (mut table, mut text) = (Table::new(&["BACKUP", "TIMELINE", "FROM", "TO"]), Text::default());
    for it in contents {
        let with_data = it.data_ranges.iter().map(|range| (range, ", with data"));
        for (range, suffix) in it.ranges.iter().map(|range| (range, "")).chain(with_data) {
            let (target, timeline) = (format!("{}{suffix}", it.target), range.timeline.to_string());
            table.row(&[&target, &timeline, &render_point(range.first), &render_point(range.last)]);
        }
    }
    text.append(&table.render());
    text.line("");
    for it in contents {
        text.line(format!("{}: {} in {}", backup::name(it.target), bytes(it.bytes), counted(it.files, "file")));
        text.list(&it.problems);
        let hold = status.backups.iter().find(|backup| backup.target == it.target).and_then(|backup| backup.hold_index);
        let oldest = it.ranges.first().filter(|_| it.data_ranges.is_empty()).map(|range| range.first.index);
        text.list(oldest.and_then(|oldest| match hold {
            Some(hold) if hold <= oldest => None,
            Some(hold) => Some(format!("a restore to before index {hold} may lack data that has been deleted since")),
            None => Some("a restore may lack data that has been deleted since".to_owned()),
        }));
    }
    text.into()
}

async fn verify(sample_ppm: Option<u64>, connection: &ConnectionArgs) -> anyhow::Result<ExitCode> {
    let (client, mut results, mut text) = (connection.client()?, Vec::new(), Text::default());
    let targets = enabled_targets(&client.call(endpoints::GET_BACKUPS, &Empty {}).await?)?;
    for &target in &targets {
        let result = verify_one(&client, target, sample_ppm).await?;
        let verdict = match &result.failure {
            Some(_) => "INCOMPLETE",
            None if result.problems.is_empty() => "INTACT",
            None => "NOT INTACT",
        };
        let (files, size) = (counted(result.files, "file"), bytes(result.progress.done_bytes));
        text.line(format!("{verdict}: {}, {files} read, {size}", backup::name(target)));
        text.list(match (result.packs, sample_ppm) {
            (Some(_), None) => Some("the object data was only listed; --sample or --all reads it".to_owned()),
            (Some(packs), Some(_)) => Some(format!("that includes {} with object data", counted(packs, "file"))),
            (None, Some(_)) if target == BackupTarget::External && result.failure.is_none() => {
                Some("it has no object data".to_owned())
            }
            (None, _) => None,
        });
        text.list(result.problems.iter().chain(&result.failure));
        results.push(result);
    }
    if !targets.contains(&BackupTarget::External) {
        text.line("No external backup is enabled, so the objects are not backed up.");
    }
    output::print(connection.json, &results, text.into())?;
    Ok(output::exit_code(results.iter().all(|it| it.problems.is_empty() && it.failure.is_none())))
}

async fn verify_one(
    client: &Client,
    target: BackupTarget,
    sample_ppm: Option<u64>,
) -> anyhow::Result<BackupVerification> {
    // The id is valid only on the node that started the verification.
    let (node, mut state) =
        client.call_any(endpoints::START_VERIFICATION, &StartVerificationRequest { target, sample_ppm }).await?;
    let mut progress = Progress::new();
    while !state.finished {
        let (done, total) = (state.progress.done_bytes, state.progress.total_bytes);
        if total > 0 {
            let text = format!("{} of {} of the {} verified", bytes(done), bytes(total), backup::name(target));
            progress.remaining(total.saturating_sub(done), &text);
        }
        let request = VerificationRequest { id: state.id, wait: 1 };
        state = client.call_target(node, endpoints::GET_VERIFICATION, &request).await?;
    }
    Ok(state)
}
