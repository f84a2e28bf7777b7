//! The replicated metadata store: Raft over the operation log (the write-ahead log), an LSM tree of applied rows, and
//! the client for both.
//!
//! ```text
//!            propose                    entry                 committed                  effects
//! Client ─────────────> Proposer ───────────────> Raft ─────────────────────> Applier ──────────> LSM store
//!    ^                  (batches)                   │ operation log              │                    │
//!    └──────────────── outcomes ────────────────────┼────────────── <────────────┘                    │
//!    ^                                              │ ReadIndex                                       │
//!    └──────────────── View ────────────────────────┴─────────────────────────────────────────────────┘
//! ```
//! On a follower, proposals and ReadIndex requests are sent through [`Peers`] to the leader's
//! [`MetadataNode::handle_rpc`].
//!
//! Modules:
//! - `node`: [`MetadataNode`] starts and connects everything else; see also [`MetadataConfig`] and [`MetadataStatus`]
//! - `client`: [`Client`], sessions and their watermarks, proposal batching, upgrades, [`View`] and [`WriteTicket`]
//! - `raft`: the only code that uses openraft: log storage, RPCs, membership, snapshot transfer and formats
//! - `apply`: evaluates committed entries and applies them to the rows
//! - `device_reads`: keeps reads of uncached rows off the async runtime
//! - `checkpoint`: flushes, compactions, log retention, scrubbing and space reserves
//! - `leader`: routing to the leader, and its duties: timestamps, divergence checks and session expiry
//! - `divergence`: compares this member's history with those of the others
//! - [`query`]: typed reads over a view, such as object lookups and listings
//! - [`export`], [`restore`]: copying the metadata out of a node, and rebuilding it offline for a disaster recovery
//! - `peers`, `wire`: the transport trait and the message framing
//! - `read_log`, [`principal`], [`trail`]: reading the log, the authors of its operations, and their records in the audit trail
//! - [`fixture`]: a voter for tests and benchmarks
//!
//! Decisions are pure functions in files of their own. All background tasks are started through `tasks`. A failure of
//! the log or the LSM store stops the node (`failure`): it acknowledges nothing further, and the next startup recovers
//! from the log.
//!
//! Terms:
//! - **proposal**: the operations of one request; **entry**: a batch of proposals at one log index
//! - **view**: the rows at one index; **read index**: an index that covers every write acknowledged so far
//! - **checkpoint**: a log record that names the current runs; **purge point**: the index of an earlier flush
//! - **number**: identifies a request within a session; **counter**: identifies a write within a session
//! - **member**: a node that receives the log, under an id that is never reused; **voter**: a member that counts toward
//!   the quorum
//!
//! This crate does not manage connections (the caller supplies [`Peers`]) and does not decide when to replace a member.

#[doc(hidden)]
pub mod apply;
#[doc(hidden)]
pub mod checkpoint;
#[doc(hidden)]
pub mod client;
mod config;
#[doc(hidden)]
pub mod device_reads;
mod divergence;
mod error;
pub mod export;
mod failure;
pub mod fixture;
#[doc(hidden)]
pub mod leader;
mod node;
mod peers;
pub mod principal;
pub mod query;
#[doc(hidden)]
pub mod raft;
mod read_log;
pub mod restore;
mod status;
mod tasks;
pub mod trail;
#[doc(hidden)]
pub mod wire;

pub use apply::rejections::RejectedOperations;
pub use apply::stripe_observers::StripeObserver;
pub use client::Client;
pub use client::session::WriteTicket;
pub use client::view::View;
pub use config::{
    BlockingMode, FlushPolicy, MetadataConfig, RaftTimers, RetentionPolicy, RunLocations, SessionPolicy, StartMode,
};
pub use device_reads::DeviceReadStats;
pub use error::{
    ApplyPanic, MembershipError, NoWriteQuorum, NodeFailure, ProposeError, ReadError, StartError, UpgradeError,
};
pub use leader::clock::CLOCK_TOLERANCE_MS;
pub use leader::clock::confirm::{ClockError, ClockOffsets, ClockPlan, Confirmation, Gap};
pub use node::MetadataNode;
pub use peers::{NoPeers, PeerCall, PeerError, Peers};
pub use raft::{FormatError, MemberStatus};
pub use read_log::{LogContent, LogEntry, LogPage, LogReadError};
pub use status::{MaintenanceFailures, MetadataStatus, RaftRole, SnapshotProgress};
pub use wire::BODY_BYTES_MAX;
