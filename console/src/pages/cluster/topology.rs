//! Actions that change the set of drives and nodes: drain, add, replace and remove. The GET of each shows its plan.

use cairn_admin_api::api::drain::{DrainPlan, DrainRequest};
use cairn_admin_api::api::drive::{AddDriveRequest, Drive, DriveState};
use cairn_admin_api::api::node::{Node, RemoveNodeRequest};
use cairn_admin_api::api::profile::{GeometryChange, PutProfileRequest, StandardPlanRequest, SurvivalChange};
use cairn_admin_api::api::status::ClusterStatus;
use cairn_admin_api::format::advice::drive_argument;
use cairn_admin_api::format::{bytes, counted, duration, safety};
use cairn_admin_api::{Empty, endpoints};
use http::StatusCode;
use maud::{Markup, html};

use super::details::{find_drive, find_node};
use super::map::Map;
use super::{list, plan_dialog};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::reply::Reply;
use crate::ui::{self, Command, Field, Form, Tone, text};
use crate::url::url;

fn drain_request(cx: &Context<'_>) -> Result<DrainRequest> {
    Ok(DrainRequest {
        name: cx.required("id")?.to_owned(),
        node: cx.flag("node"),
        undo: cx.flag("undo"),
        allow_lower_redundancy: cx.flag("lower"),
    })
}

pub async fn plan_drain(cx: &Context<'_>) -> Result<Reply> {
    let request = drain_request(cx)?;
    let DrainRequest { name, node, undo, .. } = &request;
    let command = Command::new(if *node { "cairn node drain" } else { "cairn drive drain" }).arg(name);
    let plan = cx.admin(endpoints::PLAN_DRAIN, &request).await;
    let lower = plan.as_ref().is_ok_and(|plan| SurvivalChange::lowers_any(&plan.profiles));
    let action = url!("drain", id = name, node = node, undo = undo, lower = lower);
    let (title, form) = match (undo, node) {
        (true, _) => ("Cancel the drain", Form::new(action, "Use the drives again", command.words("--undo"))),
        (false, true) => ("Drain the node", Form::new(action, "Start the drain", command)),
        (false, false) => ("Drain the drive", Form::new(action, "Start the drain", command)),
    };
    plan_dialog(title, plan.map(|plan| form.fields(drain_plan(&plan))))
}

fn drain_plan(plan: &DrainPlan) -> Markup {
    let mut names: Vec<_> = plan.drives.values().map(String::as_str).collect();
    names.sort_unstable_by_key(|name| (name.len(), *name));
    let data = format!("{} in {}", bytes(plan.bytes), counted(plan.chunks, "chunk"));
    html! {
        p {
            @if plan.undo { "The drives receive new data again. Data that has already moved does not move back." }
            @else { "All data moves to other drives. Reads and writes continue. An empty drive leaves the cluster." }
        }
        dl.properties.plan {
            dt { "Drives" } dd { (text(&names.join(", "))) }
            @if plan.undo {
                dt { "Data that stays" } dd { (data) }
            } @else {
                dt { "Data to move" } dd { (data) }
                @if plan.reencoded_stripes > 0 {
                    dt { "Data to re-encode" }
                    dd { (counted(plan.reencoded_stripes, "stripe")) ", which then take " (bytes(plan.reencoded_bytes)) }
                }
                dt { "Destination" }
                dd { (counted(plan.drives_remaining, "other drive")) " with " (bytes(plan.headroom_bytes)) " free" }
                @if let Some(seconds) = plan.seconds { dt { "Duration" } dd { (duration::estimate(seconds)) } }
                dt { "Redundancy" }
                dd { "The data " (safety::survival(plan.survives_drives)) " during and after the drain" }
            }
        }
        (survival(&plan.profiles))
    }
}

/// What the profiles of a cluster survive before and after a change.
fn survival(profiles: &[SurvivalChange]) -> Markup {
    let lines: Vec<String> = profiles.iter().flat_map(safety::change_lines).collect();
    let loses_nodes = |change: &SurvivalChange| change.before.as_ref().is_some_and(|it| it.nodes > change.after.nodes);
    let is_worse = SurvivalChange::lowers_any(profiles) || profiles.iter().any(loses_nodes);
    html! {
        @if !lines.is_empty() { (ui::notice(if is_worse { Tone::Warning } else { Tone::Good }, list(&lines))) }
    }
}

