//! Runs: immutable sorted files (SSTables).
//!
//! ```text
//! header | data blocks | index blocks | filter blocks | footer | trailer: the run's hash
//! ```
//!
//! The run's hash covers the header and the footer. The footer has the hashes of the index and filter blocks, and the index
//! blocks have those of the data blocks. Given the hash from a checkpoint, any block can be verified without reading the rest
//! of the file. The layout is in `docs/formats/runs.md`.

pub mod block;
pub(crate) mod blocking;
pub(crate) mod build;
mod cache;
pub(crate) mod context;
pub(crate) mod copies;
pub(crate) mod cursor;
pub mod format;
pub(crate) mod reader;
