//! Implements openraft's network interface on [`Peers`](crate::Peers).
//!
//! Every RPC has a timeout. It is the one that openraft supplies, except for appends: openraft would abandon and resend
//! those whenever a disk takes longer than one heartbeat interval. Every request names its target member, so a node
//! that has rejoined under a new id never responds for its old one. An unreachable member grants neither a vote nor a
//! pre-vote.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::NodeId;
use cairn_oplog::OpLog;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{Backoff, RPCOption, RPCTypes};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use tokio::time::Instant;

use super::format::StoredVote;
use super::install::{SnapshotOffer, SnapshotOfferResponse};
use super::message::{AppendReply, AppendSpan, TransferMessage, TransferReply, VoteMessage, VoteReply, encode_append};
use super::snapshot::RunSetSnapshot;
use super::snapshot_transfer::Transfers;
use super::type_config::{Snapshot, TypeConfig, Vote, Voter};
use crate::apply::state::Applied;
use crate::divergence::HistoryComparer;
use crate::peers::{PeerCall, PeerError};
use crate::wire::Message;

/// Initial delay after a node is found unreachable. Doubles on each attempt.
const BACKOFF_MIN: Duration = Duration::from_millis(20);

/// Maximum delay, and so the time within which a returning node is contacted.
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// Base timeout for a follower to make entries durable.
const APPEND_TIMEOUT: Duration = Duration::from_secs(1);

/// Additional timeout per MiB of entries.
const APPEND_TIMEOUT_PER_MIB: Duration = Duration::from_secs(1);

/// After this many consecutive empty requests, a replication stream counts as stuck and its request is failed. A healthy stream
/// sends one only now and then, a stuck stream every 10 ms. Commits also cause empty requests to a member that is receiving a
/// snapshot, but failing those does not affect the transfer.
const STALLED_REQUESTS_MAX: u32 = 32;

/// Interval at which the leader polls the progress of a snapshot transfer.
const SNAPSHOT_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The leader releases the runs that it offers when the member has made no progress for this long. That is enough for the
/// member to restart.
const SNAPSHOT_STALL_TIMEOUT: Duration = Duration::from_secs(600);

/// After this long, a leader that is low on space switches a snapshot offer to its latest checkpoint, to free replaced runs.
const LOW_SPACE_OFFER_TIME: Duration = Duration::from_secs(60);

#[derive(Debug, Clone)]
pub(super) struct Network {
    pub(super) id: u64,
    pub(super) node: NodeId,
    pub(super) histories: Arc<HistoryComparer>,
    pub(super) transfers: Arc<Transfers>,
    pub(super) applied: Arc<Applied>,
    pub(super) log: OpLog,
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = MemberClient;

    async fn new_client(&mut self, target: u64, node: &Voter) -> MemberClient {
        MemberClient { network: self.clone(), target, node: *node, has_sent_entries: false, stalled_requests: 0 }
    }
}

#[derive(Debug)]
pub(super) struct MemberClient {
    network: Network,
    target: u64,
    node: Voter,
    /// Whether this client has ever sent entries. openraft uses separate clients for replication and for heartbeats, and only the
    /// former can get stuck.
    has_sent_entries: bool,
    /// Consecutive replication requests that were empty although committed entries remained to be sent.
    stalled_requests: u32,
}

/// Removes a member from the outgoing transfers when the snapshot offer to that member ends.
struct Outgoing<'a>(&'a MemberClient);

impl Drop for Outgoing<'_> {
    fn drop(&mut self) {
        self.0.network.transfers.outgoing().remove(&self.0.target);
    }
}

impl MemberClient {
    /// Repeats an offer until the snapshot is installed. Once the member has accepted the offer, errors are retried: a new offer
    /// would name a newer checkpoint, and would waste the fetched runs that compaction has replaced.
    async fn offer(&self, body: Bytes, timeout: Duration) -> Result<StoredVote, RPCError<TypeConfig>> {
        let (_outgoing, member, started) = (Outgoing(self), self.target, Instant::now());
        let failed = |reason: &str| {
            RPCError::from(Unreachable::from_string(format!("snapshot transfer to member {member} failed: {reason}")))
        };
        // The highest `bytes_done` that the member has reported, and when. Only a new maximum counts as progress, so a transfer
        // that keeps failing and restarting is treated as stalled.
        let mut best: Option<(u64, Instant)> = None;
        loop {
            let error = match self.call(PeerCall::Install, body.clone(), RPCTypes::InstallSnapshot, timeout).await {
                Ok(SnapshotOfferResponse::Installed(vote)) => return Ok(vote),
                Ok(SnapshotOfferResponse::Fetching(progress)) => {
                    self.network.transfers.outgoing().insert(member, progress);
                    if best.is_none_or(|(bytes, _)| progress.bytes_done > bytes) {
                        best = Some((progress.bytes_done, Instant::now()));
                    }
                    None
                }
                Ok(SnapshotOfferResponse::Failed(reason)) => Some(failed(&reason)),
                Err(error) => Some(error),
            };
            let Some((_, progress_at)) = best else { return Err(error.expect("there was no progress report")) };
            if progress_at.elapsed() >= SNAPSHOT_STALL_TIMEOUT {
                let error = error.unwrap_or_else(|| failed("it makes no progress"));
                tracing::warn!(member, %error, "a snapshot transfer has stalled; releasing its runs");
                return Err(error);
            }
            if started.elapsed() >= LOW_SPACE_OFFER_TIME && self.network.applied.is_low_on_space() {
                return Err(failed("the leader has no space to keep the offered runs"));
            }
            tokio::time::sleep(if error.is_some() { BACKOFF_MAX } else { SNAPSHOT_POLL_INTERVAL }).await;
        }
    }

