//! The problems that the nodes report about themselves, and those that appear when their reports are compared.

use cairn_admin_api::api::kms::KmsStatus;
use cairn_admin_api::api::metadata::{MetadataLayout, MetadataLocation};
use cairn_admin_api::api::node::{Node, PeerTls};
use cairn_admin_api::api::problem::Severity::{Hint, Note, Warning};
use cairn_admin_api::api::problem::{Problem, ProblemKind};
use cairn_admin_api::api::raft::SnapshotTransfer;
use cairn_admin_api::api::status::ClusterStatus;
use cairn_admin_api::format::problem::{job_stuck, keys_differ};

use super::owner;
use crate::inspection::Inspection;

/// Larger clock skew is reported. The log tolerates any skew, but S3 rejects signatures that are 15 minutes off.
const CLOCK_SKEW_MS_MAX: i64 = 5_000;

/// What one node has reported.
#[derive(Debug, Clone, Default)]
pub struct NodeFacts {
    pub node: Node,
    /// How far its wall clock is at least ahead of the responding node's.
    pub clock_offset_ms: i64,
    pub tls: PeerTls,
    /// These two continue a sentence that begins with the node, and end with the remedy.
    pub memory_warning: Option<String>,
    pub root_key_warning: Option<String>,
    /// The name of each stuck job, and the reason.
    pub stuck_jobs: Vec<(String, String)>,
    pub snapshot: Option<SnapshotTransfer>,
    /// `None` for a storage-only node, and for an earlier release.
    pub inspection: Option<Inspection>,
}

pub(super) fn problems(status: &ClusterStatus, nodes: &[NodeFacts]) -> Vec<Problem> {
    let mut problems = Vec::new();
    for facts in nodes {
        problems.extend(of_one_node(status, facts));
    }
    problems.extend(merge_equal(status, nodes));
    problems.extend(keys_differ(&KmsStatus {
        nodes: nodes.iter().filter_map(|it| it.inspection.as_ref()?.keys.clone()).collect(),
    }));
    problems.extend(of_clocks(status, nodes));
    problems.extend(of_tls(nodes));
    problems.extend(of_releases(status));
    problems
}

fn of_one_node(status: &ClusterStatus, facts: &NodeFacts) -> Vec<Problem> {
    let (node, owner) = (&facts.node, owner(status, &facts.node));
    let mut problems = Vec::new();
    for (kind, warning) in
        [(ProblemKind::MemoryExceeded, &facts.memory_warning), (ProblemKind::RootKeyIgnored, &facts.root_key_warning)]
    {
        // The node info RPC of release 0.3.0 carries both sentences in one text.
        if let Some(text) = warning {
            let (state, step) = text.rsplit_once(". ").unwrap_or((text, "See the node's log"));
            problems.push(Problem::new(kind, Note, format!("{owner} {state}"), format!("{step}.")).about(node));
        }
    }
    problems.extend(facts.stuck_jobs.iter().map(|(job, reason)| job_stuck(job, &owner, reason)));
    if let Some(progress) = &facts.snapshot {
        let message = format!("{owner} is receiving the metadata from the leader: {progress}");
        problems
            .push(Problem::new(ProblemKind::MetadataDegraded, Note, message, "Wait for that to finish.").about(node));
    }
    problems
}

/// The problems that a node may have in common with others. Their messages do not name it.
fn unnamed_problems(facts: &NodeFacts) -> Vec<Problem> {
    let mut problems = Vec::new();
    if let Some(inspection) = &facts.inspection {
        problems.clone_from(&inspection.problems);
    }
    // A node that is not ready has a problem of its own.
    let should_inspect = facts.node.is_alive() && !facts.node.storage_only;
    if should_inspect && facts.inspection.as_ref().is_none_or(|it| it.is_incomplete) {
        let message = "the key files and the master keys have not been checked";
        let next = "Run `cairn status` again in a minute. A node of an earlier release does not check them.";
        problems.push(Problem::new(ProblemKind::NodeUnchecked, Note, message, next));
    }
    if let Some(location) = &facts.node.metadata {
        let next = "Check its disk and its mount, and restart its server (docs/how-to/metadata-drives.md).";
        problems.extend(location.problems().map(|it| Problem::new(ProblemKind::MetadataPlacement, Note, it, next)));
        problems.extend(of_layout(location));
    }
    problems
}

