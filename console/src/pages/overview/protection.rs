//! What the data is protected against, with dialogs that enable the external backup and add an alert.

use cairn_admin_api::api::alert::AddAlertRequest;
use cairn_admin_api::api::backup::{EnableExternalRequest, S3Access};
use cairn_admin_api::api::consumer::ConsumerKind;
use cairn_admin_api::api::standby::StandbyRole;
use cairn_admin_api::api::status::ClusterStatus;
use cairn_admin_api::api::verdict::{FindingKind, Protection, SafetyLevel};
use cairn_admin_api::format::{backup, counted, duration, safety};
use cairn_admin_api::{Empty, endpoints};
use cairn_core::Entropy as _;
use cairn_core::entropy::SystemEntropy;
use maud::{Markup, html};

use crate::context::Context;
use crate::error::Result;
use crate::reply::Reply;
use crate::ui::{self, Command, Field, Form, Tone, fields_when};
use crate::url::url;

fn badge(is_protected: bool, is_partial: bool) -> Markup {
    match (is_protected, is_partial) {
        (true, _) => ui::badge(Tone::Good, "Protected"),
        (false, true) => ui::badge(Tone::Info, "Partly"),
        (false, false) => ui::badge(Tone::Warning, "Not protected"),
    }
}

/// The rows for the loss of a node and of a drive.
fn hardware_rows(status: &ClusterStatus) -> Markup {
    let verdict = status.verdict();
    let tone = if verdict.level == SafetyLevel::Safe { Tone::Good } else { Tone::Warning };
    let has_promise = verdict.findings.iter().all(|finding| finding.kind != FindingKind::NoNodeSurvived);
    let lacks_only_nodes = !has_promise
        && verdict.findings.iter().all(|it| it.kind == FindingKind::NoNodeSurvived || it.level == SafetyLevel::Safe);
    let nodes = if has_promise { safety::nodes_survived(status) } else { 0 };
    html! {
        @if status.nodes.len() > 1 {
            tr {
                td { "The loss of a node" }
                td { (badge(nodes > 0, false)) }
                td {
                    @if nodes > 0 { "The data and the metadata survive the loss of any " (counted(nodes, "node")) "." }
                    @else { "The data or the metadata may need every node." }
                }
            }
        }
        tr {
            td { "The loss of a drive" }
            @if safety::standard_tolerance(status) == Some(0) {
                td { (badge(false, false)) } td { "The data has no redundancy." }
            } @else if lacks_only_nodes {
                td { (badge(true, false)) } td { "Erasure coding " (status.standard) "." }
            } @else {
                td { (ui::badge(tone, safety::label(verdict.level))) } td { "Erasure coding " (status.standard) "." }
            }
        }
    }
}

pub fn card(cx: &Context<'_>, status: &ClusterStatus) -> Markup {
    let verdict = status.verdict();
    let external = status.backups.iter().find(|backup| backup.location.is_some());
    let replicas = status.transfers.targets.iter().filter(|target| target.kind == ConsumerKind::Replication).count();
    let replicas =
        replicas.saturating_sub(verdict.lapses.iter().filter(|it| it.protection == Protection::Replication).count());
    let is_directory = external.and_then(|it| it.location.as_ref()).is_some_and(|location| location.starts_with('/'));
    let has_limits = is_directory || external.and_then(backup::omission).is_some();
    let site = match external.map(|backup| (backup, backup.data.filter(|data| data.enabled))) {
        None => (false, "There is no external backup".to_owned()),
        Some((_, None)) => (false, "The external backup has only the metadata".to_owned()),
        Some((it, Some(data))) => {
            let omission = backup::omission(it).map(|text| format!("; {text}")).unwrap_or_default();
            let location = it.location.as_deref().unwrap_or_default();
            (
                data.complete_point.is_some() && !backup::needs_action(it),
                format!("Backup in {location}: {}{omission}", backup::data_summary(&data)),
            )
        }
    };
    let pair = status.standby.as_ref().filter(|pair| pair.role != StandbyRole::Unpaired);
    let has_standby = pair.is_some_and(|pair| !pair.first_copy && pair.problem.is_none())
        && verdict.lapses.iter().all(|lapse| lapse.protection != Protection::Standby);
    let stored = &status.stored;
    let window =
        external.filter(|it| !backup::needs_action(it)).and_then(|it| it.window_seconds).filter(|seconds| *seconds > 0);
    let rows = html! {
        (hardware_rows(status))
        tr {
            td { "The loss of the site" }
            td { (badge(has_standby || (site.0 && !has_limits), site.0 || replicas > 0)) }
            td {
                (ui::text(&site.1)) "."
                @if is_directory { " A directory helps only if it is stored at another site." }
                @if let Some(pair) = pair { " Standby: " (cairn_admin_api::format::standby::summary(pair)) "." }
                @if replicas > 0 { " Replicated: " (counted(replicas, "bucket")) "." }
            }
        }
        tr {
            td { "A mistake" }
            td { (badge(stored.buckets_with_undo == stored.buckets.max(1), window.is_some() || stored.buckets_with_undo > 0)) }
            td {
                "Versioning or history is on for " (stored.buckets_with_undo) " of " (counted(stored.buckets, "bucket")) "."
                @if let Some(seconds) = window { " The backup reaches back " (duration::elapsed(seconds)) ", and " code { "cairn extract" } " gets single files from it." }
            }
        }
        tr {
            td { "An unnoticed failure" }
            td { (badge(status.alerts.iter().any(|alert| alert.error.is_none()), false)) }
            td {
                @if status.alerts.is_empty() { "There is no alert." }
                @for alert in &status.alerts { "The alert " code { (alert.name) } @if alert.error.is_some() { " is failing. " } @else { " works. " } }
            }
        }
    };
    let actions = html! {
        @if external.is_none() && cx.may("cairn:EnableExternalBackup") { (ui::dialog_button(url!("backup-enable"), "", "Enable a backup")) }
        @if cx.may("cairn:ManageAlerts") { (ui::dialog_button(url!("alerts"), "", "Add an alert")) }
    };
    ui::card("Protection", actions, ui::table("Protection", &["Against", "State", "Details"], rows))
}

