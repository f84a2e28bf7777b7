//! Shared types and pure logic. This crate performs no I/O and depends on no other Cairn crate.
//!
//! ```text
//! version (an object) -> extent (named bytes) -> stripe (k+m) -> chunk (one drive) -> block (one checksum)
//! ```
//!
//! - `ids`, [`names`]: identifiers; bucket names and object keys
//! - [`geometry`], [`stripe`]: k+m, and the mapping of stripe offsets to chunks
//! - [`domain`]: which geometry survives the loss of a node or a zone on given drives
//! - [`ring`]: placement of chunks on drives
//! - [`chunk`]: chunk headers and block checksums
//! - [`chunk_store`], [`capacity`]: the interface to a local or remote drive, and its fullness
//! - [`fault`]: why a drive cannot be used
//! - `cipher`, [`frames`]: encryption at rest; the layout of a compressed extent
//! - [`clock`], [`entropy`]: the interfaces to time and randomness
//! - [`watch`]: a deterministic watch channel
//! - [`backoff`]: delays between retries
//! - [`idle`]: slower polling on an idle standalone server
//! - [`lock`]: locks that stay usable after a panic
//! - [`task`]: what happens when a long-lived task panics
//! - [`checks`]: the switch for expensive assertions
//! - [`latency`]: latency histograms
//! - [`request`], [`spans`]: what a request carries through the layers; the timed steps of a traced request
//! - `buffers`: a pool of large buffers
//! - [`share`], [`admission`]: the key by which pools are divided between clients; bounded slots that are divided by it
//! - [`bulk`], [`waits`]: how small work overtakes bulk work at a link or a drive; the time that work spends in queues
//! - [`units`]: shared sizes and limits

pub mod admission;
pub mod backoff;
mod buffers;
pub mod bulk;
pub mod capacity;
pub mod checks;
pub mod chunk;
pub mod chunk_store;
mod cipher;
pub mod clock;
mod debug;
pub mod domain;
pub mod entropy;
pub mod fault;
pub mod frames;
pub mod geometry;
pub mod idle;
mod ids;
pub mod latency;
pub mod lock;
pub mod names;
pub mod request;
pub mod ring;
pub mod share;
pub mod spans;
pub mod stripe;
pub mod task;
pub mod units;
pub mod waits;
pub mod watch;

pub use buffers::{Buffer, Buffers};
pub use chunk::{ChunkHeader, ChunkName, ChunkRecord, ChunkSlice};
pub use chunk_store::{ChunkError, ChunkStore, Drives, FaultReporter};
pub use cipher::DataKey;
pub use clock::{Clock, MonotonicTime, WallTime};
pub use domain::{ClusterShape, FailureDomain, Scheme};
pub use entropy::Entropy;
pub use geometry::Geometry;
pub use ids::{
    BucketId, ClusterId, DriveId, EpochId, ExtentId, LogIndex, NodeId, SessionId, StripeId, VersionId, WriteId,
};
pub use names::{BucketName, ObjectKey};
pub use ring::{Ring, RingDrive};
pub use stripe::StripeShape;
