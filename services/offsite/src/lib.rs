//! Object data at the location of the external backup (`docs/design/backup.md#objects`).
//!
//! ```text
//! queue of new extents --+                            +--> reads, when a stripe fails or an extent is remote
//! sweep of all extents --+--> packs at the location --+--> healing, which also fills the drives after a restore
//! lifecycle transitions -+                            +--> verification
//! ```
//!
//! - `copies`: the open location together with its rows; `listing` compares the two, and `verify` reads the packs
//! - `transfer`: moves extents from stripes into packs, and back
//! - `uploader`, `healer`, `maintenance`, `lock`: the jobs of the repair leader
//! - `exclusion`: which extents are not uploaded, because their buckets are excluded
//! - `relocation`: reads the packs at a new location before the backup moves there
//! - `adoption`: lets restored rows use the packs that were written after them

mod adoption;
mod copies;
mod exclusion;
mod healer;
mod listing;
mod lock;
mod maintenance;
mod relocation;
mod transfer;
mod uploader;
mod verify;

use std::sync::Arc;

pub use crate::exclusion::is_excluded_bucket_forked;
pub use adoption::PointData;
pub use cairn_backup::BackupError;
use cairn_jobs::{Runner, catalog};
pub use copies::Copies;
pub use listing::missing_packs;
pub use relocation::RelocationCheck;
pub use transfer::{Offsite, OffsiteConfig};
pub use verify::{PARTS_PER_MILLION_ALL, PackVerification};

pub fn start(runner: &Runner, offsite: &Arc<Offsite>) {
    runner.spawn(catalog::DATA_BACKUP, offsite, uploader::Uploader::new);
    runner.spawn(catalog::BACKUP_HEALING, offsite, healer::Healer::new);
    runner.spawn(catalog::BACKUP_MAINTENANCE, offsite, maintenance::Maintenance::new);
    runner.spawn(catalog::BACKUP_LOCK, offsite, lock::LockRenewal);
}
