//! Who votes. Whoever leads the log looks at the members and at who is alive, and takes one step at a time towards as many
//! voters as the cluster can have.
//!
//! - The number of voters is the largest odd one up to `2m + 1` and up to the nodes that may vote, and five at most. A
//!   failure never lowers it: a dead voter keeps its seat until another node can take it.
//! - The new one votes before the old one leaves. If the old one is back before it has left, there is one too many, and the
//!   last that was seated gives its vote up: it goes on following the log.
//! - Votes are spread over zones: a seat goes to where fewest vote, and where one zone has two voters more than another that has somebody
//!   to vote, one of them makes room.
//! - A node that an operator keeps from voting (`cairn raft remove`) is given no seat. If it has one, another node takes a seat first,
//!   where there is one that can. If it leads, it hands the lead over before that. A failure meanwhile lowers nothing either: whoever
//!   is only suspected is waited for, and a dead voter keeps its seat as ever.
//! - An id is dismissed once its node goes by a later one, so that nothing is kept for it. Not one that is later than what
//!   the node is known to go by: it may just have been given, and the news of it is slower than the log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_cluster::{Members, Standing};
use cairn_core::NodeId;
use cairn_core::follow;
use cairn_metadata::{Client, MemberStatus, MetadataNode};
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::rows::topology::NodeRow;
use cairn_state_machine::{Row, RowError};
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use crate::admin::status::nodes::registered;

/// Where each node is.
type Zones = BTreeMap<NodeId, String>;

/// How often it is looked whether there is a step to take.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// How long another voter may take until it leads.
const HAND_OVER_PATIENCE: Duration = Duration::from_secs(3);

/// More voters only make each write wait for more of them.
const VOTERS_MAX: usize = 5;

/// What is known when it is decided.
#[derive(Debug)]
struct Seen<'a> {
    members: &'a [MemberStatus],
    /// Who leads, which is this node.
    me: NodeId,
    /// How many losses the data survives.
    parity: usize,
    nodes: BTreeMap<NodeId, Node>,
    zones: Zones,
    /// Nodes that an operator keeps from voting.
    kept: BTreeSet<NodeId>,
}

/// This node, which hears of everybody else.
#[derive(Debug, Clone, Copy)]
pub struct Me {
    /// Which.
    pub node: NodeId,
    /// Under which id it takes part in the log.
    pub member: u64,
    /// Whether it may vote.
    pub may_vote: bool,
}

/// A node, as it says and as it is thought of.
#[derive(Debug, Clone, Copy)]
struct Node {
    standing: Standing,
    member: Option<u64>,
    may_vote: bool,
}

/// What is done next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// A member gets a vote.
    Seat(u64),
    /// A member gives up its vote.
    Unseat(u64),
    /// A member takes part no more.
    Dismiss(u64),
    /// A voter leads in the place of this node.
    Lead(u64),
}

/// How many voters there should be.
fn voters_wanted(parity: usize, candidates: usize) -> usize {
    let most = (2 * parity + 1).min(candidates).min(VOTERS_MAX);
    if most.is_multiple_of(2) { most.saturating_sub(1) } else { most }.max(1)
}

impl<'a> Seen<'a> {
    fn new(members: &'a [MemberStatus], me: Me, parity: usize, heard: &Members, kept: BTreeSet<NodeId>) -> Self {
        let mut nodes: BTreeMap<NodeId, Node> = heard.0.values().map(known).collect();
        nodes.insert(me.node, Node { standing: Standing::Alive, member: Some(me.member), may_vote: me.may_vote });
        Self { members, me: me.node, parity, nodes, zones: BTreeMap::new(), kept }
    }

    fn voters(&self) -> Vec<&MemberStatus> {
        self.members.iter().filter(|status| status.votes).collect()
    }

    /// How many vote in a node's zone.
    fn voters_around(&self, node: &NodeId) -> usize {
        let together = |voter: &&MemberStatus| voter.votes && self.zones.get(&voter.node) == self.zones.get(node);
        self.members.iter().filter(together).count()
    }

    /// How a node is thought of that may vote; none for any other.
    fn standing(&self, node: &NodeId) -> Option<Standing> {
        let known = self.nodes.get(node).filter(|known| known.may_vote && !self.kept.contains(node));
        known.map(|known| known.standing)
    }

    /// Whether a node could take a seat now.
    fn is_fit(&self, node: &NodeId) -> bool {
        self.standing(node) == Some(Standing::Alive)
    }

    /// Who is to lead in the place of this node, where it has to give up its vote.
    fn heir(&self) -> Option<u64> {
        let others =
            self.members.iter().filter(|other| other.votes && other.node != self.me && self.is_fit(&other.node));
        let next = others.max_by_key(|other| other.matched).filter(|_| self.kept.contains(&self.me));
        next.map(|next| next.member)
    }

