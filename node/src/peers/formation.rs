//! How nodes with empty drives find their cluster, or agree to create one (`docs/design/cluster.md#formation`).
//!
//! ```text
//! ask every listed peer -> one belongs to a cluster                           -> join that cluster
//!                       -> all are empty and see the same processes as I do   -> the first in the list creates it
//!                       -> otherwise                                          -> ask again
//! ```
//!
//! No second cluster is created while any listed peer has data: a member never reports that it is empty, and a peer that does not
//! respond prevents the creation. An empty node writes nothing until it has decided. A storage-only node takes part, but is never
//! the one that creates the cluster.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use cairn_cluster::service::{Declined, Reply, Request, ServiceError};
use cairn_cluster::{
    Call, CallError, Class, ConnectError, Listener, ListenerOptions, Network, Pool, Service, ServiceId, Services,
    Target,
};
use cairn_core::{ClusterId, Entropy, NodeId, watch};
use futures::FutureExt as _;
use futures::future::{BoxFuture, join_all};
use minicbor::{Decode, Encode};

use crate::config::address::Address;
use crate::config::cluster_secret::ClusterSecret;
use crate::config::peer_secrets::discovery_key;
use crate::peers::rpc::FORMATION;
use crate::peers::seeds::{Seed, Seeds};
use crate::terminal;

const TIMEOUT: Duration = Duration::from_secs(3);

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A problem is printed after it has lasted this many polls, because a starting or stopping peer causes brief problems.
const REPORT_AFTER_ROUNDS: u32 = 8;

