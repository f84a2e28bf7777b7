//! The list of migrations, and the report of one. They are started and ended with `cairn migrate`.

use cairn_admin_api::api::migration::{Migration, MigrationReport, MigrationRequest, MigrationState};
use cairn_admin_api::endpoints;
use cairn_admin_api::format::{bytes, counted};
use maud::{Markup, html};

use super::{details_button, key_table};
use crate::context::Context;
use crate::error::Result;
use crate::reply::Reply;
use crate::ui::{self, Command, Tone, text};
use crate::url::url;

pub fn table(migrations: &[Migration]) -> Markup {
    if migrations.is_empty() {
        return html! { p.muted { "No migrations. " code { "cairn migrate start" } " copies buckets from an S3 server or from files." } };
    }
    let rows = html! {
        @for it in migrations {
            @let has_problem = it.last_error.is_some() || it.failed + it.differences() > 0;
            tr {
                td { strong { (text(&it.bucket)) } }
                td.wide { (text(&it.target)) "/" (text(&it.source_bucket)) }
                td { (ui::badge(if has_problem { Tone::Warning } else { Tone::Good }, if it.last_error.is_some() { "waiting".to_owned() } else { it.state.to_string() })) }
                td.wide {
                    (counted(it.done.versions, "version")) ", " (bytes(it.done.bytes))
                    @if let Some(expected) = it.expected.filter(|_| it.state == MigrationState::Copying) {
                        (ui::bar(Tone::Info, "Copied", it.done.bytes as f64 / expected.bytes.max(1) as f64))
                    }
                }
                td.row-actions { (details_button(url!("migration", bucket = it.bucket), &format!("the migration to {}", it.bucket))) }
            }
        }
    };
    ui::table("Migrations", &["Bucket", "Source|wide", "State", "Copied|wide", "Actions|row-actions"], rows)
}

pub async fn dialog(cx: &Context<'_>) -> Result<Reply> {
    let request = MigrationRequest { bucket: cx.required("bucket")?.to_owned() };
    let MigrationReport { migration: it, findings, .. } = cx.admin(endpoints::MIGRATION_REPORT, &request).await?;
    let findings = Vec::from_iter(findings.iter().chain(it.pruning.iter().flat_map(|pruning| &pruning.kept)));
    let findings = findings.iter().map(|it| (it.key.as_str(), it.reason.as_ref().unwrap_or(&it.kind).clone()));
    let body = html! {
        @if let Some(error) = &it.last_error { (ui::notice(Tone::Warning, text(error))) }
        dl.properties {
            dt { "Started" } dd { (ui::time(it.started_ms)) }
            dt { "Copied" } dd { (counted(it.done.versions, "version")) ", " (counted(it.failed, "failed key")) }
            dt { "Verified" } dd { (it.equal) " equal, " (it.changed) " changed here, " (counted(it.differences(), "difference")) }
            @if it.assumed > 0 {
                dt { "Assumed" } dd {
                    "For up to " (counted(it.assumed, "changed key")) ", the source's object is only assumed to be older. "
                    "The servers' logs name all of them."
                }
            }
            @if let Some(pruning) = &it.pruning { dt { "Pruning" } dd { (text(&pruning.to_string())) } }
        }
        (key_table("Findings", findings))
        (Command::new("cairn migrate report").arg(&it.bucket))
        @if it.is_from_files && it.pruning.is_none() {
            p.muted { "The source files still take space. This command shows its plan, and then deletes them:" }
            (Command::new("cairn migrate prune").arg(&it.bucket))
        }
    };
    Ok(Reply::dialog(format!("Migration to {}", it.bucket), body))
}