pub async fn drain(cx: &Context<'_>) -> Result<Reply> {
    let plan = cx.admin(endpoints::DRAIN, &drain_request(cx)?).await?;
    let drives = counted(plan.drives.len(), "drive");
    Ok(Reply::done(format!("The drain of {drives} {}.", if plan.undo { "is canceled" } else { "has started" })))
}

/// The node that serves this request. `status` does not identify it, because the repair leader produces the status, so ask Raft
/// for the local member id.
async fn local_node<'a>(cx: &Context<'_>, status: &'a ClusterStatus) -> Result<&'a Node> {
    if let [node] = &status.nodes[..] {
        return Ok(node);
    }
    let member = cx.admin(endpoints::GET_RAFT, &Empty {}).await?.member;
    let node = status.nodes.iter().find(|node| node.member == Some(member));
    node.ok_or_else(|| {
        Error::new(StatusCode::CONFLICT, "the node that serves this console has not joined the cluster yet")
    })
}

pub async fn plan_addition(cx: &Context<'_>) -> Result<Reply> {
    let status = cx.admin(endpoints::GET_STATUS, &Empty {}).await?;
    let old = cx.optional("replaces").map(|id| find_drive(&status, id)).transpose()?;
    let body = match old {
        Some((old, owner)) => Ok(addition_form(&status, owner, Some(old))),
        None => local_node(cx, &status).await.map(|local| addition_form(&status, local, None)),
    };
    plan_dialog(if old.is_some() { "Replace the drive" } else { "Add a drive" }, body)
}

fn addition_form(status: &ClusterStatus, node: &Node, old: Option<&Drive>) -> Markup {
    let action = url!("drive-add", node = node.id, replaces = old.map_or("", |old| &old.id));
    let form = match old {
        Some(old) => {
            let command = Command::new("cairn drive replace").arg(drive_argument(status, old)).field("", "path");
            let command = node.address.iter().fold(command, |command, _| command.words("--node").arg(node.name()));
            Form::new(action, "Replace the drive", command).dangerous()
        }
        None => Form::new(action, "Add the drive", Command::new("cairn drive add").field("", "path")),
    };
    form.fields(html! {
        @if node.address.is_some() && old.is_none() {
            (ui::notice(Tone::Info, html! {
                "The drive is added to node " strong { (text(node.name())) } ", which serves this console. "
                "For another node, run the command with --node."
            }))
        }
        ol.plan {
            li { "The directory is formatted as a drive, and receives new data." }
            @if let Some(old) = old {
                li { (text(&old.label)) " is taken out of service, and cannot be used again." }
                li { (bytes(old.bytes)) " in " (counted(old.chunks, "chunk")) " will be copied from it, or rebuilt from other drives." }
                li { "If the old disk can still be read, keep it attached until it is no longer listed." }
            } @else {
                li { "If the drives then allow a better profile, the next step offers it." }
                li { "Otherwise existing data stays in place until you start a rebalance." }
            }
        }
        (Field::text("path", "Directory").required().placeholder("/srv/disk-7")
            .help("The absolute path of an existing, empty directory on the new disk."))
    })
}

pub async fn add(cx: &Context<'_>) -> Result<Reply> {
    // Name the intended node: a load balancer may send the form to another node, where the path is another disk.
    let node = Some(cx.required("node")?.to_owned());
    let (path, replaces) = (cx.required("path")?.into(), cx.optional("replaces").map(str::to_owned));
    let added = cx.admin(endpoints::ADD_DRIVE, &AddDriveRequest { path, replaces, node }).await?;
    let mut offer = None;
    if added.replaced.is_none() && cx.may("cairn:PlanProfile") && cx.may("cairn:PutProfile") {
        offer = match cx.admin(endpoints::PLAN_STANDARD, &StandardPlanRequest::default()).await {
            Ok(plan) => plan.change.as_ref().map(geometry_offer),
            Err(error) => Some(html! { (ui::failure(&error)) (done_button()) }),
        };
    }
    let body = html! {
        (ui::notice(Tone::Good, html! {
            (text(&added.label)) " is in use"
            @if let Some(old) = &added.replaced { " and replaces " (text(old)) } "."
        }))
        @if !added.notes.is_empty() {
            (ui::notice(Tone::Warning, list(&added.notes)))
        }
        (offer.unwrap_or_else(done_button))
    };
    Ok(Reply::dialog("The drive was added", body))
}

