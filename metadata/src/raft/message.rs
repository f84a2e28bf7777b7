//! The wire format of Raft RPCs, and conversions to and from openraft's types.

use bytes::Bytes;
use minicbor::{Decode, Encode};
use openraft::entry::RaftEntry;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, VoteRequest, VoteResponse,
};

use super::format::{ENTRY_HEADER_BYTES, Position, StoredVote};
use super::log_store::{frame, read_entry};
use super::type_config::{LogId, TypeConfig, Vote};
use crate::wire::{Message, WireError, length, split_payload};

const ENTRIES_MAX: usize = 4096;

impl From<&Vote> for StoredVote {
    fn from(vote: &Vote) -> Self {
        Self { term: vote.leader_id.term, voted_for: vote.leader_id.voted_for, committed: vote.committed }
    }
}

impl From<StoredVote> for Vote {
    fn from(stored: StoredVote) -> Self {
        if stored.committed {
            Self::new_committed(stored.term, stored.voted_for)
        } else {
            Self::new(stored.term, stored.voted_for)
        }
    }
}

/// AppendEntries, or a heartbeat if there are no entries. The payload holds the entries in their stored encoding.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(super) struct AppendMessage {
    /// The target member. Ids are never reused, so a node that has rejoined under a new id rejects the request.
    #[n(0)]
    pub(super) to: u64,
    #[n(1)]
    vote: StoredVote,
    /// The entry before the first one.
    #[n(2)]
    previous: Option<Position>,
    /// The leader's commit position.
    #[n(3)]
    committed: Option<Position>,
    #[n(4)]
    lengths: Vec<u32>,
}

impl Message for AppendMessage {
    const WHAT: &'static str = "append request";
}

pub fn encode_append(to: u64, request: AppendEntriesRequest<TypeConfig>) -> Bytes {
    let entries: Vec<Bytes> = request.entries.into_iter().map(|entry| frame(entry).1).collect();
    let append = AppendMessage {
        to,
        vote: StoredVote::from(&request.vote),
        previous: request.prev_log_id.map(Position::from),
        committed: request.leader_commit.map(Position::from),
        lengths: entries.iter().map(length).collect(),
    };
    append.to_body_with(&entries)
}

