//! The LSM tree that stores the metadata rows: a memtable on top of immutable sorted runs.
//!
//! Keys and values are byte strings whose meaning is defined by the state machine. One writer applies the changes of
//! each log index, and readers hold a [`View`], a consistent snapshot at one index.
//!
//! ```text
//! apply ──> active memtable ──(freeze)──> frozen memtable ──(flush)──> level  [a ........ z]
//!                                                                      level  [a ... m][n ... z]       │ merge
//!           a view reads all of them, newest first                     level  [a-f][g-m][n-s][t-z]     ▼
//! ```
//!
//! Each run is replicated on several drives. The operation log is the write-ahead log: the memtable is rebuilt from it
//! at every start. A checkpoint record in the log names the current [`RunSet`]. Only the runs of the latest checkpoint
//! are opened, and replaced runs are removed once that checkpoint is durable.
//!
//! Where to start:
//! - [`LsmStore`] (`store`): open, apply and view; `flush`, `compaction` and `run_files` add maintenance, `backlog` slows the
//!   writer, and `transfer` sends runs between voters
//! - [`View`], [`Cursor`] (`view`): lookups and scans; `merge_iterator` combines the sources
//! - [`RuntimeHooks`], [`ReadClass`]: what a view does when a block is not in memory
//! - `tree`, `level`: which runs exist; [`run_set`] and `manifest` record that for a checkpoint
//! - `merge`, `purge`: the two kinds of compaction step; `compaction_plan` chooses the levels to merge
//! - `disposable`: an extra copy of each run on a fast device
//! - [`Scrub`] (`scrub`): verifies all copies of a run
//! - [`run`]: the file format, builder, reader and caches
//! - [`memtable`]: the newest row versions, in memory
//! - [`error`]: errors and how to handle them
//!
//! Terms:
//! - **run**: an immutable sorted file (SSTable) of bounded size
//! - **level**: runs with disjoint key ranges that hold the changes of a range of log indexes. Each flush adds one
//! - **memtable**: the row versions that are newer than the newest level, by key and index
//! - **run set**: the runs of all levels at an index
//! - **manifest**: a run that lists the other runs, when they are too many for a checkpoint
//! - **tombstone**: an entry that marks a row as deleted and hides it in older levels
//!
//! The crate starts no threads, does not access the log and supports only forward iteration.

mod bounds;
mod compaction_plan;
pub mod error;
pub mod memtable;
pub mod run;
pub mod run_set;

mod backlog;
mod bloom;
mod compaction;
mod digest;
mod disposable;
mod flush;
mod level;
mod manifest;
mod merge;
mod merge_iterator;
mod purge;
mod run_files;
mod run_writer;
mod scrub;
mod sizes;
mod store;
mod tracked_memtable;
mod transfer;
mod tree;
mod view;

pub use backlog::Backlog;
pub use bounds::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
pub use compaction::{CompactionPlan, CompactionWork};
pub use compaction_plan::CompactionPolicy;
pub use digest::EntryDigest;
pub use disposable::{CacheDirectories, CacheStatus};
pub use error::{BadCopy, LsmError};
pub use memtable::Row;
pub use purge::{KeyRange, Purge};
pub use run::blocking::{ReadClass, RuntimeHooks};
pub use run::copies::RunDamage;
pub use run_files::{RemovedRuns, RepairedRun};
pub use run_set::{Merge, RunId, RunRef, RunSet};
pub use scrub::Scrub;
pub use sizes::LsmSizes;
pub use store::{LsmOptions, LsmStats, LsmStore};
pub use transfer::{IncomingRun, OpenSet, RunPiece, RunReceiver};
pub use tree::PinnedRuns;
pub use view::{Cursor, View};
