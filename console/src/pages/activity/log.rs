//! The operation log, newest first. The API reads only forwards, so a page is built by reading a window of entries, then the
//! window before it, and so on. Where the log begins, the pages continue with the audit trail, which can be read backwards.

use cairn_admin_api::api::log::{LogChange, LogOutcome, LogRequest};
use cairn_admin_api::endpoints;
use http::StatusCode;
use maud::{Markup, html};

use super::{filter_form, frame};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::reply::Reply;
use crate::ui::{self, Command, Field, Tone, text};
use crate::url::url;

const ROWS_MAX: usize = 100;

/// The size of the first window: the number of entries that the API returns by default.
const WINDOW_FIRST: u64 = 100;

/// Bounds the API reads for one page, in case few operations match the filters. A window that does not fit in a response is
/// halved, so within seven reads the first one shrinks to a single entry, which always fits. Every page thus makes progress.
const READS_MAX: usize = 12;

const FOLLOW_SECONDS: u32 = 2;

/// A page shows the operations before this log index and ordinal.
type Position = (u64, u32);

#[derive(Debug)]
struct Listing {
    /// Newest first.
    changes: Vec<LogChange>,
    /// The oldest index that this page covers.
    from: u64,
    next: Option<Position>,
}

impl Listing {
    /// The first page of more than [`ROWS_MAX`] changes.
    fn full(mut changes: Vec<LogChange>) -> Self {
        changes.truncate(ROWS_MAX);
        let last = &changes[ROWS_MAX - 1];
        Self { from: last.index, next: Some((last.index, last.ordinal)), changes }
    }
}

/// Other accounts than the default one can read only their audit trail.
fn is_tenant(cx: &Context<'_>) -> bool {
    cx.login.principal.account().is_some_and(|account| account.0 != 0)
}

fn is_audit(cx: &Context<'_>) -> bool {
    cx.flag("audit") || is_tenant(cx)
}

/// Adds the records of the audit trail before the index `end` to `changes`.
async fn read_trail(
    cx: &Context<'_>,
    filters: &LogRequest,
    before: Option<Position>,
    (mut end, mut changes): (u64, Vec<LogChange>),
) -> Result<Listing> {
    for _ in 0..READS_MAX {
        let request = LogRequest { audit: Some(true), before: Some(end), ..filters.clone() };
        let page = match cx.admin(endpoints::READ_LOG, &request).await {
            // There is no audit trail until the upgrade is finalized.
            Err(error) if !is_audit(cx) && error.status.is_client_error() => {
                return Ok(Listing { changes, from: end, next: None });
            }
            page => page?,
        };
        let is_wanted = |it: &LogChange| before.is_none_or(|before| (it.index, it.ordinal) < before);
        changes.extend(page.changes.into_iter().rev().filter(is_wanted));
        end = page.from;
        if changes.len() > ROWS_MAX {
            return Ok(Listing::full(changes));
        }
        if end == 0 {
            break;
        }
    }
    Ok(Listing { changes, from: end, next: end.checked_sub(1).map(|index| (index, u32::MAX)) })
}

async fn read(cx: &Context<'_>, bucket: Option<&str>, before: Option<Position>) -> Result<Listing> {
    let [key, user] = ["key", "user"].map(|name| cx.optional(name).map(str::to_owned));
    let filters = LogRequest {
        bucket: bucket.map(str::to_owned),
        key,
        user,
        hide_internal: !cx.flag("internal"),
        ..LogRequest::default()
    };
    if is_audit(cx) && filters.key.is_some() {
        return Err(Error::invalid("The audit trail has no changes of objects, so leave the key prefix empty."));
    }
    if is_audit(cx) {
        let end = before.map_or(u64::MAX, |(index, _)| index.saturating_add(1));
        return read_trail(cx, &filters, before, (end, Vec::new())).await;
    }
    let (mut changes, mut window) = (Vec::new(), WINDOW_FIRST);
    // All entries from this index on have been read.
    let mut end = before.map(|(index, _)| index.saturating_add(1));
    for _ in 0..READS_MAX {
        let from = end.map(|end| end.saturating_sub(window));
        let page = cx.admin(endpoints::READ_LOG, &LogRequest { from, ..filters.clone() }).await?;
        let until = end.unwrap_or(u64::MAX).min(page.applied + 1);
        end = Some(until);
        if from.is_some_and(|from| from >= until) {
            // The window is beyond the end of the log.
            continue;
        }
        if page.next < until {
            // The response ended before the end of the window. Retry with a smaller window.
            window = (window / 2).min(page.next - page.from).max(1);
            continue;
        }
        let is_wanted =
            |it: &LogChange| it.index < until && before.is_none_or(|before| (it.index, it.ordinal) < before);
        changes.extend(page.changes.into_iter().rev().filter(is_wanted));
        if changes.len() > ROWS_MAX {
            return Ok(Listing::full(changes));
        }
        if page.from == 0 || from.is_some_and(|from| page.from > from) {
            if filters.key.is_some() {
                return Ok(Listing { changes, from: page.from, next: None });
            }
            return read_trail(cx, &filters, before, (page.from.min(until), changes)).await;
        }
        (end, window) = (Some(page.from), window * 2);
    }
    let from = end.unwrap_or(0);
    Ok(Listing { changes, from, next: from.checked_sub(1).map(|index| (index, u32::MAX)) })
}

