//! Continuous backup of the metadata.
//!
//! ```text
//! metadata node --> Shipper --> Repository --> store: the cluster's stripes, a directory, or S3
//!                                   |
//!          restore <-- RestorePoint-+<-- the same stores, or a scan of the drives
//! ```
//!
//! A backup is a set of immutable files whose names describe them:
//! - a **base** names a checkpoint and its runs. It is written after them.
//! - a **piece** is a part of a run. Bases share the runs that they have in common.
//! - a **segment** holds consecutive log entries.
//! - a **pack** holds object data, and a **point** marks an index whose data is all in packs. `cairn_offsite` decides what they hold.
//!
//! A base and the unbroken sequence of segments after it can be restored to any index that they cover. Each recovery, rollback
//! or change of owner starts a new **timeline**, so that the entries of two histories are never mixed.
//!
//! Modules:
//! - `name`, `envelope`, `pack`: the names and the encoding of the files (`docs/formats/backup.md`)
//! - `catalog`: what a set of files can restore, and which files are obsolete. Pure.
//! - `owner`: which copy of a cluster may write to a location; `chain`: whether segments belong to one history. Pure.
//! - [`store`]: where files are kept; `repository`: reads, writes and verifies them
//! - `base_source`: which member's checkpoint becomes the next base
//! - `shipper`: keeps a backup up to date on the repair leader, and holds back garbage collection for it

mod base_source;
mod catalog;
mod chain;
mod envelope;
mod error;
mod name;
mod owner;
mod pack;
mod repository;
mod shipper;
pub mod store;

pub use base_source::BackupPeers;
pub use catalog::{Catalog, RestorableRange};
pub use envelope::BackupKey;
pub use error::BackupError;
pub use name::{DataPoint, LABEL_NAME, is_pack_key, pack_name};
pub use owner::{Ownership, current_timeline};
pub use pack::{EncodedPack, PACK_DATA_BYTES_MAX, PACK_EXTENTS_MAX, PackCodec, PackToc};
pub use repository::{Repository, RestorePoint, Verification};
pub use shipper::{BackupConfig, BackupDaemon, BackupDeps, DRIVES_HOLD_LIMIT, OpenExternal};
