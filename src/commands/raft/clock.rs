//! `cairn raft confirm-clock`: shows what accepting the clocks would change, and then does it.

use std::process::ExitCode;

use cairn_admin_api::api::clock::{ClockPlan, ConfirmClockRequest};
use cairn_admin_api::api::raft::RaftStatus;
use cairn_admin_api::format::duration::elapsed;
use cairn_admin_api::format::{parse_timestamp, timestamp};
use cairn_admin_api::{Empty, endpoints};
use cairn_core::WallTime;
use clap::Args;
use serde::Serialize;

use crate::connection::ConnectionArgs;
use crate::output::{self, Text};

#[derive(Debug, Args)]
pub struct ConfirmClockArgs {
    /// The server was off: count the gap toward all periods
    #[arg(long, conflicts_with = "was_behind")]
    was_off: bool,
    /// The clock was behind, as after a pause: move the dates forward by the gap, all of them or those from SINCE on
    #[arg(long, value_name = "SINCE", num_args = 0..=1, default_missing_value = "1970-01-01T00:00:00Z", value_parser = parse_since)]
    was_behind: Option<WallTime>,
    /// Show the plan and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

#[derive(Serialize)]
struct Report {
    plan: ClockPlan,
    #[serde(flatten)]
    status: RaftStatus,
}

fn parse_since(text: &str) -> Result<WallTime, &'static str> {
    parse_timestamp(text).ok_or("expected a time such as 2026-12-01T08:00:00Z")
}

pub async fn run(args: &ConfirmClockArgs) -> anyhow::Result<ExitCode> {
    let (client, json) = (args.connection.client()?, args.connection.json);
    let was_behind_since_ms = args.was_behind.map(WallTime::as_millis);
    let request = ConfirmClockRequest { was_off: args.was_off, was_behind_since_ms, dry_run: true };
    let mut plan = client.call(endpoints::CONFIRM_CLOCK, &request).await?;
    if !json {
        output::print(false, &plan, render(&plan, args.was_behind))?;
    }
    if !args.dry_run && (plan.set_back_ms > 0 || plan.advance_ms > 0) {
        output::confirm(args.yes, "Is that time right? A wrong one can end object locks early.")?;
        plan = client.call(endpoints::CONFIRM_CLOCK, &ConfirmClockRequest { dry_run: false, ..request }).await?;
    }
    let status = client.call(endpoints::GET_RAFT, &Empty {}).await?;
    let mut text = Text::default();
    if !args.dry_run {
        text.line("Clock confirmed.");
        if let Some(warning) = status.clock.warning() {
            text.line(warning.to_string());
        }
    }
    output::print(json, &Report { plan, status }, String::from(text))?;
    Ok(ExitCode::SUCCESS)
}

fn render(plan: &ClockPlan, was_behind: Option<WallTime>) -> String {
    let mut text = Text::default();
    text.line(format!("The server's time is {}.", timestamp(WallTime(plan.time_ms))));
    if plan.set_back_ms > 0 {
        text.line(format!("The log's date is set back by {}.", elapsed(plan.set_back_ms / 1000)));
        text.line("Objects with a later date count as written now. They keep their Last-Modified and their locks.");
    }
    let gap = elapsed(plan.advance_ms / 1000);
    if plan.advance_ms > 0 {
        text.line(match was_behind {
            None => format!("The gap of {gap} counts toward all object locks, lifecycle rules and history periods."),
            Some(WallTime(0)) => format!("All dates count as up to {gap} later. Default retentions grow as much."),
            Some(since) => format!(
                "Dates from {} on count as up to {gap} later. Default retentions that began then grow as much.",
                timestamp(since)
            ),
        });
    } else if plan.set_back_ms == 0 {
        text.line("The log agrees with it, so nothing changes.");
    }
    text.into()
}
