//! `cairn scrub`: starts scrubs and shows their progress.

use cairn_admin_api::api::drive::{DriveReports, StartScrubRequest};
use cairn_admin_api::format::{bytes, counted_phrase, timestamp};
use cairn_admin_api::{Empty, endpoints};
use cairn_core::WallTime;
use cairn_loadgen::quantity::parse_size;
use clap::Subcommand;

use super::drive::report_name;
use crate::connection::ConnectionArgs;
use crate::output::{self, Table, Text, or_dash};

#[derive(Debug, Subcommand)]
pub enum ScrubCommand {
    /// Show each drive's scrub progress and the damage found
    #[command(after_help = "Example:\n  cairn scrub status")]
    Status(ConnectionArgs),
    /// Start a scrub now, on one drive or on all
    ///
    /// Damaged chunks are rebuilt. A scrub in progress restarts from the beginning. Later scrubs run on the normal two-week schedule.
    /// The metadata is not included: the server verifies it once a day, and `cairn audit` reads all of it.
    #[command(after_help = "Examples:\n  cairn scrub start\n  cairn scrub start disk-3 --bytes-per-second 200MiB")]
    Start {
        /// A drive's path (NODE:PATH in a cluster) or id [default: all drives]
        drive: Option<String>,
        /// Read rate for each drive
        #[arg(long, value_name = "SIZE", default_value = "64MiB", value_parser = parse_size)]
        bytes_per_second: u64,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
}

pub async fn run(command: ScrubCommand) -> anyhow::Result<()> {
    match command {
        ScrubCommand::Status(args) => {
            let reports = args.client()?.call(endpoints::GET_SCRUB, &Empty {}).await?;
            output::print(args.json, &reports, render(&reports))
        }
        ScrubCommand::Start { drive, bytes_per_second, connection } => {
            let request = StartScrubRequest { bytes_per_second, drive };
            let reports = connection.client()?.call(endpoints::START_SCRUB, &request).await?;
            let drives = counted_phrase(reports.drives.len() as u64, "drive is", "drives are");
            let text = format!("{drives} being scrubbed: see `cairn scrub status`\n");
            output::print(connection.json, &reports, text)
        }
    }
}

fn render(reports: &DriveReports) -> String {
    let mut table = Table::new(&["DRIVE", "PASS", "STARTED", "READ", "TOTAL", "DAMAGED", "NODE"]);
    for report in &reports.drives {
        let scrub = report.scrub.as_ref();
        table.row(&[
            report_name(report),
            &or_dash(scrub.map(|scrub| format!("{}{}", scrub.pass, if scrub.finished { ", done" } else { "" }))),
            &or_dash(scrub.map(|scrub| timestamp(WallTime(scrub.started_ms)))),
            &or_dash(scrub.map(|scrub| bytes(scrub.bytes))),
            &bytes(report.live_bytes),
            &or_dash(scrub.map(|scrub| scrub.damaged)),
            &report.node,
        ]);
    }
    let mut text = Text::default();
    text.append(&table.render());
    for (node, error) in &reports.unreachable {
        text.line(format!("node {node} is unreachable: {error}"));
    }
    text.into()
}
