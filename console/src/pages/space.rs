//! The space usage page: a bar for each bucket, folder or user, which links to the next level of detail.

use std::time::Duration;

use cairn_admin_api::api::space::{DriveUsage, Ranking, SpaceEntry, SpaceRequest, SpaceUsage};
use cairn_admin_api::format::bytes;
use cairn_admin_api::{Empty, endpoints};
use maud::{Markup, html};
use tokio::time::Instant;

use super::{Route, routes};
use crate::context::Context;
use crate::error::Result;
use crate::reply::{Page, Reply, Section};
use crate::ui::{self, Command, Tone, text};
use crate::url::{Url, url};

pub static ROUTES: &[Route] = routes![GET "space" => page, GET "space-drives" => drives_page];

/// The time limit for scanning the space usage. It is shorter than the timeouts of common proxies.
const SCAN_TIME_MAX: Duration = Duration::from_secs(25);
const ROWS_MAX: usize = 50;

/// In the order of [`SpaceUsage::parts`].
const PARTS: [(&str, Tone); 4] = [
    ("Current", Tone::Good),
    ("Old versions", Tone::Info),
    ("History", Tone::Neutral),
    ("Unfinished uploads", Tone::Warning),
];

pub fn is_offered(cx: &Context<'_>) -> bool {
    cx.may(cairn_iam::history::READ_HISTORY)
}

/// The sizes of the folders below a prefix, if the user may see them and one space usage request covers them all.
pub async fn folder_sizes(cx: &Context<'_>, bucket: &str, prefix: &str) -> Result<Vec<SpaceEntry>> {
    let request =
        SpaceRequest { bucket: Some(bucket.to_owned()), prefix: prefix.to_owned(), ..SpaceRequest::default() };
    match cx.admin(endpoints::GET_SPACE, &request).await {
        Ok(page) if page.next.is_none() => Ok(page.entries),
        Err(error) if !error.is_denied() => Err(error),
        _ => Ok(Vec::new()),
    }
}

async fn page(cx: &Context<'_>) -> Result<Reply> {
    let (bucket, prefix) = (cx.optional("bucket"), cx.optional("prefix").unwrap_or_default());
    let by_user = cx.flag("users");
    let mut request =
        SpaceRequest { bucket: bucket.map(str::to_owned), prefix: prefix.to_owned(), by_user, after: None };
    let (mut ranking, deadline) = (Ranking::default(), Instant::now() + SCAN_TIME_MAX);
    // Use a detached context. The request's own context would keep memory reserved for every API response of this loop until the
    // request ends.
    let detached = cx.detach();
    loop {
        let page = detached.context().admin(endpoints::GET_SPACE, &request).await?;
        if !ranking.add(&mut request, page) || Instant::now() > deadline {
            break;
        }
    }
    let here = url!("space", bucket = bucket.unwrap_or_default(), prefix = prefix);
    let mut path = vec![("Buckets", url!("buckets")), ("Space", url!("space"))];
    let mut command = if by_user { Command::new("cairn du --by user") } else { Command::new("cairn du") };
    if let Some(bucket) = bucket {
        path.push((bucket, url!("space", bucket = bucket)));
        let folders = prefix.split('/').zip(prefix.match_indices('/'));
        path.extend(
            folders.map(|(name, (end, _))| (name, url!("space", bucket = bucket, prefix = prefix[..=end].to_owned()))),
        );
        command = command.arg(format!("{bucket}/{prefix}"));
    }
    let mut tabs = vec![
        (if bucket.is_some() { "By folder" } else { "By bucket" }, here.clone()),
        ("By user", here.with("users", true)),
    ];
    if bucket.is_none() && cx.may(endpoints::GET_DRIVE_USAGE.route.action) {
        tabs.push(("By drive", url!("space-drives")));
    }
    let entries = ranking.largest(ROWS_MAX);
    let description = format!("{} in all, before parity and compression.", bytes(ranking.total.bytes()));
    let browse = html! { @if let Some(bucket) = bucket { a.button href=(url!("objects", bucket = bucket, prefix = prefix)) { "Show the objects" } } };
    let body = html! {
        (ui::breadcrumbs(path))
        (ui::header("Space", description, browse))
        (ui::tabs(tabs.clone(), tabs[usize::from(by_user)].0))
        @if request.after.is_some() {
            (ui::notice(Tone::Warning, format!("Only the first {} objects were counted. The command below counts all.", ui::number(ranking.total.objects))))
        }
        div.stats {
            @for ((label, tone), size) in PARTS.into_iter().zip(ranking.total.parts()) {
                div.card.stat { span.legend.(tone.class()) { (label) } strong { (bytes(size)) } }
            }
        }
        div.card.space {
            @for SpaceEntry { name, usage } in &entries {
                @let label = name.strip_prefix(prefix).filter(|rest| !by_user && !rest.is_empty()).unwrap_or(name);
                a href=[link(&request, name)] { (text(label)) strong { (bytes(usage.bytes())) } (bar(usage, entries[0].usage.bytes())) }
            }
            @if entries.is_empty() { (ui::empty("folder-open", "Nothing is stored here", "")) }
            @if entries.len() == ROWS_MAX { small { "Only the largest " (ROWS_MAX) " are shown." } }
        }
        (command)
    };
    Ok(Page::new(Section::Buckets, "Space", body).into())
}

