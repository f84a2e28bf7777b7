//! The map: zones contain a card for each node, and a card contains a tile for each drive.

use std::collections::BTreeMap;

use cairn_admin_api::api::drive::Drive;
use cairn_admin_api::api::node::Node;
use cairn_admin_api::api::status::{ClusterStatus, DriveCapacity};
use cairn_admin_api::format::{bytes, counted};
use maud::{Markup, html};

use super::state::State;
use crate::ui::{self, Tone, icon, text};
use crate::url::url;

/// With more drives than this, each drive's tile is a small square without text.
const LARGE_TILES_MAX: usize = 48;

/// The most drives and nodes on one page of the map. They keep the page below 150 KB compressed.
const PAGE_TILES_MAX: usize = 2400;
const PAGE_NODES_MAX: usize = 120;

#[derive(Debug)]
pub struct Map<'a> {
    nodes: Vec<&'a Node>,
    /// By node id.
    drives: BTreeMap<&'a str, Vec<&'a Drive>>,
    /// By drive id.
    capacity: BTreeMap<&'a str, &'a DriveCapacity>,
    repair_leader: Option<&'a str>,
    leader_zone: Option<&'a str>,
    is_compact: bool,
    is_read_only: bool,
}

impl<'a> Map<'a> {
    pub fn new(status: &'a ClusterStatus) -> Self {
        Self {
            capacity: status.capacity.drives.iter().map(|drive| (drive.id.as_str(), drive)).collect(),
            repair_leader: status.repair.node.as_deref(),
            leader_zone: status.metadata.leader_zone.as_deref(),
            is_read_only: false,
            ..Self::read_only(&status.nodes, &status.drives)
        }
    }

    pub fn read_only(nodes: &'a [Node], all_drives: &'a [Drive]) -> Self {
        let mut nodes: Vec<_> = nodes.iter().collect();
        // Sort by name, so that a node's card does not move when the node fails. The status lists nodes by S3 endpoint, which may
        // be unknown for a failed node.
        nodes.sort_by_key(|node| (&node.zone, node.name().len(), node.name()));
        let mut drives = BTreeMap::<_, Vec<_>>::new();
        for drive in all_drives {
            drives.entry(drive.node.as_str()).or_default().push(drive);
        }
        let is_compact = all_drives.len() > LARGE_TILES_MAX;
        Self {
            nodes,
            drives,
            capacity: BTreeMap::new(),
            repair_leader: None,
            leader_zone: None,
            is_compact,
            is_read_only: true,
        }
    }

    pub fn drives_of(&self, node: &Node) -> &[&'a Drive] {
        self.drives.get(node.id.as_str()).map_or(&[], Vec::as_slice)
    }

    pub fn drive_state(&self, drive: &Drive, node: &Node) -> State {
        State::of_drive(drive, node, self.capacity.get(drive.id.as_str()).copied())
    }

    pub fn used_percent(&self, drive: &Drive) -> Option<u8> {
        self.capacity.get(drive.id.as_str()).map(|capacity| capacity.used_percent)
    }

    pub fn roles(&self, node: &Node) -> Markup {
        html! {
            @if self.nodes.len() > 1 {
                @if node.is_leader { (ui::badge(Tone::Info, "Leader")) }
                @else if node.is_voter { (ui::badge(Tone::Neutral, "Voter")) }
                @else if node.member.is_some() { (ui::badge(Tone::Neutral, "Learner")) }
                @if node.storage_only { (ui::badge(Tone::Neutral, "Storage only")) }
                @if self.repair_leader == Some(&node.id) { (ui::badge(Tone::Info, "Repair leader")) }
            }
        }
    }

    /// Renders one page, which begins with the node at position `start`.
    pub fn render(&self, start: usize) -> Markup {
        let widest = self.drives.values().map(Vec::len).max().unwrap_or(1);
        // The read-only map, shown without a quorum, has no pager. If not all nodes fit, show those that are down first.
        let mut nodes = self.nodes.clone();
        let count = (PAGE_TILES_MAX / widest).clamp(1, PAGE_NODES_MAX);
        if self.is_read_only && nodes.len() > count {
            nodes.sort_by_key(|node| node.is_alive());
        }
        let start = if start < nodes.len() { start } else { 0 };
        let mut zones = BTreeMap::<&str, Vec<&Node>>::new();
        for node in nodes.iter().skip(start).take(count) {
            zones.entry(&node.zone).or_default().push(node);
        }
        let has_zones = nodes.iter().any(|node| !node.zone.is_empty());
        let next = Some(start + count).filter(|next| *next < nodes.len());
        html! {
            div.map.compact[self.is_compact].stale[self.is_read_only] {
                @for (zone, nodes) in &zones {
                    section.zone.named[has_zones] {
                        (zone_heading(zone, nodes, has_zones, self.leader_zone))
                        div.nodes.single[self.nodes.len() == 1] { @for node in nodes { (self.card(node)) } }
                    }
                }
            }
            @if nodes.len() > count {
                p.muted { "This page shows " (count.min(nodes.len() - start)) " of " (nodes.len()) " nodes." }
            }
            @if !self.is_read_only {
                (ui::pager((start > 0).then(|| url!("cluster")), next.map(|next| url!("cluster", start = next))))
            }
            (legend(self.nodes.len() > 1))
        }
    }

