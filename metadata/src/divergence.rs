//! Compares this member's committed history with those of the others (`docs/design/cluster.md#members-and-voters`).
//!
//! Raft assumes that no disk loses synced data. If a majority is restored from older copies, the same terms and indexes are used
//! again for different entries. Members therefore compare contents, at the last index that both have applied.
//!
//! ```text
//! before the first Raft message to a member   its log entry differs     no Raft message is sent to it
//! every member, periodically                  the leader differs        this member refuses reads
//!                                             most voters differ        this member stops
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::lock::Mutex;
use cairn_core::{LogIndex, NodeId};
use cairn_oplog::OpLog;
use futures::future::join_all;
use minicbor::bytes::ByteArray;
use minicbor::{Decode, Encode};
use tokio::time::{Instant, timeout};

use crate::apply::hash_history::sample_index;
use crate::apply::state::Applied;
use crate::error::NodeFailure;
use crate::failure::FailureSignal;
use crate::node::{Inner as Node, MetadataNode};
use crate::peers::{PeerCall, PeerError, Peers};
use crate::wire::Message;

const COMPARE_INTERVAL: Duration = Duration::from_secs(2);

/// A comparison older than this is repeated before the next Raft message, because the other member may have been restored from an
/// older copy while this process was paused.
const COMPARISON_AGE_MAX: Duration = Duration::from_secs(5);

const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Limits the read of a log entry, so that a slow drive does not delay an election. The next comparison retries the read.
const ENTRY_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy, Encode, Decode)]
struct CompareRequest {
    #[n(0)]
    to: u64,
    /// The receiver returns its fingerprint at this index, or at its applied index if that is lower.
    #[n(1)]
    index: LogIndex,
    /// Whether to hash the log entry, which may need a read from a drive.
    #[n(2)]
    with_entry: bool,
}

impl Message for CompareRequest {
    const WHAT: &'static str = "compare request";
}

/// The term and the hashes that a member still has for an applied index, for comparison with another member.
#[derive(Debug, Clone, Copy, Encode, Decode)]
struct Fingerprint {
    #[n(0)]
    index: LogIndex,
    #[n(1)]
    state: Option<ByteArray<32>>,
    #[n(2)]
    entry: Option<ByteArray<32>>,
    #[n(3)]
    term: Option<u64>,
}

impl Message for Fingerprint {
    const WHAT: &'static str = "compare response";
}

/// How another member's history relates to this member's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Relation {
    /// No difference was found.
    Compatible,
    /// The rows differ, but the logs may be equal, so the two members can still form a quorum.
    OtherState(LogIndex),
    OtherLog(LogIndex),
}

impl Relation {
    /// `None` if the two have nothing to compare.
    fn between(own: &Fingerprint, other: &Fingerprint) -> Option<Self> {
        let is_same_state = own.state.zip(other.state).map(|(own, other)| own == other);
        let is_same_entry = own.entry.zip(other.entry).map(|(own, other)| own == other);
        match (is_same_state, is_same_entry) {
            _ if own.term.zip(other.term).is_some_and(|(own, other)| own != other) => Some(Self::OtherLog(own.index)),
            (_, Some(false)) => Some(Self::OtherLog(own.index)),
            (Some(false), _) => Some(Self::OtherState(own.index)),
            (None, None) => None,
            _ => Some(Self::Compatible),
        }
    }

    fn difference(self) -> Option<LogIndex> {
        match self {
            Self::Compatible => None,
            Self::OtherState(index) | Self::OtherLog(index) => Some(index),
        }
    }
}

#[derive(Debug)]
pub(crate) struct HistoryComparer {
    applied: Arc<Applied>,
    log: OpLog,
    peers: Arc<dyn Peers>,
    failure: FailureSignal,
    /// The result and the time of the last comparison with each member.
    relations: Mutex<BTreeMap<u64, (Relation, Instant)>>,
}

impl HistoryComparer {
    pub(crate) fn new(applied: Arc<Applied>, log: OpLog, peers: Arc<dyn Peers>, failure: FailureSignal) -> Arc<Self> {
        Arc::new(Self { applied, log, peers, failure, relations: Mutex::default() })
    }

    /// The members whose history differed from this member's at the last comparison.
    pub(crate) fn differing(&self) -> BTreeSet<u64> {
        let relations = self.relations.lock();
        relations.iter().filter_map(|(member, (relation, _))| relation.difference().map(|_| *member)).collect()
    }

