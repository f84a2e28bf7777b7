//! The page of one object: its content, properties, tags, placement and versions.

use cairn_admin_api::format::bytes;
use cairn_s3_client::ESCAPED;
use futures::future::{join, join3};
use http::{Method, StatusCode};
use maud::{Markup, html};
use percent_encoding::utf8_percent_encode;

use super::listing::{Entry, Listing, Position, Query, milliseconds};
use super::order::Order;
use super::target::{Head, Target, breadcrumbs};
use super::timeline::Past;
use super::{placement, preview, tags};
use crate::context::{Context, alias};
use crate::error::{Error, Result};
use crate::pages::buckets::is_known_public;
use crate::reply::{Page, Reply, Section};
use crate::ui::{self, Tone, icon};
use crate::url::url;

const VERSIONS_PER_PAGE: usize = 20;

/// The headers that are shown as they are, with their labels.
const PROPERTIES: [(&str, &str); 10] = [
    ("content-type", "Content type"),
    ("content-encoding", "Content encoding"),
    ("content-language", "Content language"),
    ("content-disposition", "Content disposition"),
    ("cache-control", "Cache control"),
    ("expires", "Cache expiry"),
    ("x-amz-website-redirect-location", "Website redirect"),
    ("x-amz-expiration", "Lifecycle expiration"),
    ("x-amz-object-lock-legal-hold", "Legal hold"),
    ("x-amz-version-id", "Version"),
];

pub async fn page(cx: &Context<'_>) -> Result<Reply> {
    let (target, after) = (Target::of(cx)?, Position::of(cx));
    if let Some(past) = Past::of(cx, None).await? {
        return past_page(cx, Target { at: Some(&past.moment), ..target }, &past).await;
    }
    let (head, versions) = join(target.head(cx), list_versions(cx, target, &after)).await;
    let entries = versions.as_ref().map_or(&[][..], |listing| &listing.entries);
    let latest = entries.first().filter(|entry| entry.is_latest);
    let body = match &head {
        Ok(head) => content(cx, target, head, latest).await,
        Err(error) if error.status != StatusCode::NOT_FOUND => without_content(target, error),
        Err(error) if entries.is_empty() || target.version.is_some() => return Err(error.clone()),
        Err(_) => deleted(target, latest),
    };
    // A bucket that was never versioned returns no version id.
    let is_versioned = head.as_ref().is_ok_and(|head| head.get("x-amz-version-id").is_some())
        || entries.iter().any(|entry| entry.is_delete_marker || entry.version.as_deref() != Some("null"));
    let body = html! {
        (breadcrumbs(target.bucket, target.folder(), None))
        (body)
        @if is_versioned {
            @let list = versions.map(|listing| version_list(target, &listing, after.key.is_some()));
            (ui::card("Versions", html! {}, list.unwrap_or_else(|error| ui::failure(&error))))
        }
    };
    Ok(Page::new(Section::Buckets, target.name(), body).into())
}

async fn past_page(cx: &Context<'_>, target: Target<'_>, past: &Past) -> Result<Reply> {
    let head = target.head(cx).await?;
    let (preview, tags) = Box::pin(join(preview::render(cx, target, &head), tags::card(cx, target))).await;
    let neighbors = neighbors(cx, target).await.unwrap_or_else(|error| ui::failure(&error));
    let actions = html! {
        (ui::dialog_button(target.url("object-restore"), "", html! { (icon("undo-2")) "Restore" }))
        a.button.primary href=(target.url("download")) { (icon("download")) "Download" }
    };
    let body = html! {
        (breadcrumbs(target.bucket, target.folder(), target.at))
        (ui::header(ui::text(target.name()), summary(&head), actions))
        (past.notice("object", url!("objects", bucket = target.bucket, prefix = target.folder())))
        div.object {
            (ui::card("Preview", neighbors, preview.unwrap_or_else(|error| ui::failure(&error))))
            div.stack { (ui::card("Properties", html! {}, properties(target, &head))) (metadata(&head)) (tags) }
        }
    };
    Ok(Page::new(Section::Buckets, target.name(), body).into())
}

