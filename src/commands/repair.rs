//! `cairn repair`: what is done and left, and orders.

use std::fmt::Write;

use cairn_core::clock::SystemClock;
use cairn_repair::jobs::Job;
use cairn_repair::pace::Throttle;
use cairn_state_machine::operation::RepairOrder;
use comfy_table::{CellAlignment, Table, presets};

use crate::cli::repair::RepairCommand;
use crate::cli::{AdminArgs, ThrottleArgs};
use crate::client::{self, Question, Target};
use crate::output;
use crate::output::jobs;
use crate::output::status::bytes;
use cairn_node::admin::STATUS_PATH;
use cairn_node::admin::repair::{REPAIR_PATH, to_query};
use cairn_node::admin::status::{Repair, Status};

/// Does what was typed, and prints how repair stands then.
pub async fn run(command: &RepairCommand) -> anyhow::Result<()> {
    let server = match command {
        RepairCommand::Quarantine(command) => return crate::commands::quarantine::run(command).await,
        RepairCommand::Status(server) => server,
        RepairCommand::Pause(server) => ordered(server, RepairOrder::Pause(true)).await?,
        RepairCommand::Resume(server) => ordered(server, RepairOrder::Pause(false)).await?,
        RepairCommand::Run(server) => ordered(server, RepairOrder::Run).await?,
        RepairCommand::Throttle(args) => {
            let now = status(&args.server).await?.throttle;
            ordered(&args.server, throttled(now, args)).await?
        }
    };
    let repair = status(server).await?;
    Ok(output::answer(server.json, &repair, show(&repair))?)
}

/// What is not said stays as it is.
fn throttled(now: Throttle, args: &ThrottleArgs) -> RepairOrder {
    let bytes_per_second = args.bytes_per_second.map_or(now.bytes_per_second_max, |bound| bound.0);
    RepairOrder::Throttle { bytes_per_second, regardless: !args.automatic.unwrap_or(now.automatic) }
}

/// Gives an order to whoever answers.
pub async fn order(server: &AdminArgs, order: RepairOrder) -> anyhow::Result<()> {
    let (targets, query) = (Target::find(server)?, to_query(order));
    client::one_of(&targets, Question::change(REPAIR_PATH, &query), &*SystemClock::start()).await?;
    Ok(())
}

async fn ordered(server: &AdminArgs, given: RepairOrder) -> anyhow::Result<&AdminArgs> {
    order(server, given).await?;
    Ok(server)
}

/// How repair stands.
pub async fn status(server: &AdminArgs) -> anyhow::Result<Repair> {
    let answer = client::any(&Target::find(server)?, STATUS_PATH, &*SystemClock::start()).await?;
    let status: Status = serde_json::from_slice(&answer)?;
    Ok(status.repair)
}

/// For a person.
pub fn show(repair: &Repair) -> String {
    let mut text = String::new();
    let mut line = |said: &str| writeln!(text, "{said}").expect("a string takes every line");
    if repair.paused {
        line("Repair is paused: `cairn repair resume` lets it go on");
    }
    line(&pace(&repair.throttle));
    if let Some(failure) = repair.last_failure.as_ref().filter(|_| repair.failures > 0) {
        line(&format!("{} steps failed and were planned again, the last one: {failure}", repair.failures));
    }
    if repair.jobs.is_empty() {
        line("Nothing to do");
        return text;
    }
    if !repair.paused && jobs::all_wait(&repair.jobs) {
        line("No data is being moved now: the jobs wait for the reasons below");
    }
    line("");
    text.push_str(&table(&repair.jobs));
    text
}

fn pace(throttle: &Throttle) -> String {
    let bound = throttle.bytes_per_second_max.map_or_else(
        || "Moves data as fast as it goes".to_owned(),
        |bound| format!("Moves at most {} a second", bytes(bound)),
    );
    let clients = match (throttle.automatic, throttle.bytes_per_second_now) {
        (false, _) => ", whatever clients wait".to_owned(),
        (true, None) => ", and gives way to clients".to_owned(),
        (true, Some(now)) => format!(", and gives way to clients: {} a second now", bytes(now)),
    };
    let waits = throttle.clients_wait_percent.filter(|_| throttle.automatic);
    let waits = waits.map_or_else(String::new, |percent| format!(" (they wait {percent} % of what is usual)"));
    format!("{bound}{clients}{waits}")
}

fn table(found: &[Job]) -> String {
    let mut table = Table::new();
    table.load_preset(presets::NOTHING);
    table.set_header(["JOB", "DONE", "", "LEFT", "", "SPEED", "TIME LEFT"]);
    for job in found {
        let speed = job.bytes_per_second.map_or_else(|| "-".to_owned(), |speed| format!("{}/s", bytes(speed)));
        let left = match (&job.waits, job.seconds_left) {
            (Some(why), _) => format!("waits: {why}"),
            (None, Some(seconds)) => jobs::about(seconds),
            (None, None) => "-".to_owned(),
        };
        table.add_row([
            cairn_node::format::job_name(job.kind).to_owned(),
            job.chunks_done.to_string(),
            bytes(job.bytes_done),
            job.chunks_left.to_string(),
            bytes(job.bytes_left),
            speed,
            left,
        ]);
    }
    for column in 1..=5 {
        if let Some(column) = table.column_mut(column) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    table.lines().map(|line| format!("{}\n", line.trim_end())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_not_said_of_the_throttle_stays() {
        use clap::Parser;
        let args = |line: &str| match crate::cli::Cli::try_parse_from(line.split(' ')).unwrap().command {
            crate::cli::Command::Repair(RepairCommand::Throttle(args)) => args,
            other => panic!("{other:?}"),
        };
        let now = Throttle { bytes_per_second_max: Some(5), automatic: false, ..Throttle::default() };
        let order = throttled(now, &args("cairn repair throttle --automatic on"));
        assert_eq!(order, RepairOrder::Throttle { bytes_per_second: Some(5), regardless: false });
        let order = throttled(now, &args("cairn repair throttle --bytes-per-second none"));
        assert_eq!(order, RepairOrder::Throttle { bytes_per_second: None, regardless: true });
    }

    #[test]
    fn the_pace_is_said_in_a_sentence() {
        let mut throttle = Throttle { automatic: true, ..Throttle::default() };
        assert_eq!(pace(&throttle), "Moves data as fast as it goes, and gives way to clients");
        (throttle.bytes_per_second_max, throttle.bytes_per_second_now) = (Some(100 << 20), Some(8 << 20));
        throttle.clients_wait_percent = Some(180);
        let said = "Moves at most 100.0 MiB a second, and gives way to clients: 8.0 MiB a second now (they wait 180 % of what is usual)";
        assert_eq!(pace(&throttle), said);
    }
}
