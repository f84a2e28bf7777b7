//! `cairn rebalance`: moves chunks to the drives that the placement ring currently selects.

use std::time::Duration;

use cairn_admin_api::api::rebalance::{RebalancePlan, RebalanceRequest};
use cairn_admin_api::api::repair::{RepairCommand, RepairJobKind};
use cairn_admin_api::client::Client;
use cairn_admin_api::format::tiers::APPLY_PROFILES;
use cairn_admin_api::format::{bytes, counted, jobs};
use cairn_admin_api::{Empty, endpoints};
use clap::Subcommand;
use serde::Serialize;

use crate::connection::ConnectionArgs;
use crate::output::{self, Progress, Table};
use cairn_admin_api::format::duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Subcommand)]
pub enum RebalanceCommand {
    /// Show how much data a rebalance would move
    #[command(after_help = "Examples:\n  cairn rebalance plan\n  cairn rebalance plan --json")]
    Plan(ConnectionArgs),
    /// Start a rebalance
    ///
    /// Shows the plan and asks for confirmation. The rebalance continues across restarts, has lower priority than clients and rebuilds,
    /// and does not use a drive's reserved space.
    #[command(
        after_help = "Examples:\n  cairn rebalance apply --wait\n  cairn rebalance apply --yes --json    # for scripts"
    )]
    Apply {
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        /// Wait until the rebalance finishes or is stopped
        #[arg(long)]
        wait: bool,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Stop the rebalance, leaving the remaining data in place
    #[command(after_help = "Example:\n  cairn rebalance stop")]
    Stop(ConnectionArgs),
}

/// The JSON output: the plan with its estimated duration.
#[derive(Serialize)]
struct TimedPlan<'a> {
    #[serde(flatten)]
    plan: &'a RebalancePlan,
    seconds: Option<u64>,
}

pub async fn run(command: RebalanceCommand) -> anyhow::Result<()> {
    match command {
        RebalanceCommand::Plan(args) => drop(print_plan(&args.client()?, args.json).await?),
        RebalanceCommand::Apply { yes, wait, connection } => {
            let client = connection.client()?;
            if print_plan(&client, connection.json).await?.chunks_moving == 0 {
                // The plan lists only moves. With drive classes, some stripes may still need re-encoding.
                let classes = client.call(endpoints::GET_STATUS, &Empty {}).await?.classes;
                if classes.values().all(|usage| usage.drive_class.is_none()) {
                    return Ok(());
                }
                output::notice(format_args!(
                    "The plan omits stripes that have more chunks than their drive class has drives. A rebalance re-encodes \
                     those that keep their redundancy; {APPLY_PROFILES} also re-encodes the others."
                ));
            }
            output::confirm(yes, "Continue?")?;
            client.call(endpoints::CONTROL_REPAIR, &RepairCommand::StartRebalance).await?;
            let result = if wait {
                wait_until_done(&client).await?;
                match fetch_plan(&client).await?.chunks_moving {
                    0 => "The rebalance has finished",
                    _ => {
                        "The rebalance was stopped before all data had moved: `cairn rebalance plan` shows what is left"
                    }
                }
            } else {
                "The rebalance has started: `cairn repair status` shows its progress, and `cairn rebalance stop` stops it"
            };
            if !connection.json {
                output::println(result);
            }
        }
        RebalanceCommand::Stop(args) => {
            args.client()?.call(endpoints::CONTROL_REPAIR, &RepairCommand::StopRebalance).await?;
            output::print(
                args.json,
                &serde_json::json!({ "rebalancing": false }),
                "The rebalance is stopped\n".to_owned(),
            )?;
        }
    }
    Ok(())
}

async fn print_plan(client: &Client, json: bool) -> anyhow::Result<RebalancePlan> {
    let plan = fetch_plan(client).await?;
    output::print(json, &TimedPlan { plan: &plan, seconds: plan.seconds() }, render(&plan))?;
    if !json {
        suggest_more_parity(client).await;
    }
    Ok(plan)
}

