//! The runtime of all background work (`docs/design/administration.md#background-jobs`).
//!
//! ```text
//! gate (lease, pause, recovery) -> step(cursor) -> status -> save the cursor, if due -> wait or back off -+
//!   ^-----------------------------------------------------------------------------------------------------+
//! ```
//!
//! - [`catalog`]: every job, and the conditions under which it runs
//! - [`Job`]: a step and a [`Cursor`]
//! - [`Runner`]: runs jobs and restarts them after a panic. It also supervises loops that do their own scheduling
//! - [`JobStore`]: the cluster's leases, pauses and cursors
//! - [`OnDemand`]: work that an administrator starts on one node, and polls
//! - [`Jobs`]: the [`JobStatus`] of each job in this process
//! - [`repair`]: the remaining work and the rate of the jobs that move data

pub mod catalog;
mod context;
mod job;
mod on_demand;
mod registry;
pub mod repair;
mod runner;
mod status;
mod store;

pub use catalog::{JobSpec, RepairPause, RunsOn};
pub use context::Context;
pub use job::{Cursor, Job, JobError, Step};
pub use on_demand::{OnDemand, Report};
pub use registry::Jobs;
pub use runner::{Runner, SAVE_INTERVAL};
pub use status::{JobState, JobStatus, error_chain};
pub use store::{Gate, JobStore};
