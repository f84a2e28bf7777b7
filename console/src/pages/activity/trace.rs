//! The live request trace. The page starts the recording, and `assets/trace.js` polls for the rows.

use cairn_admin_api::api::trace::{TraceNode, TraceRecord, TraceRequest};
use cairn_admin_api::endpoints;
use cairn_admin_api::format::{bytes, counted};
use maud::{Markup, html};
use serde_json::json;

use super::{filter_form, frame};
use crate::context::Context;
use crate::error::Result;
use crate::reply::Reply;
use crate::ui::{self, Command, Field, Tone, icon, text};
use crate::url::{Url, url};

/// The number of rows that the browser keeps.
const ROWS_MAX: usize = 200;

/// The filters of the trace. The nodes apply those in `request`; the console applies the others, which the trace API lacks.
#[derive(Debug)]
struct Filters<'a> {
    request: TraceRequest,
    prefix: Option<&'a str>,
    operation: Option<&'a str>,
    shows_console: bool,
}

impl<'a> Filters<'a> {
    fn parse(cx: &'a Context<'_>) -> Result<Self> {
        let request = TraceRequest {
            cursor: cx.parse("cursor")?,
            bucket: cx.parse("bucket")?,
            user: cx.parse("user")?,
            status: cx.parse("status")?,
            errors: cx.flag("errors"),
            min_duration_micros: cx.parse::<u64>("milliseconds")?.unwrap_or(0).saturating_mul(1000),
        };
        let (prefix, operation) = (cx.optional("prefix"), cx.optional("operation").map(str::trim));
        Ok(Self { request, prefix, operation, shows_console: cx.flag("console") })
    }

    fn matches(&self, record: &TraceRecord) -> bool {
        // Hide the console's own status requests. Any client can send the console's user agent, so to keep it from hiding its
        // actions, hide only reads of the admin API that succeeded or were abandoned.
        let is_console_read = record.user_agent.as_deref() == Some("cairn-console")
            && matches!((record.method.as_str(), record.status), ("GET", 200 | 499))
            && record.path.starts_with(endpoints::PREFIX);
        (self.shows_console || !is_console_read)
            && self.prefix.is_none_or(|prefix| record.key.as_ref().is_some_and(|key| key.starts_with(prefix)))
            && self.operation.is_none_or(|operation| record.operation.as_deref() == Some(operation))
    }