    async fn call<R: Message>(
        &self,
        call: PeerCall,
        body: Bytes,
        action: RPCTypes,
        timeout: Duration,
    ) -> Result<R, RPCError<TypeConfig>> {
        let reply = self.network.histories.call(self.target, self.node.node, call, body, timeout);
        let reply = match tokio::time::timeout(timeout, reply).await {
            Ok(reply) => reply,
            Err(_) => return Err(Timeout { action, id: self.network.id, target: self.target, timeout }.into()),
        };
        let read = reply.and_then(|body| R::from_body(&body).map_err(|error| PeerError::Rejected(error.to_string())));
        // Treat a rejection as unreachable too, so that Raft backs off: an immediate retry would be rejected again.
        read.map_err(|error| {
            let (target, node) = (self.target, self.node.node);
            Unreachable::from_string(format!("voter {target} on node {node}: {error}")).into()
        })
    }
}

impl RaftNetworkV2<TypeConfig> for MemberClient {
    type SnapshotData = RunSetSnapshot;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        // Work around openraft: after a member is restored from an older copy, its replication stream can wait for an entry that
        // has been purged, and then sends empty requests forever. If the entry is unreadable instead, the stream also blocks its
        // purge. Failing one request makes openraft restart the stream.
        let is_stalled = rpc.entries.is_empty()
            && rpc.prev_log_id < rpc.leader_commit
            && (self.has_sent_entries || self.network.log.unreadable_up_to().is_some());
        self.stalled_requests = if is_stalled { self.stalled_requests + 1 } else { 0 };
        if self.stalled_requests > STALLED_REQUESTS_MAX {
            self.stalled_requests = 0;
            return Err(Unreachable::from_string("the entries to replicate are no longer in the log").into());
        }
        self.has_sent_entries |= !rpc.entries.is_empty();
        let (call, mut timeout) = match rpc.entries.is_empty() {
            true => (PeerCall::Heartbeat, option.hard_ttl()),
            false => (PeerCall::Append, APPEND_TIMEOUT),
        };
        let span = AppendSpan::of(&rpc);
        let body = encode_append(self.target, rpc);
        if call == PeerCall::Append {
            let mib = u32::try_from(body.len() >> 20).unwrap_or(u32::MAX);
            timeout += APPEND_TIMEOUT_PER_MIB.saturating_mul(mib);
        }
        let reply: AppendReply = self.call(call, body, RPCTypes::AppendEntries, timeout).await?;
        reply.result(span).ok_or_else(|| Unreachable::from_string("the reply does not match the request").into())
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let body = VoteMessage::new(self.target, &rpc).to_body();
        let reply: VoteReply = self.call(PeerCall::Vote, body, RPCTypes::Vote, option.hard_ttl()).await?;
        Ok(reply.into())
    }

    // This must be overridden, because openraft's default implementation grants the pre-vote without contacting the peer.
    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let body = VoteMessage::new(self.target, &rpc).to_body();
        let reply: VoteReply = self.call(PeerCall::PreVote, body, RPCTypes::Vote, option.hard_ttl()).await?;
        Ok(reply.into())
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        // The pin lasts as long as the offer, so that compaction cannot remove runs that the member has yet to fetch.
        let RunSetSnapshot { checkpoint, runs: _pinned } = snapshot.snapshot;
        let body =
            SnapshotOffer::new(self.target, (self.network.id, self.network.node), StoredVote::from(&vote), &checkpoint)
                .to_body();
        let offering = self.offer(body, option.soft_ttl());
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            offered = offering => offered.map(|vote| SnapshotResponse::new(vote.into())).map_err(|error| match error {
                RPCError::Timeout(error) => error.into(),
                RPCError::Unreachable(error) => error.into(),
                RPCError::Network(error) => error.into(),
                RPCError::RemoteError(error) => match error.source {},
            }),
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let body = TransferMessage::new(self.target, &req).to_body();
        let reply: TransferReply =
            self.call(PeerCall::Transfer, body, RPCTypes::TransferLeader, option.hard_ttl()).await?;
        if !reply.accepted {
            tracing::info!(target = self.target, "leadership transfer was declined; the next election decides");
        }
        Ok(Ok(()))
    }

    fn backoff(&self) -> Option<Backoff> {
        let mut delays = cairn_core::backoff::Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
        Some(Backoff::new(std::iter::repeat_with(move || delays.next_delay())))
    }
}
