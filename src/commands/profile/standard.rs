//! Changing the geometry of STANDARD: its plan, the offer after `cairn drive add`, and the progress of re-encoding.

use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use cairn_admin_api::api::drive::DriveState;
use cairn_admin_api::api::profile::{GeometryChange, PutProfileRequest, StandardPlanRequest};
use cairn_admin_api::api::repair::{RepairCommand, RepairJobKind};
use cairn_admin_api::api::verdict::FindingKind;
use cairn_admin_api::client::Client;
use cairn_admin_api::format::{bytes, counted, jobs, safety};
use cairn_admin_api::{Empty, endpoints};
use clap::Args;
use serde::Serialize;

use crate::commands::pasteable::with_connection;
use crate::output::{self, Progress, Table};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long to wait for a healthy verdict, including the metadata's redundancy, after the last stripe is re-encoded. That
/// normally takes at most five seconds.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Args)]
pub struct OfferArgs {
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// Do not wait until the data has been re-encoded
    #[arg(long)]
    no_wait: bool,
}

#[derive(Debug, Default, Serialize)]
pub struct Offer {
    better_profile: Option<GeometryChange>,
    profile_changed: bool,
}

/// The effect of changing STANDARD to a better geometry that the drives allow, if there is one.
pub async fn plan(client: &Client) -> anyhow::Result<Option<GeometryChange>> {
    Ok(client.call(endpoints::PLAN_STANDARD, &StandardPlanRequest::default()).await?.change)
}

pub fn print_before_confirmation(change: &GeometryChange) {
    eprintln!("{}", with_connection(&render(change)));
    if change.obstacle.is_some() {
        output::notice(with_connection(&format!(
            "warning: changing the profile regardless cannot re-encode all data, and new writes may be refused. To undo the \
             change, run `{}`",
            change.from.command()
        )));
    }
}

fn render(change: &GeometryChange) -> String {
    let mut table = Table::new(&["STANDARD", "GEOMETRY", "NEEDS", "SURVIVES THE LOSS OF", "USABLE SPACE LEFT"]);
    for (when, effect) in [("now", &change.from), ("afterwards", &change.to)] {
        table.row(&[
            when,
            &safety::written_geometry(&effect.geometry, effect.survival.as_ref()),
            &counted(effect.drives, "drive"),
            &safety::profile_tolerance(effect.survives, effect.survival.as_ref()),
            &bytes(effect.usable_bytes),
        ]);
    }
    let outlook = match (&change.obstacle, change.data_bytes) {
        (Some(obstacle), _) => obstacle.clone(),
        (None, 0) => "The change re-encodes no existing data.".to_owned(),
        (None, size) => format!("The change re-encodes about {}. Reads and writes continue.", bytes(size)),
    };
    table.render() + &output::escape(&outlook)
}

/// Offers to change STANDARD to a better geometry after a drive was added. If the user declines or cannot be asked, nothing
/// changes and the command still succeeds, so that scripts keep working.
pub async fn offer(client: &Client, args: &OfferArgs, json: bool) -> anyhow::Result<Offer> {
    let print = |text: &str| {
        if !json {
            output::println(with_connection(text));
        }
    };
    let change = match plan(client).await.context("cannot check for a better profile") {
        Ok(Some(change)) => change,
        Ok(None) => {
            print("No better profile is recommended. `cairn rebalance plan` shows whether existing data should move.");
            return Ok(Offer::default());
        }
        Err(error) if args.yes => return Err(error),
        // Not fatal: the server may run an earlier release, or the access key may be allowed only to add drives.
        Err(error) => {
            output::notice(format_args!("{error:#}"));
            return Ok(Offer::default());
        }
    };
    let geometry = change.to.geometry.clone();
    print(&format!("\nThis number of drives allows a better profile:\n{}", render(&change)));
    if change.obstacle.is_some() {
        print("The profile was not changed.");
        return Ok(Offer { better_profile: Some(change), profile_changed: false });
    }
    let may_proceed = args.yes || (!json && std::io::stdout().is_terminal());
    let prompt = format!("Change to {geometry}? Answer no if you are about to add or drain another drive.");
    if !may_proceed || output::confirm(args.yes, &prompt).is_err() {
        // Without a terminal, the suggested command cannot prompt either, so it needs `--yes`.
        let yes = if may_proceed { "" } else { " --yes" };
        print(&format!("The profile was not changed. To change it, run `{} --wait{yes}`.", change.to.command()));
        return Ok(Offer { better_profile: Some(change), profile_changed: false });
    }
    client.call(endpoints::PUT_PROFILE, &PutProfileRequest::standard(&geometry)).await?;
    print(&format!("STANDARD is now {geometry}. Re-encoding runs in the background: see `cairn repair status`."));
    if !args.no_wait {
        wait_until_reencoded(client).await?;
        print("The data has been re-encoded.");
    }
    Ok(Offer { better_profile: Some(change), profile_changed: true })
}

