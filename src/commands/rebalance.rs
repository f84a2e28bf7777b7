//! `cairn rebalance`: shows the plan, and starts or stops rebalancing.

use std::fmt::Write;
use std::time::Duration;

use cairn_core::Clock;
use cairn_core::clock::SystemClock;
use cairn_node::admin::STATUS_PATH;
use cairn_node::admin::rebalance::{Part, REBALANCE_PATH, RebalancePlan, Share};
use cairn_node::admin::status::Status;
use cairn_repair::jobs::JobKind;
use cairn_repair::rebalance;
use cairn_state_machine::operation::RepairOrder;
use comfy_table::{CellAlignment, Table, presets};

use crate::cli::AdminArgs;
use crate::cli::repair::RebalanceCommand;
use crate::client::{self, Question, Target};
use crate::commands::repair::order;
use crate::output;
use crate::output::confirm::consent;
use crate::output::jobs;
use crate::output::progress::Progress;
use crate::output::status::bytes;

/// How often it is looked whether data still moves.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Asks for one part after the other, and puts them together.
async fn whole(targets: &[Target], clock: &dyn Clock) -> anyhow::Result<RebalancePlan> {
    let (mut plan, mut after, mut speed) = (rebalance::RebalancePlan::default(), String::new(), None);
    loop {
        let query = client::query(&[("after", &after)]);
        let answer = client::one_of(targets, Question::get(REBALANCE_PATH, &query), clock).await?;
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
            return Ok(output::answer(server.json, &stopped, "Data stays where it is\n")?);
        }
    };
    let plan = whole(&Target::find(server)?, &*SystemClock::start()).await?;
    output::answer(server.json, &plan, show(&plan))?;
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
        let status: Status = serde_json::from_slice(&client::any(&targets, STATUS_PATH, &*clock).await?)?;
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
