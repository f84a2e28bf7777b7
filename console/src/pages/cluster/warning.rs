//! The notice above the map: what has failed and since when, with a button for the dialog that has its actions.

use cairn_admin_api::api::drive::DriveState;
use cairn_admin_api::api::status::ClusterStatus;
use cairn_admin_api::api::verdict::SafetyLevel;
use cairn_admin_api::format::causes::{Cause, Subject, causes};
use cairn_admin_api::format::{counted, safety};
use maud::{Markup, html};

use super::LIST_ITEMS_MAX;
use crate::ui::{self, Tone, text};
use crate::url::url;

pub fn notice(status: &ClusterStatus) -> Markup {
    let verdict = status.verdict();
    if !verdict.needs_attention {
        return html! {};
    }
    let tone = match verdict.level {
        level if level >= SafetyLevel::AtRisk || status.capacity.refuses_data() => Tone::Danger,
        SafetyLevel::Unknown => Tone::Info,
        _ => Tone::Warning,
    };
    let causes = causes(status);
    let content = html! {
        strong { (safety::sentence(status)) ". " } a href=(url!("")) { "What to do" }
        @if !causes.is_empty() {
            ul {
                @for cause in causes.iter().take(LIST_ITEMS_MAX) { li { (describe(cause)) } }
                @if causes.len() > LIST_ITEMS_MAX { li { "and " (causes.len() - LIST_ITEMS_MAX) " more" } }
            }
        }
    };
    ui::notice(tone, content)
}

fn describe(cause: &Cause<'_>) -> Markup {
    let since = html! { @if let Some(since_ms) = cause.since_ms { ", since " (ui::time(since_ms)) } };
    html! {
        @match cause.subject {
            Some(Subject::Node(node)) => {
                "Node " (text(node.name()))
                @if node.responds() { " is starting or stopping. " }
                @else { " is down" (since) ". Start it again, or remove it if it is gone for good. " }
                (ui::dialog_button(url!("node", id = node.id), "link", "Open the node"))
            }
            Some(Subject::Drive(drive)) => {
                "Drive " (text(&drive.label))
                @if drive.state == DriveState::Lost {
                    @if drive.replaced { " is replaced" } @else { " is lost" (since) }
                    ", with " (counted(drive.chunks, "chunk")) " not rebuilt. "
                }
                @else if drive.has_failed() { " does not work" (since) ". Check its disk, or replace it. " }
                @else { " cannot take all writes. Check its disk and its free space. " }
                (ui::dialog_button(url!("drive", id = drive.id), "link", "Open the drive"))
            }
            None => (ui::message(&cause.message)),
        }
    }
}
