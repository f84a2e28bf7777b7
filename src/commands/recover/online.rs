//! `cairn recover status`, `salvage` and `finish`: the steps of a recovery that run against the recovered cluster.

mod salvage;
mod salvage_dir;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use cairn_admin_api::api::recovery::{AdoptionState, FinishRecoveryRequest, Recovery};
use cairn_admin_api::client::Client;
use cairn_admin_api::format::recovery as describe;
use cairn_admin_api::{Empty, endpoints};
use clap::{Args, Subcommand};

use crate::connection::ConnectionArgs;
use crate::output::{self, Progress, Text};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How many more times `--wait` polls if the count of unreadable objects is ready, but some drives could not be listed. Their
/// node may have just joined, and the server then counts again.
const UNLISTED_POLLS: u32 = 8;

#[derive(Debug, Subcommand)]
pub enum OnlineCommand {
    /// Show what the recovery has found, and whether it is ready to be finished
    ///
    /// Exits with 3 if it is unfinished and not ready.
    #[command(after_help = "Examples:\n  cairn recover status\n  cairn recover status --wait --json")]
    Status {
        /// Wait until moved data has been adopted and the unreadable objects have been counted
        #[arg(long)]
        wait: bool,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Save the objects that were written after the recovered point as files
    ///
    /// Writes every complete, unencrypted object and multipart part to DIR/objects, and lists them in DIR/manifest.jsonl. Buckets are
    /// not changed. A file may be from a write that was refused, overwritten or deleted, so review it before you upload it again.
    /// Repeat the command to continue after an interruption. Exits with 3 if DIR/skipped.jsonl lists anything, or a drive could
    /// not be listed.
    #[command(after_help = "Example:\n  cairn recover salvage /mnt/salvage")]
    Salvage {
        /// A new or empty directory on this machine, or that of an earlier salvage
        #[arg(value_name = "DIR")]
        destination: PathBuf,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// End the recovery, and delete the chunks that the metadata does not know
    ///
    /// Shows what will be deleted and asks for confirmation. Until then no space is freed, and the recovery can be repeated from
    /// another source or to another point.
    #[command(after_help = "Examples:\n  cairn recover finish --dry-run\n  cairn recover finish")]
    Finish(FinishArgs),
}

#[derive(Debug, Args)]
pub struct FinishArgs {
    /// Show what would be deleted, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    /// Finish although drives could not be listed or objects cannot be read
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub async fn run(command: OnlineCommand) -> anyhow::Result<ExitCode> {
    match command {
        OnlineCommand::Status { wait, connection } => {
            let recovery = report(&connection.client()?, wait).await?;
            output::print(connection.json, &recovery, render(&recovery))?;
            Ok(output::exit_code(recovery.blockers.is_empty()))
        }
        OnlineCommand::Salvage { destination, connection } => salvage::run(&destination, &connection).await,
        OnlineCommand::Finish(args) => finish(args).await,
    }
}

async fn report(client: &Client, wait: bool) -> anyhow::Result<Recovery> {
    let (mut progress, mut polls) = (Progress::new(), 0);
    loop {
        let recovery = client.call(endpoints::GET_RECOVERY, &Empty {}).await?;
        polls = if recovery.unreadable_versions.is_some() { polls + 1 } else { 0 };
        let polls_needed = if recovery.unlisted_drives.is_empty() { 0 } else { UNLISTED_POLLS };
        if !wait || recovery.finished.is_some() || polls > polls_needed {
            return Ok(recovery);
        }
        progress.message(&match recovery.adoption.state {
            AdoptionState::Complete => "counting unreadable objects".to_owned(),
            _ => format!("adoption {}", describe::adoption(&recovery)),
        });
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn render(recovery: &Recovery) -> String {
    let mut text = Text::default();
    text.line(match (&recovery.finished, recovery.blockers.is_empty()) {
        (Some(_), _) => "FINISHED",
        (None, _) if recovery.drill => "DRILL: it cannot be finished, and writes to no external backup or target",
        (None, true) => "READY TO FINISH: no space is freed until you run `cairn recover finish`",
        (None, false) => "NOT READY TO FINISH: no space is freed meanwhile",
    });
    text.list(&recovery.blockers);
    text.line("");
    for (label, value) in describe::report(recovery) {
        text.field(label, output::escape(&value));
    }
    text.into()
}

async fn finish(FinishArgs { dry_run, yes, force, connection }: FinishArgs) -> anyhow::Result<ExitCode> {
    let client = connection.client()?;
    let mut recovery = report(&client, false).await?;
    if let Some(finished) = &recovery.finished {
        output::print(connection.json, &recovery, format!("The recovery was finished at {finished}\n"))?;
        return Ok(ExitCode::SUCCESS);
    }
    anyhow::ensure!(!recovery.drill, cairn_node::recovery::DRILL_REFUSAL);
    let blockers = recovery.blockers.join("; ");
    anyhow::ensure!(recovery.adoption.state == AdoptionState::Complete, "{blockers}");
    // With `--json`, standard output has only the result.
    match connection.json {
        true => output::notice(plan(&recovery).trim_end()),
        false => output::println(plan(&recovery).trim_end()),
    }
    anyhow::ensure!(
        force || blockers.is_empty(),
        "nothing was changed, because the recovery is not ready: {blockers}. --force accepts the loss"
    );
    if !blockers.is_empty() {
        output::notice(format_args!("--force overrides this: {blockers}"));
    }
    if dry_run {
        output::print(connection.json, &recovery, "Dry run: nothing was changed\n".to_owned())?;
        return Ok(ExitCode::SUCCESS);
    }
    output::confirm(yes, "Finish the recovery? This cannot be undone.")?;
    let request = FinishRecoveryRequest { token: recovery.token.clone(), force };
    // Update only `finished`, so that the output still has the counts of what was deleted.
    recovery.finished = client.call(endpoints::FINISH_RECOVERY, &request).await?.finished;
    let done = "The recovery is finished; garbage collection will free the space\n";
    output::print(connection.json, &recovery, done.to_owned())?;
    Ok(ExitCode::SUCCESS)
}

fn plan(recovery: &Recovery) -> String {
    let mut text = Text::default();
    text.line("Finishing the recovery deletes these permanently:");
    text.list(describe::deletions(recovery));
    describe::cautions(recovery).iter().for_each(|caution| text.line(caution));
    text.into()
}