fn done_button() -> Markup {
    html! { div.form-buttons { button.primary type="button" data-close { "Done" } } }
}

fn geometry_offer(change: &GeometryChange) -> Markup {
    let rows = html! {
        @for (when, effect) in [("Now", &change.from), ("Afterwards", &change.to)] {
            tr {
                td { (when) ": " (text(&effect.geometry)) }
                td { (safety::profile_tolerance(effect.survives, effect.survival.as_ref())) }
                td.number { (bytes(effect.usable_bytes)) }
            }
        }
    };
    let comparison = html! {
        p { "This number of drives allows a better profile." }
        (ui::table("Profiles", &["Geometry", "Survives the loss of", "Usable space left|number"], rows))
    };
    if let Some(obstacle) = &change.obstacle {
        return html! { (comparison) (ui::notice(Tone::Warning, html! { (text(obstacle)) })) (done_button()) };
    }
    let geometry = &change.to.geometry;
    let command = Command::new("cairn profile set-default").arg(geometry);
    Form::new(url!("standard-geometry", geometry = geometry), "Change the profile", command).fields(html! {
        (comparison)
        p {
            "The change re-encodes about " (bytes(change.data_bytes)) " while reads and writes continue. It needs "
            (counted(change.to.drives, "drive")) ": cancel if you are about to add or drain another drive."
        }
    })
}

pub async fn change_geometry(cx: &Context<'_>) -> Result<Reply> {
    let geometry = cx.required("geometry")?;
    cx.admin(endpoints::PUT_PROFILE, &PutProfileRequest::standard(geometry)).await?;
    Ok(Reply::done(format!("STANDARD is now {geometry}. This page shows the progress of re-encoding.")))
}

pub async fn plan_removal(cx: &Context<'_>) -> Result<Reply> {
    let status = cx.admin(endpoints::GET_STATUS, &Empty {}).await?;
    let (map, node) = (Map::new(&status), find_node(&status, cx.required("id")?)?);
    let drives = map.drives_of(node);
    let in_use = drives.iter().filter(|drive| drive.state != DriveState::Lost).count();
    let (chunks, size) = drives.iter().fold((0, 0), |sum, drive| (sum.0 + drive.chunks, sum.1 + drive.bytes));
    let command = Command::new("cairn node rm").arg(&node.id);
    let command = if in_use > 0 { command.words("--gone") } else { command };
    let request = RemoveNodeRequest { node: node.id.clone(), plan_only: true, ..RemoveNodeRequest::default() };
    let profiles = match cx.admin(endpoints::REMOVE_NODE, &request).await {
        Ok(plan) => plan.profiles,
        Err(error) => return plan_dialog("Remove the node", Err(error)),
    };
    let action = url!("node-remove", id = node.id, gone = in_use > 0, lower = SurvivalChange::lowers_any(&profiles));
    let form = Form::new(action, "Remove the node", command);
    let body = form.confirm(node.name()).fields(html! {
        ol.plan {
            @if in_use > 0 {
                li { (counted(in_use, "drive")) " will be declared lost now, before the grace period ends." }
            }
            @if chunks > 0 {
                li {
                    (bytes(size)) " in " (counted(chunks, "chunk")) " must be rebuilt on other nodes first. "
                    "Repeat the removal when the map shows the node as rebuilt."
                }
            } @else {
                li { "No data depends on this node." }
            }
            li { (text(node.name())) " leaves the cluster permanently. Its drives must be erased to rejoin." }
        }
        @if !drives.is_empty() { (survival(&profiles)) }
    });
    Ok(Reply::dialog("Remove the node", body))
}

pub async fn remove(cx: &Context<'_>) -> Result<Reply> {
    let request = RemoveNodeRequest {
        node: cx.required("id")?.to_owned(),
        gone: cx.flag("gone"),
        allow_lower_redundancy: cx.flag("lower"),
        plan_only: false,
    };
    let removal = cx.admin(endpoints::REMOVE_NODE, &request).await?;
    let (name, chunks) = (&removal.name, counted(removal.chunks_left, "chunk"));
    Ok(Reply::done(match removal.removed {
        true => format!("Node {name} was removed from the cluster."),
        false => format!("{chunks} of node {name} must be rebuilt first. Repeat the removal afterwards."),
    }))
}
