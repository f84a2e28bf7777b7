//! The state of the backups.

use cairn_admin_api::api::backup::{BackupStatus, BackupTarget};
use cairn_admin_api::format::{backup, duration};
use maud::{Markup, html};

use crate::ui::{self, Command, Tone, text};

pub fn card(backups: &[BackupStatus]) -> Markup {
    let rows = html! {
        @for backup in backups {
            tr {
                td {
                    @match (backup.target, &backup.location) {
                        (BackupTarget::Drives, _) => "On the drives (metadata only)",
                        (BackupTarget::External, Some(location)) => (text(location)),
                        (BackupTarget::External, None) => "External",
                    }
                }
                td { (state(backup)) }
                td { @if let Some(age) = backup.age_seconds { (duration::elapsed(age)) " ago" } @else { "None" } }
            }
        }
    };
    let body = html! {
        (ui::table("Backups", &["Location", "State", "Last backup"], rows))
        @for data in backups.iter().filter(|backup| !backup.paused).filter_map(|backup| backup.data.as_ref()) {
            p { strong { "Object data: " } (backup::data_summary(data)) "." }
        }
        @for omission in backups.iter().filter_map(backup::omission) { p { strong { "Note: " } (omission) "." } }
        @for lock in backups.iter().filter_map(|backup| backup.lock.as_ref()) {
            p { strong { "Object Lock: " } (backup::lock_summary(lock)) "." }
        }
        @for advice in backups.iter().filter_map(backup::advice) { (ui::notice(Tone::Warning, ui::message(&advice))) }
        @if backups.iter().all(|backup| backup.location.is_none()) {
            (Command::new("cairn backup enable /mnt/backup/cairn --key-file backup.key"))
        }
    };
    ui::card("Backups", html! {}, body)
}

/// The displayed state of a backup. It ignores pending changes, because they are normal under load.
fn state(backup: &BackupStatus) -> Markup {
    match backup {
        BackupStatus { enabled: false, .. } => ui::badge(Tone::Neutral, "Not enabled"),
        BackupStatus { paused: true, .. } => ui::badge(Tone::Warning, "Paused"),
        BackupStatus { displaced: true, .. } => ui::badge(Tone::Warning, "Stopped"),
        BackupStatus { upload: Some(upload), .. } => {
            ui::badge(Tone::Info, format!("Uploading, {}%", upload.done_bytes * 100 / upload.total_bytes.max(1)))
        }
        BackupStatus { failure: Some(_), .. } | BackupStatus { upload_error: Some(_), .. } => {
            ui::badge(Tone::Warning, "Failing")
        }
        BackupStatus { lapsed: true, .. } => ui::badge(Tone::Warning, "Behind"),
        BackupStatus { last: None, .. } => ui::badge(Tone::Info, "Starting"),
        _ => ui::badge(Tone::Good, "Running"),
    }
}
