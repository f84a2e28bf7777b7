//! Remote access to drives: a client that implements `ChunkStore`, and the service behind it.
//!
//! ```text
//! RemoteDrive --- put, get, read back: bulk ----------> ChunkService --> Drives --> the drive
//!     |       --- header, delete, list, digest: control ---------> |
//!     +--- latest health report <----------------------------------+  (attached to responses that may change it)
//! ```
//!
//! [`refresh_health`] polls the health of all drives of a node in one call.
//!
//! Chunk data is not covered by the message MAC. The chunk header is, and it contains the hash of every block. The
//! receiving node verifies a put before passing it to the drive, and the reader verifies a get as it does for a local
//! drive. This avoids hashing any byte twice.

mod client;
mod health;
mod service;
mod wire;

pub use client::{RemoteDrive, refresh_health};
pub use health::HealthReads;
pub use service::ChunkService;
