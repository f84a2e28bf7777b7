//! The list of buckets.

use std::collections::BTreeMap;

use cairn_admin_api::api::bucket::{Bucket, ListBucketsRequest};
use cairn_admin_api::api::history::HistoryJobKind;
use cairn_admin_api::api::profile::Profiles;
use cairn_admin_api::api::status::{ClusterStatus, RedundancyCounts};
use cairn_admin_api::format::bytes;
use cairn_admin_api::{Empty, endpoints};
use http::StatusCode;
use maud::{Markup, html};

use super::{history, is_known_public, profile, quota};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::reply::{Page, Reply, Section};
use crate::ui::{self, Field, Tone};
use crate::url::url;
use crate::xml::Element;

const PAGE_MAX: usize = 50;

/// What the admin API adds to S3's list of buckets. A field is `None` if the user may not read it, or if it failed to load.
struct Details {
    usage: Option<BTreeMap<String, Bucket>>,
    profiles: Option<Profiles>,
    status: Option<ClusterStatus>,
    /// The badges that warn about a bucket, by its name.
    badges: BTreeMap<String, Markup>,
    failures: Vec<Error>,
}

impl Details {
    fn has_history(&self) -> bool {
        self.usage.iter().flatten().any(|(_, bucket)| bucket.history_bytes.is_some())
    }
}

pub async fn page(cx: &Context<'_>) -> Result<Reply> {
    let request = cx.service().query("max-buckets", &PAGE_MAX.to_string());
    let request = request.optional_query("prefix", cx.optional("prefix").map(str::trim));
    let content = match request.optional_query("continuation-token", cx.optional("token")).xml().await {
        Ok(listing) => buckets(cx, &listing).await,
        Err(error) if error.is_denied() => open_by_name(),
        Err(error) => return Err(error),
    };
    let actions = html! {
        @if crate::pages::space::is_offered(cx) { a.button href=(url!("space")) { "What uses the space" } }
        @if cx.may("s3:GetBucketPolicy") && cx.may("iam:ListUsers") {
            a.button href=(url!("export")) title="Download the file that cairn export writes" { "Export setup" }
        }
        @if cx.may("s3:CreateBucket") {
            (ui::dialog_button(url!("bucket-create"), "primary", html! { (ui::icon("plus")) "Create bucket" }))
        }
    };
    let deleted = history::undelete::card(cx).await.unwrap_or_else(|error| ui::failure(&error));
    Ok(Page::new(Section::Buckets, "Buckets", html! { (ui::header("Buckets", "", actions)) (content) (deleted) })
        .into())
}

fn open_by_name() -> Markup {
    html! {
        div.card.narrow {
            h2 { "Open a bucket by name" }
            p.muted { "You may not list buckets, but you can open any bucket that you have access to." }
            form.filters action="objects" { (Field::text("bucket", "Bucket").required()) button { "Open" } }
        }
    }
}

async fn buckets(cx: &Context<'_>, listing: &Element) -> Markup {
    let entries: Vec<&Element> = listing.all("Buckets").flat_map(|list| list.all("Bucket")).collect();
    let (prefix, is_first_page) = (cx.optional("prefix").unwrap_or_default(), cx.optional("token").is_none());
    if entries.is_empty() && prefix.is_empty() && is_first_page {
        let help = if cx.may("s3:CreateBucket") {
            "A bucket holds objects, and has its own permissions and settings. Create one to upload files."
        } else {
            "Your account has no bucket that you may see."
        };
        return html! { div.card { (ui::empty("database", "No buckets yet", help)) } };
    }
    let names: Vec<&str> = entries.iter().filter_map(|entry| entry.text("Name")).collect();
    let details = details(cx, &names).await;
    let first = (!is_first_page).then(|| url!("buckets", prefix = prefix));
    let next = listing.text("ContinuationToken").map(|token| url!("buckets", prefix = prefix, token = token));
    html! {
        @for error in &details.failures { (ui::failure(error)) }
        form.filters.bucket-search action="buckets" role="search" {
            input type="search" name="prefix" value=(prefix) aria-label="Name prefix" placeholder="Search by prefix"
                autocapitalize="none" spellcheck="false";
            button { (ui::icon("search")) "Search" }
        }
        div.card {
            @if entries.is_empty() {
                (ui::empty("search", "No matching buckets", "The search finds names that begin with the text."))
            } @else {
                (table(&entries, &details))
            }
        }
        (ui::pager(first, next))
    }
}

async fn details(cx: &Context<'_>, names: &[&str]) -> Details {
    let (usage, profiles, status, badges) = futures::join!(
        if_allowed(cx, "cairn:ListBuckets", usage(cx, names)),
        if_allowed(cx, "cairn:ListProfiles", cx.admin(endpoints::LIST_PROFILES, &Empty {})),
        if_allowed(cx, "cairn:GetStatus", cx.admin(endpoints::GET_STATUS, &Empty {})),
        badges(cx, names),
    );
    let failures = [usage.as_ref().err(), profiles.as_ref().err(), status.as_ref().err(), badges.as_ref().err()];
    let failures = failures.into_iter().flatten().cloned().collect();
    Details {
        usage: usage.ok().flatten(),
        profiles: profiles.ok().flatten(),
        status: status.ok().flatten(),
        badges: badges.unwrap_or_default(),
        failures,
    }
}