/// Lists a problem that several nodes have once, with their names.
fn merge_equal(status: &ClusterStatus, nodes: &[NodeFacts]) -> Vec<Problem> {
    let mut merged: Vec<(Problem, Vec<&Node>)> = Vec::new();
    for facts in nodes {
        for problem in unnamed_problems(facts) {
            match merged.iter_mut().find(|(other, _)| *other == problem) {
                Some((_, nodes)) => nodes.push(&facts.node),
                None => merged.push((problem, vec![&facts.node])),
            }
        }
    }
    let mut problems = Vec::new();
    for (mut problem, nodes) in merged {
        if let ([node], None) = (&nodes[..], &problem.subject) {
            problem = problem.about(*node);
        }
        if status.nodes.len() > 1 && nodes.len() == status.nodes.len() {
            problem.message = format!("on every node, {}", problem.message);
        } else if status.nodes.len() > 1 {
            let names = Vec::from_iter(nodes.iter().map(|node| node.name())).join(", ");
            problem.message = format!("on node {names}, {}", problem.message);
        }
        problems.push(problem);
    }
    problems
}

/// How the layout of a node's metadata could be made faster or more available.
fn of_layout(location: &MetadataLocation) -> Option<Problem> {
    let (message, step) = match (location.layout, location.metadata_drives_needed) {
        (MetadataLayout::DataDrives, _) if location.rotational && location.metadata_drives.is_empty() => {
            ("the metadata is on hard disks", "Put it on flash with --metadata-drives".to_owned())
        }
        (MetadataLayout::Cached, Some(needed)) => {
            ("commits wait for the data drives", format!("With {needed} working metadata drives they would not"))
        }
        (MetadataLayout::MetadataDrives, _) if location.log_paths.len() <= usize::from(location.copies) => {
            ("the operation log has no spare drive, so it stops if a metadata drive fails", "Add another".to_owned())
        }
        _ => return None,
    };
    Some(Problem::new(ProblemKind::MetadataPlacement, Hint, message, step + " (docs/how-to/metadata-drives.md)."))
}

fn of_clocks(status: &ClusterStatus, nodes: &[NodeFacts]) -> Vec<Problem> {
    // Compare with the median, so that one wrong clock does not make the others look wrong.
    let mut offsets: Vec<i64> = nodes.iter().map(|facts| facts.clock_offset_ms).collect();
    offsets.sort_unstable();
    let median = offsets.get(offsets.len().saturating_sub(1) / 2).copied().unwrap_or(0);
    let mut problems = Vec::new();
    for NodeFacts { node, clock_offset_ms, .. } in nodes {
        let ahead_ms = clock_offset_ms.saturating_sub(median);
        if ahead_ms.saturating_abs() > CLOCK_SKEW_MS_MAX {
            let direction = if ahead_ms > 0 { "ahead of" } else { "behind" };
            let (name, seconds) = (node.name(), ahead_ms.unsigned_abs() / 1000);
            let message = format!("the clock of node {name} is {seconds} s {direction} the others");
            let next = format!("Synchronize the clock on node {name} with NTP (`timedatectl set-ntp true`).");
            problems.push(Problem::new(ProblemKind::ClockWrong, Warning, message, next).about(node));
        }
    }
    match (status.clock.problem(), problems.first_mut()) {
        (Some(dispute), Some(skew)) if status.clock.disputed => skew.details.push(dispute.message),
        (problem, _) => problems.extend(problem),
    }
    problems.extend(status.clock.warning());
    problems
}

/// If only some nodes require TLS between nodes, gives the next step toward requiring it on all.
fn of_tls(nodes: &[NodeFacts]) -> Option<Problem> {
    let with_mode = |tls| Vec::from_iter(nodes.iter().filter(|it| it.tls == tls).map(|it| it.node.name())).join(", ");
    let (never, mixed, always) = (with_mode(PeerTls::Never), with_mode(PeerTls::Mixed), with_mode(PeerTls::Always));
    if mixed.is_empty() && (always.is_empty() || never.is_empty()) {
        return None;
    }
    let (message, next) = if never.is_empty() {
        let message = format!("all nodes use TLS, but plaintext is still accepted by {mixed}");
        (message, "Remove `allow_plaintext` from their configuration, and restart them.")
    } else {
        let message = format!("some nodes use TLS between nodes, but not {never}");
        (message, "Add [node_tls] to their configuration, and restart them.")
    };
    Some(Problem::new(ProblemKind::TlsMixed, Note, message, next))
}

