//! A crash-safe, append-only record store on one drive, and the implementations of Cairn's filesystem interface.
//!
//! A journal is a directory of segments. It holds a drive's chunks, or the operation log, which is Cairn's
//! write-ahead log. Its owner appends records, each with a name, a header and a body. Concurrent appends share one
//! write and sync (group commit), and each returns its [`RecordLocation`] once it is durable. Records are read by
//! location and deleted by punching holes, without tombstones. Recovery reports the surviving records to the owner.
//!
//! ```text
//! append --> JournalHandle --> Writer --> segment files         (handle, writer, seal)
//! read   --> Reader ---------------------> segment files        (reader, segments)
//! open   --> scan, plan, apply, report to the owner             (recovery)
//! ```
//!
//! Where to start:
//! - [`files`]: the [real](files::real) filesystem, and wrappers for [timeouts](files::timeout) and a [space reserve](files::reserve)
//! - `format`: the on-disk structures; see also `docs/formats/journal.md`
//! - `writer`: the ordering of writes and syncs
//! - `recovery`: what is kept and truncated after a crash
//! - `index_file`: how a start avoids opening the sealed segments
//! - [`Journal`]: the blocking API; [`JournalHandle`]: the async API with group commit
//!
//! Terms:
//! - **segment**: one file, identified by its ordinal; it is **sealed** when a footer lists all its records
//! - **group**: the records of one write; its header lists them and the **durable end**, up to which the journal was
//!   synced before
//! - **record**: envelope, name and header (checksummed by the journal), and body (checksummed by the owner)
//! - **small record**: at most half a block; shares blocks with others of its group
//! - **punch**: delete a record and free its blocks; its envelope then reads as zeros
//! - **punch batch**: adjacent records that are deleted with one hole
//! - **clean shutdown marker**: an empty group written on close, which shows that no write was in flight
//! - **poisoned**: a write or sync failed, and writes are rejected until the journal is reopened

mod error;
pub mod files;
mod format;
mod handle;
mod index_file;
mod journal;
mod location;
mod name;
mod options;
mod punch;
mod punch_batch;
mod reader;
mod record;
mod recovery;
mod seal;
mod sealed;
mod segments;
mod usage;
mod writer;

#[cfg(test)]
mod tests;

pub use error::JournalError;
pub use files::{File, FileSystem};
pub use format::{BLOCK_BYTES, segment_ordinal};
pub use handle::{JournalHandle, SharedResult, WriterMode};
pub use journal::Journal;
pub use location::RecordLocation;
pub use name::RecordName;
pub use options::{IndexFileOptions, Options, OwnerKind};
pub use punch_batch::{DeleteCandidates, PunchBatch};
pub use reader::Reader;
pub use record::{Append, BODY_BYTES_MAX, HEADER_BYTES_MAX, Record, RecordHeader, RecordInfo, body_start};
pub use recovery::{BodyReader, Damage, DamageKind, RecoveryHandler, RecoveryReport};
pub use usage::{SparseSegment, Usage};
pub use writer::{GROUP_BYTES_MAX, GROUP_RECORDS_MAX};