pub async fn backup_dialog(_: &Context<'_>) -> Result<Reply> {
    let mut key = [0; 32];
    SystemEntropy.fill(&mut key);
    let key = key.map(|byte| format!("{byte:02x}")).concat();
    let command = Command::new("cairn backup enable")
        .field("", "url")
        .words("--key-file backup.key")
        .template("--window", "{days}d");
    let command =
        command.when("kind", "s3", |command| command.field("--s3-endpoint", "endpoint").field("--s3-region", "region"));
    let s3 = html! {
        (Field::text("endpoint", "Endpoint").placeholder("https://s3.example.org").help("Leave it empty for AWS."))
        (Field::text("region", "Region").value("us-east-1").required())
        (Field::text("access_key", "Access key").required())
        (Field::secret("secret_key", "Secret key").required())
    };
    let fields = html! {
        (Field::select("kind", "Kind", [("directory", "A directory on the server"), ("s3", "An S3 bucket")]))
        (Field::text("url", "Location").placeholder("/mnt/backup/cairn or s3://backups/cairn").required())
        (fields_when("kind", "s3", s3))
        (Field::number("days", "Restore window in days").value(1).required())
        p { "Save this key as the file backup.key. It is not shown again, and a restore needs it." }
        (ui::copyable("Backup key", &key))
        input type="hidden" name="key" value=(key);
        (Field::checkbox("saved", "I have stored the key away from this server", false).required())
    };
    Ok(Reply::dialog("Enable a backup", Form::new(url!("backup-enable"), "Enable the backup", command).fields(fields)))
}

pub async fn enable_backup(cx: &Context<'_>) -> Result<Reply> {
    let text = |name| cx.required(name).map(str::to_owned);
    text("saved")?;
    // A backup may have been enabled while this dialog was open. Do not replace it.
    if cx.admin(endpoints::GET_BACKUPS, &Empty {}).await?.backups.iter().any(|backup| backup.location.is_some()) {
        return Ok(Reply::Result(ui::notice(Tone::Warning, "A backup is enabled already. Nothing was changed.")));
    }
    let s3 = match cx.optional("kind") {
        Some("s3") => Some(S3Access {
            endpoint: cx.optional("endpoint").map(str::to_owned),
            region: text("region")?,
            access_key: text("access_key")?,
            secret_key: text("secret_key")?,
            session_token: None,
            ca_pem: None,
        }),
        _ => None,
    };
    let window_seconds = cx.parse::<u64>("days")?.unwrap_or(1).saturating_mul(24 * 3600);
    let request =
        EnableExternalRequest { url: text("url")?, key: text("key")?, window_seconds, s3, ..Default::default() };
    let enabled = cx.admin(endpoints::ENABLE_EXTERNAL_BACKUP, &request).await?;
    Ok(Reply::done(format!("The backup to {} is enabled.", enabled.location)))
}

pub async fn alerts_dialog(_: &Context<'_>) -> Result<Reply> {
    let formats = [
        ("ntfy", "ntfy"),
        ("slack", "Slack or compatible"),
        ("json", "JSON"),
        ("heartbeat", "A heartbeat while all is well"),
    ];
    let command =
        formats.iter().fold(Command::new("cairn alert add -").field("--name", "name"), |command, (format, _)| {
            command.when("format", format, |it| {
                if *format == "heartbeat" { it.words("--heartbeat") } else { it.option("--format", format) }
            })
        });
    let fields = html! {
        (Field::secret("url", "URL").required().help("It gets a test message now, and is not shown again."))
        (Field::select("format", "Format", formats))
        (Field::text("name", "Name").help("The default is the name of the format, with a number if that is taken."))
    };
    Ok(Reply::dialog("Add an alert", Form::new(url!("alerts"), "Add the alert", command).fields(fields)))
}

pub async fn add_alert(cx: &Context<'_>) -> Result<Reply> {
    let request = AddAlertRequest {
        url: cx.required("url")?.to_owned(),
        name: cx.optional("name").map(str::to_owned),
        format: cx.parse("format")?,
        ..AddAlertRequest::default()
    };
    Ok(Reply::done(format!("Added the alert {}.", cx.admin(endpoints::ADD_ALERT, &request).await?.name)))
}
