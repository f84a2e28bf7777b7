//! `cairn bucket`: asks page by page, and prints.

use cairn_core::WallTime;
use cairn_core::clock::SystemClock;
use comfy_table::{CellAlignment, Table, presets};

use crate::cli::{AdminArgs, QuotaArgs};
use crate::client::{self, Question, Target};
use crate::output::status;
use cairn_node::admin::bucket::quota::QUOTA_PATH;
use cairn_node::admin::bucket::{BUCKETS_PATH, Bucket, Page};
use cairn_node::admin::calendar;

/// All buckets, or the one of a name.
pub async fn list(args: &AdminArgs, name: Option<&str>) -> anyhow::Result<Vec<Bucket>> {
    let targets = Target::find(args)?;
    let clock = SystemClock::start();
    let (mut found, mut after) = (Vec::new(), String::new());
    loop {
        let query = client::query(&[("after", &after)]);
        let answer = client::one_of(&targets, Question::get(BUCKETS_PATH, &query), &*clock).await?;
        let page: Page = serde_json::from_slice(&answer)?;
        found.extend(page.buckets.into_iter().filter(|bucket| name.is_none_or(|name| name == bucket.name)));
        match page.next {
            Some(next) => after = next,
            None => break,
        }
    }
    anyhow::ensure!(name.is_none() || !found.is_empty(), "there is no bucket {}", name.unwrap_or_default());
    Ok(found)
}

/// Says how much a bucket may hold; where nothing is asked for, only looks.
pub async fn quota(args: &QuotaArgs) -> anyhow::Result<Bucket> {
    let number =
        |most: Option<u64>| if args.none { Some("none".to_owned()) } else { most.map(|most| most.to_string()) };
    let (bytes, objects) = (number(args.bytes), number(args.objects));
    if bytes.is_none() && objects.is_none() {
        return Ok(list(&args.server, Some(&args.bucket)).await?.remove(0));
    }
    let mut pairs = vec![("bucket", &*args.bucket)];
    pairs.extend(bytes.as_deref().map(|bytes| ("bytes", bytes)));
    pairs.extend(objects.as_deref().map(|objects| ("objects", objects)));
    let (targets, query) = (Target::find(&args.server)?, client::query(&pairs));
    let question = Question::change(QUOTA_PATH, &query);
    Ok(serde_json::from_slice(&client::one_of(&targets, question, &*SystemClock::start()).await?)?)
}

fn in_words(bucket: &Bucket) -> String {
    let bytes = bucket.quota_bytes.map(status::bytes);
    let objects = bucket.quota_objects.map(|objects| format!("{objects} objects"));
    let limits: Vec<String> = bytes.into_iter().chain(objects).collect();
    if limits.is_empty() { "-".to_owned() } else { limits.join(", ") }
}

/// Buckets for a person.
pub fn show(buckets: &[Bucket]) -> String {
    if buckets.is_empty() {
        return "there are no buckets\n".to_owned();
    }
    let mut table = Table::new();
    table.load_preset(presets::NOTHING);
    table.set_header(["BUCKET", "OBJECTS", "VERSIONS", "SIZE", "QUOTA", "VERSIONING", "MADE"]);
    for bucket in buckets {
        table.add_row([
            bucket.name.clone(),
            bucket.objects.to_string(),
            bucket.versions.to_string(),
            status::bytes(bucket.bytes),
            in_words(bucket),
            if bucket.locks { format!("{}, locks", bucket.versioning) } else { bucket.versioning.clone() },
            calendar::moment(WallTime(bucket.created_ms)),
        ]);
    }
    for column in table.column_iter_mut().skip(1).take(4) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    format!("{table}\n")
}
