//! The list of problems: each with its sentence and its button. Error messages and commands are folded away.

use cairn_admin_api::api::drive::{Drive, DriveState};
use cairn_admin_api::api::problem::{Problem, ProblemKind, Severity};
use cairn_admin_api::api::status::ClusterStatus;
use cairn_core::fault::FaultKind;
use maud::{Markup, html};

use crate::context::Context;
use crate::ui::{self, Tone};
use crate::url::{Url, url};

/// The most problems that are shown. A large failure has one for every drive.
const PROBLEMS_MAX: usize = 8;

/// What the console can do about a problem.
enum Action {
    /// A label, the IAM action that it needs, and the dialog that it opens.
    Dialog(&'static str, &'static str, Url),
    /// A label, and the page that it leads to.
    Page(&'static str, Url),
}

pub fn tone(problem: &Problem) -> Tone {
    match problem.severity {
        _ if problem.is(ProblemKind::RedundancyUnknown) => Tone::Info,
        Severity::Critical => Tone::Danger,
        Severity::Warning => Tone::Warning,
        Severity::Note | Severity::Hint => Tone::Info,
    }
}

pub fn list(cx: &Context<'_>, status: &ClusterStatus, problems: &[Problem]) -> Markup {
    html! {
        @if !problems.is_empty() {
            ul.problems {
                @for problem in problems.iter().take(PROBLEMS_MAX) { (item(cx, status, problem)) }
                @if problems.len() > PROBLEMS_MAX {
                    li { p { (problems.len() - PROBLEMS_MAX) " more: " code { "cairn status --verbose" } " lists all." } }
                }
            }
        }
    }
}

fn item(cx: &Context<'_>, status: &ClusterStatus, problem: &Problem) -> Markup {
    let button = match action(status, problem) {
        Some(Action::Dialog(label, needed, url)) if cx.may(needed) => Some(ui::dialog_button(url, "", label)),
        Some(Action::Page(label, url)) => Some(html! { a.button href=(url) { (label) } }),
        _ => None,
    };
    // The step for a failed drive consists of commands, which the button replaces.
    let is_about_drive = problem.is(ProblemKind::DriveFailed) || problem.is(ProblemKind::DriveErrors);
    let is_step_folded = !problem.severity.needs_attention()
        || (button.is_some() && is_about_drive && !depends_on_open_files(status, problem));
    let step = html! { p { (ui::message(&problem.next)) } };
    html! {
        li.(tone(problem).class()) data-problem=(problem.name) {
            (tone(problem).icon())
            div {
                p.sentence {
                    (ui::message(&capitalized(problem))) "."
                    @if let Some(since_ms) = problem.since_ms { span.muted { " Since " (ui::time(since_ms)) "." } }
                }
                @if !is_step_folded { (step) }
                details {
                    summary { @if is_step_folded { "What to do" } @else { "Details" } }
                    @if is_step_folded { (step) }
                    @for detail in &problem.details { p.muted { (ui::message(detail)) } }
                    p.muted { code { "cairn explain " (ui::text(&problem.name)) } " describes this problem." }
                }
            }
            @if let Some(button) = button { (button) }
        }
    }
}

/// Whether a restart could lose data, which the step then warns of.
fn depends_on_open_files(status: &ClusterStatus, problem: &Problem) -> bool {
    problem.severity == Severity::Critical && status.drives.iter().any(|drive| drive.fault == Some(FaultKind::Detached))
}

/// The message as the beginning of a sentence. A name keeps its spelling.
fn capitalized(problem: &Problem) -> String {
    let mut text = problem.message.clone();
    if problem.subject.as_ref().is_none_or(|subject| !text.starts_with(&subject.name))
        && let Some(first) = text.get_mut(..1)
    {
        first.make_ascii_uppercase();
    }
    text
}

fn action(status: &ClusterStatus, problem: &Problem) -> Option<Action> {
    let id = problem.subject.as_ref().map_or("", |subject| subject.id.as_str());
    let drive = status.drives.iter().find(|drive| drive.id == id);
    Some(match problem.kind()? {
        ProblemKind::DriveFailed => return action_for_failed(drive?),
        ProblemKind::DriveErrors if problem.severity.needs_attention() && drive?.state == DriveState::Active => {
            replace(id)
        }
        ProblemKind::DriveErrors => {
            Action::Dialog("Clear the errors", "cairn:ClearDrive", url!("drive-clear", id = id))
        }
        ProblemKind::NodeDown if !id.is_empty() => {
            Action::Dialog("Open the node", "cairn:GetStatus", url!("node", id = id))
        }
        ProblemKind::DriveFull | ProblemKind::DriveNearlyFull | ProblemKind::DriveFillingUp => {
            Action::Page("Show what uses the space", url!("space"))
        }
        ProblemKind::NoRedundancy => Action::Dialog("Add a drive", "cairn:AddDrive", url!("drive-add")),
        ProblemKind::DataOnTooFewNodes => Action::Page("Show the jobs", url!("jobs")),
        ProblemKind::ScrubOverdue => Action::Dialog("Scrub the drive", "cairn:StartScrub", url!("scrub", drive = id)),
        ProblemKind::JobPaused if id == "repair" => {
            Action::Dialog("Resume", "cairn:ControlRepair", url!("repair", action = "resume"))
        }
        ProblemKind::JobPaused | ProblemKind::JobStuck => Action::Page("Show the jobs", url!("jobs")),
        ProblemKind::BackupBehind => Action::Page("Show the backup", url!("cluster")),
        ProblemKind::TargetBehind => Action::Page("Show the targets", url!("transfers")),
        ProblemKind::RecoveryUnfinished => Action::Page("Open the report", url!("recovery")),
        _ => return None,
    })
}

fn action_for_failed(drive: &Drive) -> Option<Action> {
    if drive.stranded {
        return Some(Action::Dialog("Open the drive", "cairn:GetStatus", url!("drive", id = drive.id)));
    }
    // A copy is put back, not replaced. A drive that has been replaced only needs time.
    if drive.replaced || drive.fault == Some(FaultKind::OutdatedCopy) {
        return None;
    }
    Some(replace(&drive.id))
}

fn replace(drive: &str) -> Action {
    Action::Dialog("Replace the drive", "cairn:AddDrive", url!("drive-add", replaces = drive))
}
