//! `cairn du`: ranks buckets, folders or users by the space that they use.

use cairn_admin_api::api::space::{RANKED_MAX, Ranking, SpaceRequest};
use cairn_admin_api::endpoints;
use cairn_admin_api::format::{bytes, counted};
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
    drop(progress);

    if path.is_none() && ranking.total.bytes() == 0 && !connection.json {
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
    output::print(connection.json, &json!({ "entries": entries, "total": ranking.total }), table.render())
}
