//! Asks the running nodes what they have, and decides from their answers whether a recovery may proceed and from which copy.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cairn_cluster::service::Declined;
use cairn_cluster::{CallError, ConnectError, Keyring, Network, Pool, Target};
use cairn_core::{ClusterId, Entropy, LogIndex, NodeId};
use cairn_metadata::export::CopyStatus;
use futures::future::join_all;
use tokio::time::Instant;

use super::Refusal;
use super::stopped_node::StoppedNode;
use crate::config::cluster_file::ClusterFile;
use crate::config::cluster_secret::ClusterSecret;
use crate::peers::node_info;
use crate::peers::recovery::{self as rpc, LogState, NodeState, RequestError};

/// How long to wait for a peer that is opening its drives or its log.
const START_TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The limit on the addresses that a survey asks, which is as many as a connection pool holds.
const ADDRESSES_MAX: usize = 1024;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Answer {
    pub address: SocketAddr,
    pub state: NodeState,
}

#[derive(Debug, Default)]
pub(super) struct Survey {
    pub answers: BTreeMap<NodeId, Answer>,
    pub asked: BTreeSet<SocketAddr>,
}

/// Connects to the peers as a process that is no node and belongs to no generation.
#[derive(Debug)]
pub(super) struct Surveyor {
    cluster: ClusterId,
    node: NodeId,
    keys: Arc<Keyring>,
    network: Arc<dyn Network>,
    entropy: Arc<dyn Entropy>,
}

impl Surveyor {
    /// If the cluster file is lost, a random secret is used. Every running node then refuses the connection, but that still shows
    /// that the node is running.
    pub fn new(node: &StoppedNode, network: Arc<dyn Network>) -> Self {
        let (cluster, entropy) = (node.locked.cluster(), node.env.entropy.clone());
        let unknown = || ClusterFile::new(cluster, ClusterSecret::generate(&*entropy));
        let mut keys = node.cluster_file.clone().unwrap_or_else(unknown).peer_secrets.keys(cluster);
        // A node with empty drives accepts only the discovery keys.
        keys.accepted.append(&mut keys.discovery);
        Self { cluster, node: node.locked.node(), keys: Keyring::new(keys), network, entropy }
    }

    /// A new pool that knows the addresses of the nodes that answered. Being new, it is not delayed by earlier failures.
    pub fn pool(&self, survey: &Survey) -> Arc<Pool> {
        let temporary_id = NodeId(self.entropy.next_u64().max(1));
        let pool = Pool::new(temporary_id, self.keys.clone(), self.network.clone(), self.entropy.clone());
        survey.answers.iter().for_each(|(node, answer)| pool.set_address(*node, answer.address));
        pool
    }

    /// Asks those of `addresses` that the survey has not asked yet, and the nodes that their answers name.
    pub async fn ask(
        &self,
        survey: &mut Survey,
        addresses: impl IntoIterator<Item = SocketAddr>,
    ) -> Result<(), Refusal> {
        let mut next: Vec<SocketAddr> = addresses.into_iter().collect();
        loop {
            next.retain(|address| survey.asked.len() < ADDRESSES_MAX && survey.asked.insert(*address));
            if next.is_empty() {
                return Ok(());
            }
            let pool = self.pool(survey);
            for answer in join_all(next.drain(..).map(|address| self.ask_one(&pool, address))).await {
                let Some((node, answer)) = answer? else { continue };
                next.extend(parse_addresses(&answer.state.addresses));
                survey.answers.entry(node).or_insert(answer);
            }
        }
    }

    /// Returns `None` if no node of this cluster runs at the address.
    async fn ask_one(&self, pool: &Pool, peer: SocketAddr) -> Result<Option<(NodeId, Answer)>, Refusal> {
        let deadline = Instant::now() + START_TIMEOUT;
        let (node, mut state) = loop {
            match rpc::request_state(pool, Target::Address(peer)).await {
                Ok((_, state)) if state.cluster != self.cluster => return Ok(None),
                Ok((node, _)) if node == self.node => return Err(Refusal::RunsElsewhere { node, peer }),
                Ok((node, state)) if state.log != LogState::Opening => break (node, state),
                Ok(_) if Instant::now() < deadline => tokio::time::sleep(POLL_INTERVAL).await,
                Ok(_) => return Err(Refusal::StillStarting(peer)),
                Err(error) if is_absent(&error) => {
                    tracing::info!(%error, "a peer does not answer");
                    return Ok(None);
                }
                Err(error) => return Err(Refusal::Unidentified { peer, reason: error.to_string() }),
            }
        };
        // Also ask for the nodes that the peer knows from gossip, because the peer may have no rows that list them.
        match node_info::request(pool, peer).await {
            Ok(info) => state.addresses.extend(info.nodes.into_iter().map(|known| known.address)),
            Err(error) => tracing::info!(%error, "a peer does not list the nodes that it knows"),
        }
        Ok(Some((node, Answer { address: peer, state })))
    }
}

