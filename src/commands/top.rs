//! `cairn top`: a refreshing view of safety, traffic, nodes and running jobs.

use std::io::{self, IsTerminal as _};
use std::time::Duration;

use cairn_admin_api::api::clients::{ClientGroup, Clients, ClientsRequest};
use cairn_admin_api::api::metrics::{HistoryRequest, MetricsHistory, Traffic};
use cairn_admin_api::api::problem::{Problem, Severity};
use cairn_admin_api::api::repair::RepairJob;
use cairn_admin_api::api::status::ClusterStatus;
use cairn_admin_api::api::verdict::Verdict;
use cairn_admin_api::client::{Client, ClientError};
use cairn_admin_api::format::safety;
use cairn_admin_api::format::traffic::{self, latency, rate, throughput};
use cairn_admin_api::format::{bytes, jobs};
use cairn_admin_api::{Empty, endpoints};
use serde::Serialize;

use crate::connection::ConnectionArgs;
use crate::output::{self, Table, Text, escape};

const REFRESH_INTERVAL: Duration = Duration::from_secs(2);

/// How far back the sparklines reach. Each of their characters covers five seconds.
const SECONDS: u64 = 180;

/// Terminal control sequences. Each line is overwritten in place, because clearing the screen first would flicker.
const CLEAR_SCREEN: &str = "\x1b[2J";
const CURSOR_HOME: &str = "\x1b[H";
const CLEAR_LINE_END: &str = "\x1b[K";
const CLEAR_BELOW: &str = "\x1b[J";

#[derive(Debug, Serialize)]
struct Snapshot<'a> {
    safety: String,
    verdict: Verdict,
    problems: Vec<Problem>,
    jobs: Vec<&'a RepairJob>,
    #[serde(flatten)]
    history: &'a MetricsHistory,
}

impl<'a> Snapshot<'a> {
    fn new((status, history): &'a (ClusterStatus, MetricsHistory)) -> Self {
        Self {
            safety: safety::sentence(status),
            verdict: status.verdict(),
            problems: status.problems(),
            jobs: jobs::active(&status.repair.jobs).collect(),
            history,
        }
    }
}

