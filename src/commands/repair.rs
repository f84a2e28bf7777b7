//! `cairn repair`: shows repair progress, and pauses, resumes and throttles it.

use cairn_admin_api::api::repair::{self, RepairJob, RepairStatus, ThrottleStatus};
use cairn_admin_api::format::{bytes, counted_phrase, jobs, problem};
use cairn_admin_api::{Empty, endpoints};
use cairn_loadgen::quantity::parse_size;
use clap::{Args, Subcommand};

use super::quarantine::{self, QuarantineCommand};
use crate::connection::ConnectionArgs;
use crate::output::{self, Table, Text, or_dash};
use cairn_admin_api::format::duration;

#[derive(Debug, Subcommand)]
pub enum RepairCommand {
    /// Show the progress of repair jobs, or what they are waiting for
    #[command(after_help = "Examples:\n  cairn repair status\n  cairn repair status --json")]
    Status(ConnectionArgs),
    /// Pause all data movement
    ///
    /// Degraded objects stay degraded until repair is resumed, and lifecycle rules wait. Garbage collection continues. The pause persists across restarts.
    #[command(after_help = "Example:\n  cairn repair pause")]
    Pause(ConnectionArgs),
    /// Resume repair
    #[command(after_help = "Example:\n  cairn repair resume")]
    Resume(ConnectionArgs),
    /// Limit the rate of data movement
    ///
    /// By default a rebuild keeps at least half of its speed while there are clients, and all of it for data that has no redundancy left.
    /// An explicit limit applies to all jobs. Omitted settings are unchanged, and settings persist across restarts.
    #[command(
        after_help = "Examples:\n  cairn repair throttle --bytes-per-second 100MiB\n  cairn repair throttle --bytes-per-second none --automatic off    # full speed"
    )]
    Throttle(ThrottleArgs),
    /// Start a repair scan now
    ///
    /// Also starts any re-encoding that is waiting because drives were added or lost recently.
    #[command(after_help = "Example:\n  cairn repair run && cairn repair status")]
    Run(ConnectionArgs),
    /// List or purge chunks that were written after the point to which the metadata was rolled back
    #[command(subcommand, after_help = "Examples:\n  cairn repair quarantine ls\n  cairn repair quarantine purge")]
    Quarantine(QuarantineCommand),
}

#[derive(Debug, Args)]
pub struct ThrottleArgs {
    /// Maximum rate, such as 100MiB, or none
    #[arg(long, value_name = "SIZE|none", value_parser = parse_rate_limit, required_unless_present = "automatic")]
    bytes_per_second: Option<RateLimit>,
    /// Leave a share of the disks to the clients
    #[arg(long, value_name = "on|off", value_parser = parse_switch)]
    automatic: Option<bool>,
    #[command(flatten)]
    connection: ConnectionArgs,
}

/// Bytes per second, or `None` for no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct RateLimit(Option<u64>);

fn parse_rate_limit(text: &str) -> Result<RateLimit, String> {
    match text {
        "none" => Ok(RateLimit(None)),
        _ => match parse_size(text)? {
            0 => Err("the limit must be above zero; to stop repair, use `cairn repair pause`".to_owned()),
            size => Ok(RateLimit(Some(size))),
        },
    }
}

fn parse_switch(text: &str) -> Result<bool, String> {
    match text {
        "on" => Ok(true),
        "off" => Ok(false),
        _ => Err("expected on or off".to_owned()),
    }
}

/// Sends the command, if it changes something, and prints the resulting status.
pub async fn run(command: RepairCommand) -> anyhow::Result<()> {
    let (connection, request) = match command {
        RepairCommand::Quarantine(command) => return quarantine::run(command).await,
        RepairCommand::Status(connection) => (connection, None),
        RepairCommand::Pause(connection) => (connection, Some(repair::RepairCommand::Pause)),
        RepairCommand::Resume(connection) => (connection, Some(repair::RepairCommand::Resume)),
        RepairCommand::Run(connection) => (connection, Some(repair::RepairCommand::Run)),
        RepairCommand::Throttle(args) => {
            let status = args.connection.client()?.call(endpoints::GET_STATUS, &Empty {}).await?;
            let request = throttle_request(&status.repair.throttle, &args);
            (args.connection, Some(request))
        }
    };
    let client = connection.client()?;
    if let Some(request) = request {
        client.call(endpoints::CONTROL_REPAIR, &request).await?;
    }
    let status = client.call(endpoints::GET_STATUS, &Empty {}).await?;
    output::print(connection.json, &status.repair, render(&status.repair, status.verdict().level.is_healthy()))
}

/// Settings without a flag keep their current value.
fn throttle_request(current: &ThrottleStatus, args: &ThrottleArgs) -> repair::RepairCommand {
    repair::RepairCommand::Throttle {
        bytes_per_second: args.bytes_per_second.map_or(current.bytes_per_second_max, |limit| limit.0),
        automatic: args.automatic.unwrap_or(current.automatic),
    }
}

