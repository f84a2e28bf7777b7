//! Chooses the next change to the Raft membership. Pure.
//!
//! The rules:
//! - The target number of voters is the largest odd number that is at most `2m + 1`, the number of eligible nodes, and
//!   five. A failure never lowers it: a dead voter keeps its vote until another node can replace it.
//! - The replacement is promoted before the old voter is removed. If the old voter returns in between, there is one
//!   voter too many, and the most recently admitted one is demoted to learner.
//! - Voters are spread over zones. A promotion goes to the zone with the fewest voters. If one zone has two voters more
//!   than another zone with an eligible learner, a vote moves there.
//! - A node excluded from voting (`cairn raft remove`) is never promoted. If it is a voter, a replacement is promoted
//!   first, if there is one. If it is the leader, it first transfers leadership. A failure meanwhile does not lower the
//!   target either: a suspect node is waited for, and a dead voter keeps its vote.
//! - A member id is removed once its node announces a later one, so that no log is retained for it. An id later than
//!   the announced one stays: it may have just been assigned, and gossip is slower than the log.

use std::collections::{BTreeMap, BTreeSet};

use cairn_cluster::{Members, Standing};
use cairn_core::NodeId;
use cairn_metadata::MemberStatus;

use crate::peers::view::Me;

/// The zone of each node.
type Zones = BTreeMap<NodeId, String>;

/// More voters would only slow down each write.
const VOTERS_MAX: usize = 5;

/// The input of one decision.
#[derive(Debug)]
pub(super) struct Seen<'a> {
    members: &'a [MemberStatus],
    /// The local node, which is the leader.
    me: NodeId,
    /// The number of losses that the data survives.
    parity: usize,
    nodes: BTreeMap<NodeId, Node>,
    zones: Zones,
    /// Nodes that an operator has excluded from voting.
    kept: BTreeSet<NodeId>,
}

/// What gossip reports about a node.
#[derive(Debug, Clone, Copy)]
struct Node {
    standing: Standing,
    member: Option<u64>,
    may_vote: bool,
}

/// One membership change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// Promote a learner to voter.
    Seat(u64),
    /// Demote a voter to learner.
    Unseat(u64),
    /// Remove a member.
    Dismiss(u64),
    /// Transfer leadership to a voter.
    Lead(u64),
}

fn voters_wanted(parity: usize, candidates: usize) -> usize {
    let most = (2 * parity + 1).min(candidates).min(VOTERS_MAX);
    if most.is_multiple_of(2) { most.saturating_sub(1) } else { most }.max(1)
}

impl<'a> Seen<'a> {
    pub(super) fn new(
        members: &'a [MemberStatus],
        me: Me,
        parity: usize,
        heard: &Members,
        kept: BTreeSet<NodeId>,
    ) -> Self {
        let mut nodes: BTreeMap<NodeId, Node> = heard.0.values().map(known).collect();
        nodes.insert(me.node, Node { standing: Standing::Alive, member: Some(me.member), may_vote: me.may_vote });
        Self { members, me: me.node, parity, nodes, zones: BTreeMap::new(), kept }
    }

    pub(super) fn with_zones(self, zones: Zones) -> Self {
        Self { zones, ..self }
    }

    fn voters(&self) -> Vec<&MemberStatus> {
        self.members.iter().filter(|status| status.votes).collect()
    }

    /// The number of voters in a node's zone.
    fn voters_around(&self, node: &NodeId) -> usize {
        let together = |voter: &&MemberStatus| voter.votes && self.zones.get(&voter.node) == self.zones.get(node);
        self.members.iter().filter(together).count()
    }

    /// The liveness of a node, or `None` if it is not eligible to vote.
    fn standing(&self, node: &NodeId) -> Option<Standing> {
        let known = self.nodes.get(node).filter(|known| known.may_vote && !self.kept.contains(node));
        known.map(|known| known.standing)
    }

    /// Whether a node could be promoted now.
    fn is_fit(&self, node: &NodeId) -> bool {
        self.standing(node) == Some(Standing::Alive)
    }

    /// The voter that should take over as leader, if the local node is excluded from voting.
    fn heir(&self) -> Option<u64> {
        let others =
            self.members.iter().filter(|other| other.votes && other.node != self.me && self.is_fit(&other.node));
        let next = others.max_by_key(|other| other.matched).filter(|_| self.kept.contains(&self.me));
        next.map(|next| next.member)
    }