fn of_releases(status: &ClusterStatus) -> Option<Problem> {
    let upgrade = &status.upgrade;
    let mut releases: Vec<&str> = upgrade.nodes.iter().filter_map(|node| node.release.as_deref()).collect();
    releases.sort_unstable();
    releases.dedup();
    let (message, next) = if upgrade.target.is_some() && upgrade.blockers.is_empty() {
        let next = "Run `cairn upgrade finalize`, which enables its new features and rules out a rollback.";
        ("the upgrade is not finalized".to_owned(), next)
    } else if upgrade.target.is_some() {
        let next = "Upgrade the nodes that `cairn upgrade status` lists.";
        ("an upgrade is in progress, and can still be rolled back".to_owned(), next)
    } else if releases.len() > 1 {
        (format!("nodes run different releases ({})", releases.join(", ")), "Upgrade the remaining nodes.")
    } else {
        return None;
    };
    Some(Problem::new(ProblemKind::UpgradeUnfinished, Note, message, next))
}

#[cfg(test)]
mod tests {
    use cairn_admin_api::api::node::Liveness;

    use super::*;

    /// The problems of three nodes, after `change` has edited their reports.
    fn problems_of(change: impl FnOnce(&mut [NodeFacts])) -> Vec<Problem> {
        let node = |name: &str| Node {
            id: name.to_owned(),
            address: Some(name.to_owned()),
            liveness: Liveness::Alive,
            ..Node::default()
        };
        let status = ClusterStatus { nodes: ["a", "b", "c"].map(node).into(), ..ClusterStatus::default() };
        let facts = |node: &Node| NodeFacts {
            node: node.clone(),
            inspection: Some(Inspection::default()),
            ..NodeFacts::default()
        };
        let mut nodes: Vec<NodeFacts> = status.nodes.iter().map(facts).collect();
        change(&mut nodes);
        problems(&status, &nodes)
    }

    fn messages_of(change: impl FnOnce(&mut [NodeFacts])) -> Vec<String> {
        problems_of(change).into_iter().map(|problem| problem.message).collect()
    }

    #[test]
    fn skewed_clock_is_identified_from_any_node() {
        let with = |offsets: [i64; 3]| {
            messages_of(|nodes| nodes.iter_mut().zip(offsets).for_each(|(node, ms)| node.clock_offset_ms = ms))
        };
        assert_eq!(with([0, 900, -1200]), [""; 0]);
        for offsets in [[0, 3_600_000, 0], [-3_600_000, 0, -3_600_000]] {
            assert_eq!(with(offsets), ["the clock of node b is 3600 s ahead of the others"]);
        }
    }

    #[test]
    fn change_to_tls_names_its_next_step() {
        use PeerTls::{Always, Mixed, Never};
        let with = |modes: [PeerTls; 3]| {
            let problems = problems_of(|nodes| nodes.iter_mut().zip(modes).for_each(|(node, tls)| node.tls = tls));
            problems.iter().map(Problem::to_string).collect::<String>()
        };
        assert_eq!([with([Never; 3]), with([Always; 3])], ["", ""]);
        assert!(with([Mixed, Never, Mixed]).contains("not b. Add [node_tls]"));
        assert!(with([Mixed, Always, Always]).contains("by a. Remove `allow_plaintext`"));
    }

    #[test]
    fn problem_of_a_later_release_is_shown_once_for_all_its_nodes() {
        let problem = Problem {
            name: "moon-missing".to_owned(),
            ..Problem::new(ProblemKind::TlsMixed, Warning, "it is dark", "")
        };
        let inspection = Inspection { problems: vec![problem], ..Inspection::default() };
        let on = |count| {
            messages_of(|nodes| nodes[..count].iter_mut().for_each(|it| it.inspection = Some(inspection.clone())))
        };
        assert_eq!([on(2), on(3)], [["on node a, b, it is dark"], ["on every node, it is dark"]]);
    }

    #[test]
    fn node_that_has_reported_no_inspection_is_unchecked() {
        let problems = problems_of(|nodes| nodes[1].inspection = None);
        assert!(matches!(&problems[..], [only] if only.is(ProblemKind::NodeUnchecked)), "{problems:?}");
    }
}
