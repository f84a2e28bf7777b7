//! What background jobs need from the metadata.
//!
//! - [`runner`]: a runner whose leases, pauses and cursors are rows
//! - [`BucketWalk`]: the job that pages through buckets, for a [`BucketVisitor`]
//! - [`RoundRobin`]: fair turns by account

mod bucket_walk;
mod round_robin;
mod store;

pub use bucket_walk::{BucketVisitor, BucketWalk, Due, Visited, Walks};
pub use round_robin::{Account, RoundRobin};
pub use store::{RECOVERING, REPAIR_PAUSED, runner};
