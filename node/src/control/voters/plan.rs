//! Chooses the next change to the Raft membership. Pure.
//!
//! The rules:
//! - The target number of voters is the largest odd number that is at most `2m + 1`, the number of eligible nodes, and
//!   five. A failure never lowers it: a dead voter keeps its vote until another node can replace it.
//! - The replacement is promoted before the old voter is removed. If the old voter returns in between, there is one
//!   voter too many, and the most recently admitted one is demoted to learner.
//! - Voters are spread over zones. A promotion goes to the zone with the fewest voters. If one zone has two voters more
//!   than another zone with an eligible learner, a vote moves there.
//! - A node excluded from voting (`cairn raft rm`) is never promoted. If it is a voter, a replacement is promoted
//!   first, if there is one. If it is the leader, it first transfers leadership. A failure meanwhile does not lower the
//!   target either: a learner that is down is waited for, and a dead voter keeps its vote.
//! - A voter whose node now runs as storage-only counts as dead, because that node runs no Raft member. So does one that gossip
//!   has not listed for the grace period.
//! - A demotion waits until a majority of the remaining voters acknowledges entries.
//! - A member id is removed once its node announces a later one, so that no log is retained for it. An id later than
//!   the announced one stays: it may have just been assigned, and gossip is slower than the log.
//! - A later id is removed if the announced one has acknowledged the entry that assigned it. The node then failed before it
//!   recorded that id, and could use its old log after all.

use std::collections::{BTreeMap, BTreeSet};

use cairn_cluster::{Liveness, Members};
use cairn_core::{LogIndex, NodeId};
use cairn_metadata::MemberStatus;

use crate::peers::view::LocalNode;

type Zones = BTreeMap<NodeId, String>;

/// More voters would only slow down each write.
const VOTERS_MAX: usize = 5;

#[derive(Debug)]
pub(super) struct Snapshot<'a> {
    members: &'a [MemberStatus],
    local: NodeId,
    /// The number of losses that the data survives.
    parity: usize,
    nodes: BTreeMap<NodeId, Node>,
    zones: Zones,
    excluded: BTreeSet<NodeId>,
}

/// What gossip reports about a node.
#[derive(Debug, Clone, Copy)]
struct Node {
    liveness: Liveness,
    member: Option<u64>,
    may_vote: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Promote(u64),
    Demote(u64),
    Remove(u64),
    TransferLeadership(u64),
}

fn target_voters(parity: usize, candidates: usize) -> usize {
    let limit = (2 * parity + 1).min(candidates).min(VOTERS_MAX);
    if limit.is_multiple_of(2) { limit.saturating_sub(1) } else { limit }.max(1)
}

impl<'a> Snapshot<'a> {
    pub(super) fn new(
        members: &'a [MemberStatus],
        local: LocalNode,
        parity: usize,
        gossip: &Members,
        excluded: BTreeSet<NodeId>,
    ) -> Self {
        let mut nodes: BTreeMap<NodeId, Node> = gossip.0.values().map(node_entry).collect();
        nodes.insert(
            local.node,
            Node { liveness: Liveness::Alive, member: Some(local.member), may_vote: local.may_vote },
        );
        Self { members, local: local.node, parity, nodes, zones: BTreeMap::new(), excluded }
    }

    pub(super) fn with_zones(self, zones: Zones) -> Self {
        Self { zones, ..self }
    }

    /// Counts these nodes as dead, unless gossip reports a state for them.
    pub(super) fn with_dead(mut self, unseen: impl IntoIterator<Item = NodeId>) -> Self {
        for node in unseen {
            self.nodes.entry(node).or_insert(Node { liveness: Liveness::Dead, member: None, may_vote: false });
        }
        self
    }

    fn voters(&self) -> Vec<&MemberStatus> {
        self.members.iter().filter(|status| status.is_voter).collect()
    }

