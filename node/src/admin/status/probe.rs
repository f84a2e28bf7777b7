//! Direct requests to other nodes, to learn which of them respond now.
//!
//! Gossip is not enough for a status: it calls a node alive for seconds after it has died, and for ever if it is in a restart loop.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use cairn_cluster::greeting::Refusal;
use cairn_cluster::{CallError, Standing};
use cairn_core::NodeId;
use futures::future::join_all;

use crate::admin::Outlook;
use crate::admin::status::{Node, Status};
use crate::peers::node_info::{self, Introduction, Whom};

/// The standing of a node whose process responds, but which is starting or stopping.
pub const NOT_READY: &str = "not-ready";

/// The standing of a node that gossip calls alive and that does not respond.
pub const UNREACHABLE: &str = "unreachable";

/// How long a node has to respond. Short enough for a report within three seconds.
const TIMEOUT: Duration = Duration::from_millis(1500);

/// Why a node counts as down.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProbeError {
    /// Nothing responds at its address.
    #[error("{0}")]
    Unreachable(String),
    /// A node with a different id responds at its address.
    #[error("its address now belongs to node {0}")]
    Replaced(NodeId),
    /// The node responds, but cannot vote.
    #[error("it responds, but has no usable log")]
    NoLog,
}

impl From<CallError> for ProbeError {
    fn from(error: CallError) -> Self {
        Self::Unreachable(match error {
            CallError::Refused(_, Refusal::WrongNode(other)) => return Self::Replaced(other),
            CallError::Refused(_, refusal) => refusal.to_string(),
            CallError::Unreachable(_, why) | CallError::Lost(_, why) => why.to_string(),
            CallError::Resting(..) => "the last connection attempt failed".to_owned(),
            CallError::Late(..) | CallError::Crowded(_) => "the request timed out".to_owned(),
            CallError::Unknown(_) => "it has sent no heartbeat since the reporting node started".to_owned(),
            error @ (CallError::Declined(..) | CallError::TooLong(_)) => error.to_string(),
        })
    }
}

/// The responses of other nodes.
#[derive(Debug, Default)]
pub struct Probes(BTreeMap<NodeId, Result<Introduction, ProbeError>>);

impl Probes {
    /// Probes the nodes that gossip calls alive.
    pub async fn of_alive(outlook: Option<&Outlook>) -> Self {
        let Some(outlook) = outlook else { return Self::default() };
        let members = outlook.members.borrow().clone();
        let probes = members.with(Standing::Alive).map(|member| probe(outlook, member.node, None));
        Self(join_all(probes).await.into_iter().collect())
    }

    /// Probes these nodes, at their last known address if gossip does not call them alive.
    pub async fn of(outlook: &Outlook, nodes: &[Node]) -> Self {
        let probes = nodes.iter().filter_map(|node| {
            let id = node.id.parse().ok().filter(|id| *id != outlook.me.node)?;
            let address = node.address.as_ref().filter(|_| !node.is_alive()).and_then(|address| address.parse().ok());
            Some(probe(outlook, id, address))
        });
        Self(join_all(probes).await.into_iter().collect())
    }

    /// The result for a node; `None` if it was not probed.
    pub fn get(&self, node: &Node) -> Option<&Result<Introduction, ProbeError>> {
        self.0.get(&node.id.parse().ok()?)
    }

    /// Why a node cannot be part of a quorum; `None` if it can, or was not probed.
    pub fn why_down(&self, node: &Node) -> Option<ProbeError> {
        match self.get(node)? {
            Ok(response) => response.without_log.then_some(ProbeError::NoLog),
            Err(error) => Some(error.clone()),
        }
    }

    /// Corrects the standings in a status and what follows from them, and adds the damage that the nodes report.
    pub fn apply(&self, status: &mut Status) {
        let mut absent_voters = 0u8;
        for node in &mut status.nodes {
            let standing = match self.get(node) {
                Some(Ok(response)) if !response.ready => NOT_READY,
                Some(Err(_)) if node.is_alive() => UNREACHABLE,
                _ => continue,
            };
            absent_voters = absent_voters.saturating_add(u8::from(node.votes && node.is_alive()));
            standing.clone_into(&mut node.standing);
        }
        let metadata = &mut status.metadata;
        let spent = absent_voters.min(metadata.survives_nodes);
        metadata.survives_nodes -= spent;
        metadata.survives_drives =
            metadata.survives_drives.saturating_sub(spent.saturating_mul(metadata.copies.max(1)));
        metadata.survives_zones = crate::admin::status::nodes::zones_survived(&status.nodes);
        for (id, damaged) in self.0.values().flatten().flat_map(|response| &response.damaged) {
            status.note_damaged(*id, *damaged);
        }
    }
}

async fn probe(
    outlook: &Outlook,
    node: NodeId,
    address: Option<SocketAddr>,
) -> (NodeId, Result<Introduction, ProbeError>) {
    let whom = address.map_or(Whom::from(node), Whom::from);
    let result = match node_info::ask_within(&outlook.pool, whom, TIMEOUT).await {
        // A node lists itself first.
        Ok(response) => match response.nodes.first().map(|first| first.node) {
            Some(other) if other != node => Err(ProbeError::Replaced(other)),
            _ => Ok(response),
        },
        Err(error) => Err(error.into()),
    };
    (node, result)
}