    fn command(&self) -> Command {
        let TraceRequest { bucket, user, status, errors, min_duration_micros: micros, .. } = &self.request;
        let duration = (*micros > 0).then(|| format!("{}ms", micros / 1000));
        let mut command = Command::new("cairn trace");
        for (flag, value) in
            [("--bucket", bucket), ("--user", user), ("--status", status), ("--min-duration", &duration)]
        {
            command = value.iter().fold(command, |command, value| command.option(flag, value));
        }
        if *errors {
            command = command.words("--errors");
        }
        let conditions = [
            self.prefix.map(|prefix| format!(r#"(.key // "" | startswith({}))"#, json!(prefix))),
            self.operation.map(|operation| format!(".operation == {}", json!(operation))),
        ];
        match conditions.into_iter().flatten().collect::<Vec<_>>().join(" and ") {
            condition if condition.is_empty() => command,
            condition => command.words("--json | jq -c").arg(format!("select({condition})")),
        }
    }
}

pub async fn page(cx: &Context<'_>) -> Result<Reply> {
    if !cx.may("cairn:GetTrace") && cx.may("cairn:ReadLog") {
        return Ok(Reply::Redirect(url!("log")));
    }
    let filters = Filters::parse(cx)?;
    let first = match cx.admin(endpoints::GET_TRACE, &filters.request).await {
        Err(error) if error.status != http::StatusCode::BAD_REQUEST => return Err(error),
        first => first,
    };
    let field = |field: Field, name| field.value(cx.optional(name).unwrap_or_default());
    let fields = html! {
        (field(Field::text("bucket", "Bucket"), "bucket"))
        (field(Field::text("prefix", "Key prefix"), "prefix"))
        (field(Field::text("user", "User, role or key"), "user"))
        (field(Field::text("operation", "Operation").placeholder("e.g. PutObject"), "operation"))
        (field(Field::text("status", "Status").placeholder("e.g. 403 or 5xx"), "status"))
        (field(Field::number("milliseconds", "Slower than (ms)"), "milliseconds"))
    };
    let switches = html! {
        (Field::checkbox("errors", "Only errors", filters.request.errors))
        (Field::checkbox("console", "Include the console's status requests", filters.shows_console))
    };
    let body = html! {
        (filter_form(cx, "activity", fields, switches))
        @match &first {
            Ok(first) => (live_table(&first.cursor)),
            Err(error) => (ui::failure(error)),
        }
        (filters.command())
    };
    Ok(frame(cx, super::TRACE, body).script("trace.js").into())
}

fn live_table(cursor: &str) -> Markup {
    let headings =
        ["Time|wide", "Status", "Operation", "Target", "Caller|wide", "Duration|number wide", "Size|number wide"];
    html! {
        section #trace .card data-keep data-cursor=(cursor) data-rows-max=(ROWS_MAX) {
            div.card-header {
                div.actions { h2 { "Requests" } span #trace-state .badge.good role="status" { "Live" } }
                div.actions {
                    button #trace-clear .small type="button" { "Clear" }
                    button #trace-pause .small type="button" { "Pause" }
                }
            }
            p #trace-error .form-error.danger role="alert" {}
            div #trace-nodes .stack {}
            (ui::table("Requests", &headings, html! {}))
            (ui::empty("activity", "No requests yet", "Matching requests to any node appear here as they end."))
        }
    }
}

/// Returns the rows since the cursor, newest first.
pub async fn poll(cx: &Context<'_>) -> Result<Reply> {
    let filters = Filters::parse(cx)?;
    let page = cx.admin(endpoints::GET_TRACE, &filters.request).await?;
    let records = page.records.iter().rev().filter(|record| filters.matches(record));
    let rows = html! {
        @for record in records.take(ROWS_MAX) { (row(record)) }
        @for gap in page.nodes.iter().filter_map(gap) { tr.gap.warning { td colspan="7" { (text(&gap)) } } }
    };
    let missing: Vec<_> = page.nodes.iter().filter_map(|node| Some((node_name(node), node.error.as_ref()?))).collect();
    let nodes = html! {
        @if let Some((name, error)) = missing.first() {
            (ui::notice(Tone::Warning, html! {
                "Node " (text(name)) " is not traced: " (text(error)) "."
                @if missing.len() > 1 { " In total, " (missing.len()) " nodes are not traced." }
            }))
        }
    };
    Ok(Reply::Json(json!({ "cursor": page.cursor, "rows": rows.0, "nodes": nodes.0 })))
}

fn node_name(node: &TraceNode) -> &str {
    node.name.as_ref().or(node.address.as_ref()).unwrap_or(&node.id)
}

fn gap(node: &TraceNode) -> Option<String> {
    let (name, records) = (node_name(node), counted(node.dropped, "record"));
    match (node.interrupted, node.dropped) {
        (true, _) => Some(format!("Node {name} restarted or was not polled in time. Requests may be missing here.")),
        (false, 0) => None,
        (false, _) => Some(format!("Node {name} dropped {records} here, because the trace was read too slowly.")),
    }
}

fn status(record: &TraceRecord) -> Markup {
    let tone = match record.status {
        500.. => Tone::Danger,
        400.. => Tone::Warning,
        _ if record.aborted || record.reason.is_some() => Tone::Warning,
        _ => Tone::Good,
    };
    ui::badge(tone, record.status)
}

fn duration(record: &TraceRecord) -> String {
    format!("{:.1} ms", record.duration_micros as f64 / 1000.0)
}

/// A table row for a request. It embeds the dialog with the details, because the node will soon have discarded the record.
fn row(record: &TraceRecord) -> Markup {
    let operation = record.operation.as_ref().unwrap_or(&record.method);
    html! {
        tr {
            td.wide.muted { time datetime=(record.time) {} }
            td { (status(record)) }
            td.operation {
                button.link type="button" data-request aria-haspopup="dialog" { (text(operation)) }
                template { (ui::dialog(operation, &details(record))) }
            }
            td.target {
                (text(&record.target()))
                @if let Some(code) = &record.error_code { small { (text(code)) } }
            }
            td.wide.caller { (text(record.caller().unwrap_or("–"))) }
            td.number.wide { (duration(record)) }
            td.number.wide { (bytes(record.received_bytes.saturating_add(record.sent_bytes))) }
        }
    }
}

fn details(record: &TraceRecord) -> Markup {
    let request = format!("{} {}", record.method, record.path);
    let properties = [
        ("Request", Some(&request)),
        ("Bucket", record.bucket.as_ref()),
        ("Key", record.key.as_ref()),
        ("Resource", record.resource.as_ref()),
        ("Caller", record.arn.as_ref()),
        ("Access key", record.access_key.as_ref()),
        ("Source", record.source.as_ref()),
        ("User agent", record.user_agent.as_ref()),
        ("Node", Some(&record.node)),
        ("Request id", Some(&record.request_id)),
    ];
    html! {
        div.actions {
            (status(record))
            @if let Some(code) = &record.error_code { strong { (text(code)) } }
            @if record.aborted { (ui::badge(Tone::Warning, "Aborted")) }
        }
        @if let Some(reason) = &record.reason {
            (ui::notice(Tone::Warning, html! {
                (text(reason))
                @if let Some(link) = access_check(record) {
                    // Open a new tab, because leaving the page would discard the requests that it has collected.
                    p { a href=(link) target="_blank" { "Why was this denied?" } " " (icon("chevron-right")) }
                }
            }))
        }
        dl.properties {
            dt { "Time" } dd { time datetime=(record.time) {} }
            dt { "Duration" } dd { (duration(record)) }
            dt { "Transferred" } dd { (bytes(record.received_bytes)) " received, " (bytes(record.sent_bytes)) " sent" }
            @for (name, value) in properties { @if let Some(value) = value { dt { (name) } dd { (text(value)) } } }
        }
    }
}

fn access_check(record: &TraceRecord) -> Option<Url> {
    let principal = record.arn.as_deref()?;
    let (action, resource) = (record.denied_action.as_deref()?, record.denied_resource.as_deref()?);
    let has_policies = [":user/", ":assumed-role/"].iter().any(|kind| principal.contains(kind));
    has_policies.then(|| url!("access-check", principal = principal, action = action, resource = resource))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn denial_links_to_the_access_check() {
        let (user, key) = ("arn:aws:iam::1:user/a", "arn:aws:s3:::b/ on x because y");
        let link = url!("access-check", principal = user, action = "s3:GetObject", resource = key);
        let caller = TraceRecord { arn: Some(user.into()), ..TraceRecord::default() };
        let record =
            TraceRecord { denied_action: Some("s3:GetObject".into()), denied_resource: Some(key.into()), ..caller };
        assert_eq!(access_check(&record), Some(link));
        assert_eq!(access_check(&TraceRecord { arn: Some("anonymous".into()), ..record }), None);
    }
}