    fn voters_in_zone(&self, node: &NodeId) -> usize {
        let in_same_zone =
            |voter: &&MemberStatus| voter.is_voter && self.zones.get(&voter.node) == self.zones.get(node);
        self.members.iter().filter(in_same_zone).count()
    }

    /// The liveness of a node, or `None` if it is not eligible to vote.
    fn liveness(&self, node: &NodeId) -> Option<Liveness> {
        let state = self.nodes.get(node).filter(|state| state.may_vote && !self.excluded.contains(node));
        state.map(|state| state.liveness)
    }

    fn is_promotable(&self, node: &NodeId) -> bool {
        self.liveness(node) == Some(Liveness::Alive)
    }

    /// The voter that should take over as leader, if the local node is excluded from voting.
    fn successor(&self) -> Option<u64> {
        let others = self
            .members
            .iter()
            .filter(|other| other.is_voter && other.node != self.local && self.is_promotable(&other.node));
        let best = others.max_by_key(|other| other.matched).filter(|_| self.excluded.contains(&self.local));
        best.map(|best| best.member)
    }

    /// The live voters in `zone`. Empty if the local node is already in that zone.
    pub(super) fn successors_in(&self, zone: &str) -> Vec<&MemberStatus> {
        let is_in_zone = |node: &NodeId| self.zones.get(node).is_some_and(|its| its == zone);
        let mut voters = self.voters();
        voters.retain(|voter| !is_in_zone(&self.local) && is_in_zone(&voter.node) && self.is_promotable(&voter.node));
        voters
    }

    /// The number of nodes that are not excluded, and that vote or can be promoted now.
    fn candidates(&self) -> usize {
        let mut voters = self.voters();
        voters.retain(|voter| !self.excluded.contains(&voter.node));
        let is_voter = |node: &NodeId| voters.iter().any(|voter| voter.node == *node);
        self.nodes.keys().filter(|node| self.is_promotable(node) || is_voter(node)).count().max(voters.len())
    }

    pub(super) fn target(&self) -> usize {
        // Also count eligible learners that are down, so that an excluded voter keeps its vote until its replacement returns.
        let may_vote = |it: &&MemberStatus| it.is_voter || self.nodes.get(&it.node).is_none_or(|node| node.may_vote);
        let expected: BTreeSet<NodeId> = self.members.iter().filter(may_vote).map(|it| it.node).collect();
        let expected = expected.difference(&self.excluded).count();
        target_voters(self.parity, self.candidates().max(expected.min(self.voters().len())))
    }

    /// The target number of voters now, and after `node` is excluded from voting.
    pub(super) fn target_without(mut self, node: NodeId) -> (usize, usize) {
        let now = self.target();
        self.excluded.insert(node);
        // Do not count on a learner that is down: it may not return.
        (now, target_voters(self.parity, self.candidates()))
    }
}

/// Finds a voter that has left Raft but is still `recorded` in the rows, because its removal was interrupted. Garbage collection
/// would wait forever for that voter's checkpoints.
pub(super) fn unfinished_removal(recorded: impl IntoIterator<Item = u64>, members: &[MemberStatus]) -> Option<Step> {
    recorded.into_iter().find(|id| members.iter().all(|status| status.member != *id)).map(Step::Remove)
}

