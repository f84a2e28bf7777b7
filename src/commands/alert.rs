//! `cairn alert`: where the server reports problems, and how far a backup, replica or scrub may lag before that is a problem.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use cairn_admin_api::api::alert::{AddAlertRequest, AlertFormat, AlertRequest, Alerts, ThresholdRequest};
use cairn_admin_api::api::verdict::Protection;
use cairn_admin_api::format::duration::elapsed;
use cairn_admin_api::{Empty, endpoints};
use cairn_loadgen::quantity::parse_duration;
use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use clap::{Args, Subcommand};

use super::target::secret;
use crate::connection::ConnectionArgs;
use crate::output::{self, Table, or_dash};

#[derive(Debug, Subcommand)]
pub enum AlertCommand {
    /// Send a message to a URL when the status gets worse, daily while it stays bad, and when it recovers
    ///
    /// The server first sends a test message. It stores the URL encrypted, and never shows it again.
    #[command(
        after_help = "Examples:\n  cairn alert add https://ntfy.sh/YOUR-SECRET-TOPIC\n  cairn alert add https://chat.example.org/hooks/abc --format slack --name chat\n  cairn alert add https://hc-ping.com/abc --heartbeat"
    )]
    Add(AddArgs),
    /// List the alerts and the thresholds
    #[command(after_help = "Example:\n  cairn alert ls")]
    Ls(ConnectionArgs),
    /// Send a test message for each alert
    ///
    /// Exit code: 0 on success, 3 if a receiver did not accept it, 1 on failure.
    #[command(after_help = "Example:\n  cairn alert test")]
    Test(ConnectionArgs),
    /// Remove an alert
    #[command(after_help = "Example:\n  cairn alert rm ntfy")]
    Rm {
        /// The alert's name
        name: String,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Set how far a protection may fall behind before the status reports it
    ///
    /// By default, a backup or a replica may be an hour behind, a standby site five minutes, and a scrub may take 14 days. Only the time for which the server runs
    /// counts. For certificates, this is how long they must remain valid: 14 days by default.
    #[command(after_help = "Examples:\n  cairn alert threshold backup 6h\n  cairn alert threshold certificate 2d")]
    Threshold {
        /// The protection
        #[arg(value_parser = PossibleValuesParser::new(["backup", "replication", "scrub", "certificate", "standby"]).try_map(|name| serde_json::from_value::<Protection>(name.into())))]
        protection: Protection,
        /// From a second to a year
        #[arg(value_parser = parse_duration)]
        duration: Duration,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
}

#[derive(Debug, Args)]
pub struct AddArgs {
    /// The receiver's URL, or - to read it from standard input
    url: String,
    /// A name for the alert [default: that of the format, with a number if it is taken]
    #[arg(long)]
    name: Option<String>,
    /// The form of the messages [default: ntfy or slack if the host has that word in its name, otherwise json]
    #[arg(long, value_parser = PossibleValuesParser::new(["json", "slack", "ntfy"]).try_map(|name| name.parse::<AlertFormat>()))]
    format: Option<AlertFormat>,
    /// Instead of messages, send a GET every minute while all is well, so that the receiver notices a dead server too
    #[arg(long, conflicts_with = "format")]
    heartbeat: bool,
    /// A file, or -, with a bearer token
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// CA certificates (PEM) for verifying the receiver [default: the system's roots]
    #[arg(long, value_name = "FILE")]
    target_ca: Option<PathBuf>,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub async fn run(command: AlertCommand) -> anyhow::Result<ExitCode> {
    match command {
        AlertCommand::Add(args) => add(args).await?,
        AlertCommand::Ls(connection) => {
            let list = connection.client()?.call(endpoints::LIST_ALERTS, &Empty {}).await?;
            let thresholds =
                Vec::from_iter(list.thresholds.iter().map(|(name, seconds)| format!("{name} {}", elapsed(*seconds))));
            output::print(
                connection.json,
                &list,
                format!("{}\nThresholds: {}\n", render(&list, "no error"), thresholds.join(", ")),
            )?;
        }
        AlertCommand::Test(connection) => {
            let list = connection.client()?.call(endpoints::TEST_ALERTS, &Empty {}).await?;
            output::print(connection.json, &list, render(&list, "delivered"))?;
            return Ok(output::exit_code(list.alerts.iter().all(|alert| alert.error.is_none())));
        }
        AlertCommand::Rm { name, connection } => {
            let text = format!("removed the alert {name}\n");
            output::print(
                connection.json,
                &connection.client()?.call(endpoints::REMOVE_ALERT, &AlertRequest { name }).await?,
                text,
            )?;
        }
        AlertCommand::Threshold { protection, duration, connection } => {
            let request = ThresholdRequest { protection, seconds: duration.as_secs() };
            let response = connection.client()?.call(endpoints::SET_THRESHOLD, &request).await?;
            output::print(
                connection.json,
                &response,
                format!("the {protection} threshold is {}\n", elapsed(request.seconds)),
            )?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn add(args: AddArgs) -> anyhow::Result<()> {
    let read =
        |path: PathBuf| std::fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()));
    let request = AddAlertRequest {
        url: if args.url == "-" { secret(args.url.into())? } else { args.url },
        name: args.name,
        format: args.format.or(args.heartbeat.then_some(AlertFormat::Heartbeat)),
        token: args.token_file.map(secret).transpose()?,
        ca_pem: args.target_ca.map(read).transpose()?,
    };
    let alert = args.connection.client()?.call(endpoints::ADD_ALERT, &request).await?;
    let outcome = if args.heartbeat {
        "its URL is called every minute while all is well"
    } else {
        "a test message was delivered"
    };
    output::print(args.connection.json, &alert, format!("added the alert {}; {outcome}\n", alert.name))
}

fn render(list: &Alerts, success: &str) -> String {
    if list.alerts.is_empty() {
        return "There is no alert: see `cairn alert add --help`.\n".to_owned();
    }
    let mut table = Table::new(&["NAME", "FORMAT", "STATE"]);
    for alert in &list.alerts {
        table.row(&[&alert.name, &or_dash(alert.format), &output::escape(alert.error.as_deref().unwrap_or(success))]);
    }
    table.render()
}