/// Links to the previous and the next object of the folder, in the order from which the user came.
async fn neighbors(cx: &Context<'_>, target: Target<'_>) -> Result<Markup> {
    let order = Order::of(cx)?;
    let entries = match order.read_folder(cx, target.bucket, target.at, target.folder()).await {
        Ok(listing) => listing.entries,
        // The user may read this object without being allowed to list its folder.
        Err(error) if error.is_denied() => Vec::new(),
        Err(error) => return Err(error),
    };
    let Some(position) = entries.iter().position(|entry| entry.key == target.key) else { return Ok(html! {}) };
    let links = [
        (position.checked_sub(1), "Previous object", "chevron-left", "ArrowLeft"),
        (Some(position + 1), "Next object", "chevron-right", "ArrowRight"),
    ];
    Ok(html! {
        @for (position, label, symbol, key) in links {
            @if let Some(entry) = position.and_then(|position| entries.get(position)) {
                @let url = Target { key: &entry.key, version: None, ..target }.url("object").with("sort", order);
                a.button.quiet.square href=(url) aria-label=(label) title=(label) data-key=(key) aria-keyshortcuts=(key) { (icon(symbol)) }
            } @else {
                button.quiet.square type="button" aria-label=(label) disabled { (icon(symbol)) }
            }
        }
    })
}

fn summary(head: &Head) -> Markup {
    html! {
        (bytes(head.size()))
        @if let Some(time) = head.get("last-modified").and_then(milliseconds) { " · Modified " (ui::time(time)) }
    }
}

async fn list_versions(cx: &Context<'_>, target: Target<'_>, after: &Position) -> Result<Listing> {
    let Target { bucket, key, .. } = target;
    // List with the key as the prefix. The key's own versions come first, because it sorts before all longer keys.
    let query = Query { bucket, at: None, prefix: key, folders: false, versions: true, limit: VERSIONS_PER_PAGE };
    let mut listing = query.page(cx, after).await?;
    listing.entries.retain(|entry| entry.key == key);
    listing.next = listing.next.filter(|next| next.key.as_deref() == Some(key));
    Ok(listing)
}

fn delete_button(target: Target<'_>) -> Markup {
    let label = if target.version.is_some() { "Delete version" } else { "Delete" };
    ui::dialog_button(target.url("object-delete"), "danger", html! { (icon("trash-2")) (label) })
}

fn without_content(target: Target<'_>, error: &Error) -> Markup {
    let is_marker = error.status == StatusCode::METHOD_NOT_ALLOWED;
    html! {
        (ui::header(ui::text(target.name()), "", if is_marker { html! {} } else { delete_button(target) }))
        @if is_marker { (ui::notice(Tone::Info, error.sentence())) } @else { (ui::failure(error)) }
    }
}

fn deleted(target: Target<'_>, marker: Option<&Entry>) -> Markup {
    let action = html! {
        @if let Some(marker) = marker {
            @let url = Target { version: marker.version.as_deref(), ..target }.url("object-delete");
            (ui::dialog_button(url.with("marker", true), "primary", html! { (icon("undo-2")) "Undo the deletion" }))
        }
    };
    html! {
        (ui::header(ui::text(target.name()), "", action))
        (ui::notice(Tone::Warning, "This object is deleted: its latest version is a delete marker."))
    }
}

async fn content(cx: &Context<'_>, target: Target<'_>, head: &Head, latest: Option<&Entry>) -> Markup {
    let parts = join3(preview::render(cx, target, head), tags::card(cx, target), placement::card(cx, target));
    let (preview, tags, placement) = Box::pin(parts).await;
    let neighbors = neighbors(cx, target).await.unwrap_or_else(|error| ui::failure(&error));
    let public_url = public_url(cx, target).await.unwrap_or_else(|error| ui::failure(&error));
    let actions = html! {
        (delete_button(target))
        (ui::dialog_button(target.url("object-share"), "", html! { (icon("link")) "Share" }))
        a.button.primary href=(target.url("download")) { (icon("download")) "Download" }
    };
    html! {
        (ui::header(ui::text(target.name()), summary(head), actions))
        @if target.version.is_some() && latest.is_some_and(|latest| latest.version.as_deref() != target.version) {
            @let link = html! { a href=(target.current().url("object")) { "Show the current version" } };
            (ui::notice(Tone::Info, html! { "This is an older version. " (link) }))
        }
        div.object {
            div.stack {
                (ui::card("Preview", neighbors, preview.unwrap_or_else(|error| ui::failure(&error))))
                (placement)
            }
            div.stack { (ui::card("Properties", html! {}, html! { (properties(target, head)) (public_url) })) (metadata(head)) (tags) }
        }
    }
}

