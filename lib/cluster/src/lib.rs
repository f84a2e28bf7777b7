//! Inter-node RPC and cluster membership.
//!
//! ```text
//! Pool / Lane ---- call ----> Connection ==== HTTP/1.1 over an authenticated stream ====> Listener ----> Service
//!    |                            |                                                          |             |
//!  addresses,              handshake, MACs                                            handshake, MACs,  ChunkService,
//!  backoff, limits                                                                    limits            Raft, ...
//!
//! RemoteDrive: a ChunkStore over a Pool          Membership: failure detection by gossip
//! ```
//!
//! Modules:
//! - [`network`]: the network interface, implemented by TCP, TLS and a seeded simulation
//! - [`handshake`], `mac`: mutual authentication, and the MAC on every subsequent message
//! - [`message`], `inbound`, `outbound`: the message format, and how messages are read and written
//! - [`server`], [`service`], `guarded_io`: the RPC server
//! - [`client`], [`call`]: the RPC client, [`client::pool::Pool`] and [`client::lane::Lane`]
//! - `link`: the turns in which bulk messages use the link to a peer
//! - [`chunks`]: access to the drives of other nodes
//! - [`membership`]: which nodes are alive, suspect or dead
//!
//! Terms:
//! - **class**: a kind of traffic with its own connections, so that a chunk transfer cannot delay a heartbeat
//! - **service**, **method**: the numbers that identify an RPC; they are stable across releases
//! - **tag**: the MAC of a message or frame, a keyed BLAKE3 hash of its direction, sequence number and content
//! - **generation**: in the handshake, the recovery that began the cluster's history; in gossip, a number that increases each
//!   time a node starts
//!
//! This crate does not define the meaning of calls (services do), contain Raft's messages (see `metadata/`), read
//! certificate files, or retry. Only the caller knows whether a call is idempotent.

pub mod call;
pub mod chunks;
pub mod class;
pub mod client;
mod guarded_io;
pub mod handshake;
mod inbound;
mod link;
mod mac;
pub mod membership;
pub mod message;
pub mod network;
mod outbound;
pub mod server;
pub mod service;

pub use call::{Call, CallError, CallResponse, ConnectError, Target};
pub use chunks::{ChunkService, HealthReads, RemoteDrive, refresh_health};
pub use class::Class;
pub use client::lane::Lane;
pub use client::pool::Pool;
pub use handshake::{ConnectionKey, HandshakeKey, Keyring};
pub use link::Links;
pub use membership::{DetectorConfig, Liveness, Member, Members, Membership, NodeInfo};
pub use message::Payload;
pub use network::{Network, TransportSecurity};
pub use outbound::TooLong;
pub use server::{Listener, ListenerMetrics, ListenerOptions};
pub use service::{Method, Service, ServiceId, Services};