    /// How many voters there should be.
    fn wanted(&self) -> usize {
        let mut voters = self.voters();
        let voting = voters.len();
        voters.retain(|voter| !self.kept.contains(&voter.node));
        let seated = |node: &NodeId| voters.iter().any(|voter| voter.node == *node);
        let candidates = self.nodes.keys().filter(|node| self.is_fit(node) || seated(node)).count();
        // One that is kept from voting holds its seat for whoever does not answer for a moment.
        let is_expected = |node: &NodeId| self.standing(node).is_some_and(|standing| standing != Standing::Dead);
        let expected = self.nodes.keys().filter(|node| is_expected(node) || seated(node)).count();
        voters_wanted(self.parity, candidates.max(voters.len()).max(expected.min(voting)))
    }

    /// The same now, and once this node is kept from voting, too.
    fn wanted_without(mut self, node: NodeId) -> (usize, usize) {
        let now = self.wanted();
        self.kept.insert(node);
        // No seat is promised to who may not come back.
        for known in self.nodes.values_mut().filter(|known| known.standing == Standing::Suspect) {
            known.standing = Standing::Dead;
        }
        (now, self.wanted())
    }
}

/// How many voters there should be, as this node sees it.
pub fn wanted(members: &[MemberStatus], me: Me, parity: usize, heard: &Members, nodes: &[(NodeId, NodeRow)]) -> usize {
    Seen::new(members, me, parity, heard, kept_from_voting(nodes)).wanted()
}

/// How many voters there should be, and how many once an operator keeps this node from voting, too.
pub fn wanted_without(
    node: NodeId,
    client: &Client,
    members: &[MemberStatus],
    me: Me,
    heard: &Members,
) -> Result<(usize, usize), RowError> {
    let Some((parity, nodes)) = look(client)? else { return Ok((1, 1)) };
    Ok(Seen::new(members, me, parity, heard, kept_from_voting(&nodes)).wanted_without(node))
}

/// The nodes that an operator keeps from voting, by the rows that are here.
pub fn kept(rows: &impl cairn_state_machine::RowSource) -> Result<BTreeSet<NodeId>, RowError> {
    Ok(kept_from_voting(&registered(rows)?))
}

/// The nodes that an operator keeps from voting.
fn kept_from_voting(nodes: &[(NodeId, NodeRow)]) -> BTreeSet<NodeId> {
    nodes.iter().filter(|(_, row)| row.no_vote_since.is_some()).map(|(node, _)| *node).collect()
}

fn next(seen: &Seen<'_>) -> Option<Step> {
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
        // Without the dead one fewer would be wanted next, and its failure would have lowered the number. So it keeps its seat, and
        // who is kept from voting goes, where a majority of the others is there.
        let there = voters.iter().filter(|voter| is_there(voter)).count();
        let leaves = voters.iter().find(|voter| voter.node != seen.me && is_kept(voter) && is_there(voter));
        if let Some(leaves) = leaves.filter(|_| 2 * (there - 1) > voters.len() - 1) {
            return Some(Step::Unseat(leaves.member));
        }
    }
    // Only while all of them are there: a failure never lowers the number of voters.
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
    // A node that came back under another id takes its old seat over: seating it gives the old one up.
    let returned = seen
        .members
        .iter()
        .filter(|status| !status.votes && seen.is_fit(&status.node))
        .find(|status| announced(status) && seated(&status.node));
    // Then there is one too many, and somebody of the zone with the most gives the vote up.
    let crowded = voters.iter().map(|voter| seen.voters_around(&voter.node)).max().unwrap_or(0);
    let elsewhere = free.filter(|status| all_there && seen.voters_around(&status.node) + 1 < crowded);
    returned.or(elsewhere).map(|status| Step::Seat(status.member))
}

/// The nodes as the log has them.
type Registered = Vec<(NodeId, NodeRow)>;

/// How many losses the data survives, and what the log says of the nodes. Nothing before the cluster is formed.
fn look(client: &Client) -> Result<Option<(usize, Registered)>, RowError> {
    let view = client.read_stale();
    let Some(standard) = ProfileRow::get(&view, &ProfileId::STANDARD)? else { return Ok(None) };
    Ok(Some((standard.geometry.m(), registered(&view)?)))
}