    fn card(&self, node: &Node) -> Markup {
        let drives = self.drives_of(node);
        let state = State::of_node(node, drives);
        let (chunks, size) = drives.iter().fold((0, 0), |sum, drive| (sum.0 + drive.chunks, sum.1 + drive.bytes));
        html! {
            article.node.(state.tone.class()).down[!node.is_alive()] data-node=(node.id) {
                header {
                    h3 {
                        @if self.is_read_only { (text(node_name(node))) }
                        @else { (ui::dialog_button(url!("node", id = node.id), "link", text(node_name(node)))) }
                    }
                    (state)
                }
                div.roles {
                    (self.roles(node))
                    small { (counted(drives.len(), "drive")) " · " (bytes(size)) }
                }
                div.tiles { @for drive in drives { (self.tile(drive, node)) } }
                @if state == State::LOST {
                    p { (counted(chunks, "chunk")) " (" (bytes(size)) ") left to rebuild on other nodes." }
                } @else if state == State::REBUILT {
                    p { "The node is lost, and its data has been rebuilt. Start it again, or remove it." }
                } @else if state != State::ALIVE {
                    p { (state.meaning) }
                }
            }
        }
    }

    fn tile(&self, drive: &Drive, node: &Node) -> Markup {
        let (state, percent) = (self.drive_state(drive, node), self.used_percent(drive));
        let used = percent.map(|percent| format!(", {percent}% used")).unwrap_or_default();
        let title = format!("{}: {}{used}", ui::printable(&drive.path), state.label);
        let content = if self.is_compact {
            html! { @if state != State::ACTIVE { (icon(state.symbol)) } }
        } else {
            html! {
                span.tile-name { (icon(state.symbol)) (text(drive_name(drive, self.drives_of(node)))) }
                span.tile-figures {
                    span { @if state == State::ACTIVE { (bytes(drive.bytes)) } @else { strong { (state.label) } } }
                    @if let Some(percent) = percent { span { "disk " (percent) "% full" } }
                }
                (ui::bar(state.tone, "Space used", f64::from(percent.unwrap_or(0)) / 100.0))
            }
        };
        let fill = percent.filter(|_| self.is_compact).map(|percent| percent.div_ceil(10));
        html! {
            @if self.is_read_only {
                div.tile.(state.tone.class()) title=(title) { (content) }
            } @else {
                // Compact tiles are not tab stops, because there can be thousands. The node's dialog has a button per drive.
                button.tile.(state.tone.class()) type="button" title=(title) data-fill=[fill]
                    tabindex=[self.is_compact.then_some(-1)] data-dialog=(url!("drive", id = drive.id)) { (content) }
            }
        }
    }
}

/// The node's name or address, or "This server" for a standalone server, which has neither.
pub fn node_name(node: &Node) -> &str {
    node.name.as_deref().or(node.address.as_deref()).unwrap_or("This server")
}

/// The last component of the drive's path that no other drive of its node has, or else the whole path.
pub fn drive_name<'a>(drive: &'a Drive, of_node: &[&Drive]) -> &'a str {
    let others = || of_node.iter().filter(|other| other.path != drive.path).flat_map(|other| other.path.split('/'));
    let unique = drive.path.rsplit('/').find(|name| !name.is_empty() && others().all(|other| other != *name));
    unique.unwrap_or(if drive.path.is_empty() { &drive.id } else { &drive.path })
}

fn zone_heading(zone: &str, nodes: &[&Node], has_zones: bool, leader_zone: Option<&str>) -> Markup {
    let alive = nodes.iter().filter(|node| node.is_alive()).count();
    html! {
        @if has_zones {
            h2 {
                (icon("map-pin"))
                span { @if zone.is_empty() { "No zone" } @else { "Zone " (text(zone)) } }
                small { (alive) " of " (counted(nodes.len(), "node")) " alive" @if leader_zone == Some(zone) { "; preferred for the leader" } }
            }
        } @else {
            h2.visually-hidden { "Nodes" }
        }
    }
}

fn legend(has_nodes: bool) -> Markup {
    let list =
        |states: &[State]| html! { dl.properties { @for state in states { dt { (state) } dd { (state.meaning) } } } };
    html! {
        details.legend {
            summary { "Legend" }
            div.card { div.columns {
                div.stack { h3 { "Drives" } (list(&State::OF_DRIVES)) }
                div.stack {
                    @if has_nodes { h3 { "Nodes" } (list(&State::OF_NODES)) }
                    p.muted { "The fill level of a drive is the used share of its filesystem, including other files." }
                }
            } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drives_are_named_by_what_distinguishes_them() {
        let name = |paths: [&str; 2]| {
            let drives = paths.map(|path| Drive { path: path.to_owned(), ..Drive::default() });
            drive_name(&drives[0], &drives.each_ref()).to_owned()
        };
        assert_eq!(name(["/srv/disk-1/cairn", "/srv/disk-2/cairn"]), "disk-1");
        assert_eq!(name(["/srv/a", "/srv/b"]), "a");
        assert_eq!(name(["/a/b", "/b/a"]), "/a/b");
    }

    #[test]
    fn large_cluster_is_paged() {
        let node = |number: usize| Node { id: format!("{number:016x}"), ..Node::default() };
        let drive = |number: usize| Drive { node: node(number / 24).id, ..Drive::default() };
        let (nodes, drives) = ((0..130).map(node).collect(), (0..130 * 24).map(drive).collect());
        let status = ClusterStatus { nodes, drives, ..ClusterStatus::default() };
        let cards = |start| Map::new(&status).render(start).0.matches("data-node=").count();
        assert_eq!([0, 100, usize::MAX].map(cards), [100, 30, 100]);
    }
}
