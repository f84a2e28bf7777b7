//! The dialogs that describe one drive or one node, and offer its actions.

use cairn_admin_api::api::drive::{Drive, DriveLocation, DriveReport, DriveState, IdentifyRequest};
use cairn_admin_api::api::node::{CanStopRequest, Node};
use cairn_admin_api::api::status::ClusterStatus;
use cairn_admin_api::format::{bytes, counted};
use cairn_admin_api::{Empty, endpoints};
use http::StatusCode;
use maud::{Markup, html};

use super::map::{Map, drive_name, node_name};
use super::state::State;
use super::{action_button, list};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::reply::Reply;
use crate::ui::{self, Command, Tone, text};
use crate::url::url;

pub fn find_node<'a>(status: &'a ClusterStatus, id: &str) -> Result<&'a Node> {
    let node = status.nodes.iter().find(|node| node.id == id);
    node.ok_or_else(|| Error::new(StatusCode::NOT_FOUND, "this node is not part of the cluster"))
}

pub fn find_drive<'a>(status: &'a ClusterStatus, id: &str) -> Result<(&'a Drive, &'a Node)> {
    let drive = status.drives.iter().find(|drive| drive.id == id);
    let drive = drive.ok_or_else(|| Error::new(StatusCode::NOT_FOUND, "this drive is not part of the cluster"))?;
    Ok((drive, find_node(status, &drive.node)?))
}

pub async fn drive(cx: &Context<'_>) -> Result<Reply> {
    let status = cx.admin(endpoints::GET_STATUS, &Empty {}).await?;
    let (map, (drive, node)) = (Map::new(&status), find_drive(&status, cx.required("id")?)?);
    let state = map.drive_state(drive, node);
    let reports = match node.is_alive() && cx.may("cairn:GetDriveIdentity") {
        true => Some(cx.admin(endpoints::IDENTIFY_DRIVE, &IdentifyRequest { drive: drive.id.clone() }).await),
        false => None,
    };
    let report = reports.iter().flatten().flat_map(|reports| &reports.drives).next();
    let body = html! {
        div.actions { (state) span.muted { (state.meaning) } }
        @if let Some(problem) = &drive.problem { (ui::notice(state.tone, text(problem))) }
        dl.properties {
            dt { "Path" } dd.mono { (text(&drive.path)) }
            @if let Some(node) = drive.node_name() { dt { "Node" } dd { (text(node)) } }
            dt { "Id" } dd.mono { (drive.id) }
            @if let Some(class) = &drive.class { dt { "Class" } dd { (text(class)) } }
            dt { "Data" } dd { (bytes(drive.bytes)) " in " (counted(drive.chunks, "chunk")) }
            dt { "Garbage" } dd { (bytes(drive.garbage_bytes)) }
            @if let Some(available) = drive.available_bytes {
                dt { "Free" }
                dd {
                    (bytes(available))
                    @if let Some(percent) = map.used_percent(drive) { " (the filesystem is " (percent) "% used)" }
                }
            }
            @if let Some(condition) = drive.condition { dt { "Condition" } dd { (condition) } }
            dt { "Errors" }
            dd {
                (counted(drive.read_errors, "read error")) ", " (counted(drive.write_errors, "write error")) ", "
                (counted(drive.checksum_errors(), "checksum error"))
            }
            @if let Some(report) = report {
                dt { "Scrub" } dd { (scrub_progress(report)) }
                @if let Some(location) = &report.disk { (physical_identity(location)) }
            }
        }
        @match &reports {
            Some(Err(error)) => (ui::failure(error)),
            Some(Ok(reports)) => @for error in reports.unreachable.values() {
                (ui::notice(Tone::Warning, html! { "The drive's node is unreachable: " (text(error)) }))
            },
            None => {}
        }
        (drive_actions(cx, drive, node))
    };
    Ok(Reply::dialog(format!("Drive {}", drive_name(drive, map.drives_of(node))), body))
}

fn scrub_progress(report: &DriveReport) -> Markup {
    let Some(scrub) = &report.scrub else { return html! { "Not started" } };
    html! {
        "Pass " (scrub.pass) (if scrub.finished { " is complete: " } else { " is running: " })
        (bytes(scrub.bytes)) " read, " (counted(scrub.damaged, "damaged chunk"))
        br; small { "Started " (ui::time(scrub.started_ms)) }
        @if !scrub.finished { (ui::bar(Tone::Info, "Scrub", scrub.bytes as f64 / report.live_bytes.max(1) as f64)) }
    }
}

fn physical_identity(DriveLocation { problem, mount, disks, .. }: &DriveLocation) -> Markup {
    html! {
        @if let Some(mount) = mount {
            dt { "Filesystem" }
            @let mount_point = mount.mount_point.display();
            dd { (text(&format!("{} on {}, mounted at {mount_point}", mount.filesystem, mount.device))) }
        }
        dt { "Disk" }
        dd {
            @for disk in disks { p { (text(&disk.summary())) } }
            @if disks.is_empty() { (text(problem.as_deref().unwrap_or("Not reported by the operating system"))) }
        }
    }
}

