//! Handlers for incoming Raft RPCs. Each request names its target member. A request for another id is rejected,
//! including the id that this node had before it lost its log.

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver as _;
use openraft::raft::AppendEntriesRequest;
use tokio::time::Instant;

use super::Raft;
use super::format::Position;
use super::message::{AppendReply, TransferMessage, TransferReply, VoteMessage, VoteReply, decode_append};
use super::pieces::rejected;
use super::type_config::{LogId, TypeConfig};
use crate::peers::PeerError;
use crate::wire::Message;

/// The leader's commit position, limited to the entries that this member will have. `last` is the end of its log.
///
/// openraft remembers the position even if it refuses the request. If a majority has been restored from older copies, a later leader
/// writes other entries, and openraft would then try to apply entries that this member has never had.
fn commit_to_report(request: &AppendEntriesRequest<TypeConfig>, last: Option<Position>) -> Option<LogId> {
    let index = |id: Option<LogId>| id.map(|id| id.index);
    let own_end = last.map(|last| last.index);
    if index(request.prev_log_id) > own_end {
        return None;
    }
    let last_sent = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
    if index(request.leader_commit) <= own_end.max(index(last_sent)) { request.leader_commit } else { last_sent }
}

impl Raft {
    /// Handles AppendEntries and heartbeats. Responds once the entries are durable.
    pub(crate) async fn handle_append(&self, body: &Bytes) -> Result<Bytes, PeerError> {
        let (to, mut request) = decode_append(body).map_err(rejected)?;
        self.check_target(to)?;
        let term = request.vote.leader_id.term;
        let named =
            request.entries.iter().map(|entry| entry.log_id).chain(request.prev_log_id).chain(request.leader_commit);
        self.guard.check_leader(term, named.map(Position::from)).map_err(rejected)?;
        // Report this conflict without calling openraft, which would truncate the log at once. The leader then retries with
        // earlier entries, so the check above can detect a diverged history while the log is still intact.
        if request.prev_log_id.is_some_and(|previous| self.guard.has_older_entry(term, previous.into())) {
            return Ok(AppendReply::Conflict.to_body());
        }
        request.leader_commit = commit_to_report(&request, self.guard.bounds().last);
        let response = self.raft.append_entries(request).await.map_err(rejected)?;
        let reply = AppendReply::from(response);
        if !matches!(reply, AppendReply::HigherVote(_)) {
            *self.last_leader_contact.lock() = Some(Instant::now());
        }
        Ok(reply.to_body())
    }

    /// Handles vote and pre-vote requests. A member with an empty log never votes, because it cannot be distinguished
    /// from one that has lost its log.
    pub(crate) async fn handle_vote(&self, body: &Bytes, is_pre_vote: bool) -> Result<Bytes, PeerError> {
        let message = VoteMessage::from_body(body).map_err(rejected)?;
        self.check_target(message.to)?;
        if !self.is_initialized().await.map_err(PeerError::Rejected)? {
            return Err(PeerError::Rejected("the member has no log yet and cannot vote".into()));
        }
        let request = message.request(self.raft.server_metrics().borrow_watched().vote);
        let response = if is_pre_vote { self.raft.pre_vote(request).await } else { self.raft.vote(request).await };
        Ok(VoteReply::from(response.map_err(rejected)?).to_body())
    }

    pub(crate) async fn handle_transfer(&self, body: &Bytes) -> Result<Bytes, PeerError> {
        let message = TransferMessage::from_body(body).map_err(rejected)?;
        self.check_target(message.to)?;
        let result = self.raft.handle_transfer_leader(message.request()).await;
        let accepted = result.map_err(|error| PeerError::Rejected(error.to_string()))?.is_ok();
        Ok(TransferReply { accepted }.to_body())
    }

    pub(crate) fn check_target(&self, to: u64) -> Result<(), PeerError> {
        if to == self.id {
            Ok(())
        } else {
            Err(PeerError::Rejected(format!("the request is for member {to}, but this is member {}", self.id)))
        }
    }
}