async fn badges(cx: &Context<'_>, names: &[&str]) -> Result<BTreeMap<String, Markup>> {
    let mut badges = BTreeMap::new();
    for name in names {
        let badge = match is_known_public(cx, name).await {
            Ok(is_public) => is_public.then(|| ui::badge(Tone::Danger, "Public")),
            // The check fails with 503 if the bucket is a fork that is still being filled. Show that as a badge instead of an
            // error.
            Err(error) => match history::if_visible(cx, name).await?.and_then(|history| history.job) {
                Some(job) if job.kind == HistoryJobKind::Fork && error.status == StatusCode::SERVICE_UNAVAILABLE => {
                    Some(ui::badge(Tone::Info, "Fork in progress"))
                }
                _ => return Err(error),
            },
        };
        badges.extend(badge.map(|badge| ((*name).to_owned(), badge)));
    }
    Ok(badges)
}

async fn if_allowed<T>(cx: &Context<'_>, action: &str, load: impl Future<Output = Result<T>>) -> Result<Option<T>> {
    if cx.may(action) { load.await.map(Some) } else { Ok(None) }
}

/// Reads the usage of the buckets `names`. One request is enough unless other accounts' buckets sort between them.
async fn usage(cx: &Context<'_>, names: &[&str]) -> Result<BTreeMap<String, Bucket>> {
    let mut found = BTreeMap::new();
    for name in names {
        if !found.contains_key(*name) {
            let request = ListBucketsRequest { from: Some((*name).to_owned()), limit: Some(PAGE_MAX), after: None };
            let page = cx.admin(endpoints::LIST_BUCKETS, &request).await?;
            found.extend(page.buckets.into_iter().map(|bucket| (bucket.name.clone(), bucket)));
        }
    }
    Ok(found)
}

fn table(entries: &[&Element], details: &Details) -> Markup {
    let mut headings = vec!["Name"];
    headings.extend(details.usage.iter().flat_map(|_| ["Objects|number", "Size|number"]));
    headings.extend(details.has_history().then_some("History|number wide"));
    headings.extend(details.usage.iter().map(|_| "Quota|wide"));
    headings.extend(details.profiles.iter().map(|_| "Profile|wide"));
    headings.extend(["Created|wide", "Actions|row-actions"]);
    ui::table("Buckets", &headings, html! { @for entry in entries { (row(entry, details)) } })
}

fn row(entry: &Element, details: &Details) -> Markup {
    let (name, created) = (entry.text("Name").unwrap_or_default(), entry.text("CreationDate").unwrap_or_default());
    let bucket = details.usage.as_ref().and_then(|usage| usage.get(name));
    let degraded = details.status.iter().flat_map(|status| &status.degraded.buckets).find(|it| it.name == name);
    html! {
        tr {
            td { div.actions {
                a.bucket-name href=(url!("objects", bucket = name)) { (ui::text(name)) }
                @if let Some(badge) = details.badges.get(name) { (badge) }
                @if bucket.is_some_and(|it| it.website) { (ui::badge(Tone::Info, "Website")) }
                @if let Some(degraded) = degraded { (redundancy(&degraded.counts)) }
                @if bucket.is_some_and(|it| it.object_lock) {
                    (ui::badge(Tone::Neutral, "Object Lock"))
                } @else if bucket.is_some_and(|it| it.versioning == "enabled") {
                    (ui::badge(Tone::Neutral, "Versioned"))
                }
            } }
            @if details.usage.is_some() {
                td.number { @if let Some(bucket) = bucket { (ui::number(bucket.objects)) } }
                td.number { @if let Some(bucket) = bucket { (bytes(bucket.bytes)) } }
                @if details.has_history() {
                    td.number.wide {
                        @match bucket.and_then(|it| it.history_bytes) { Some(held) => (bytes(held)), None => span.muted { "Off" } }
                    }
                }
                td.wide { @if let Some(bucket) = bucket { (quota::summary(bucket)) } }
            }
            @if let Some(profiles) = &details.profiles { td.wide.bucket-profile { (ui::text(profile::class_of(profiles, name))) } }
            td.wide.muted { time datetime=(created) title=(created) { (created) } }
            td.row-actions {
                a.button.quiet.square href=(url!("bucket-settings", bucket = name)) title="Settings"
                    aria-label={ "Settings of " (name) } { (ui::icon("settings")) }
            }
        }
    }
}

fn redundancy(counts: &RedundancyCounts) -> Markup {
    let (tone, label) = match (counts.lost.versions, counts.unreachable.versions) {
        (0, 0) => (Tone::Warning, "Degraded"),
        (0, _) => (Tone::Danger, "Unreachable objects"),
        _ => (Tone::Danger, "Lost objects"),
    };
    ui::badge(tone, html! { (tone.icon()) (label) })
}