async fn drives_page(cx: &Context<'_>) -> Result<Reply> {
    let reports = cx.admin(endpoints::GET_DRIVE_USAGE, &Empty {}).await?;
    let tabs =
        [("By bucket", url!("space")), ("By user", url!("space", users = true)), ("By drive", url!("space-drives"))];
    let headings: Vec<&str> = ["Drive", "Size"].into_iter().chain(DriveUsage::PART_NAMES).collect();
    let rows = html! {
        @for report in &reports.drives {
            tr {
                td { (text(&report.label)) }
                @if let Some(usage) = report.usage {
                    td { (bytes(usage.total_bytes)) }
                    @for size in usage.parts() { td { (bytes(size)) } }
                } @else {
                    td colspan=(headings.len() - 1) { "Cannot be measured" }
                }
            }
        }
    };
    let body = html! {
        (ui::breadcrumbs(vec![("Buckets", url!("buckets")), ("Space", url!("space"))]))
        (ui::header("Space", "What the filesystem of each drive holds. Data includes old versions and history.", html! {}))
        (ui::tabs(tabs, "By drive"))
        @for (node, error) in &reports.unreachable {
            (ui::notice(Tone::Warning, format!("The drives of node {node} are not shown: {error}")))
        }
        div.card { (ui::table("Space of the drives", &headings, rows)) }
        (Command::new("cairn du"))
    };
    Ok(Page::new(Section::Buckets, "Space", body).into())
}

fn link(request: &SpaceRequest, name: &str) -> Option<Url> {
    match &request.bucket {
        _ if request.by_user => None,
        Some(bucket) => {
            (name.ends_with('/') && name != request.prefix).then(|| url!("space", bucket = bucket, prefix = name))
        }
        // A deleted bucket gets no link. Its entry can be recognized by its name, which is not a valid bucket name.
        None => cairn_core::BucketName::new(name).is_ok().then(|| url!("space", bucket = name)),
    }
}

fn bar(usage: &SpaceUsage, full: u64) -> Markup {
    let percent = |sizes: &[u64]| {
        format!("{:.2}%", 100.0 * sizes.iter().map(|size| *size as f64).sum::<f64>() / full.max(1) as f64)
    };
    let sizes = usage.parts();
    let labels = Vec::from_iter(PARTS.iter().zip(sizes).map(|((label, _), size)| format!("{label}: {}", bytes(size))));
    html! {
        svg role="img" aria-label=(labels.join(", ")) {
            @for (at, (_, tone)) in PARTS.iter().enumerate() {
                rect class=(tone.class()) x=(percent(&sizes[..at])) width=(percent(&sizes[at..=at])) height="100%" { title { (labels[at]) } }
            }
        }
    }
}