/// Returns the sum of all pages of the plan.
async fn fetch_plan(client: &Client) -> anyhow::Result<RebalancePlan> {
    let mut plan = RebalancePlan::default();
    loop {
        let request = RebalanceRequest { after: plan.next.take() };
        plan.merge(client.call(endpoints::PLAN_REBALANCE, &request).await?);
        if plan.next.is_none() {
            return Ok(plan);
        }
    }
}

/// Suggests a geometry with more parity, because operators may wrongly expect a rebalance to add redundancy.
async fn suggest_more_parity(client: &Client) {
    // Ignore errors: this is only a hint, and a caller who may rebalance may lack the permission to plan a geometry change.
    let Ok(Some(change)) = super::profile::standard::plan(client).await else { return };
    if change.to.survives > change.from.survives && change.obstacle.is_none() {
        output::println(super::pasteable::with_connection(&format!(
            "A rebalance adds no redundancy. To spread the data and survive the loss of {}, run `cairn profile set-default {}` instead.",
            counted(change.to.survives, "drive"),
            change.to.geometry
        )));
    }
}

async fn wait_until_done(client: &Client) -> anyhow::Result<()> {
    let mut progress = Progress::new();
    loop {
        let repair = client.call(endpoints::GET_STATUS, &Empty {}).await?.repair;
        if !repair.rebalancing {
            return Ok(());
        }
        match repair.jobs.iter().find(|job| job.kind == RepairJobKind::Rebalance && job.chunks_left > 0) {
            Some(job) => progress.remaining(job.chunks_left, &jobs::summary(job)),
            None => progress.message("checking for remaining data"),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn render(plan: &RebalancePlan) -> String {
    if plan.chunks_moving == 0 {
        return "The data is already balanced\n".to_owned();
    }
    let mut table = Table::new(&["DRIVE", "BEFORE", "IN", "OUT", "AFTER", ""]);
    for drive in &plan.drives {
        table.row(&[
            &drive.label,
            &bytes(drive.bytes),
            &bytes(drive.incoming_bytes),
            &bytes(drive.outgoing_bytes),
            &bytes(drive.bytes_after()),
            if drive.has_space() { "" } else { "not enough space" },
        ]);
    }
    let time =
        plan.seconds().map_or_else(String::new, |seconds| format!(", which takes {}", duration::estimate(seconds)));
    format!(
        "{} of {} chunks ({}) will move{time}. All data keeps the protection of its profile.\n\n{}",
        plan.chunks_moving,
        plan.chunks,
        bytes(plan.bytes_moving),
        table.align_right(1..=4).render()
    )
}

#[cfg(test)]
mod tests {
    use cairn_admin_api::api::rebalance::DriveShare;

    use super::*;

    #[test]
    fn plan_shows_the_change_for_each_drive() {
        let share = |label: &str, incoming_bytes, outgoing_bytes| DriveShare {
            label: label.to_owned(),
            bytes: 8 << 20,
            incoming_bytes,
            outgoing_bytes,
            ..DriveShare::default()
        };
        let drives = vec![share("disk-1", 0, 1 << 20), share("disk-7", 1 << 20, 0)];
        let plan = RebalancePlan {
            chunks: 70,
            chunks_moving: 10,
            bytes_moving: 1 << 20,
            bytes_per_second: Some(400_000),
            drives,
            next: None,
        };
        let text = render(&plan);
        for expected in
            ["10 of 70 chunks (1.0 MiB) will move, which takes about 3 s", "7.0 MiB", "9.0 MiB", "not enough space"]
        {
            assert!(text.contains(expected), "{expected:?} is missing in:\n{text}");
        }
        assert!(render(&RebalancePlan { chunks_moving: 0, ..plan }).contains("already balanced"));
    }
}