/// Looks after the voters for as long as this node lives, whenever it leads.
pub async fn look_after(
    node: MetadataNode,
    client: Client,
    me: Me,
    members: follow::Receiver<Arc<Members>>,
    stop: CancellationToken,
) {
    let mut ticks = tokio::time::interval(LOOK_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while stop.run_until_cancelled(ticks.tick()).await.is_some() {
        let status = node.status();
        if status.leader != Some(status.voter) {
            continue;
        }
        let (parity, nodes) = match look(&client) {
            Ok(Some(found)) => found,
            Ok(None) => continue,
            Err(error) => {
                tracing::warn!(%error, "the rows cannot be read, so the voters stay as they are");
                continue;
            }
        };
        let heard = members.borrow().clone();
        let kept = kept_from_voting(&nodes);
        let zones = nodes.into_iter().map(|(node, row)| (node, row.zone)).collect();
        let step = next(&Seen { zones, ..Seen::new(&status.members, me, parity, &heard, kept) });
        let Some(step) = step else { continue };
        let done = match step {
            Step::Seat(member) => stop.run_until_cancelled(client.seat(member)).await,
            Step::Unseat(member) => stop.run_until_cancelled(client.unseat(member)).await,
            Step::Dismiss(member) => stop.run_until_cancelled(client.dismiss(member)).await,
            Step::Lead(member) => stop.run_until_cancelled(node.hand_lead(member, HAND_OVER_PATIENCE)).await,
        };
        match done {
            Some(Ok(())) => tracing::info!(?step, "the members of the log were changed"),
            // It is looked at again, and by then something may have caught up.
            Some(Err(error)) => tracing::debug!(%error, ?step, "the members of the log could not be changed yet"),
            None => return,
        }
    }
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

    /// Nodes 1 to `count`, each a member of ten times its number; the first `voting` vote.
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

    /// The same where an operator keeps some from voting.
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
    fn who_is_kept_from_voting_goes_once_another_has_its_seat() {
        let (mut list, mut nodes) = (members(4, 3), alive(4));
        assert_eq!(step_without(&[2], &list, &nodes, 1), Some(Step::Seat(40)));
        list[3].votes = true;
        nodes.get_mut(&NodeId(3)).unwrap().standing = Standing::Suspect;
        assert_eq!(step_without(&[2], &list, &nodes, 1), None, "not while a majority might miss it");
        assert_eq!(step_without(&[2], &list, &alive(4), 1), Some(Step::Unseat(20)));
        list[1].votes = false;
        assert_eq!(step_without(&[2], &list, &alive(4), 1), None, "and is given no other");
        // Without another node there are fewer voters, and never an even number.
        let mut list = members(3, 3);
        assert_eq!(step_without(&[2], &list, &alive(3), 1), Some(Step::Unseat(20)));
        list[1].votes = false;
        assert_eq!(step_without(&[2], &list, &alive(3), 1), Some(Step::Unseat(30)));
        list[2].votes = false;
        assert_eq!(step_without(&[2], &list, &alive(3), 1), None);
        assert_eq!(step_without(&[], &list, &alive(3), 1), Some(Step::Seat(20)), "until it may again");
    }

    #[test]
    fn a_failure_beside_a_removal_lowers_nothing() {
        let with = |node, standing| {
            let mut nodes = alive(4);
            nodes.get_mut(&NodeId(node)).unwrap().standing = standing;
            nodes
        };
        // Another has taken the seat already, and a third one dies before it is given up.
        let (mut list, nodes) = (members(4, 4), with(3, Standing::Dead));
        assert_eq!(step_without(&[2], &list, &nodes, 1), Some(Step::Unseat(20)));
        list[1].votes = false;
        assert_eq!(step_without(&[2], &list, &nodes, 1), None, "the dead one keeps its seat");
        // Who was to take the seat does not answer for a moment.
        let (list, nodes) = (members(4, 3), with(4, Standing::Suspect));
        assert_eq!(step_without(&[2], &list, &nodes, 1), None);
        let seen =
            Seen { members: &list, me: NodeId(1), parity: 1, nodes, zones: BTreeMap::new(), kept: BTreeSet::new() };
        assert_eq!(seen.wanted_without(NodeId(2)), (3, 1), "but nobody counts on it beforehand");
    }

    #[test]
    fn it_is_known_beforehand_whether_another_can_take_a_seat() {
        let without = |count, node| {
            let list = members(count, 3);
            let (nodes, zones, kept) = (alive(count), BTreeMap::new(), BTreeSet::new());
            Seen { members: &list, me: NodeId(1), parity: 1, nodes, zones, kept }.wanted_without(NodeId(node))
        };
        assert_eq!([without(4, 2), without(4, 4), without(4, 1)], [(3, 3); 3]);
        assert_eq!([without(3, 2), without(3, 1)], [(3, 1); 2]);
    }

    #[test]
    fn who_leads_and_is_kept_from_voting_hands_the_lead_over() {
        let list = members(3, 3);
        assert!(matches!(step_without(&[1], &list, &alive(3), 1), Some(Step::Lead(20 | 30))));
        assert_eq!(step_without(&[1, 2], &list, &alive(3), 1), Some(Step::Lead(30)));
        // Alone it goes on until there is somebody.
        assert_eq!(step_without(&[1], &members(2, 1), &alive(2), 1), Some(Step::Seat(20)));
        assert_eq!(step_without(&[1], &members(1, 1), &alive(1), 1), None);
    }

    #[test]
    fn as_many_vote_as_the_losses_ask_for_and_always_an_odd_number() {
        for (parity, candidates, wanted) in
            [(0, 6, 1), (1, 6, 3), (2, 6, 5), (2, 4, 3), (2, 2, 1), (4, 20, 5), (2, 1, 1)]
        {
            assert_eq!(voters_wanted(parity, candidates), wanted, "{parity} {candidates}");
        }
    }

    #[test]
    fn nodes_are_seated_until_there_are_enough() {
        let mut list = members(6, 1);
        for expected in [20, 30, 40, 50] {
            assert_eq!(step(&list, &alive(6), 2), Some(Step::Seat(expected)));
            list.iter_mut().find(|status| status.member == expected).unwrap().votes = true;
        }
        assert_eq!(step(&list, &alive(6), 2), None);
    }

    #[test]
    fn a_dead_voter_leaves_after_another_took_its_seat() {
        let (mut list, mut nodes) = (members(6, 5), alive(6));
        nodes.get_mut(&NodeId(3)).unwrap().standing = Standing::Suspect;
        assert_eq!(step(&list, &nodes, 2), None, "suspicion changes nothing");
        nodes.get_mut(&NodeId(3)).unwrap().standing = Standing::Dead;
        assert_eq!(step(&list, &nodes, 2), Some(Step::Seat(60)));
        list[5].votes = true;
        assert_eq!(step(&list, &nodes, 2), Some(Step::Dismiss(30)));
        list.remove(2);
        assert_eq!(step(&list, &nodes, 2), None);
    }

    #[test]
    fn a_dead_voter_that_is_back_before_it_has_left_keeps_its_seat() {
        let (list, mut nodes) = (members(6, 6), alive(6));
        assert_eq!(step(&list, &nodes, 2), Some(Step::Unseat(60)), "six vote, and all are there");
        nodes.get_mut(&NodeId(3)).unwrap().standing = Standing::Suspect;
        assert_eq!(step(&list, &nodes, 2), None, "nobody gives up a vote while one does not answer");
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
        assert_eq!(next(&led_by_the_last), Some(Step::Unseat(50)), "whoever leads keeps its own");
    }

    #[test]
    fn without_another_node_a_dead_voter_keeps_its_seat() {
        let (list, mut nodes) = (members(5, 5), alive(5));
        nodes.get_mut(&NodeId(2)).unwrap().standing = Standing::Dead;
        assert_eq!(step(&list, &nodes, 2), None);
    }

    #[test]
    fn a_node_with_another_id_gets_its_seat_back_and_unused_ids_go() {
        let (mut list, mut nodes) = (members(5, 5), alive(5));
        list.push(MemberStatus { member: 99, node: NodeId(4), votes: false, matched: None });
        nodes.get_mut(&NodeId(4)).unwrap().member = Some(99);
        assert_eq!(step(&list, &nodes, 2), Some(Step::Seat(99)));
        nodes.get_mut(&NodeId(4)).unwrap().member = Some(120);
        assert_eq!(step(&list, &nodes, 2), Some(Step::Dismiss(99)));
        nodes.get_mut(&NodeId(4)).unwrap().member = Some(40);
        assert_eq!(step(&list, &nodes, 2), None, "an id that was given a moment ago is not taken away again");
    }

    #[test]
    fn votes_are_spread_over_zones() {
        let zone = |n: u64| {
            let name = if n <= 3 { "east" } else { "west" };
            (NodeId(n), name.to_owned())
        };
        let step = |members: &[MemberStatus]| {
            let (zones, kept) = ((1..=6).map(zone).collect(), BTreeSet::new());
            next(&Seen { members, me: NodeId(1), parity: 1, nodes: alive(6), zones, kept })
        };
        assert_eq!(step(&members(6, 2)), Some(Step::Seat(40)), "two vote in the east already");
        let mut list = members(6, 3);
        assert_eq!(step(&list), Some(Step::Seat(40)));
        list[3].votes = true;
        assert_eq!(step(&list), Some(Step::Unseat(30)));
        list[2].votes = false;
        assert_eq!(step(&list), None);
    }

    #[test]
    fn who_may_not_vote_or_is_away_is_not_seated() {
        let mut nodes = alive(3);
        nodes.get_mut(&NodeId(2)).unwrap().may_vote = false;
        assert_eq!(step(&members(3, 1), &nodes, 2), None, "two candidates make one voter");
        let mut nodes = alive(4);
        nodes.get_mut(&NodeId(2)).unwrap().standing = Standing::Suspect;
        assert_eq!(step(&members(4, 1), &nodes, 2), Some(Step::Seat(30)));
    }
}
