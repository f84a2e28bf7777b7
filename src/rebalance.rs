//! `cairn rebalance`: what would move if data went to where the ring would put it, and the order to move it.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

use cairn_core::clock::SystemClock;
use cairn_core::ids::InvalidId;
use cairn_core::{Clock, DriveId, StripeId};
use cairn_repair::jobs::{Amount, JobKind};
use cairn_repair::rebalance;
use cairn_state_machine::operation::RepairOrder;
use comfy_table::{CellAlignment, Table, presets};
use http::StatusCode;
use serde::{Deserialize, Serialize};

use crate::admin::{Admin, STATUS_PATH};
use crate::ask::consent::consent;
use crate::ask::{self, Question, Target};
use crate::cli::AdminArgs;
use crate::cli::repair::RebalanceCommand;
use crate::names::Names;
use crate::progress::Progress;
use crate::repair::command::order;
use crate::say;
use crate::show::{bytes, jobs};
use crate::status::Status;

/// Where the plan is asked for, part by part: there may be millions of stripes.
pub const REBALANCE_PATH: &str = "/.cairn/v1/rebalance";

/// How often it is looked whether data still moves.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// What would move.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebalancePlan {
    /// All chunks there are.
    pub chunks: u64,
    /// Those that would move.
    pub chunks_moving: u64,
    /// Their bytes.
    pub bytes_moving: u64,
    /// How long that takes, by how fast data was moved lately; none where none was.
    pub seconds: Option<u64>,
    /// What each drive gains and loses.
    pub drives: Vec<Share>,
}

/// One drive's part in it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Share {
    /// What people call it.
    pub label: String,
    /// Bytes on it now.
    pub bytes: u64,
    /// Bytes that come.
    pub gains: u64,
    /// Bytes that go.
    pub loses: u64,
    /// Whether there is room for what comes; if not, as much comes as fits.
    pub has_room: bool,
}

/// What a server answers: the plan for some stripes, and where to go on.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Part {
    all: Amount,
    moving: Amount,
    drives: BTreeMap<DriveId, rebalance::Share>,
    /// What the next part is asked for with; none where this is the last one.
    next: Option<String>,
    /// How fast data was moved lately.
    bytes_per_second: Option<u64>,
}

/// What a server answers, and with which status it does not.
pub async fn answer(admin: &Admin, query: &str) -> Result<Part, (StatusCode, String)> {
    let after = form_urlencoded::parse(query.as_bytes()).find(|(name, after)| name == "after" && !after.is_empty());
    let after = after.map(|(_, after)| after.parse().map(StripeId)).transpose();
    let after = after.map_err(|error: InvalidId| (StatusCode::BAD_REQUEST, error.to_string()))?;
    let part = rebalance::plan(&admin.client, &admin.drives, after).await;
    let rebalance::RebalancePlan { all, moving, mut drives, next } =
        part.map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, error.to_string()))?;
    let names = Names::read(&admin.client.read_stale());
    let names = names.map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, error.to_string()))?;
    drives.iter_mut().for_each(|(drive, share)| share.label = names.drive(*drive));
    let bytes_per_second = admin.meter.jobs().bytes_per_second(admin.clock.elapsed());
    Ok(Part { all, moving, drives, next: next.map(|next| next.to_string()), bytes_per_second })
}

/// Asks for one part after the other, and puts them together.
async fn whole(targets: &[Target], clock: &dyn Clock) -> anyhow::Result<RebalancePlan> {
    let (mut plan, mut after, mut speed) = (rebalance::RebalancePlan::default(), String::new(), None);
    loop {
        let query = ask::query(&[("after", &after)]);
        let answer = ask::one_of(targets, Question::get(REBALANCE_PATH, &query), clock).await?;
        let Part { all, moving, drives, next, bytes_per_second } = serde_json::from_slice(&answer)?;
        plan.add(rebalance::RebalancePlan { all, moving, drives, next: None });
        speed = bytes_per_second.or(speed);
        match next {
            Some(next) => after = next,
            None => return Ok(told(plan, speed)),
        }
    }
}

fn told(plan: rebalance::RebalancePlan, speed: Option<u64>) -> RebalancePlan {
    let mut drives: Vec<rebalance::Share> = plan.drives.into_values().collect();
    drives.sort_by(|a, b| (a.label.len(), &a.label).cmp(&(b.label.len(), &b.label)));
    let share = |share: rebalance::Share| Share {
        has_room: share.has_room(),
        label: share.label,
        bytes: share.bytes,
        gains: share.gains,
        loses: share.loses,
    };
    RebalancePlan {
        chunks: plan.all.chunks,
        chunks_moving: plan.moving.chunks,
        bytes_moving: plan.moving.bytes,
        seconds: speed.map(|speed| plan.moving.bytes.div_ceil(speed)),
        drives: drives.into_iter().map(share).collect(),
    }
}

