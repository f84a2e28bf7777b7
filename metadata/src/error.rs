//! Error types, organized by what the caller should do next.

use cairn_core::{DriveId, LogIndex, NodeId, SessionId};
use cairn_state_machine::Rejection;

use crate::raft::FormatError;

/// Why a proposal has no outcome.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The outcome is unknown and the proposal may still commit. Check before proposing it again. S3: 503.
    #[error("the outcome of the metadata write is unknown: {0}")]
    Unavailable(String),
    /// Not applied: the proposal queue is full, or flushes are far behind. Retry later. S3: 503 SlowDown.
    #[error("too many metadata writes are waiting; retry later")]
    Overloaded,
    /// Not applied: the proposal exceeds the limit on operations or bytes. Split it.
    #[error("the proposal is too large: {operations} operations, {bytes} bytes")]
    TooLarge { operations: usize, bytes: usize },
    /// Not applied: the operation belongs to an upgrade that is not finalized. S3: 503.
    #[error("this needs state machine version {required}: upgrade all nodes, then run `cairn upgrade finalize`")]
    UnsupportedVersion { required: u8 },
    /// Not applied: the session has ended and the client has started a new one. Data written under the old session can
    /// no longer be committed, so restart the whole write.
    #[error("metadata session {0} has ended")]
    SessionEnded(SessionId),
    /// Not applied: the node is shutting down.
    #[error("the metadata node is shutting down")]
    Closed,
    /// Not applied: the log is read-only until the node restarts with more drives. S3: 503.
    #[error("{0}")]
    ReadOnly(NoWriteQuorum),
    /// Not applied: the state machine rejected an internal operation, such as the registration of a session.
    #[error("rejected: {0}")]
    Rejected(#[source] Rejection),
}

/// The log is complete, but too few of its drives are present to acknowledge a write. The node is read-only.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "metadata is read-only: too few drives of the operation log accept writes ({copies} needed); \
     see `cairn status`. Missing or failed drives: {}",
    list(missing)
)]
pub struct NoWriteQuorum {
    /// Number of drives that a write must reach.
    pub copies: usize,
    pub missing: Vec<DriveId>,
}

/// Why a view could not be opened.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// No leader is reachable. Retry later. S3: 503.
    #[error("metadata cannot be read: {0}")]
    Unavailable(String),
    #[error("the metadata node is shutting down")]
    Closed,
}

/// Why a membership change did not complete.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// Not possible now: another change is in progress, or the member is unknown or has not caught up.
    #[error("membership change rejected: {0}")]
    Rejected(String),
    /// The outcome is unknown. Changes are idempotent, so retry.
    #[error("the outcome of the membership change is unknown: {0}")]
    Unavailable(String),
    /// The proposal that records the change failed or has an unknown outcome.
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

/// Why an upgrade is not known to be finalized.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UpgradeError {
    /// Nothing was proposed. Upgrade, start or remove these nodes.
    #[error("these nodes do not respond or do not support state machine version {to}: {}", list(nodes))]
    NotSupported { to: u8, nodes: Vec<NodeId> },
    /// Nothing was proposed.
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The log contains data that this release cannot decode.
    #[error(transparent)]
    Format(#[from] FormatError),
    #[error("cannot read the operation log: {0}")]
    Log(#[source] Box<cairn_oplog::OpLogError>),
    /// Too few of the log's drives are present to acknowledge writes. Restore them.
    #[error("the operation log is read-only because {} of its drives are missing: {}", missing.len(), list(missing))]
    ReadOnly { missing: Vec<DriveId> },
    /// The runs of the latest checkpoint cannot be opened.
    #[error("cannot read the metadata store: {0}")]
    Rows(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("raft: {0}")]
    Raft(String),
    /// The log is empty. Bootstrap the cluster, or find the drives that hold its log.
    #[error("the cluster is not initialized")]
    NotBootstrapped,
    /// The node has run under this member id but its log is gone. Its votes are lost, so it must never vote under that
    /// id again and has to be admitted under a new one.
    #[error("the log of member {member} is lost; the node must rejoin under a new member id")]
    LogLost { member: u64 },
    #[error(transparent)]
    Stopped(#[from] NodeFailure),
}

fn list(ids: &[impl ToString]) -> String {
    ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// A panic while applying a committed entry. It is a bug, and probably recurs on every member and at every start.
#[derive(Debug, Clone, thiserror::Error)]
#[error("applying log entry {} panicked: {message}", index.0)]
pub struct ApplyPanic {
    pub index: LogIndex,
    pub message: String,
}

/// Why a running node stopped. It acknowledges nothing further; fix the cause and restart it.
#[derive(Debug, Clone, thiserror::Error)]
pub enum NodeFailure {
    #[error("the operation log failed: {0}")]
    Log(String),
    /// The LSM store cannot be read or written. Continuing would make the rows diverge from the log.
    #[error("the metadata store failed at log index {index}: {reason}")]
    Rows { index: u64, reason: String },
    /// The log has an entry that this release cannot apply. Start the release that wrote it, or a newer one.
    #[error("cannot apply the log entry at index {index}: {reason}")]
    Entry { index: u64, reason: String },
    /// The rows or the log are older than [`STATE_MACHINE_VERSION_MIN`](cairn_state_machine::STATE_MACHINE_VERSION_MIN).
    #[error(
        "this release upgrades only from 0.3.0, but the metadata still has state machine version {found}. Start release 0.3.0 on all \
         nodes, and run `cairn upgrade finalize`. Then write and delete an object of 1 MiB in a bucket without versioning or history, and \
         keep the nodes running for ten minutes, so that each writes a checkpoint. See docs/how-to/upgrade.md"
    )]
    Outdated { found: u8 },
    #[error(transparent)]
    Panicked(ApplyPanic),
    /// Other members have committed other entries, or derived other rows from them. The log must be kept for an operator.
    #[error("this node has diverged: its metadata differs from the cluster's at log index {index}")]
    Diverged { index: u64 },
    #[error("raft stopped: {0}")]
    Raft(String),
}