    /// Sends a Raft message, or a request for the leader, to `member`. Refuses if the two histories differ and the call could mix
    /// them or overwrite either.
    pub(crate) async fn call(
        &self,
        member: u64,
        node: NodeId,
        call: PeerCall,
        body: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, PeerError> {
        // A diverged member sends nothing, so that as a leader it does not prevent an election while it shuts down.
        if let Some(cause @ NodeFailure::Diverged { .. }) = self.failure.cause() {
            return Err(PeerError::Rejected(cause.to_string()));
        }
        let known = self.relations.lock().get(&member).copied();
        let compared = match known {
            Some((relation, at)) if relation != Relation::Compatible || at.elapsed() < COMPARISON_AGE_MAX => {
                Ok(relation)
            }
            _ => self.compare(member, node).await,
        };
        match (compared, call) {
            (Ok(Relation::OtherLog(index)), _) | (Ok(Relation::OtherState(index)), PeerCall::Install) => {
                Err(PeerError::Rejected(format!("its history differs at log index {index}")))
            }
            (Ok(_), _) => self.peers.call(node, call, body, deadline).await.inspect_err(|_| self.forget(member)),
            (Err(error), _) => Err(error),
        }
    }

    async fn compare(&self, member: u64, node: NodeId) -> Result<Relation, PeerError> {
        let compared = async {
            let (index, by_state) = self.compare_at(member, node, self.applied.index(), false).await?;
            if by_state == Some(Relation::Compatible) {
                return Ok(by_state);
            }
            match self.compare_at(member, node, index, true).await?.1.or(by_state) {
                None => Ok(self.compare_at(member, node, sample_index(index), false).await?.1),
                found => Ok(found),
            }
        };
        let compared: Result<Option<Relation>, PeerError> = compared.await;
        let found = compared.inspect_err(|_| self.forget(member))?;
        let mut relations = self.relations.lock();
        let relation = found.or(relations.get(&member).map(|(known, _)| *known)).unwrap_or(Relation::Compatible);
        relations.insert(member, (relation, Instant::now()));
        Ok(relation)
    }

    /// Forgets that an unresponsive member was compatible, because it may return with other disks. A known difference is kept.
    fn forget(&self, member: u64) {
        self.relations.lock().retain(|known, (relation, _)| *known != member || *relation != Relation::Compatible);
    }

    /// Compares this member with `member` at `index`, or at that member's applied index if it is lower. Returns the index that
    /// was used, and the result.
    async fn compare_at(
        &self,
        member: u64,
        node: NodeId,
        index: LogIndex,
        with_entry: bool,
    ) -> Result<(LogIndex, Option<Relation>), PeerError> {
        let request = CompareRequest { to: member, index, with_entry }.to_body();
        let response = timeout(CALL_TIMEOUT, self.peers.call(node, PeerCall::Compare, request, CALL_TIMEOUT)).await;
        let response = response.map_err(|elapsed| PeerError::Unreachable(elapsed.to_string()))??;
        let other = Fingerprint::from_body(&response).map_err(|error| PeerError::Unreachable(error.to_string()))?;
        if other.index > index {
            return Err(PeerError::Unreachable(format!("it described index {} in place of {index}", other.index)));
        }
        Ok((other.index, Relation::between(&self.fingerprint(other.index, with_entry).await, &other)))
    }

    async fn fingerprint(&self, index: LogIndex, with_entry: bool) -> Fingerprint {
        let index = index.min(self.applied.index());
        let mut fingerprint = Fingerprint {
            index,
            state: self.applied.hash_at(index).map(Into::into),
            entry: None,
            term: self.applied.term_at(index),
        };
        // Do not hash an entry that the last installed snapshot covers. The local log may still hold an uncommitted entry at that
        // index, which would look like a divergence.
        if with_entry && index > self.applied.snapshot_index() {
            match timeout(ENTRY_TIMEOUT, self.log.read(index.0..index.0 + 1, 1)).await {
                Ok(Ok(frames)) => fingerprint.entry = Some((*blake3::hash(&frames[0]).as_bytes()).into()),
                unread => tracing::debug!(%index, ?unread, "a log entry is not available for a comparison"),
            }
        }
        fingerprint
    }
}

impl MetadataNode {
    /// Stops this member if its history differs from that of `member`, which need not be in the local Raft membership.
    pub async fn stop_if_different(&self, member: u64, node: NodeId) -> Result<(), PeerError> {
        if let Some(index) = self.inner.histories.compare(member, node).await?.difference() {
            self.inner.failure.fail(NodeFailure::Diverged { index: index.0 });
        }
        Ok(())
    }
}

pub(crate) async fn handle_compare(node: &Node, body: &Bytes) -> Result<Bytes, PeerError> {
    let request = CompareRequest::from_body(body).map_err(|error| PeerError::Rejected(error.to_string()))?;
    node.raft.check_target(request.to)?;
    Ok(node.histories.fingerprint(request.index, request.with_entry).await.to_body())
}

/// The index at which this member differs from the leader, if any. This member must then not serve its rows, even if the leader
/// is the one that is wrong.
pub(crate) fn difference_from_leader(node: &Node) -> Option<LogIndex> {
    let leader = node.raft.leadership().borrow().leader?;
    node.histories.relations.lock().get(&leader)?.0.difference()
}

/// Delays a start while this member differs from the leader.
pub(crate) async fn wait_for_agreement(node: &Node) {
    loop {
        let known = *node.raft.leadership().borrow();
        if let Some((leader, place)) = known.leader.filter(|leader| *leader != node.config.voter).zip(known.node)
            && let Err(error) = node.histories.compare(leader, place).await
        {
            tracing::debug!(%error, "cannot compare the history with the leader's");
        }
        if difference_from_leader(node).is_none() {
            return;
        }
        tokio::time::sleep(COMPARE_INTERVAL).await;
    }
}

pub(crate) async fn compare_periodically(node: Arc<Node>) {
    let rounds = async {
        while !node.failure.has_failed() {
            node.config.idle.sleep(COMPARE_INTERVAL).await;
            compare_with_members(&node).await;
        }
    };
    node.tasks.stopping().run_until_cancelled(rounds).await;
}

async fn compare_with_members(node: &Node) {
    let mut others = node.raft.members();
    let voters = others.iter().filter(|member| member.is_voter).count();
    others.retain(|other| other.member != node.config.voter && (other.is_voter || node.raft.is_leader()));
    node.histories.relations.lock().retain(|known, _| others.iter().any(|other| other.member == *known));
    let compared = join_all(others.iter().map(|other| node.histories.compare(other.member, other.node))).await;
    let of_voters = others.iter().zip(compared).filter(|(other, _)| other.is_voter);
    let differences: Vec<LogIndex> = of_voters.filter_map(|(_, relation)| relation.ok()?.difference()).collect();
    if let Some(index) = differences.iter().min().filter(|_| 2 * differences.len() > voters) {
        node.failure.fail(NodeFailure::Diverged { index: index.0 });
    }
}