pub(super) fn next_step(snapshot: &Snapshot<'_>) -> Option<Step> {
    let liveness = |node: &NodeId| snapshot.nodes.get(node).map_or(Liveness::Suspect, |node| node.liveness);
    let announced = |status: &&MemberStatus| {
        snapshot.nodes.get(&status.node).is_some_and(|node| node.member == Some(status.member))
    };
    let obsolete = snapshot.members.iter().find(|status| {
        let state = snapshot.nodes.get(&status.node).filter(|node| node.liveness == Liveness::Alive);
        !status.is_voter && state.is_some_and(|node| node.member.is_some_and(|member| member > status.member))
    });
    // A member id is the index of the entry that assigned it. If a node has replicated that entry but still runs under an earlier
    // id, it never adopted the later id, which can be removed.
    let abandoned = snapshot.members.iter().filter(|status| !status.is_voter).find(|later| {
        let mut earlier = snapshot.members.iter().filter(|it| it.node == later.node && it.member < later.member);
        earlier.any(|it| announced(&it) && it.matched >= Some(LogIndex(later.member)))
    });
    if let Some(obsolete) = obsolete.or(abandoned) {
        return Some(Step::Remove(obsolete.member));
    }
    if let Some(successor) = snapshot.successor() {
        return Some(Step::TransferLeadership(successor));
    }
    let (voters, target) = (snapshot.voters(), snapshot.target());
    let is_excluded = |voter: &MemberStatus| snapshot.excluded.contains(&voter.node);
    let is_alive = |voter: &MemberStatus| voter.node == snapshot.local || liveness(&voter.node) == Liveness::Alive;
    let dead = voters.iter().filter(|voter| voter.node != snapshot.local && liveness(&voter.node) == Liveness::Dead);
    let dead = dead.min_by_key(|voter| !is_excluded(voter));
    if let Some(dead) = dead.filter(|_| voters.len() > target) {
        let staying = voters.iter().filter(|voter| !is_excluded(voter)).count();
        if staying > target || is_excluded(dead) {
            return Some(Step::Remove(dead.member));
        }
        // Removing the dead voter would leave too few eligible voters, and so lower the target; a failure must not do that. Keep
        // it, and demote the excluded voter instead, provided that a majority of the remaining voters is alive.
        let alive_count = voters.iter().filter(|voter| is_alive(voter)).count();
        let leaving = voters.iter().find(|voter| voter.node != snapshot.local && is_excluded(voter) && is_alive(voter));
        if let Some(leaving) = leaving.filter(|_| 2 * (alive_count - 1) > voters.len() - 1) {
            return Some(Step::Demote(leaving.member));
        }
    }
    // Demote only while every voter is alive: a failure never lowers the number of voters.
    let all_alive = voters.iter().all(|voter| is_alive(voter));
    if voters.len() > target && all_alive {
        let others = voters.iter().filter(|voter| voter.node != snapshot.local);
        let last = others.max_by_key(|voter| (is_excluded(voter), snapshot.voters_in_zone(&voter.node), voter.member));
        return last.map(|voter| Step::Demote(voter.member));
    }
    let is_voter = |node: &NodeId| voters.iter().any(|voter| voter.node == *node);
    let learner = snapshot
        .members
        .iter()
        .filter(|status| !status.is_voter && snapshot.is_promotable(&status.node) && !is_voter(&status.node));
    let learner = learner.filter(announced).min_by_key(|status| snapshot.voters_in_zone(&status.node));
    let needs_replacement = dead.is_some() || voters.iter().any(|voter| is_excluded(voter));
    if voters.len() < target || (needs_replacement && voters.len() == target) {
        return learner.map(|status| Step::Promote(status.member));
    }
    // A voter that rejoined under a new member id gets its vote back. Promoting the new id removes the old one.
    let rejoined = snapshot
        .members
        .iter()
        .filter(|status| !status.is_voter && snapshot.is_promotable(&status.node))
        .find(|status| announced(status) && is_voter(&status.node));
    // To even out the zones, promote a learner in a zone with few voters. The next step then demotes one in the largest zone.
    let zone_max = voters.iter().map(|voter| snapshot.voters_in_zone(&voter.node)).max().unwrap_or(0);
    let in_other_zone = learner.filter(|status| all_alive && snapshot.voters_in_zone(&status.node) + 1 < zone_max);
    rejoined.or(in_other_zone).map(|status| Step::Promote(status.member))
}

/// Whether the voters that remain after a demotion would lack a responsive majority. Gossip cannot answer that: it lists a voter
/// as alive even if that voter's log hangs or the leader cannot reach it.
pub(super) fn ends_quorum(step: Step, members: &[MemberStatus], is_silent: impl Fn(u64) -> bool) -> bool {
    let Step::Demote(demoted) = step else { return false };
    let remaining: Vec<&MemberStatus> = members.iter().filter(|it| it.is_voter && it.member != demoted).collect();
    2 * remaining.iter().filter(|voter| is_silent(voter.member)).count() >= remaining.len()
}

