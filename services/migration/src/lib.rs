//! Migration: copies buckets from other S3 servers (`docs/design/events.md#migration`), from MinIO's drives and from directory trees (`docs/design/events.md#taking-over-minios-drives`).
//!
//! - `source`: either kind of source; `s3_keys`, `files` and `file_keys` read them, and `object` has what they return
//! - `job`: walks the keys of the source and of the bucket, to copy and then to verify
//! - `compare`, `import`, `copy`: bring one key up to date
//! - [`ReadThrough`], `version_listing`: serve the keys that have not been copied yet
//! - `prune`: deletes the source files of keys that were copied
//! - `storage`: the free space and the redundancy of the destination

mod compare;
mod copy;
mod failure;
mod file_keys;
mod files;
mod import;
mod job;
mod object;
mod prune;
mod read_through;
mod s3_keys;
mod source;
mod storage;
mod version_listing;

use std::sync::Arc;

use cairn_events::{Deps, Supervisor};
use cairn_jobs::{Runner, catalog};

pub use crate::files::{FileBucket, Files, OpenDrives};
pub use crate::read_through::ReadThrough;
pub use crate::source::Source;
use crate::storage::SpaceBudget;
pub use crate::storage::Storage;

pub fn start(runner: &Runner, deps: &Deps, files: Files, storage: Arc<dyn Storage>) {
    let migrations = job::Migrations { files: files.clone(), space: Arc::new(SpaceBudget::new(storage.clone())) };
    runner.spawn(catalog::MIGRATION, &(migrations, deps.clone()), |(job, deps)| Supervisor::new(job, deps));
    let pruning = prune::Pruning { files, storage };
    runner.spawn(catalog::PRUNE, &(pruning, deps.clone()), |(job, deps)| Supervisor::new(job, deps));
}