    pub(super) fn wanted(&self) -> usize {
        let mut voters = self.voters();
        let voting = voters.len();
        voters.retain(|voter| !self.kept.contains(&voter.node));
        let seated = |node: &NodeId| voters.iter().any(|voter| voter.node == *node);
        let candidates = self.nodes.keys().filter(|node| self.is_fit(node) || seated(node)).count();
        // An excluded voter keeps its vote while its replacement is only suspect.
        let is_expected = |node: &NodeId| self.standing(node).is_some_and(|standing| standing != Standing::Dead);
        let expected = self.nodes.keys().filter(|node| is_expected(node) || seated(node)).count();
        voters_wanted(self.parity, candidates.max(voters.len()).max(expected.min(voting)))
    }

    /// The target number of voters now, and after `node` is excluded from voting.
    pub(super) fn wanted_without(mut self, node: NodeId) -> (usize, usize) {
        let now = self.wanted();
        self.kept.insert(node);
        // Do not count on a suspect node: it may not return.
        for known in self.nodes.values_mut().filter(|known| known.standing == Standing::Suspect) {
            known.standing = Standing::Dead;
        }
        (now, self.wanted())
    }
}

pub(super) fn next(seen: &Seen<'_>) -> Option<Step> {
    let standing = |node: &NodeId| seen.nodes.get(node).map_or(Standing::Suspect, |node| node.standing);
    let announced =
        |status: &&MemberStatus| seen.nodes.get(&status.node).is_some_and(|node| node.member == Some(status.member));
    let forsaken = seen.members.iter().find(|status| {
        let known = seen.nodes.get(&status.node).filter(|node| node.standing == Standing::Alive);
        !status.votes && known.is_some_and(|node| node.member.is_some_and(|member| member > status.member))
    });
    if let Some(forsaken) = forsaken {
        return Some(Step::Dismiss(forsaken.member));
    }
    if let Some(heir) = seen.heir() {
        return Some(Step::Lead(heir));
    }
    let (voters, wanted) = (seen.voters(), seen.wanted());
    let is_kept = |voter: &MemberStatus| seen.kept.contains(&voter.node);
    let is_there = |voter: &MemberStatus| voter.node == seen.me || standing(&voter.node) == Standing::Alive;
    let dead = voters.iter().filter(|voter| voter.node != seen.me && standing(&voter.node) == Standing::Dead);
    let dead = dead.min_by_key(|voter| !is_kept(voter));
    if let Some(dead) = dead.filter(|_| voters.len() > wanted) {
        let staying = voters.iter().filter(|voter| !is_kept(voter)).count();
        if staying > wanted || is_kept(dead) {
            return Some(Step::Dismiss(dead.member));
        }
        // Removing the dead voter would lower the next target, so a failure would have reduced the number of voters.
        // Keep it, and demote the excluded voter instead, provided that a majority of the remaining voters is alive.
        let there = voters.iter().filter(|voter| is_there(voter)).count();
        let leaves = voters.iter().find(|voter| voter.node != seen.me && is_kept(voter) && is_there(voter));
        if let Some(leaves) = leaves.filter(|_| 2 * (there - 1) > voters.len() - 1) {
            return Some(Step::Unseat(leaves.member));
        }
    }
    // Demote only while every voter is alive: a failure never lowers the number of voters.
    let all_there = voters.iter().all(|voter| is_there(voter));
    if voters.len() > wanted && all_there {
        let others = voters.iter().filter(|voter| voter.node != seen.me);
        let last = others.max_by_key(|voter| (is_kept(voter), seen.voters_around(&voter.node), voter.member));
        return last.map(|voter| Step::Unseat(voter.member));
    }
    let seated = |node: &NodeId| voters.iter().any(|voter| voter.node == *node);
    let free = seen.members.iter().filter(|status| !status.votes && seen.is_fit(&status.node) && !seated(&status.node));
    let free = free.filter(announced).min_by_key(|status| seen.voters_around(&status.node));
    let one_goes = dead.is_some() || voters.iter().any(|voter| is_kept(voter));
    if voters.len() < wanted || (one_goes && voters.len() == wanted) {
        return free.map(|status| Step::Seat(status.member));
    }
    // A voter that rejoined under a new member id gets its vote back. Promoting the new id removes the old one.
    let returned = seen
        .members
        .iter()
        .filter(|status| !status.votes && seen.is_fit(&status.node))
        .find(|status| announced(status) && seated(&status.node));
    // This promotion leaves one voter too many, so the next step demotes one in the zone with the most voters.
    let crowded = voters.iter().map(|voter| seen.voters_around(&voter.node)).max().unwrap_or(0);
    let elsewhere = free.filter(|status| all_there && seen.voters_around(&status.node) + 1 < crowded);
    returned.or(elsewhere).map(|status| Step::Seat(status.member))
}

