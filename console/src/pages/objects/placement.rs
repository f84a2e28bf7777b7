//! A picture of the drives that hold the chunks of an object, and how many failures it survives.

use std::collections::{BTreeMap, BTreeSet};

use cairn_admin_api::api::drive::DriveState;
use cairn_admin_api::api::placement::{Chunk, Placement, PlacementRequest, Presence, Stripe};
use cairn_admin_api::endpoints;
use cairn_admin_api::format::{bytes, counted};
use cairn_core::Geometry;
use maud::{Markup, html};

use super::target::Target;
use crate::context::Context;
use crate::ui::{self, Tone, icon};

/// The chunks on each drive of a node.
type Drives<'a> = BTreeMap<&'a str, Vec<&'a Chunk>>;

pub async fn card(cx: &Context<'_>, target: Target<'_>) -> Markup {
    if !cx.may("cairn:GetPlacement") {
        return html! {};
    }
    let load = async {
        let (subject, from) = (format!("{}/{}", target.bucket, target.key), cx.parse("from")?.unwrap_or_default());
        let request = PlacementRequest { subject, version: target.version.map(str::to_owned), from };
        cx.admin(endpoints::GET_PLACEMENT, &request).await.map(|placement| render(target, &placement, from))
    };
    ui::card("Where the data is", html! {}, load.await.unwrap_or_else(|error| ui::failure(&error)))
}

fn render(target: Target<'_>, placement: &Placement, from: u64) -> Markup {
    let mut seen = BTreeSet::new();
    let stripes = placement.extents.iter().filter_map(|extent| extent.stripe.as_ref());
    let stripes: Vec<_> = stripes.filter(|stripe| seen.insert(&stripe.id)).collect();
    let size = placement.object.as_ref().map_or(0, |object| object.bytes);
    let is_whole = from == 0 && placement.next.is_none();
    html! {
        @if size == 0 { p.muted { "This object is empty, so it exists only in the metadata." } }
        @if let Some(first) = stripes.first() {
            (verdict(&stripes, if is_whole { "This object" } else { "This part of the object" }))
            (picture(&stripes))
            @let data = first.chunks.iter().filter(|chunk| is_data(chunk)).count();
            p.legend {
                span { span.chunk.data aria-hidden="true" { "D" } "Data" }
                span { span.chunk.parity aria-hidden="true" { "P" } "Parity" }
                span {
                    (counted(stripes.len(), "stripe")) " of " (first.geometry) " chunks. Reading a stripe needs "
                    @if first.geometry.parse().is_ok_and(|it: Geometry| it.local_groups() == 0) { "any " }
                    (data) " of them."
                }
            }
        }
        @if placement.extents.iter().any(|extent| extent.stripe.is_none() && extent.pack.is_some()) {
            p.muted { "Data of this object is in a remote storage class: its only copy is in the external backup." }
        } @else if size > 0 && placement.extents.iter().all(|extent| extent.pack.is_some()) {
            p.muted { "The external backup has a copy, which is read if the drives lack the data." }
        }
        @if placement.extents.iter().any(|extent| extent.stripe.is_none() && extent.pack.is_none()) {
            p.muted {
                @if stripes.is_empty() { "This object" } @else { "A part of this object" }
                " is stored inline: it is replicated with the metadata until it is moved into a stripe."
            }
        }
        @if !is_whole {
            div.card-header {
                small { "Showing " (bytes(from)) " to " (bytes(placement.next.unwrap_or(size))) " of " (bytes(size)) }
                div.actions {
                    @if from > 0 { a.button.small href=(target.url("object")) { "First stripes" } }
                    @if let Some(next) = placement.next {
                        a.button.small href=(target.url("object").with("from", next)) { "Next stripes" }
                    }
                }
            }
        }
    }
}

fn is_data(chunk: &Chunk) -> bool {
    chunk.kind == "data"
}

/// How many failure domains can be lost, in the worst case, with every stripe still readable. `None` if one is unreadable now.
fn tolerated(stripes: &[&Stripe], domain: fn(&Chunk) -> &str) -> Option<usize> {
    let of_stripe = |stripe: &&Stripe| {
        let geometry: Geometry = stripe.survives.and(stripe.geometry.parse().ok())?;
        let domains = stripe.chunks.iter().map(|chunk| (chunk.presence == Presence::Present).then(|| domain(chunk)));
        Some(geometry.domains_survived(domains))
    };
    stripes.iter().map(of_stripe).min().flatten()
}

