//! The type configuration for openraft, and aliases for its generic types.

use core::fmt;

use bytes::Bytes;
use cairn_core::NodeId;
use cairn_state_machine::Outcome;
use openraft::impls::leader_id_std::LeaderId;
use openraft::impls::{BoxedErrorSource, InlineBatch};
use openraft::raft::responder::Responder;
use openraft::vote::RaftLeaderId;
use openraft::{EntryPayload, OptionalSend, RaftTypeConfig};

use super::format::Position;
use super::runtime::Runtime;
use super::snapshot::RunSetSnapshot;

/// The types of our Raft group: one leader per term, and entries that carry encoded batches.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TypeConfig;

impl RaftTypeConfig for TypeConfig {
    type D = EncodedBatch;
    type R = EntryOutcomes;
    type NodeId = u64;
    type Node = Voter;
    type Term = u64;
    type LeaderId = LeaderId<u64, u64>;
    type Vote = openraft::Vote<Self::LeaderId>;
    type Membership = Membership;
    type MembershipEdit = openraft::ChangeMembers<u64, Voter>;
    type Payload = EntryPayload<EncodedBatch, Membership>;
    type Entry = openraft::Entry<Leader, Self::Payload>;
    // Seeded from our entropy source, so that elections in a simulation are reproducible. In production the seed comes
    // from the operating system.
    type AsyncRuntime = Runtime;
    type Responder<T>
        = Reply<T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = BoxedErrorSource;
}

/// The leader id in a log id. The term suffices, since there is one leader per term.
type Leader = <LeaderId<u64, u64> as RaftLeaderId>::Committed;

pub(super) type LogId = openraft::LogId<Leader>;
pub type Membership = openraft::Membership<u64, Voter>;
pub(super) type StoredMembership = openraft::StoredMembership<Leader, Membership>;
pub(super) type SnapshotMeta = openraft::SnapshotMeta<Leader, Membership>;
pub(super) type Snapshot = openraft::Snapshot<Leader, Membership, RunSetSnapshot>;
pub type Entry = <TypeConfig as RaftTypeConfig>::Entry;
pub type Vote = <TypeConfig as RaftTypeConfig>::Vote;

impl From<LogId> for Position {
    fn from(id: LogId) -> Self {
        Self { term: id.leader_id.term, index: id.index }
    }
}

impl From<Position> for LogId {
    fn from(position: Position) -> Self {
        Self::new(Leader::from(position.term), position.index)
    }
}

/// A batch entry in its stored encoding, with space for the header. The proposer encodes it once; the log's drives, the
/// entry cache and the network then share the buffer.
#[derive(Clone, PartialEq, Eq)]
pub struct EncodedBatch(pub Bytes);

impl fmt::Debug for EncodedBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "batch of {} bytes", self.0.len())
    }
}

impl fmt::Display for EncodedBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The state machine's response to an entry: the outcomes of each proposal.
#[derive(Debug, Default)]
pub struct EntryOutcomes(pub Vec<Vec<Outcome>>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Voter {
    pub node: NodeId,
}

/// A callback for the result of a write. It runs in the applying task, so the caller is woken without an extra hop.
pub struct Reply<T>(pub(super) Box<dyn FnOnce(T) + Send>);

impl<T> fmt::Debug for Reply<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reply").finish_non_exhaustive()
    }
}

impl<T> Responder<TypeConfig, T> for Reply<T>
where
    T: OptionalSend + 'static,
{
    fn on_complete(self, result: T) {
        (self.0)(result);
    }
}