fn render(repair: &RepairStatus, is_healthy: bool) -> String {
    let mut text = Text::default();
    if repair.paused {
        text.line("Repair is paused: run `cairn repair resume` to continue");
    }
    text.line(render_throttle(&repair.throttle));
    if let Some(failure) = repair.last_failure.as_ref().filter(|_| repair.failures > 0) {
        let steps = counted_phrase(repair.failures, "step failed and was", "steps failed and were");
        text.line(format!("{steps} rescheduled; last error: {failure}"));
    }
    for task in &repair.restarted_tasks {
        text.line(output::escape(&problem::task_restarted(task).to_string()));
    }
    for job in &repair.stalled_jobs {
        text.line(&job.message);
    }
    if repair.jobs.is_empty() {
        // An empty list does not prove that there is no work: a job may be paused, or the repair leader may have failed.
        text.line(if is_healthy && repair.stalled_jobs.is_empty() {
            "Nothing to do"
        } else {
            "No data is being moved"
        });
        return text.into();
    }
    if !repair.paused && jobs::all_blocked(&repair.jobs) {
        text.line("No data is being moved: all jobs are waiting, for the reasons below");
    }
    text.line("");
    text.append(&job_table(&repair.jobs));
    text.into()
}

fn rate(bytes_per_second: u64) -> String {
    format!("{}/s", bytes(bytes_per_second))
}

fn render_throttle(throttle: &ThrottleStatus) -> String {
    let limit = throttle.bytes_per_second_max.map_or_else(|| "none".to_owned(), rate);
    if !throttle.automatic {
        return format!("Rate limit: {limit}; automatic throttling: off");
    }
    let state = if throttle.yielding { " (sharing the disks with clients)" } else { "" };
    format!("Rate limit: {limit}; automatic throttling: on{state}")
}

fn job_table(jobs: &[RepairJob]) -> String {
    let mut table = Table::new(&["JOB", "DONE", "", "LEFT", "", "SPEED", "TIME LEFT"]);
    for job in jobs {
        let time_left = match &job.blocked_by {
            Some(reason) => format!("waiting: {reason}"),
            None => or_dash(job.seconds_left.map(duration::estimate)),
        };
        table.row(&[
            &jobs::name(job.kind),
            &job.chunks_done.to_string(),
            &bytes(job.bytes_done),
            &job.chunks_left.to_string(),
            &bytes(job.bytes_left),
            &or_dash(job.bytes_per_second.map(rate)),
            &time_left,
        ]);
    }
    table.align_right(1..=5).render()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::{Command, parse};

    fn throttle_args(flags: &str) -> Result<ThrottleArgs, clap::Error> {
        match parse(format!("cairn repair throttle {flags}").trim_end())? {
            Command::Repair(RepairCommand::Throttle(args)) => Ok(args),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn throttle_requires_a_valid_setting() {
        let settings = |flags| throttle_args(flags).map(|args| (args.bytes_per_second, args.automatic)).ok();
        assert_eq!(settings("--bytes-per-second 1MiB"), Some((Some(RateLimit(Some(1 << 20))), None)));
        assert_eq!(settings("--bytes-per-second none --automatic off"), Some((Some(RateLimit(None)), Some(false))));
        for invalid in ["", "--bytes-per-second 0", "--automatic perhaps"] {
            assert_eq!(settings(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn omitted_throttle_settings_are_kept() {
        let current = ThrottleStatus { bytes_per_second_max: Some(5), automatic: false, ..ThrottleStatus::default() };
        let request = |flags| throttle_request(&current, &throttle_args(flags).unwrap());
        assert_eq!(
            request("--automatic on"),
            repair::RepairCommand::Throttle { bytes_per_second: Some(5), automatic: true }
        );
        assert_eq!(
            request("--bytes-per-second none"),
            repair::RepairCommand::Throttle { bytes_per_second: None, automatic: false }
        );
    }

    #[test]
    fn status_names_a_paused_job() {
        let stalled_jobs = vec![repair::StalledJob::paused("profile-change")];
        let text = render(&RepairStatus { stalled_jobs, ..RepairStatus::default() }, true);
        assert!(text.contains("cairn jobs resume profile-change") && !text.contains("Nothing to do"), "{text}");
    }

    #[test]
    fn throttle_line_shows_limit_and_state() {
        let mut throttle = ThrottleStatus { automatic: true, ..ThrottleStatus::default() };
        assert_eq!(render_throttle(&throttle), "Rate limit: none; automatic throttling: on");
        (throttle.bytes_per_second_max, throttle.yielding) = (Some(100 << 20), true);
        let expected = "Rate limit: 100.0 MiB/s; automatic throttling: on (sharing the disks with clients)";
        assert_eq!(render_throttle(&throttle), expected);
    }
}