/// Requests a reconciliation scan. Returns the next log index: the results of a scan at a lower index may be out of date.
async fn request_scan(client: &Client) -> anyhow::Result<u64> {
    let index = client.call(endpoints::GET_STATUS, &Empty {}).await?.metadata.applied_index;
    client.call(endpoints::CONTROL_REPAIR, &RepairCommand::Run).await?;
    Ok(index + 1)
}

/// Shows the progress, and fails if re-encoding needs an operator.
pub async fn wait_until_reencoded(client: &Client) -> anyhow::Result<()> {
    let mut progress = Progress::new();
    let mut index = request_scan(client).await?;
    let mut blocked_at = None;
    let mut finished = None;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let status = client.call(endpoints::GET_STATUS, &Empty {}).await?;
        let verdict = status.verdict();
        anyhow::ensure!(!status.repair.paused, "repair is paused: re-encoding continues after `cairn repair resume`");
        anyhow::ensure!(
            !status
                .drives
                .iter()
                .any(|drive| drive.has_failed()
                    || (drive.state == DriveState::Lost && drive.chunks > 0 && !drive.stranded)),
            "a drive is unavailable, which may delay re-encoding: see `cairn status`"
        );
        crate::commands::drain::require_readable_metadata(client, &status).await?;
        let job = jobs::active(&status.repair.jobs).find(|job| job.kind == RepairJobKind::Recode);
        if status.data.as_of_index < Some(index) {
            progress.message("counting the data to re-encode");
        } else if let Some(job) = job {
            progress.remaining(job.bytes_left, &jobs::summary(job));
            // If the job is blocked, garbage collection may yet free the space it needs. Fail only when no garbage is left, and
            // the job is still blocked at the same point after another scan.
            let has_garbage =
                status.drives.iter().any(|drive| drive.state == DriveState::Active && drive.garbage_bytes > 0)
                    && status.unfinished_recovery().is_none();
            if let Some(reason) = job.blocked_by.as_ref().filter(|_| !has_garbage) {
                anyhow::ensure!(
                    blocked_at.replace(job.chunks_done) != Some(job.chunks_done),
                    "re-encoding is waiting: {reason}"
                );
                index = request_scan(client).await?;
            }
        } else if status.data.stripes_to_reencode == 0 {
            if status.data.stripes_lost > 0 {
                crate::commands::unreadable::print_sample(client).await?;
                anyhow::bail!(
                    "all readable data is re-encoded, but some objects are unreadable: delete them or upload them again"
                );
            }
            // On a single node, also wait until the metadata is as redundant as the data. In a cluster that takes more voters, so
            // waiting would not help.
            let is_weak =
                status.nodes.len() == 1 && verdict.findings.iter().any(|it| it.kind == FindingKind::WeakMetadata);
            if verdict.level.is_healthy() && !is_weak {
                return Ok(());
            }
            anyhow::ensure!(
                finished.get_or_insert_with(Instant::now).elapsed() < VERDICT_TIMEOUT,
                "no data is left to re-encode, but the redundancy is not complete: see `cairn status`"
            );
            progress.message("checking the redundancy of the data and the metadata");
        }
    }
}