/// The limit on the peers that one message names.
const NAMES_SHOWN_MAX: usize = 8;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum PeerState {
    #[n(0)]
    Member(#[n(0)] ClusterId),
    #[n(1)]
    Empty(#[n(0)] EmptyNode),
    /// The node belonged to a cluster, but its drives are empty. The disks may only be unmounted.
    #[n(2)]
    Returning,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct EmptyNode {
    /// A hash of its peer list.
    #[n(0)]
    list: u64,
    /// The beginning of the node's peer list as text, for messages.
    #[n(1)]
    list_text: String,
    /// A hash of the process ids that responded to the node, in the order of its peer list. `None` until all peers have responded
    /// as empty. Equal hashes show that two nodes reach the same processes.
    #[n(2)]
    view: Option<u64>,
    /// The cluster for which its drives were formatted in an interrupted attempt.
    #[n(3)]
    formatted_for: Option<ClusterId>,
    #[n(4)]
    #[cbor(default)]
    storage_only: bool,
}

impl PeerState {
    pub fn encoded(&self) -> Bytes {
        minicbor::to_vec(self).expect("encoding to memory cannot fail").into()
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Response {
    /// The responding process's id, which may be temporary, and its state.
    State(NodeId, PeerState),
    Absent,
    /// The peer responded, but cannot take part. The text is printed after the peer's name.
    Problem(String),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decision {
    Join(ClusterId),
    /// Create the cluster. The id is that of an interrupted attempt, if there was one.
    Create(Option<ClusterId>),
}

/// The result of asking every peer once.
#[derive(Debug, Default, PartialEq, Eq)]
struct Round {
    decision: Option<Decision>,
    view: Option<u64>,
    problems: BTreeSet<String>,
}

fn hash(items: impl IntoIterator<Item = impl ToString>) -> u64 {
    let text: String = items.into_iter().map(|item| item.to_string() + "\n").collect();
    u64::from_be_bytes(*blake3::hash(text.as_bytes()).as_bytes().first_chunk().expect("a hash has 32 bytes"))
}

fn list_text<'a>(names: impl ExactSizeIterator<Item = &'a Address>) -> String {
    let more = names.len().checked_sub(NAMES_SHOWN_MAX + 1).map(|more| format!(" and {} more", more + 1));
    names.take(NAMES_SHOWN_MAX).map(Address::to_string).collect::<Vec<_>>().join(", ") + &more.unwrap_or_default()
}

/// Decides from the responses of all peers, in the order of the list. `process` is this node's temporary id.
fn evaluate(process: NodeId, own: &EmptyNode, responses: &[(Address, Response)]) -> Round {
    let (mut round, mut clusters, mut empty, mut absent) = (Round::default(), BTreeSet::new(), Vec::new(), Vec::new());
    let mut returning = Vec::new();
    for (name, response) in responses {
        match response {
            Response::State(_, PeerState::Member(cluster)) => _ = clusters.insert(*cluster),
            Response::State(_, PeerState::Returning) => returning.push(name),
            Response::State(_, PeerState::Empty(peer)) if peer.list != own.list => {
                let (theirs, ours) = (&peer.list_text, &own.list_text);
                round.problems.insert(format!(
                    "{name} lists other peers ({theirs}) than this node ({ours}): no cluster forms until the lists are equal"
                ));
            }
            Response::State(id, PeerState::Empty(_)) if empty.iter().any(|(other, _)| other == id) => {
                round.problems.insert(format!("{name} is a second name of another peer: list every node once"));
            }
            Response::State(id, PeerState::Empty(peer)) => empty.push((*id, peer)),
            Response::Absent => absent.push(name),
            Response::Problem(problem) => _ = round.problems.insert(format!("{name} {problem}")),
        }
    }
    let is_complete = empty.len() == responses.len();
    if is_complete {
        clusters.extend(empty.iter().filter_map(|(_, peer)| peer.formatted_for));
        round.view = Some(hash(empty.iter().map(|(id, _)| id)));
    }
    if clusters.len() > 1 {
        let ids = clusters.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        round.problems.insert(format!("the peers belong to different clusters ({ids}): list only the nodes of one"));
    } else if is_complete {
        // All peers must see the same processes. Otherwise two nodes could each believe that they are listed first.
        let is_agreed = empty.iter().all(|(_, peer)| peer.view == round.view);
        let creator = empty.iter().find(|(_, peer)| !peer.storage_only);
        let is_first = creator.is_some_and(|(id, _)| *id == process);
        if creator.is_none() {
            round.problems.insert(
                "all listed peers are storage-only, so none can create the cluster: list a node with the role `metadata`"
                    .to_owned(),
            );
        }
        round.decision = (is_agreed && is_first).then(|| Decision::Create(clusters.pop_first()));
        if !is_agreed {
            round
                .problems
                .insert("not all peers reach the same nodes under the listed names: check their DNS".to_owned());
        }
    } else if let Some(cluster) = clusters.pop_first() {
        round.decision = Some(Decision::Join(cluster));
    } else if absent.is_empty() && round.problems.is_empty() && !returning.is_empty() {
        // A peer with a problem, such as one that rejects the secret, may well have data.
        round.problems.insert(format!(
            "no peer has data, but {} belonged to a cluster: mount the drives. To form a new cluster instead, stop all nodes and \
             remove cluster.json from their state directories",
            list_text(returning.into_iter())
        ));
    } else if !absent.is_empty() {
        round.problems.insert(format!("waiting for {} to start", list_text(absent.into_iter())));
    }
    round
}

/// A node that does not know its cluster yet. It authenticates with the shared secret alone.
#[derive(Debug)]
pub struct Applicant<'a> {
    pub secret: ClusterSecret,
    pub peers: &'a Seeds,
    pub network: &'a Arc<dyn Network>,
    pub entropy: &'a Arc<dyn Entropy>,
    pub storage_only: bool,
}

/// What a node that has no data knows about its past.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum History {
    /// The id is that of an interrupted attempt to join or create a cluster.
    New(Option<ClusterId>),
    /// The node once belonged to a cluster, so it may join one but never creates one.
    Returning,
}

#[derive(Debug)]
struct StateService(watch::Receiver<PeerState>);

impl Service for StateService {
    fn handle(&self, request: Request) -> BoxFuture<'_, Result<Reply, ServiceError>> {
        let state = self.0.borrow().encoded();
        let reply = if request.method == FORMATION { Ok(Reply::head(state)) } else { Err(Declined::NotReady.into()) };
        std::future::ready(reply).boxed()
    }
}

impl Applicant<'_> {
    fn temporary_id(&self) -> NodeId {
        NodeId(self.entropy.next_u64().max(1))
    }

    async fn ask_all(&self) -> Vec<(Address, Response)> {
        // Use a new pool, so that no backoff delays the calls. Its id differs from the listener's, so that the node can connect
        // to itself.
        let pool =
            Pool::new(self.temporary_id(), discovery_key(&self.secret), self.network.clone(), self.entropy.clone());
        let ask = async |Seed { name, addresses }| {
            (name, combine(join_all(addresses.into_iter().map(|address| ask(&pool, address))).await))
        };
        join_all(self.peers.current().into_iter().map(ask)).await
    }

    /// A message for each peer that rejects the secret. Empty if any peer accepts it.
    pub async fn rejections(&self) -> Vec<String> {
        let mut problems = Vec::new();
        for (name, response) in self.ask_all().await {
            match response {
                Response::State(..) => return Vec::new(),
                Response::Problem(problem) => problems.push(format!("{name} {problem}")),
                Response::Absent => {}
            }
        }
        problems
    }

    /// Waits until it can decide to join or create a cluster. Also returns how many of the peers were seen running.
    pub async fn decide(&self, listen: SocketAddr, history: History) -> anyhow::Result<(Decision, usize)> {
        let names: Vec<Address> = self.peers.current().into_iter().map(|seed| seed.name).collect();
        let formatted_for = if let History::New(cluster) = history { cluster } else { None };
        let (list, list_text, storage_only) = (hash(&names), list_text(names.iter()), self.storage_only);
        let own = EmptyNode { list, list_text, view: None, formatted_for, storage_only };
        let state = |view| match history {
            History::New(_) => PeerState::Empty(EmptyNode { view, ..own.clone() }),
            History::Returning => PeerState::Returning,
        };
        let (process, (published, current)) = (self.temporary_id(), watch::channel(state(None)));
        let services = Services::default().with(ServiceId::CONTROL, Arc::new(StateService(current)));
        let options = ListenerOptions {
            node: process,
            keys: discovery_key(&self.secret).into(),
            address: listen,
            services,
            memory_bytes: ListenerOptions::MEMORY_BYTES,
            links: Default::default(),
        };
        let listener = Listener::start(options, &**self.network, self.entropy.clone()).await;
        let listener = listener.with_context(|| format!("cannot listen for other nodes on {listen}"))?;
        let (mut seen, mut ages) = (BTreeSet::new(), std::collections::BTreeMap::<String, u32>::new());
        loop {
            let responses = self.ask_all().await;
            let Round { decision, view, problems } = evaluate(process, &own, &responses);
            seen.extend(
                responses.into_iter().filter(|(_, it)| matches!(it, Response::State(..))).map(|(name, _)| name),
            );
            if let Some(decision) = decision {
                listener.stop().await;
                return Ok((decision, seen.len()));
            }
            published.replace(state(view));
            ages.retain(|problem, _| problems.contains(problem));
            for problem in problems {
                let age = ages.entry(problem.clone()).or_default();
                *age = age.saturating_add(1);
                if *age == REPORT_AFTER_ROUNDS {
                    terminal::notice(problem);
                }
            }
            // A long peer list is polled less often, because every node asks every other.
            tokio::time::sleep(POLL_INTERVAL * (1 + names.len() as u32 / 16)).await;
        }
    }
}

async fn ask(pool: &Pool, address: SocketAddr) -> Response {
    let call = Call::new(ServiceId::CONTROL, FORMATION, Bytes::new());
    match pool.call(Target::Address(address), Class::Control, call, TIMEOUT).await {
        Ok(reply) => match minicbor::decode(&reply.head) {
            Ok(state) => Response::State(reply.from, state),
            Err(_) => Response::Problem("runs an incompatible release".to_owned()),
        },
        Err(CallError::Unreachable(_, ConnectError::ClosedInHandshake)) => Response::Problem(
            "does not accept this node's cluster secret, or differs in its use of TLS. If the secret was rotated, use the \
             output of `cairn node token` as the secret"
                .to_owned(),
        ),
        Err(CallError::Rejected(_, rejection)) => Response::Problem(format!("rejects this node: {rejection}")),
        Err(CallError::Unreachable(_, ConnectError::Tls(reason))) => {
            Response::Problem(format!("cannot be reached over TLS: {reason}"))
        }
        Err(error) => {
            tracing::debug!(%error, "a peer did not respond");
            Response::Absent
        }
    }
}

/// Combines the responses from the addresses of one name.
fn combine(responses: Vec<Response>) -> Response {
    let process = |response: &Response| if let Response::State(id, _) = response { Some(*id) } else { None };
    let has_several = responses.iter().filter_map(process).collect::<BTreeSet<_>>().len() > 1;
    let rank = |response: &Response| match response {
        Response::State(_, PeerState::Member(_)) => 0,
        Response::Problem(_) => 1,
        Response::State(..) => 2,
        Response::Absent => 3,
    };
    match responses.into_iter().min_by_key(rank) {
        Some(Response::State(_, PeerState::Empty(_))) if has_several => {
            Response::Problem("resolves to several nodes: to form a cluster, list one name for each".to_owned())
        }
        best => best.unwrap_or(Response::Absent),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn empty(view: Option<u64>) -> EmptyNode {
        EmptyNode { list: 1, list_text: "n0, n1, n2".to_owned(), view, formatted_for: None, storage_only: false }
    }

    fn round(process: u64, responses: impl IntoIterator<Item = Response>) -> Round {
        let names = (0..).map(|number| format!("n{number}:1").parse().unwrap());
        evaluate(NodeId(process), &empty(None), &names.zip(responses).collect::<Vec<_>>())
    }

    fn agreed() -> Option<u64> {
        Some(hash([1, 2, 3].map(NodeId)))
    }

    /// Every combination of what three peers can respond, as seen by each of them and by a node that is not listed.
    #[test]
    fn only_the_first_of_agreeing_empty_peers_creates() {
        let choices = |id: u64| {
            let state = |node| Response::State(NodeId(id), PeerState::Empty(node));
            [
                state(empty(agreed())),
                state(empty(None)),
                state(empty(Some(7))),
                state(EmptyNode { list: 2, ..empty(agreed()) }),
                Response::Absent,
                if id == 2 {
                    Response::State(NodeId(id), PeerState::Returning)
                } else {
                    Response::Problem("fails".to_owned())
                },
                Response::State(NodeId(id), PeerState::Member(ClusterId(9))),
            ]
        };
        for (number, process) in (0..7_usize.pow(3)).flat_map(|number| (1..=4).map(move |process| (number, process))) {
            let picks = [number % 7, number / 7 % 7, number / 49];
            let found = round(process, (1..).zip(picks).map(|(id, pick)| choices(id)[pick].clone()));
            let expected = match picks {
                [0, 0, 0] if process == 1 => Some(Decision::Create(None)),
                _ => picks.contains(&6).then_some(Decision::Join(ClusterId(9))),
            };
            assert_eq!(found.decision, expected, "{picks:?} seen by {process}");
            assert!(expected.is_some() || picks == [0; 3] || !found.problems.is_empty(), "{picks:?} is not explained");
        }
    }

    #[test]
    fn interrupted_attempt_keeps_its_id_and_two_clusters_are_refused() {
        let formatted = |id, cluster: Option<u128>| {
            let node = EmptyNode { formatted_for: cluster.map(ClusterId), ..empty(agreed()) };
            Response::State(NodeId(id), PeerState::Empty(node))
        };
        let resumed = round(1, [formatted(1, None), formatted(2, Some(5)), formatted(3, Some(5))]);
        assert_eq!(resumed.decision, Some(Decision::Create(Some(ClusterId(5)))));
        assert_eq!(round(1, [formatted(1, None), formatted(2, Some(5)), formatted(3, Some(6))]).decision, None);
        let member = |id| Response::State(NodeId(id), PeerState::Member(ClusterId(id.into())));
        assert_eq!(round(1, [formatted(1, None), member(2), member(3)]).decision, None);
    }

    #[test]
    fn node_whose_secret_is_rejected_is_not_advised_to_form_a_new_cluster() {
        let rejection = Response::Problem("does not accept this node's cluster secret".to_owned());
        let problems = round(2, [rejection, Response::State(NodeId(2), PeerState::Returning)]).problems;
        assert_eq!(Vec::from_iter(problems), ["n0:1 does not accept this node's cluster secret"]);
    }

    #[test]
    fn storage_only_peer_never_creates() {
        let peers = |flags: [bool; 3]| {
            let state = |storage_only| PeerState::Empty(EmptyNode { storage_only, ..empty(agreed()) });
            (1..).zip(flags).map(move |(id, flag)| Response::State(NodeId(id), state(flag)))
        };
        let creators = |flags| [1, 2, 3].map(|process| round(process, peers(flags)).decision.is_some());
        assert_eq!(creators([true, false, false]), [false, true, false]);
        assert_eq!(creators([true; 3]), [false; 3]);
        assert!(round(1, peers([true; 3])).problems.iter().any(|problem| problem.contains("storage-only")));
    }

    #[test]
    fn names_must_match_nodes_one_to_one() {
        let state = |id| Response::State(NodeId(id), PeerState::Empty(empty(Some(hash([NodeId(1); 2])))));
        assert_eq!(round(1, [state(1), state(1)]).decision, None);
        assert_eq!(combine(vec![Response::Absent, state(1), state(1)]), state(1));
        assert!(matches!(combine(vec![state(1), state(2)]), Response::Problem(_)));
    }
}
