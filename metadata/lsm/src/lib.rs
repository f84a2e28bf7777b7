//! The LSM tree that stores the metadata rows: a memtable on top of immutable sorted runs.
//!
//! Keys and values are byte strings whose meaning is defined by the state machine. One writer applies the changes of
//! each log index, and readers hold a [`View`], a consistent snapshot at one index.
//!
//! ```text
//! apply ──> active memtable ──(freeze)──> frozen memtable ──(flush)──> run, run, run ──(compaction)──> run
//!              ▲                              ▲                          ▲
//!              └──────── a view reads all of them, newest first ─────────┘
//! ```
//!
//! Each run is replicated on several drives. The operation log is the write-ahead log: the memtable is rebuilt from it
//! at every start. A checkpoint record in the log names the current [`RunSet`]. Only the runs of the latest checkpoint
//! are opened, and replaced runs are removed once that checkpoint is durable.
//!
//! Where to start:
//! - [`LsmStore`] (`store`): open, apply and view; `flush`, `compaction` and `run_files` add maintenance, and
//!   `transfer` sends runs between voters
//! - [`View`], [`Cursor`] (`view`): lookups and scans; `merge_iterator` combines the sources
//! - [`Scrub`] (`scrub`): verifies all copies of a run
//! - [`run`]: the file format, builder, reader and block cache
//! - [`memtable`]: the trait and its in-memory and sled implementations
//! - `compaction_plan`: chooses the runs to compact
//! - [`error`]: errors and how to handle them
//!
//! Terms:
//! - **run**: an immutable sorted file (SSTable) with the changes of a range of log indexes
//! - **memtable**: the row versions that are newer than the newest run, by key and index
//! - **run set**: contiguous runs from the start of the log to an index
//! - **tombstone**: an entry that marks a row as deleted and hides it in older runs
//!
//! The crate starts no threads, does not access the log and supports only forward iteration.

mod bounds;
mod compaction_plan;
pub mod error;
pub mod memtable;
pub mod run;
pub mod run_set;

mod bloom;
mod compaction;
mod digest;
mod flush;
mod merge_iterator;
mod run_files;
mod scrub;
mod store;
mod tracked_memtable;
mod transfer;
mod view;

pub use bounds::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
pub use compaction::{Compaction, CompactionProgress};
pub use compaction_plan::{CompactionPlan, CompactionPolicy};
pub use digest::EntryDigest;
pub use error::{BadCopy, LsmError};
pub use flush::FLUSH_BYTES;
pub use memtable::memory::BTreeMemtableFactory;
pub use memtable::sled::SledMemtableFactory;
pub use memtable::{MemtableFactory, Row};
pub use run::cache::CACHE_BYTES_DEFAULT;
pub use run::copies::RunDamage;
pub use run_files::{RemovedRuns, RepairedRun};
pub use run_set::{RunId, RunRef, RunSet};
pub use scrub::Scrub;
pub use store::{LsmOptions, LsmStats, LsmStore};
pub use transfer::{IncomingRun, OpenSet, RunPiece, RunReceiver};
pub use view::{Cursor, View};
