//! Runs: immutable sorted files (SSTables).
//!
//! ```text
//! header | block | block | ... | footer: a hash for each block, Bloom filter | trailer: the run's hash
//! ```
//!
//! The run's hash covers the header and footer, and the footer's hashes cover the blocks. Given the hash from a
//! checkpoint, any block can be verified without reading the others. The layout is in `docs/formats/runs.md`.

pub mod block;
pub mod build;
pub mod cache;
pub mod copies;
pub mod cursor;
pub mod format;
pub mod reader;