/// Does what was typed.
pub async fn run(command: &RebalanceCommand) -> anyhow::Result<()> {
    let (server, apply) = match command {
        RebalanceCommand::Plan(server) => (server, None),
        RebalanceCommand::Apply { yes, wait, server } => (server, Some((*yes, *wait))),
        RebalanceCommand::Stop(server) => {
            order(server, RepairOrder::StopRebalancing(None)).await?;
            let stopped = serde_json::json!({ "rebalancing": false });
            return Ok(say::answer(server.json, &stopped, "Data stays where it is\n")?);
        }
    };
    let plan = whole(&Target::find(server)?, &*SystemClock::start()).await?;
    say::answer(server.json, &plan, show(&plan))?;
    let Some((yes, waits)) = apply.filter(|_| plan.chunks_moving > 0) else { return Ok(()) };
    consent(yes, "Go on?")?;
    order(server, RepairOrder::Rebalance).await?;
    if waits {
        wait(server).await?;
    }
    if !server.json && waits {
        println!("Data is where the ring would put it, or stays where it is");
    } else if !server.json {
        println!("Data moves: `cairn repair status` says how far it is, `cairn rebalance stop` ends it");
    }
    Ok(())
}

/// Returns when nobody wishes any more that data moves: all of it is there, or it was stopped.
async fn wait(server: &AdminArgs) -> anyhow::Result<()> {
    let (targets, clock, mut progress) = (Target::find(server)?, SystemClock::start(), Progress::shown());
    loop {
        let status: Status = serde_json::from_slice(&ask::any(&targets, STATUS_PATH, &*clock).await?)?;
        if !status.repair.rebalancing {
            return Ok(());
        }
        match status.repair.jobs.iter().find(|job| job.kind == JobKind::Rebalance && job.chunks_left > 0) {
            Some(job) => progress.left(job.chunks_left, &jobs::sentence(job)),
            None => progress.say("looking at what is left"),
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// The plan for a person.
pub fn show(plan: &RebalancePlan) -> String {
    if plan.chunks_moving == 0 {
        return "All data is where the ring would put it\n".to_owned();
    }
    let mut text = String::new();
    let time = plan.seconds.map_or_else(String::new, |seconds| format!(", which takes {}", jobs::about(seconds)));
    let (moving, size) = (plan.chunks_moving, bytes(plan.bytes_moving));
    writeln!(text, "{moving} of {} chunks ({size}) move{time}. No stripe is less safe meanwhile.\n", plan.chunks)
        .expect("a string takes every line");
    let mut table = Table::new();
    table.load_preset(presets::NOTHING);
    table.set_header(["DRIVE", "HAS", "GAINS", "LOSES", "THEN", ""]);
    for share in &plan.drives {
        let then = (share.bytes + share.gains).saturating_sub(share.loses);
        let room = if share.has_room { "" } else { "no room for all of it" };
        let (has, gains, loses) = (bytes(share.bytes), bytes(share.gains), bytes(share.loses));
        table.add_row([share.label.clone(), has, gains, loses, bytes(then), room.to_owned()]);
    }
    for column in 1..=4 {
        if let Some(column) = table.column_mut(column) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    table.lines().for_each(|line| writeln!(text, "{}", line.trim_end()).expect("a string takes every line"));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_says_who_gains_and_who_loses() {
        let share = |label: &str, gains, loses, has_room| Share {
            label: label.to_owned(),
            bytes: 8 << 20,
            gains,
            loses,
            has_room,
        };
        let drives = vec![share("disk-1", 0, 1 << 20, true), share("disk-7", 1 << 20, 0, false)];
        let plan = RebalancePlan { chunks: 70, chunks_moving: 10, bytes_moving: 1 << 20, seconds: Some(3), drives };
        let text = show(&plan);
        for said in ["10 of 70 chunks (1.0 MiB) move, which takes about 3 s", "7.0 MiB", "9.0 MiB", "no room for all"] {
            assert!(text.contains(said), "{said:?} is missing in:\n{text}");
        }
        assert!(show(&RebalancePlan { chunks_moving: 0, ..plan }).starts_with("All data is where"));
    }
}