/// Whether the error proves that no member runs at the address. After any other error, a quorum may still exist.
fn is_absent(error: &RequestError) -> bool {
    match error {
        RequestError::Call(CallError::Unreachable(_, ConnectError::Other(_))) => true,
        // This is how a node with empty drives responds while it is still looking for its cluster.
        RequestError::Call(CallError::Declined(_, Declined::NotReady)) => true,
        _ => false,
    }
}

pub(super) fn parse_addresses(addresses: &[String]) -> Vec<SocketAddr> {
    addresses.iter().filter_map(|address| address.parse().ok()).collect()
}

/// Orders copies of the metadata. The one with the highest rank has every committed entry that any of them has.
pub(super) fn rank(generation: u64, copy: &CopyStatus) -> (u64, u64, LogIndex) {
    (generation, copy.term, copy.index)
}

/// Whether these copies, all of one generation, can elect a leader. The voters are taken from the most advanced copy.
fn is_quorum(copies: &[&CopyStatus]) -> bool {
    let is_present = |voter: &&u64| copies.iter().any(|copy| copy.member == **voter && copy.halted_at.is_none());
    let best = copies.iter().max_by_key(|copy| rank(0, copy));
    best.is_some_and(|best| best.voters.iter().all(|set| 2 * set.iter().filter(is_present).count() > set.len()))
}

impl Survey {
    pub fn copies(&self) -> impl Iterator<Item = (NodeId, &Answer, &CopyStatus)> {
        self.answers.iter().filter_map(|(node, answer)| Some((*node, answer, answer.state.log.copy()?)))
    }

    /// The peer with the most advanced copy, and its rank.
    pub fn best(&self) -> Option<(NodeId, (u64, u64, LogIndex))> {
        self.copies().map(|(node, answer, copy)| (node, rank(answer.state.generation, copy))).max_by_key(|best| best.1)
    }

    /// The highest generation or log index that any peer mentions.
    pub fn highest_index(&self) -> LogIndex {
        let highest = |NodeState { generation, consent, log, .. }: &NodeState| {
            (*generation).max(consent.unwrap_or(0)).max(log.copy().map_or(0, |copy| copy.index.0))
        };
        LogIndex(self.answers.values().map(|answer| highest(&answer.state)).max().unwrap_or(0))
    }

    /// Refuses a recovery if there is a quorum or a newer generation. `local` is this node's metadata copy, if it can vote.
    pub fn require_no_quorum(&self, own_generation: u64, local: Option<&CopyStatus>) -> Result<(), Refusal> {
        if let Some(newer) = self.answers.values().find(|answer| answer.state.generation > own_generation) {
            return Err(Refusal::NewerGeneration { peer: newer.address, generation: newer.state.generation });
        }
        let generations = self.answers.values().map(|answer| answer.state.generation).chain([own_generation]);
        for generation in generations.collect::<BTreeSet<_>>() {
            let peers = || {
                self.copies()
                    .filter(|(_, answer, copy)| answer.state.generation == generation && copy.member != rpc::NO_MEMBER)
            };
            let mut copies: Vec<&CopyStatus> = peers().map(|(.., copy)| copy).collect();
            if is_quorum(&copies) {
                let names: Vec<String> = peers().map(|(_, answer, _)| answer.address.to_string()).collect();
                return Err(Refusal::QuorumRunning(names.join(", ")));
            }
            copies.extend(local.filter(|_| generation == own_generation));
            if is_quorum(&copies) {
                return Err(Refusal::QuorumWithThisNode);
            }
        }
        Ok(())
    }