fn node_entry(member: &cairn_cluster::Member) -> (NodeId, Node) {
    let profile = member.info.as_ref();
    let node = Node {
        liveness: if member.is_storage_only() { Liveness::Dead } else { member.liveness },
        member: profile.and_then(|profile| profile.member),
        may_vote: profile.is_some_and(|profile| profile.may_vote),
    };
    (member.node, node)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes 1 to `count`, each with ten times its number as member id. The first `voting` are voters.
    fn members(count: u64, voting: u64) -> Vec<MemberStatus> {
        let member = |n| MemberStatus { member: n * 10, node: NodeId(n), is_voter: n <= voting, matched: None };
        (1..=count).map(member).collect()
    }

    fn alive(count: u64) -> BTreeMap<NodeId, Node> {
        let node = |n| (NodeId(n), Node { liveness: Liveness::Alive, member: Some(n * 10), may_vote: true });
        (1..=count).map(node).collect()
    }

    fn step(members: &[MemberStatus], nodes: &BTreeMap<NodeId, Node>, parity: usize) -> Option<Step> {
        step_without(&[], members, nodes, parity)
    }

    /// The next step when some nodes are excluded from voting.
    fn step_without(
        excluded: &[u64],
        members: &[MemberStatus],
        nodes: &BTreeMap<NodeId, Node>,
        parity: usize,
    ) -> Option<Step> {
        let excluded = excluded.iter().copied().map(NodeId).collect();
        next_step(&Snapshot {
            members,
            local: NodeId(1),
            parity,
            nodes: nodes.clone(),
            zones: BTreeMap::new(),
            excluded,
        })
    }

    #[test]
    fn demotion_waits_if_the_quorum_would_need_a_silent_voter() {
        let is_silent = |member: u64| member == 30;
        assert!(ends_quorum(Step::Demote(20), &members(4, 3), is_silent));
        assert!(!ends_quorum(Step::Demote(30), &members(4, 3), is_silent));
        assert!(!ends_quorum(Step::Demote(20), &members(4, 4), is_silent));
    }

    #[test]
    fn interrupted_removal_is_finished() {
        assert_eq!(unfinished_removal([10, 20, 30, 40], &members(4, 3)), None, "a demoted voter stays recorded");
        assert_eq!(unfinished_removal([10, 40, 20, 30], &members(3, 3)), Some(Step::Remove(40)));
    }

    #[test]
    fn excluded_voter_is_demoted_after_its_replacement_is_promoted() {
        let (mut list, mut nodes) = (members(4, 3), alive(4));
        assert_eq!(step_without(&[2], &list, &nodes, 1), Some(Step::Promote(40)));
        list[3].is_voter = true;
        nodes.get_mut(&NodeId(3)).unwrap().liveness = Liveness::Suspect;
        assert_eq!(step_without(&[2], &list, &nodes, 1), None, "no demotion while a voter is suspect");
        assert_eq!(step_without(&[2], &list, &alive(4), 1), Some(Step::Demote(20)));
        list[1].is_voter = false;
        assert_eq!(step_without(&[2], &list, &alive(4), 1), None, "an excluded node is not promoted again");
        // Without a replacement the number of voters drops, to the next odd number.
        let mut list = members(3, 3);
        assert_eq!(step_without(&[2], &list, &alive(3), 1), Some(Step::Demote(20)));
        list[1].is_voter = false;
        assert_eq!(step_without(&[2], &list, &alive(3), 1), Some(Step::Demote(30)));
        list[2].is_voter = false;
        assert_eq!(step_without(&[2], &list, &alive(3), 1), None);
        assert_eq!(
            step_without(&[], &list, &alive(3), 1),
            Some(Step::Promote(20)),
            "it is promoted once the exclusion is lifted"
        );
    }

    #[test]
    fn failure_during_an_exclusion_does_not_lower_the_voter_count() {
        let with = |node, liveness| {
            let mut nodes = alive(4);
            nodes.get_mut(&NodeId(node)).unwrap().liveness = liveness;
            nodes
        };
        // The replacement is already promoted, and a third voter dies before the demotion.
        let (mut list, nodes) = (members(4, 4), with(3, Liveness::Dead));
        assert_eq!(step_without(&[2], &list, &nodes, 1), Some(Step::Demote(20)));
        list[1].is_voter = false;
        assert_eq!(step_without(&[2], &list, &nodes, 1), None, "the dead voter keeps its vote");
        // The replacement is dead, or not listed after a restart.
        assert_eq!(step_without(&[2], &members(4, 3), &with(4, Liveness::Dead), 1), None);
        assert_eq!(step_without(&[2], &members(4, 3), &alive(3), 1), None);
        // The replacement is suspect.
        let (list, nodes) = (members(4, 3), with(4, Liveness::Suspect));
        assert_eq!(step_without(&[2], &list, &nodes, 1), None);
        let snapshot = Snapshot {
            members: &list,
            local: NodeId(1),
            parity: 1,
            nodes,
            zones: BTreeMap::new(),
            excluded: BTreeSet::new(),
        };
        assert_eq!(snapshot.target_without(NodeId(2)), (3, 1), "the forecast does not count on a suspect node");
    }

    #[test]
    fn forecast_shows_whether_a_replacement_exists() {
        let without = |count, node| {
            let list = members(count, 3);
            let (nodes, zones, excluded) = (alive(count), BTreeMap::new(), BTreeSet::new());
            Snapshot { members: &list, local: NodeId(1), parity: 1, nodes, zones, excluded }
                .target_without(NodeId(node))
        };
        assert_eq!([without(4, 2), without(4, 4), without(4, 1)], [(3, 3); 3]);
        assert_eq!([without(3, 2), without(3, 1)], [(3, 1); 2]);
    }

    #[test]
    fn excluded_leader_transfers_leadership() {
        let list = members(3, 3);
        assert!(matches!(step_without(&[1], &list, &alive(3), 1), Some(Step::TransferLeadership(20 | 30))));
        assert_eq!(step_without(&[1, 2], &list, &alive(3), 1), Some(Step::TransferLeadership(30)));
        // A sole voter stays until another node can be promoted.
        assert_eq!(step_without(&[1], &members(2, 1), &alive(2), 1), Some(Step::Promote(20)));
        assert_eq!(step_without(&[1], &members(1, 1), &alive(1), 1), None);
    }

    #[test]
    fn target_follows_parity_and_is_odd() {
        for (parity, candidates, target) in
            [(0, 6, 1), (1, 6, 3), (2, 6, 5), (2, 4, 3), (2, 2, 1), (4, 20, 5), (2, 1, 1)]
        {
            assert_eq!(target_voters(parity, candidates), target, "{parity} {candidates}");
        }
    }

    #[test]
    fn learners_are_promoted_up_to_the_target() {
        let mut list = members(6, 1);
        for expected in [20, 30, 40, 50] {
            assert_eq!(step(&list, &alive(6), 2), Some(Step::Promote(expected)));
            list.iter_mut().find(|status| status.member == expected).unwrap().is_voter = true;
        }
        assert_eq!(step(&list, &alive(6), 2), None);
    }

    #[test]
    fn dead_voter_is_removed_after_its_replacement_is_promoted() {
        let (mut list, mut nodes) = (members(6, 5), alive(6));
        nodes.get_mut(&NodeId(3)).unwrap().liveness = Liveness::Suspect;
        assert_eq!(step(&list, &nodes, 2), None, "a suspect voter is not replaced");
        nodes.get_mut(&NodeId(3)).unwrap().liveness = Liveness::Dead;
        assert_eq!(step(&list, &nodes, 2), Some(Step::Promote(60)));
        list[5].is_voter = true;
        assert_eq!(step(&list, &nodes, 2), Some(Step::Remove(30)));
        list.remove(2);
        assert_eq!(step(&list, &nodes, 2), None);
    }

    #[test]
    fn dead_voter_that_returns_before_its_removal_keeps_its_vote() {
        let (list, mut nodes) = (members(6, 6), alive(6));
        assert_eq!(step(&list, &nodes, 2), Some(Step::Demote(60)), "six voters, all alive");
        nodes.get_mut(&NodeId(3)).unwrap().liveness = Liveness::Suspect;
        assert_eq!(step(&list, &nodes, 2), None, "no demotion while a voter is suspect");
        nodes.get_mut(&NodeId(3)).unwrap().liveness = Liveness::Dead;
        assert_eq!(step(&list, &nodes, 2), Some(Step::Remove(30)));
        let led_by_the_last = Snapshot {
            members: &list,
            local: NodeId(6),
            parity: 2,
            nodes: alive(6),
            zones: BTreeMap::new(),
            excluded: BTreeSet::new(),
        };
        assert_eq!(next_step(&led_by_the_last), Some(Step::Demote(50)), "the leader never demotes itself");
    }

    #[test]
    fn dead_voter_without_a_replacement_keeps_its_vote() {
        let (list, mut nodes) = (members(5, 5), alive(5));
        nodes.get_mut(&NodeId(2)).unwrap().liveness = Liveness::Dead;
        assert_eq!(step(&list, &nodes, 2), None);
    }

    #[test]
    fn rejoined_node_regains_its_vote_and_obsolete_ids_are_removed() {
        let (mut list, mut nodes) = (members(5, 5), alive(5));
        list.push(MemberStatus { member: 99, node: NodeId(4), is_voter: false, matched: None });
        nodes.get_mut(&NodeId(4)).unwrap().member = Some(99);
        assert_eq!(step(&list, &nodes, 2), Some(Step::Promote(99)));
        nodes.get_mut(&NodeId(4)).unwrap().member = Some(120);
        assert_eq!(step(&list, &nodes, 2), Some(Step::Remove(99)));
        nodes.get_mut(&NodeId(4)).unwrap().member = Some(40);
        assert_eq!(step(&list, &nodes, 2), None, "a newly assigned id is not removed");
        list[3].matched = Some(LogIndex(98));
        assert_eq!(step(&list, &nodes, 2), None);
        list[3].matched = Some(LogIndex(99));
        assert_eq!(step(&list, &nodes, 2), Some(Step::Remove(99)), "the node has continued under its old id");
    }

    #[test]
    fn voters_are_spread_over_zones() {
        let zone = |n: u64| {
            let name = if n <= 3 { "east" } else { "west" };
            (NodeId(n), name.to_owned())
        };
        let step = |members: &[MemberStatus]| {
            let (zones, excluded) = ((1..=6).map(zone).collect(), BTreeSet::new());
            next_step(&Snapshot { members, local: NodeId(1), parity: 1, nodes: alive(6), zones, excluded })
        };
        assert_eq!(step(&members(6, 2)), Some(Step::Promote(40)), "the east already has two voters");
        let mut list = members(6, 3);
        assert_eq!(step(&list), Some(Step::Promote(40)));
        list[3].is_voter = true;
        assert_eq!(step(&list), Some(Step::Demote(30)));
        list[2].is_voter = false;
        assert_eq!(step(&list), None);
    }

    #[test]
    fn ineligible_and_suspect_nodes_are_not_promoted() {
        let mut nodes = alive(3);
        nodes.get_mut(&NodeId(2)).unwrap().may_vote = false;
        assert_eq!(step(&members(3, 1), &nodes, 2), None, "two candidates make one voter");
        let mut nodes = alive(4);
        nodes.get_mut(&NodeId(2)).unwrap().liveness = Liveness::Suspect;
        assert_eq!(step(&members(4, 1), &nodes, 2), Some(Step::Promote(30)));
    }
}
