//! Migration: copies buckets from other S3 servers (ADR 0095).
//!
//! - `job`: walks the keys of the source and of the bucket, to copy and then to verify
//! - `compare`, `import`, `copy`: bring one key up to date
//! - [`ReadThrough`]: serves the keys that have not been copied yet

mod compare;
mod copy;
mod failure;
mod import;
mod job;
mod read_through;
mod source;

use cairn_events::{Deps, Supervisor};
use cairn_jobs::{Runner, catalog};

pub use crate::read_through::ReadThrough;
pub use crate::source::SourceKeys;

pub fn start(runner: &Runner, deps: &Deps) {
    runner.spawn(catalog::MIGRATION, deps, |deps| Supervisor::new(job::Migrations, deps));
}