#[derive(Debug, clap::Args)]
pub struct TopArgs {
    /// Show the busiest clients and the running requests. Unless you are an operator, you see only your own
    #[arg(long, value_name = "user|bucket|address")]
    by: Option<ClientGroup>,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub async fn run(TopArgs { by, connection }: TopArgs) -> anyhow::Result<()> {
    let client = connection.client()?;
    let (value, mut text) = fetch(&client, by).await?;
    if connection.json || !io::stdout().is_terminal() {
        return output::print(connection.json, &value, text);
    }
    output::println(CLEAR_SCREEN);
    loop {
        let lines = text.replace('\n', &format!("{CLEAR_LINE_END}\n"));
        output::print(false, &(), format!("{CURSOR_HOME}{lines}{CLEAR_BELOW}"))?;
        let (fetched, ()) = tokio::join!(fetch(&client, by), tokio::time::sleep(REFRESH_INTERVAL));
        text = fetched.map_or_else(|error| format!("{error}\nTrying again.\n"), |(_, text)| text);
    }
}

/// One screen, as JSON and as text.
async fn fetch(client: &Client, by: Option<ClientGroup>) -> Result<(serde_json::Value, String), ClientError> {
    if let Some(by) = by {
        let clients = client.call(endpoints::GET_CLIENTS, &ClientsRequest { by }).await?;
        return Ok((serde_json::to_value(&clients)?, render_clients(&clients, by)));
    }
    let request = HistoryRequest { seconds: Some(SECONDS), until_ms: None };
    let fetched = tokio::try_join!(
        client.call(endpoints::GET_STATUS, &Empty {}),
        client.call(endpoints::GET_METRICS_HISTORY, &request)
    )?;
    let snapshot = Snapshot::new(&fetched);
    Ok((serde_json::to_value(&snapshot)?, render(&snapshot)))
}

fn render_clients(clients: &Clients, by: ClientGroup) -> String {
    /// Rows per table, so that the clients and the running requests fit on one screen.
    const ROWS_MAX: usize = 10;
    let name = by.to_string().to_uppercase();
    let mut groups = Table::new(&[&name, "REQUESTS", "ERRORS", "DATA", "SLOWEST", "RUNNING"]).align_right(1..=5);
    for (name, group) in clients.ranked().into_iter().take(ROWS_MAX) {
        let [requests, errors, data, slowest, running] = traffic::client_columns(group);
        groups.row(&[&escape(name), &requests, &errors, &data, &slowest, &running]);
    }
    let mut running = Table::new(&["RUNNING FOR", "DATA", "USER", "ADDRESS", "REQUEST"]).align_right(0..=1);
    for it in clients.running.iter().take(ROWS_MAX) {
        let request = escape(&format!("{} {}", it.method, it.target));
        running.row(&[&latency(Some(it.duration_micros)), &bytes(it.bytes), &escape(&it.user), &it.address, &request]);
    }
    let mut text = Text::default();
    text.line(groups.render_or("There were no requests in the last two seconds."));
    text.append(&running.render_or("No request is running."));
    text.list(
        clients.missing_nodes.iter().map(|it| format!("requests of node {} are missing: {}", it.node, it.reason)),
    );
    text.into()
}

fn render(Snapshot { safety, problems, jobs, history, .. }: &Snapshot<'_>) -> String {
    let (mut text, now, space) = (Text::default(), &history.latest, &history.space);
    text.line(safety);
    let shown = problems.iter().filter(|problem| problem.severity > Severity::Hint);
    text.list(shown.map(|problem| output::escape(&problem.message)).chain(traffic::missing_nodes(history)));
    text.line("");
    let mut row = |label, value: String, of: fn(&Traffic) -> Option<f64>| {
        let values: Vec<_> = history.points.iter().map(|point| of(&point.traffic)).collect();
        text.field(label, format!("{value:>12}  {}", sparkline(&values)).trim_end());
    };
    row("Requests", rate(now.rate(now.requests())), |at| at.rate(at.requests()));
    row("Received", throughput(now.rate(now.received_bytes)), |at| at.rate(at.received_bytes));
    row("Sent", throughput(now.rate(now.sent_bytes)), |at| at.rate(at.sent_bytes));
    row("p50", latency(now.p50_micros), |at| at.p50_micros.map(|micros| micros as f64));
    row("p99", latency(now.p99_micros), |at| at.p99_micros.map(|micros| micros as f64));
    row("4xx", rate(now.rate(now.client_errors)), |at| at.rate(at.client_errors));
    row("5xx", rate(now.rate(now.server_errors)), |at| at.rate(at.server_errors));
    text.line("");
    text.field("Space", format!("{} used, {} free", bytes(space.used_bytes), bytes(space.free_bytes)));
    text.field("", traffic::forecast(space));
    for job in jobs {
        text.field("Job", jobs::summary(job));
    }
    text.line("");
    text.append(&node_table(history));
    traffic::bottlenecks(history).iter().for_each(|sentence| text.line(escape(sentence)));
    text.into()
}

fn node_table(history: &MetricsHistory) -> String {
    let mut table =
        Table::new(&["NODE", "REQUESTS", "RECEIVED", "SENT", "P99", "5XX", "USED", "BOTTLENECK"]).align_right(1..=6);
    for node in &history.nodes {
        let now = &node.latest;
        table.row(&[
            node.name.as_deref().or(node.address.as_deref()).unwrap_or("this server"),
            &rate(now.rate(now.requests())),
            &throughput(now.rate(now.received_bytes)),
            &throughput(now.rate(now.sent_bytes)),
            &latency(now.p99_micros),
            &rate(now.rate(now.server_errors)),
            &output::or_dash(node.error.is_none().then(|| bytes(node.used_bytes))),
            &output::or_dash(node.bottleneck),
        ]);
    }
    table.render()
}

/// Draws values as bars, scaled to the highest one. The lowest bar is used only for zero, and a missing value is a space.
fn sparkline(values: &[Option<f64>]) -> String {
    const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
    let highest = values.iter().flatten().copied().fold(f64::MIN_POSITIVE, f64::max);
    values.iter().map(|value| value.map_or(' ', |value| BARS[(value / highest * 7.0).ceil() as usize])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sparkline_is_scaled_to_the_highest_value() {
        assert_eq!(sparkline(&[None, Some(0.0), Some(0.1), Some(50.0), Some(100.0)]), " ▁▂▅█");
        assert_eq!(sparkline(&[Some(0.0)]), "▁");
    }
}
