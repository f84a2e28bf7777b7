//! `cairn du`: ranks buckets, folders or users by the space that they use, and shows what each drive holds.

use cairn_admin_api::api::drive::{DriveReport, DriveReports};
use cairn_admin_api::api::space::{DriveUsage, RANKED_MAX, Ranking, SpaceRequest};
use cairn_admin_api::format::{bytes, counted};
use cairn_admin_api::{Empty, endpoints};
use clap::Args;
use serde_json::json;

use crate::connection::ConnectionArgs;
use crate::output::{self, Progress, Table, escape};

#[derive(Debug, Args)]
pub struct DuArgs {
    /// Rank the folders and objects here. End the name of a folder with a slash [default: rank the buckets]
    #[arg(value_name = "BUCKET[/PREFIX]")]
    path: Option<String>,
    /// Rank the users who wrote the data instead
    #[arg(long, value_name = "GROUP", value_parser = ["user"])]
    by: Option<String>,
    /// Show this many of the largest, up to 200. The total includes the others
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=RANKED_MAX as i64))]
    count: u16,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub async fn run(DuArgs { path, by, count, connection }: DuArgs) -> anyhow::Result<()> {
    let client = connection.client()?;
    let path = path.as_deref().map(|path| path.strip_prefix("s3://").unwrap_or(path));
    let (bucket, prefix) = path.map(|path| path.split_once('/').unwrap_or((path, ""))).unzip();
    let mut request = SpaceRequest {
        bucket: bucket.map(str::to_owned),
        prefix: prefix.unwrap_or_default().to_owned(),
        by_user: by.is_some(),
        after: None,
    };
    let (mut ranking, mut progress) = (Ranking::default(), Progress::new());
    loop {
        let page = client.call(endpoints::GET_SPACE, &request).await?;
        if !ranking.add(&mut request, page) {
            break;
        }
        progress.message(&format!(
            "counted {} ({})",
            counted(ranking.total.objects, "object"),
            bytes(ranking.total.bytes())
        ));
    }
    let mut drives = None;
    if path.is_none() && by.is_none() {
        progress.message("measuring the drives");
        drives = match client.call(endpoints::GET_DRIVE_USAGE, &Empty {}).await {
            // The drives are shown only to an operator, and only by a server that can measure them.
            Err(error) if matches!(error.status(), Some(403 | 404)) => None,
            reports => Some(reports?),
        };
    }
    drop(progress);

    if path.is_none() && ranking.total.bytes() == 0 && drives.is_none() && !connection.json {
        output::notice(
            "no data was found; except for root, only buckets with cairn:ReadHistory and s3:ListBucket are counted",
        );
    }
    let entries = ranking.largest(count.into());
    let mut table =
        Table::new(&["NAME", "SIZE", "CURRENT", "OLD VERSIONS", "HISTORY", "UPLOADS", "OBJECTS"]).align_right(1..=6);
    for (name, usage) in entries.iter().map(|entry| (&*entry.name, entry.usage)).chain([("(total)", ranking.total)]) {
        let [current, old, history, uploads] = usage.parts().map(bytes);
        table.row(&[
            &escape(name),
            &bytes(usage.bytes()),
            &current,
            &old,
            &history,
            &uploads,
            &usage.objects.to_string(),
        ]);
    }
    let text = table.render() + &drives.as_ref().map(render_drives).unwrap_or_default();
    let as_json = |report: &DriveReport| json!({ "id": report.drive, "label": report.label, "usage": report.usage });
    let drives = drives.map(|reports| Vec::from_iter(reports.drives.iter().map(as_json)));
    output::print(connection.json, &json!({ "entries": entries, "total": ranking.total, "drives": drives }), text)
}

fn render_drives(reports: &DriveReports) -> String {
    let names = DriveUsage::PART_NAMES.map(str::to_uppercase);
    let headings: Vec<&str> = ["DRIVE", "SIZE"].into_iter().chain(names.iter().map(String::as_str)).collect();
    let mut table = Table::new(&headings).align_right(1..=headings.len() - 1);
    let mut notes = String::new();
    for report in &reports.drives {
        let Some(usage) = report.usage else {
            notes += &format!("{} cannot be measured: see `cairn status`\n", escape(&report.label));
            continue;
        };
        let mut cells = vec![escape(&report.label).to_string(), bytes(usage.total_bytes)];
        cells.extend(usage.parts().map(bytes));
        table.row(&Vec::from_iter(cells.iter().map(String::as_str)));
    }
    for (node, error) in &reports.unreachable {
        notes += &format!("the drives of node {node} are not shown: {error}\n");
    }
    format!("\n{}{notes}", table.render())
}