fn known(member: &cairn_cluster::Member) -> (NodeId, Node) {
    let profile = member.profile.as_ref();
    let node = Node {
        standing: member.standing,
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
        let member = |n| MemberStatus { member: n * 10, node: NodeId(n), votes: n <= voting, matched: None };
        (1..=count).map(member).collect()
    }

    fn alive(count: u64) -> BTreeMap<NodeId, Node> {
        let node = |n| (NodeId(n), Node { standing: Standing::Alive, member: Some(n * 10), may_vote: true });
        (1..=count).map(node).collect()
    }

    fn step(members: &[MemberStatus], nodes: &BTreeMap<NodeId, Node>, parity: usize) -> Option<Step> {
        step_without(&[], members, nodes, parity)
    }

    /// The next step when some nodes are excluded from voting.
    fn step_without(
        kept: &[u64],
        members: &[MemberStatus],
        nodes: &BTreeMap<NodeId, Node>,
        parity: usize,
    ) -> Option<Step> {
        let kept = kept.iter().copied().map(NodeId).collect();
        next(&Seen { members, me: NodeId(1), parity, nodes: nodes.clone(), zones: BTreeMap::new(), kept })
    }

    #[test]
    fn excluded_voter_is_demoted_after_its_replacement_is_promoted() {
        let (mut list, mut nodes) = (members(4, 3), alive(4));
        assert_eq!(step_without(&[2], &list, &nodes, 1), Some(Step::Seat(40)));
        list[3].votes = true;
        nodes.get_mut(&NodeId(3)).unwrap().standing = Standing::Suspect;
        assert_eq!(step_without(&[2], &list, &nodes, 1), None, "no demotion while a voter is suspect");
        assert_eq!(step_without(&[2], &list, &alive(4), 1), Some(Step::Unseat(20)));
        list[1].votes = false;
        assert_eq!(step_without(&[2], &list, &alive(4), 1), None, "an excluded node is not promoted again");
        // Without a replacement the number of voters drops, to the next odd number.
        let mut list = members(3, 3);
        assert_eq!(step_without(&[2], &list, &alive(3), 1), Some(Step::Unseat(20)));
        list[1].votes = false;
        assert_eq!(step_without(&[2], &list, &alive(3), 1), Some(Step::Unseat(30)));
        list[2].votes = false;
        assert_eq!(step_without(&[2], &list, &alive(3), 1), None);
        assert_eq!(
            step_without(&[], &list, &alive(3), 1),
            Some(Step::Seat(20)),
            "it is promoted once the exclusion is lifted"
        );
    }

    #[test]
    fn failure_during_an_exclusion_does_not_lower_the_voter_count() {
        let with = |node, standing| {
            let mut nodes = alive(4);
            nodes.get_mut(&NodeId(node)).unwrap().standing = standing;
            nodes
        };
        // The replacement is already promoted, and a third voter dies before the demotion.
        let (mut list, nodes) = (members(4, 4), with(3, Standing::Dead));
        assert_eq!(step_without(&[2], &list, &nodes, 1), Some(Step::Unseat(20)));
        list[1].votes = false;
        assert_eq!(step_without(&[2], &list, &nodes, 1), None, "the dead voter keeps its vote");
        // The replacement is suspect.
        let (list, nodes) = (members(4, 3), with(4, Standing::Suspect));
        assert_eq!(step_without(&[2], &list, &nodes, 1), None);
        let seen =
            Seen { members: &list, me: NodeId(1), parity: 1, nodes, zones: BTreeMap::new(), kept: BTreeSet::new() };
        assert_eq!(seen.wanted_without(NodeId(2)), (3, 1), "the forecast does not count on a suspect node");
    }

    #[test]
    fn forecast_shows_whether_a_replacement_exists() {
        let without = |count, node| {
            let list = members(count, 3);
            let (nodes, zones, kept) = (alive(count), BTreeMap::new(), BTreeSet::new());
            Seen { members: &list, me: NodeId(1), parity: 1, nodes, zones, kept }.wanted_without(NodeId(node))
        };
        assert_eq!([without(4, 2), without(4, 4), without(4, 1)], [(3, 3); 3]);
        assert_eq!([without(3, 2), without(3, 1)], [(3, 1); 2]);
    }

    #[test]
    fn excluded_leader_transfers_leadership() {
        let list = members(3, 3);
        assert!(matches!(step_without(&[1], &list, &alive(3), 1), Some(Step::Lead(20 | 30))));
        assert_eq!(step_without(&[1, 2], &list, &alive(3), 1), Some(Step::Lead(30)));
        // A sole voter stays until another node can be promoted.
        assert_eq!(step_without(&[1], &members(2, 1), &alive(2), 1), Some(Step::Seat(20)));
        assert_eq!(step_without(&[1], &members(1, 1), &alive(1), 1), None);
    }

    #[test]
    fn target_follows_parity_and_is_odd() {
        for (parity, candidates, wanted) in
            [(0, 6, 1), (1, 6, 3), (2, 6, 5), (2, 4, 3), (2, 2, 1), (4, 20, 5), (2, 1, 1)]
        {
            assert_eq!(voters_wanted(parity, candidates), wanted, "{parity} {candidates}");
        }
    }

    #[test]
    fn learners_are_promoted_up_to_the_target() {
        let mut list = members(6, 1);
        for expected in [20, 30, 40, 50] {
            assert_eq!(step(&list, &alive(6), 2), Some(Step::Seat(expected)));
            list.iter_mut().find(|status| status.member == expected).unwrap().votes = true;
        }
        assert_eq!(step(&list, &alive(6), 2), None);
    }

    #[test]
    fn dead_voter_is_removed_after_its_replacement_is_promoted() {
        let (mut list, mut nodes) = (members(6, 5), alive(6));
        nodes.get_mut(&NodeId(3)).unwrap().standing = Standing::Suspect;
        assert_eq!(step(&list, &nodes, 2), None, "a suspect voter is not replaced");
        nodes.get_mut(&NodeId(3)).unwrap().standing = Standing::Dead;
        assert_eq!(step(&list, &nodes, 2), Some(Step::Seat(60)));
        list[5].votes = true;
        assert_eq!(step(&list, &nodes, 2), Some(Step::Dismiss(30)));
        list.remove(2);
        assert_eq!(step(&list, &nodes, 2), None);
    }

    #[test]
    fn dead_voter_that_returns_before_its_removal_keeps_its_vote() {
        let (list, mut nodes) = (members(6, 6), alive(6));
        assert_eq!(step(&list, &nodes, 2), Some(Step::Unseat(60)), "six voters, all alive");
        nodes.get_mut(&NodeId(3)).unwrap().standing = Standing::Suspect;
        assert_eq!(step(&list, &nodes, 2), None, "no demotion while a voter is suspect");
        nodes.get_mut(&NodeId(3)).unwrap().standing = Standing::Dead;
        assert_eq!(step(&list, &nodes, 2), Some(Step::Dismiss(30)));
        let led_by_the_last = Seen {
            members: &list,
            me: NodeId(6),
            parity: 2,
            nodes: alive(6),
            zones: BTreeMap::new(),
            kept: BTreeSet::new(),
        };
        assert_eq!(next(&led_by_the_last), Some(Step::Unseat(50)), "the leader never demotes itself");
    }

    #[test]
    fn dead_voter_without_a_replacement_keeps_its_vote() {
        let (list, mut nodes) = (members(5, 5), alive(5));
        nodes.get_mut(&NodeId(2)).unwrap().standing = Standing::Dead;
        assert_eq!(step(&list, &nodes, 2), None);
    }

    #[test]
    fn rejoined_node_regains_its_vote_and_obsolete_ids_are_removed() {
        let (mut list, mut nodes) = (members(5, 5), alive(5));
        list.push(MemberStatus { member: 99, node: NodeId(4), votes: false, matched: None });
        nodes.get_mut(&NodeId(4)).unwrap().member = Some(99);
        assert_eq!(step(&list, &nodes, 2), Some(Step::Seat(99)));
        nodes.get_mut(&NodeId(4)).unwrap().member = Some(120);
        assert_eq!(step(&list, &nodes, 2), Some(Step::Dismiss(99)));
        nodes.get_mut(&NodeId(4)).unwrap().member = Some(40);
        assert_eq!(step(&list, &nodes, 2), None, "a newly assigned id is not removed");
    }

    #[test]
    fn voters_are_spread_over_zones() {
        let zone = |n: u64| {
            let name = if n <= 3 { "east" } else { "west" };
            (NodeId(n), name.to_owned())
        };
        let step = |members: &[MemberStatus]| {
            let (zones, kept) = ((1..=6).map(zone).collect(), BTreeSet::new());
            next(&Seen { members, me: NodeId(1), parity: 1, nodes: alive(6), zones, kept })
        };
        assert_eq!(step(&members(6, 2)), Some(Step::Seat(40)), "the east already has two voters");
        let mut list = members(6, 3);
        assert_eq!(step(&list), Some(Step::Seat(40)));
        list[3].votes = true;
        assert_eq!(step(&list), Some(Step::Unseat(30)));
        list[2].votes = false;
        assert_eq!(step(&list), None);
    }

    #[test]
    fn ineligible_and_suspect_nodes_are_not_promoted() {
        let mut nodes = alive(3);
        nodes.get_mut(&NodeId(2)).unwrap().may_vote = false;
        assert_eq!(step(&members(3, 1), &nodes, 2), None, "two candidates make one voter");
        let mut nodes = alive(4);
        nodes.get_mut(&NodeId(2)).unwrap().standing = Standing::Suspect;
        assert_eq!(step(&members(4, 1), &nodes, 2), Some(Step::Seat(30)));
    }
}
