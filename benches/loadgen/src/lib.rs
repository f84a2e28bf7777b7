//! A load generator for any S3 endpoint. It has no knowledge of Cairn and uses path-style requests only.
//!
//! ```text
//! validate plan -> create bucket -> upload initial objects -> run workers -> report -> clean up
//! ```
//!
//! [`run`] performs these steps. Each worker has one connection and one request in flight.

mod bucket;
pub mod client;
pub mod compare;
pub mod endpoint;
mod histogram;
mod payload;
mod plan;
pub mod progress;
pub mod quantity;
mod report;
mod rng;
mod run;
mod stats;
mod worker;

pub use plan::{Mix, Plan, PlanError, Workload};
pub use report::Report;
pub use run::{Outcome, RunError, Server, run};
