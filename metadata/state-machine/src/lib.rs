//! The metadata state machine: a pure function from rows and a log entry to changed rows and outcomes.
//!
//! ```text
//! Batch (one log entry) + RowSource -> apply -> Applied { effects: changed rows, outcomes: one per operation }
//! ```
//!
//! It performs no I/O and uses no clock or randomness. Every node that applies the same entries therefore has the same
//! rows, and so does a simulation that keeps them in a map.
//!
//! Modules:
//! - [`rows`]: the schema; [`row`] and [`key`]: their encoding; `source` and `cursor`: the interfaces for reading rows
//! - [`operation`]: the possible changes; [`batch`]: the log entry format; [`outcome`]: results and rejections
//! - [`apply`](mod@apply): the implementation of the operations
//! - `arithmetic`: sums that cannot panic
//! - [`past`]: the version tables as they were at an earlier index
//! - [`audit`]: incremental verification of the ledgers
//!
//! Terms:
//! - An **effect** is a row that an entry wrote or deleted. An **outcome** is the result of one operation.
//! - A **rejected** operation has no effect. A **corrupt** row, in contrast, stops the node.
//! - Garbage is **due** once no reader can reach the chunk ([`due_until`]).
//! - A write is **spent** once its chunks are garbage. It cannot be committed again.
//!
//! Policy belongs to the proposers: this crate does not decide when to upgrade or which uploads to abort.

#![warn(clippy::arithmetic_side_effects)]

pub mod apply;
mod arithmetic;
pub mod audit;
pub mod batch;
mod cursor;
pub mod key;
pub mod operation;
pub mod outcome;
pub mod past;
pub mod row;
pub mod rows;
mod source;

pub use apply::{Applied, ApplyError, apply, due_until};
pub use batch::{Author, Batch, InvalidBatch, Proposal, RequestId, STATE_MACHINE_VERSION, STATE_MACHINE_VERSION_MIN};
pub use cursor::{Cursor, RowCursor};
pub use operation::{Conditions, Operation};
pub use outcome::{Outcome, Rejection};
pub use row::{Row, Table};
pub use source::{MapRows, RowError, RowSource};