pub async fn page(cx: &Context<'_>) -> Result<Reply> {
    let (bucket, until) = (cx.optional("bucket").map(str::trim), cx.parse::<u64>("until")?);
    let (ordinal, follow) = (cx.parse("ordinal")?.unwrap_or(u32::MAX), cx.flag("follow") && until.is_none());
    let listing = match read(cx, bucket, until.map(|until| (until, ordinal))).await {
        Err(error) if error.status != StatusCode::BAD_REQUEST => return Err(error),
        listing => listing,
    };
    let fields = html! {
        (Field::text("bucket", "Bucket").value(bucket.unwrap_or_default()))
        @if !is_tenant(cx) { (Field::text("key", "Key prefix").value(cx.optional("key").unwrap_or_default())) }
        (Field::text("user", "User").value(cx.optional("user").unwrap_or_default()))
        (Field::number("until", "Up to log index").value(cx.optional("until").unwrap_or_default()))
    };
    let switches = html! {
        @if !is_tenant(cx) {
            (Field::checkbox("audit", "Only the audit trail", cx.flag("audit")))
            (Field::checkbox("internal", "Include internal operations", cx.flag("internal")))
        }
        (Field::checkbox("follow", "Follow new operations", follow))
    };
    let first = ["bucket", "key", "user", "internal", "audit"]
        .into_iter()
        .fold(url!("log"), |url, name| url.with(name, cx.optional(name).unwrap_or_default()));
    let body = html! {
        (filter_form(cx, "log", fields, switches))
        @match &listing {
            Ok(listing) => {
                @let next = listing.next.map(|next| first.clone().with("until", next.0).with("ordinal", next.1));
                div.card.operations { (table(listing)) }
                (ui::pager(until.map(|_| first.clone()), next))
                (command(cx, listing.from, bucket, follow))
            }
            Err(error) => (ui::failure(error)),
        }
    };
    let page = frame(cx, super::LOG, body);
    Ok(if follow { page.live(FOLLOW_SECONDS) } else { page }.into())
}

fn command(cx: &Context<'_>, from: u64, bucket: Option<&str>, follow: bool) -> Command {
    let mut command = Command::new("cairn log tail").option("--from", from);
    for (flag, value) in [("--bucket", bucket), ("--key", cx.optional("key")), ("--user", cx.optional("user"))] {
        command = value.into_iter().fold(command, |command, value| command.option(flag, value));
    }
    let command = if follow { command.words("--follow") } else { command };
    if is_audit(cx) {
        return command.words("--audit");
    }
    if cx.flag("internal") { command.words("--all") } else { command }
}

fn table(Listing { changes, from, next }: &Listing) -> Markup {
    if changes.is_empty() {
        let help = match next {
            Some(_) => format!("The log was searched back to index {from}. The next page continues there."),
            None if *from == 0 => "No operation in the log or the audit trail matches the filters.".to_owned(),
            None => format!("No operation matches the filters. The log begins at index {from}."),
        };
        return ui::empty("scroll-text", "No operations", help);
    }
    let headings = ["Index|number wide", "Time|wide", "Operation", "Target and details", "User|wide"];
    ui::table("Operations", &headings, html! { @for change in changes { (row(change)) } })
}

fn row(change: &LogChange) -> Markup {
    let time = html! { @if let Some(time) = &change.time { time datetime=(time) title=(time) { (time) } } };
    html! {
        tr {
            td.number.wide.muted { (change.index) }
            td.wide.muted { (time) }
            td.operation {
                strong { (change.operation) }
                div.phone-only { small { (time) } small { (text(change.principal())) } }
                @match change.outcome {
                    LogOutcome::Done => {}
                    LogOutcome::Refused => div { (ui::badge(Tone::Warning, "Refused")) },
                    LogOutcome::Unknown => div { (ui::badge(Tone::Neutral, "Outcome unknown")) },
                }
            }
            td.target {
                @if let Some(bucket) = change.bucket.as_ref().or(change.bucket_id.as_ref()) {
                    (text(bucket)) @if let Some(object) = &change.object { "/" (text(object)) }
                }
                @match &change.description {
                    Some(description) => div { (text(description)) },
                    None => @if !change.detail.is_empty() { small { (text(&change.detail)) } },
                }
                @if let Some(refusal) = &change.refusal { small { (text(refusal)) } }
            }
            td.wide.principal {
                (text(change.principal()))
                @if let Some(credentials) = change.credentials() { div.credentials { (text(&credentials)) } }
            }
        }
    }
}