    /// Refuses if a peer's metadata is more advanced than the rank `known`. For a peer that the `earlier` survey has seen, only
    /// committed entries count, because a leader keeps appending after it has lost its quorum.
    pub fn require_nothing_beyond(&self, known: Option<(u64, u64, LogIndex)>, earlier: &Self) -> Result<(), Refusal> {
        for (node, answer, copy) in self.copies() {
            let was_seen = earlier.copies().any(|(other, ..)| other == node);
            let index = if was_seen { copy.applied.index } else { copy.index };
            if Some((answer.state.generation, copy.term, index)) > known {
                return Err(Refusal::Changed(answer.address));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::WallTime;
    use cairn_state_machine::rows::backup::LogPoint;

    use super::*;

    const FIVE: &[&[u64]] = &[&[1, 2, 3, 4, 5]];

    fn copy(member: u64, (term, index): (u64, u64), voters: &[&[u64]]) -> CopyStatus {
        let (index, voters) = (LogIndex(index), voters.iter().map(|set| set.to_vec()).collect());
        CopyStatus {
            member,
            term,
            index,
            applied: LogPoint { index, time: WallTime(0) },
            voters,
            halted_at: None,
            applied_max: LogIndex(0),
        }
    }

    /// A survey of peers with these generations and metadata copies. Each peer's node id equals its member id.
    fn survey(peers: impl IntoIterator<Item = (u64, CopyStatus)>) -> Survey {
        let answer = |(generation, copy): (u64, CopyStatus)| {
            let (node, address) = (NodeId(copy.member), SocketAddr::from(([10, 0, 0, copy.member as u8], 7000)));
            let (cluster, log) = (ClusterId(1), LogState::Open(copy));
            let state =
                NodeState { cluster, generation, consent: None, log, drives: Vec::new(), addresses: Vec::new() };
            (node, Answer { address, state })
        };
        Survey { answers: peers.into_iter().map(answer).collect(), ..Survey::default() }
    }

    fn of_five(members: &[u64]) -> Survey {
        survey(members.iter().map(|member| (0, copy(*member, (3, 100), FIVE))))
    }

    #[test]
    fn majority_of_voters_is_refused() {
        let local = copy(1, (3, 100), FIVE);
        assert_eq!(of_five(&[2]).require_no_quorum(0, Some(&local)), Ok(()));
        assert_eq!(of_five(&[2, 9]).require_no_quorum(0, Some(&local)), Ok(()), "a learner does not count");
        assert_eq!(of_five(&[2, 3]).require_no_quorum(0, Some(&local)), Err(Refusal::QuorumWithThisNode));
        assert_eq!(of_five(&[2, 3]).require_no_quorum(0, None), Ok(()));
        for generation in [0, 70] {
            assert!(matches!(of_five(&[2, 3, 4]).require_no_quorum(generation, None), Err(Refusal::QuorumRunning(_))));
        }
    }

    #[test]
    fn quorum_follows_the_latest_membership_and_needs_both_sets_of_a_change() {
        let joint: &[&[u64]] = &[&[1, 2, 3], &[1, 2, 3, 4, 5]];
        let peers = |members: [u64; 3]| survey(members.map(|member| (0, copy(member, (3, 100), joint))));
        assert_eq!(peers([3, 4, 5]).require_no_quorum(0, None), Ok(()));
        assert!(peers([2, 3, 4]).require_no_quorum(0, None).is_err());
        let stale = survey([(0, copy(2, (1, 10), &[&[1, 2, 3]])), (0, copy(3, (3, 100), FIVE))]);
        assert_eq!(stale.require_no_quorum(0, None), Ok(()));
    }

    #[test]
    fn running_peer_of_a_newer_generation_is_refused() {
        let peers = survey([(70, copy(71, (4, 90), &[&[70, 71, 72]]))]);
        assert!(matches!(peers.require_no_quorum(0, None), Err(Refusal::NewerGeneration { generation: 70, .. })));
        assert_eq!(peers.require_no_quorum(70, None), Ok(()));
    }

    #[test]
    fn generation_counts_before_term_and_term_before_index() {
        let (longer, later, newer) = (copy(2, (3, 900), FIVE), copy(3, (4, 100), FIVE), copy(4, (2, 80), FIVE));
        let peers = survey([(0, longer), (0, later.clone())]);
        assert_eq!((peers.best().unwrap().0, peers.highest_index()), (NodeId(3), LogIndex(900)));
        assert_eq!(survey([(0, later), (70, newer)]).best().unwrap().0, NodeId(4));
    }

    #[test]
    fn plan_is_void_after_a_commit_or_a_better_copy_but_not_after_an_append() {
        let planned = copy(2, (3, 100), FIVE);
        let (known, earlier) = (Some(rank(0, &planned)), survey([(0, planned.clone())]));
        let is_valid = |copy| survey([(0, copy)]).require_nothing_beyond(known, &earlier).is_ok();
        let appended = CopyStatus { index: LogIndex(105), ..planned };
        assert!(is_valid(appended.clone()) && is_valid(copy(3, (3, 100), FIVE)));
        assert!(!is_valid(CopyStatus { member: 3, ..appended }));
        assert!(!is_valid(copy(2, (3, 105), FIVE)) && !is_valid(copy(2, (4, 100), FIVE)));
    }
}
