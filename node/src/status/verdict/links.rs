//! The part of the verdict about broken links between running nodes.

use std::collections::BTreeSet;

use cairn_admin_api::api::drive::Drive;
use cairn_admin_api::api::node::{Liveness, Node};
use cairn_admin_api::api::verdict::FindingKind;
use cairn_admin_api::api::verdict::SafetyLevel::Degraded;

use super::{Findings, Observations};

const LISTED_LINKS_MAX: usize = 4;

/// The broken links, except those of a starting node, which does not know its peers yet and has its own finding.
fn broken<'a>(seen: &'a Observations<'_>) -> impl Iterator<Item = [&'a Node; 2]> {
    let find =
        move |id: &String| seen.status.nodes.iter().find(|node| node.id == *id && node.liveness != Liveness::NotReady);
    seen.broken_links.iter().filter_map(move |[one, other]| Some([find(one)?, find(other)?]))
}

pub(super) fn is_affected(seen: &Observations<'_>, id: &str) -> bool {
    broken(seen).flatten().any(|node| node.id == id)
}

/// Whether the link between the node and the Raft leader is broken, so that the node receives no log entries.
pub(super) fn is_cut_from_leader(seen: &Observations<'_>, node: &Node) -> bool {
    !node.is_leader
        && broken(seen).any(|ends| ends.iter().any(|end| end.id == node.id) && ends.iter().any(|end| end.is_leader))
}

/// Chooses one voter of each broken link between voters. The voters that remain all reach each other, so enough of them can
/// always form a quorum.
pub(super) fn unreliable_voters<'a>(seen: &'a Observations<'_>) -> BTreeSet<&'a str> {
    let mut voters = BTreeSet::new();
    for [one, other] in broken(seen).filter(|ends| ends.iter().all(|end| end.is_voter && end.is_alive())) {
        if !voters.contains(one.id.as_str()) && !voters.contains(other.id.as_str()) {
            voters.insert(if one.is_leader { other.id.as_str() } else { one.id.as_str() });
        }
    }
    voters
}

/// Whether a drive counts as failed only because of a broken network link: its own node sees no problem.
pub(super) fn explains_failure(seen: &Observations<'_>, drive: &Drive) -> bool {
    let own_problem = || seen.reports.get(&drive.node)?.faults.get(&drive.id.parse().ok()?).cloned();
    is_affected(seen, &drive.node) && own_problem().is_none()
}

pub(super) fn check(seen: &Observations<'_>, findings: &mut Findings) {
    let mut pairs: Vec<String> =
        broken(seen).map(|[one, other]| format!("{} and {}", one.name(), other.name())).collect();
    if pairs.is_empty() {
        return;
    }
    if pairs.len() > LISTED_LINKS_MAX {
        let more = format!("{} more pairs", pairs.len() - LISTED_LINKS_MAX);
        pairs.splice(LISTED_LINKS_MAX.., [more]);
    }
    let mut message = format!("there is no connection between the running nodes {}", pairs.join(", "));
    let cut = seen.status.nodes.iter().filter(|node| !node.storage_only && is_cut_from_leader(seen, node));
    let cut: Vec<&str> = cut.map(Node::name).collect();
    if !cut.is_empty() {
        message += &format!("; requests to {} can fail, because they need the leader", cut.join(", "));
    }
    let remedy =
        "Check the network and the firewalls between these nodes: each node must reach the peer port of every other.";
    findings.add_with_remedy(FindingKind::BrokenLink, Degraded, message, remedy);
}