/// The plain URL, if the object is in a public bucket and can be read without a key.
async fn public_url(cx: &Context<'_>, target: Target<'_>) -> Result<Markup> {
    let Some(endpoint) = cx.s3_endpoint().filter(|_| target.version.is_none()) else { return Ok(html! {}) };
    if !is_known_public(cx, target.bucket).await? {
        return Ok(html! {});
    }
    let url = format!("{}/{}/{}", endpoint.origin(), target.bucket, utf8_percent_encode(target.key, ESCAPED));
    match target.request(cx, Method::HEAD).anonymous().send().await {
        Ok(_) => Ok(ui::copyable("Public URL", url)),
        Err(error) if error.is_denied() => Ok(html! {}),
        Err(error) => Err(error),
    }
}

fn properties(target: Target<'_>, head: &Head) -> Markup {
    let checksums = head.all().filter_map(|(name, value)| Some((name.strip_prefix("x-amz-checksum-")?, value)));
    html! {
        dl.properties {
            dt { "S3 URI" } dd.mono { (ui::text(&format!("s3://{}/{}", alias(target.bucket, target.at), target.key))) }
            dt { "Size" } dd { (ui::number(head.size())) @if head.size() == 1 { " byte" } @else { " bytes" } }
            @for (name, label) in PROPERTIES {
                @if let Some(value) = head.get(name) { dt { (label) } dd { (ui::text(value)) } }
            }
            dt { "Storage class" } dd { (ui::text(head.get("x-amz-storage-class").unwrap_or("STANDARD"))) }
            dt { "Encryption" }
            dd {
                @let key = head.get("x-amz-server-side-encryption-aws-kms-key-id");
                @match (head.get("x-amz-server-side-encryption"), key) {
                    (None, _) => "None",
                    (Some(_), None) => "SSE-S3",
                    (Some(_), Some(key)) => { "SSE-KMS with the key " (ui::text(key)) }
                }
            }
            @if let Some(until) = head.get("x-amz-object-lock-retain-until-date").and_then(milliseconds) {
                dt { "Retention" }
                dd { (head.get("x-amz-object-lock-mode").unwrap_or_default()) " until " (ui::time(until)) }
            }
            dt { "ETag" } dd.mono { (head.etag()) }
            @for (name, value) in checksums.filter(|(name, _)| *name != "type") {
                dt { (name.to_ascii_uppercase()) } dd.mono { (value) }
            }
        }
    }
}

fn metadata(head: &Head) -> Markup {
    let mut pairs: Vec<_> =
        head.all().filter_map(|(name, value)| Some((name.strip_prefix("x-amz-meta-")?, value))).collect();
    pairs.sort();
    let list = html! {
        dl.properties {
            @for (name, value) in &pairs {
                dt { (ui::text(name)) }
                dd { (ui::text(s3s_rfc2047::decode(value).as_deref().unwrap_or(value))) }
            }
        }
    };
    html! { @if !pairs.is_empty() { (ui::card("Metadata", html! {}, list)) } }
}

fn version_list(target: Target<'_>, listing: &Listing, is_later_page: bool) -> Markup {
    let rows = html! { @for entry in &listing.entries { (version_row(target, entry)) } };
    let next = listing.next.as_ref().map(|next| next.add_to(target.url("object")));
    html! {
        @if listing.entries.is_empty() {
            p.muted { "There are no older versions." }
        } @else {
            (ui::table("Versions", &["Modified", "Version|wide", "Size|number", "Actions|row-actions"], rows))
        }
        (ui::pager(is_later_page.then(|| target.url("object")), next))
    }
}

fn version_row(shown: Target<'_>, entry: &Entry) -> Markup {
    let target = Target { version: entry.version.as_deref(), ..shown };
    let is_shown = if shown.version.is_some() { shown.version == target.version } else { entry.is_latest };
    html! {
        tr.version aria-current=[is_shown.then_some("true")] {
            td {
                a href=(target.url("object")) { (ui::time(entry.modified_ms)) }
                @if entry.is_latest { (ui::badge(Tone::Good, "Current")) }
                @if entry.is_delete_marker { (ui::badge(Tone::Warning, "Delete marker")) }
            }
            td.wide.mono { (target.version.unwrap_or_default()) }
            td.number { @if !entry.is_delete_marker { (bytes(entry.size)) } }
            td.row-actions {
                @if entry.is_delete_marker {
                    (ui::dialog_button(target.url("object-delete").with("marker", true), "small", "Remove"))
                } @else {
                    @if !entry.is_latest { (ui::dialog_button(target.url("object-restore"), "small", "Restore")) }
                    a.button.quiet.square href=(target.url("download")) aria-label="Download this version" {
                        (icon("download"))
                    }
                    button.quiet.square type="button" data-dialog=(target.url("object-delete"))
                        aria-label="Delete this version" { (icon("trash-2")) }
                }
            }
        }
    }
}