fn verdict(stripes: &[&Stripe], subject: &str) -> Markup {
    let chunks = || stripes.iter().flat_map(|stripe| &stripe.chunks);
    let absent = chunks().filter(|chunk| chunk.presence != Presence::Present).count();
    let nodes = tolerated(stripes, |chunk| &chunk.node).unwrap_or_default();
    let has_zones = chunks().all(|chunk| !chunk.zone.is_empty());
    let zones = tolerated(stripes, |chunk| &chunk.zone).filter(|_| has_zones).unwrap_or_default();
    let (tone, sentence) = match tolerated(stripes, |chunk| &chunk.drive) {
        None => (Tone::Danger, "cannot be read until more of its drives are available".to_owned()),
        Some(0) => (Tone::Warning, "is readable, but would not survive the loss of a drive".to_owned()),
        Some(drives) => {
            let losses = [(drives, "drive"), (nodes, "node"), (zones, "zone")].into_iter().filter(|loss| loss.0 > 0);
            let losses: Vec<_> = losses.map(|(count, name)| format!("any {}", counted(count, name))).collect();
            let limit = if nodes == 0 { ", but not of a whole node" } else { "" };
            let tone = if absent == 0 { Tone::Good } else { Tone::Warning };
            (tone, format!("survives the loss of {}{limit}", losses.join(" or ")))
        }
    };
    let content =
        html! { (subject) " " (sentence) "." @if absent > 0 { " Unavailable: " (counted(absent, "chunk")) "." } };
    ui::notice(tone, content)
}

fn picture(stripes: &[&Stripe]) -> Markup {
    let mut nodes = BTreeMap::<_, Drives<'_>>::new();
    for chunk in stripes.iter().flat_map(|stripe| &stripe.chunks) {
        nodes.entry((&chunk.zone, &chunk.node)).or_default().entry(&chunk.label).or_default().push(chunk);
    }
    html! {
        div.placement {
            @for ((zone, node), drives) in &nodes {
                div.placement-node {
                    h3 { (icon("server")) (ui::text(node)) @if !zone.is_empty() { small { "Zone " (ui::text(zone)) } } }
                    @let directory = common_directory(drives);
                    ul { @for (label, chunks) in drives { (drive(label, directory, chunks)) } }
                }
            }
        }
    }
}

/// The part of their paths that the drives of a node share, which is left out of the picture.
fn common_directory<'a>(drives: &Drives<'a>) -> &'a str {
    let first = drives.keys().next().copied().unwrap_or_default();
    let mut directories = first.rmatch_indices('/').map(|(slash, _)| &first[..=slash]);
    let is_common = |directory: &&str| drives.keys().all(|label| label.starts_with(directory) && label != directory);
    directories.find(is_common).unwrap_or_default()
}

fn drive(label: &str, directory: &str, chunks: &[&Chunk]) -> Markup {
    let has = |presence| chunks.iter().any(|chunk| chunk.presence == presence);
    let (tone, health) = match chunks.first().map(|chunk| chunk.state).unwrap_or_default() {
        DriveState::Lost => (Tone::Danger, "Lost"),
        DriveState::Removed => (Tone::Danger, "Removed"),
        _ if has(Presence::Damaged) => (Tone::Danger, "Chunk damaged"),
        _ if has(Presence::Missing) => (Tone::Danger, "Chunk missing"),
        _ if has(Presence::Unknown) => (Tone::Warning, "No response"),
        DriveState::Draining => (Tone::Info, "Draining"),
        DriveState::Active => (Tone::Good, "Healthy"),
    };
    html! {
        li {
            div {
                @for chunk in chunks {
                    @let description = format!("Chunk {}: {}, {}", chunk.position, chunk.kind, chunk.presence);
                    span.chunk.data[is_data(chunk)].parity[!is_data(chunk)].absent[chunk.presence != Presence::Present]
                        role="img" aria-label=(description) title=(description) {
                        @if is_data(chunk) { "D" } @else { "P" }
                    }
                }
            }
            span title=(ui::printable(label)) { (ui::text(label.strip_prefix(directory).unwrap_or(label))) }
            (ui::badge(tone, health))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stripe(nodes: &str, survives: Option<u8>) -> Stripe {
        let chunk = |node: char| Chunk { node: node.into(), presence: Presence::Present, ..Chunk::default() };
        Stripe { geometry: "4+2".into(), chunks: nodes.chars().map(chunk).collect(), survives, ..Stripe::default() }
    }

    #[test]
    fn tolerance_assumes_the_loss_of_the_fullest_nodes_of_the_weakest_stripe() {
        let nodes = |stripes: &[&Stripe]| tolerated(stripes, |chunk| &chunk.node);
        let spread = stripe("abcdef", Some(2));
        assert_eq!(nodes(&[&spread]), Some(2));
        assert_eq!(nodes(&[&spread, &stripe("abcdee", Some(2))]), Some(1));
        assert_eq!(nodes(&[&stripe("abcccd", Some(2))]), Some(0));
        assert_eq!(nodes(&[&spread, &stripe("abc", None)]), None);
    }
}