fn drive_actions(cx: &Context<'_>, drive: &Drive, node: &Node) -> Markup {
    let id = &drive.id;
    let has_failed = drive.state == DriveState::Lost || drive.problem.is_some();
    html! {
        div.actions {
            @if has_failed && node.is_alive() {
                (action_button(cx, "cairn:AddDrive", url!("drive-add", replaces = id), "replace", "Replace"))
            }
            @if drive.stranded {
                (action_button(cx, "cairn:AbandonDrive", url!("drive-abandon", id = id), "hard-drive", "Abandon"))
            }
            @if drive.errors + drive.checksum_errors() > 0 && node.is_alive() && !drive.replaced {
                (action_button(cx, "cairn:ClearDrive", url!("drive-clear", id = id), "hard-drive", "Clear errors"))
            }
            @if !has_failed && node.is_alive() {
                (action_button(cx, "cairn:StartScrub", url!("scrub", drive = id), "scan-search", "Scrub"))
            }
            @if drive.state == DriveState::Active {
                (action_button(cx, "cairn:Drain", url!("drain", id = id), "move-right", "Drain"))
                (action_button(cx, "cairn:SetDriveClass", url!("drive-class", id = id), "hard-drive", "Set class"))
            }
            @if drive.state == DriveState::Draining {
                (action_button(cx, "cairn:Drain", url!("drain", id = id, undo = true), "undo-2", "Cancel the drain"))
            }
        }
    }
}

pub async fn node(cx: &Context<'_>) -> Result<Reply> {
    let status = cx.admin(endpoints::GET_STATUS, &Empty {}).await?;
    let (map, node) = (Map::new(&status), find_node(&status, cx.required("id")?)?);
    let drives = map.drives_of(node);
    let rows = html! {
        @for drive in drives {
            tr {
                td { (ui::dialog_button(url!("drive", id = drive.id), "link", text(&drive.path))) }
                td { (map.drive_state(drive, node)) }
                td.number { (bytes(drive.bytes)) }
                td.number.wide { (drive.available_bytes.map_or_else(|| "–".to_owned(), bytes)) }
            }
        }
    };
    let body = html! {
        div.actions { (State::of_node(node, drives)) (map.roles(node)) }
        dl.properties {
            dt { "Id" } dd.mono { (node.id) }
            @if let Some(s3) = &node.s3 { dt { "S3 endpoint" } dd { (text(s3)) } }
            @if !node.zone.is_empty() { dt { "Zone" } dd { (text(&node.zone)) } }
            @if let Some(location) = &node.metadata { dt { "Metadata" } dd { (text(&location.summary())) } }
        }
        @for problem in node.metadata.iter().flat_map(|location| location.problems()) {
            (ui::notice(Tone::Warning, text(&problem)))
        }
        @if !drives.is_empty() { (ui::table("Drives", &["Drive", "State", "Data|number", "Free|number wide"], rows)) }
        @if status.nodes.len() > 1 { (node_actions(cx, node, drives)) }
    };
    Ok(Reply::dialog(
        node.address.as_ref().map_or_else(|| node_name(node).to_owned(), |_| format!("Node {}", node.name())),
        body,
    ))
}

fn node_actions(cx: &Context<'_>, node: &Node, drives: &[&Drive]) -> Markup {
    let has = |state| drives.iter().any(|drive| drive.state == state);
    let (id, drain) = (&node.id, url!("drain", id = node.id, node = true));
    html! {
        div.actions {
            @if node.is_alive() {
                @let check = url!("node-can-stop", id = id);
                (action_button(cx, "cairn:CheckNodeStop", check, "power-off", "Can it be stopped?"))
            }
            @if has(DriveState::Active) { (action_button(cx, "cairn:Drain", drain.clone(), "move-right", "Drain")) }
            @if has(DriveState::Draining) {
                (action_button(cx, "cairn:Drain", drain.with("undo", true), "undo-2", "Cancel the drain"))
            }
            @if !node.is_alive() {
                (action_button(cx, "cairn:RemoveNode", url!("node-remove", id = id), "trash-2", "Remove"))
            }
        }
    }
}

pub async fn can_stop(cx: &Context<'_>) -> Result<Reply> {
    let checked = cx.admin(endpoints::CAN_STOP_NODE, &CanStopRequest { node: cx.required("id")?.to_owned() }).await;
    super::plan_dialog(
        "Can the node be stopped?",
        checked.map(|result| {
            let name = text(&result.name);
            html! {
                @if result.safe {
                    (ui::notice(Tone::Good, html! {
                        strong { "Yes. " } "All data stays readable and writable without " (name) "."
                    }))
                } @else {
                    (ui::notice(Tone::Danger, html! {
                        strong { "No. " } "Node " (name) " is needed." (list(&result.reasons))
                    }))
                }
                (Command::new("cairn node can-stop").arg(&result.name))
            }
        }),
    )
}