/// Decodes an append request and checks that its entries are consecutive. Batches are validated when they are applied.
pub fn decode_append(body: &Bytes) -> Result<(u64, AppendEntriesRequest<TypeConfig>), WireError> {
    let (append, payload) = AppendMessage::from_body_with(body)?;
    if append.lengths.len() > ENTRIES_MAX {
        return Err(AppendMessage::malformed("too many entries"));
    }
    let mut next = append.previous.map_or(0, |previous| previous.index.saturating_add(1));
    let mut entries = Vec::with_capacity(append.lengths.len());
    for piece in split_payload::<AppendMessage>(&payload, append.lengths)? {
        if piece.len() < ENTRY_HEADER_BYTES {
            return Err(AppendMessage::malformed("entry without a header"));
        }
        let entry = read_entry(piece).map_err(AppendMessage::malformed)?;
        if entry.index() != next {
            return Err(AppendMessage::malformed(format!("found entry {}, expected {next}", entry.index())));
        }
        next = next.saturating_add(1);
        entries.push(entry);
    }
    let request = AppendEntriesRequest {
        vote: append.vote.into(),
        prev_log_id: append.previous.map(LogId::from),
        entries,
        leader_commit: append.committed.map(LogId::from),
    };
    Ok((append.to, request))
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum AppendReply {
    /// All entries are durable on the follower.
    #[n(0)]
    Done,
    /// The entries up to this position are durable on the follower. Only earlier releases can send this.
    #[n(1)]
    UpTo(#[n(0)] Option<Position>),
    /// The follower does not have the previous entry.
    #[n(2)]
    Conflict,
    #[n(3)]
    HigherVote(#[n(0)] StoredVote),
}

impl Message for AppendReply {
    const WHAT: &'static str = "append response";
}

impl From<AppendResult<TypeConfig>> for AppendReply {
    fn from(result: AppendResult<TypeConfig>) -> Self {
        match result {
            Ok(_) => Self::Done,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(StoredVote::from(&vote)),
        }
    }
}

/// The positions that an append request covers.
#[derive(Debug, Clone, Copy)]
pub struct AppendSpan {
    previous: Option<LogId>,
    last: Option<LogId>,
}

impl AppendSpan {
    pub fn of(request: &AppendEntriesRequest<TypeConfig>) -> Self {
        let previous = request.prev_log_id;
        Self { previous, last: request.entries.last().map(|entry| entry.log_id).or(previous) }
    }
}

impl AppendReply {
    /// Returns `None` if this cannot be the reply to a request that covers `span`.
    pub fn result(self, span: AppendSpan) -> Option<AppendResult<TypeConfig>> {
        match self {
            Self::Done => Some(Ok(span.last)),
            Self::UpTo(last) => {
                let last = last.map(LogId::from);
                (span.previous..=span.last).contains(&last).then_some(Ok(last))
            }
            Self::Conflict => Some(Err(AppendError::Conflict { log_id: span.previous?, hint: None })),
            Self::HigherVote(vote) => Some(Err(AppendError::HigherVote(vote.into()))),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct VoteMessage {
    #[n(0)]
    pub to: u64,
    #[n(1)]
    pub vote: StoredVote,
    #[n(2)]
    last: Option<Position>,
    /// Whether this election is part of a leadership transfer.
    #[n(3)]
    transfer: bool,
    /// The vote of the leader that has requested that transfer. Release 0.3.0 does not send it.
    #[n(4)]
    transfer_from: Option<StoredVote>,
}

impl Message for VoteMessage {
    const WHAT: &'static str = "candidacy";
}

impl VoteMessage {
    pub fn new(to: u64, request: &VoteRequest<TypeConfig>) -> Self {
        let last = request.last_log_id.map(Position::from);
        let transfer_from = request.leadership_transfer_from.as_ref().map(StoredVote::from);
        Self { to, vote: StoredVote::from(&request.vote), last, transfer: transfer_from.is_some(), transfer_from }
    }

    /// A transfer that names no leader counts as requested by the one that the receiver follows, which is `own_vote`.
    pub fn request(self, own_vote: Vote) -> VoteRequest<TypeConfig> {
        let mut request = VoteRequest::new(self.vote.into(), self.last.map(LogId::from));
        if self.transfer {
            request.leadership_transfer_from = Some(self.transfer_from.map_or(own_vote, Vote::from));
        }
        request
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct VoteReply {
    /// The responder's vote after handling the request.
    #[n(0)]
    pub vote: StoredVote,
    #[n(1)]
    last: Option<Position>,
    #[n(2)]
    granted: bool,
}

impl Message for VoteReply {
    const WHAT: &'static str = "ballot";
}

impl From<VoteResponse<TypeConfig>> for VoteReply {
    fn from(response: VoteResponse<TypeConfig>) -> Self {
        let last = response.last_log_id.map(Position::from);
        Self { vote: StoredVote::from(&response.vote), last, granted: response.vote_granted }
    }
}

impl From<VoteReply> for VoteResponse<TypeConfig> {
    fn from(reply: VoteReply) -> Self {
        Self::new(Vote::from(reply.vote), reply.last.map(LogId::from), reply.granted)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct TransferMessage {
    #[n(0)]
    pub to: u64,
    #[n(1)]
    from: StoredVote,
    /// The member that should become the leader.
    #[n(2)]
    successor: u64,
    /// The last entry that the successor must have before it starts an election.
    #[n(3)]
    last: Option<Position>,
}

impl Message for TransferMessage {
    const WHAT: &'static str = "handover";
}

impl TransferMessage {
    pub fn new(to: u64, request: &TransferLeaderRequest<TypeConfig>) -> Self {
        let last = request.last_log_id().map(|last| Position::from(*last));
        Self { to, from: StoredVote::from(request.from_leader()), successor: *request.to_node_id(), last }
    }

    pub fn request(self) -> TransferLeaderRequest<TypeConfig> {
        TransferLeaderRequest::new(self.from.into(), self.successor, self.last.map(LogId::from))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(super) struct TransferReply {
    /// Whether the receiver acts on the transfer. The next election determines the result.
    #[n(0)]
    pub(super) accepted: bool,
}

impl Message for TransferReply {
    const WHAT: &'static str = "leadership transfer response";
}
