//! The page of one table or view. Its metadata can hold megabytes of text from a client, so each part of the page has a size
//! limit.

use cairn_admin_api::format::bytes;
use cairn_core::task::run_long;
use cairn_gateway::frontend::reserve_thread;
use cairn_tables::metadata::{Column, Summary};
use cairn_tables::{Error, Identifier, Kind, Loaded, Namespace};
use maud::{Markup, html};

use super::{path, snippets};
use crate::context::Context;
use crate::error::Result;
use crate::pages::buckets::{header, history};
use crate::reply::{Page, Reply, Section};
use crate::ui::{self, Tone, quote};
use crate::url::url;

const COLUMNS_MAX: usize = 500;
const QUERIES_MAX: usize = 8;
const CELL_BYTES_MAX: usize = 400;
const QUERY_BYTES_MAX: usize = 16 << 10;

pub async fn table(cx: &Context<'_>) -> Result<Reply> {
    page(cx, Kind::Table).await
}

pub async fn view(cx: &Context<'_>) -> Result<Reply> {
    page(cx, Kind::View).await
}

async fn page(cx: &Context<'_>, kind: Kind) -> Result<Reply> {
    let bucket = cx.required("bucket")?;
    let id = Identifier::new(Namespace::parse(cx.required("namespace")?, '/')?, cx.required("name")?)?;
    let header = header(cx, bucket, "Tables", html! {}).await;
    let restore = restore_card(cx, bucket, &id).await?;
    let content = match cx.detach().catalog(bucket)?.load(kind, &id).await {
        Ok(loaded) => {
            let _thread = reserve_thread().await;
            html! { (describe(bucket, kind, &loaded)) (snippets::card(cx, bucket, kind, &id)) }
        }
        Err(Error::Damaged { key, reason }) => {
            ui::notice(Tone::Danger, html! { "The object " code { (cell(&key)) } " is damaged: " (cell(&reason)) })
        }
        Err(error) => return Err(error.into()),
    };
    let body = html! { (header) (path(bucket, id.namespace().levels(), id.name())) (content) (restore) };
    Ok(Page::new(Section::Buckets, format!("{id} in {bucket}"), body).into())
}

fn shortened(text: &str, bytes_max: usize) -> String {
    let ellipsis = if text.len() > bytes_max { "…" } else { "" };
    format!("{}{ellipsis}", &text[..text.floor_char_boundary(bytes_max)])
}

fn cell(text: &str) -> Markup {
    ui::text(&shortened(text, CELL_BYTES_MAX))
}

fn describe(bucket: &str, kind: Kind, loaded: &Loaded) -> Markup {
    let summary = run_long(|| loaded.metadata.summary());
    let prefix = loaded.directory.prefix();
    let properties = html! {
        dl.properties {
            dt { "Format" } dd { "Iceberg version " (summary.format_version) }
            dt { "Updated" } dd { (ui::time(summary.updated_ms)) }
            @if kind == Kind::Table {
                dt { "Partitioning" }
                dd { @if summary.partitioning.is_empty() { "None" } @else { code { (cell(&summary.partitioning.join(", "))) } } }
            }
            @if let Some(source) = loaded.metadata.source_bucket() {
                dt { "Access" } dd { "Read-only, because it was created in the bucket " (source) }
            }
            dt { "Files" } dd { a href=(url!("objects", bucket = bucket, prefix = prefix)) { (prefix) } }
        }
        @for (dialect, query) in summary.sql.iter().take(QUERIES_MAX) {
            @let label = format!("Query for {}", ui::printable(&shortened(dialect, CELL_BYTES_MAX)));
            (ui::copyable(&label, snippets::source(&shortened(query, QUERY_BYTES_MAX))))
        }
    };
    html! {
        (ui::card(if kind == Kind::Table { "Table" } else { "View" }, html! {}, properties))
        (schema_card(&summary.columns))
        @if kind == Kind::Table { (snapshots_card(&summary)) }
    }
}

fn shown_part(which: &str, shown: usize, total: usize) -> Markup {
    html! { @if shown < total { span.muted { "The " (which) " " (shown) " of " (ui::number(total as u64)) } } }
}

fn schema_card(columns: &[Column]) -> Markup {
    let rows = html! {
        @for column in columns.iter().take(COLUMNS_MAX) {
            tr {
                td { (cell(&column.name)) }
                td { code { (cell(&column.type_name)) } }
                td { @if column.required { "Yes" } @else { "No" } }
                td.wide { (cell(column.doc.as_deref().unwrap_or_default())) }
            }
        }
    };
    let table = ui::table("Schema", &["Column", "Type", "Required", "Comment|wide"], rows);
    ui::card("Schema", shown_part("first", COLUMNS_MAX, columns.len()), table)
}

fn snapshots_card(summary: &Summary) -> Markup {
    let title = "Table snapshots";
    if summary.snapshots.is_empty() {
        return ui::card(title, html! {}, html! { p.muted { "The table has no data yet." } });
    }
    let rows = html! {
        @for snapshot in &summary.snapshots {
            tr {
                td {
                    (ui::time(snapshot.timestamp_ms))
                    @if summary.current_snapshot == Some(snapshot.id) { " " (ui::badge(Tone::Good, "Current")) }
                }
                td.wide { code { (snapshot.id) } }
                td.wide { (cell(&snapshot.operation)) }
                td.wide { (cell(&snapshot.refs.join(", "))) }
                td.number { (snapshot.total_records.map(ui::number).unwrap_or_default()) }
                td.number.wide { (snapshot.total_bytes.map(bytes).unwrap_or_default()) }
            }
        }
    };
    let headings =
        ["Committed", "ID|wide", "Operation|wide", "Branches and tags|wide", "Records|number", "Size|number wide"];
    let shown = shown_part("latest", summary.snapshots.len(), summary.snapshot_count);
    ui::card(title, shown, ui::table(title, &headings, rows))
}

async fn restore_card(cx: &Context<'_>, bucket: &str, id: &Identifier) -> Result<Markup> {
    let is_off = history::if_visible(cx, bucket).await?.is_some_and(|history| history.settings.is_none());
    let command = format!("cairn tables restore {} --table {} --to 1h", quote(bucket), quote(&id.to_string()));
    let body = html! {
        @if is_off {
            p { "A restore needs the bucket's " a href=(url!("bucket-history", bucket = bucket)) { "history" } ", which is off." }
        } @else {
            p { "This brings back an earlier state, including deleted files. Replace 1h with the age or the snapshot that you want. It shows a plan first, and can be undone." }
            (ui::copyable("Restore command", command))
        }
    };
    Ok(ui::card("Restore", html! {}, body))
}
