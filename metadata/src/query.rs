//! Read-only queries over the rows, used by the gateway for GET, HEAD and LIST.
//!
//! Every query takes a [`RowSource`], does a bounded amount of work, and is exact at the source's log index.
//!
//! - [`buckets`]: bucket lookup and listing
//! - [`objects`]: version lookup
//! - [`listing`] and [`versions`]: listing of keys and of all versions; [`mod@earlier_versions`]: those that a restore brings back
//! - [`uploads`]: multipart uploads in progress; [`parts`]: the parts of a completed object
//! - [`moment`], [`mod@diff`], [`deleted`], [`mod@activity`] and [`mod@changes`]: history and the change feed
//! - [`mod@consumers`]: targets, and what is yet to be delivered to them
//! - [`stored`]: every row that holds a version
//! - [`profiles`]: storage classes
//! - [`locate`]: the storage locations of a byte range

mod activity;
mod buckets;
mod changes;
mod consumers;
#[doc(hidden)]
pub mod cursor;
mod deleted;
mod diff;
mod earlier_versions;
mod listing;
mod locate;
mod moment;
mod objects;
mod parts;
mod profiles;
mod removed;
mod stored;
pub mod trail;
mod uploads;
mod versions;

#[cfg(doc)]
use cairn_state_machine::RowSource;

pub use activity::{Activity, activity};
pub use buckets::{bucket_by_name, bucket_label, buckets};
pub use changes::{ChangesError, ChangesPage, ChangesRequest, changes};
pub use consumers::{
    ConsumerId, Lag, Pending, ReplicationStatus, Rollback, consumers, failures, lag, needs_comparison, pending,
    predates_rollback, replication_status, targets, term_of_gap,
};
pub use deleted::{DeletedEntry, DeletedPage, deleted_objects};
pub use diff::{DiffEntry, DiffPage, DiffRequest, DiffStart, diff};
pub use earlier_versions::{EarlierVersionsPage, EarlierVersionsRequest, earlier_versions};
pub use listing::{ListEntry, ListPage, ListRequest, ListStart, has_catalog, list};
pub use locate::{LocatedPlace, LocatedRange, locate};
pub use moment::{InvalidMoment, Moment, MomentError, history_has_work, resolve_moment, snapshots};
pub use objects::{newest, resolve_version, version};
pub use parts::{ObjectPart, ObjectParts, parts};
pub use profiles::{profiles, storage_classes};
pub use removed::last_row;
pub use stored::{StoredAs, StoredVersion, VERSION_TABLES, version_table_of, walk_tables};
pub use uploads::{
    MIGRATION_INITIATOR, UploadsEntry, UploadsPage, UploadsRequest, UploadsStart, list_client_uploads, list_uploads,
    upload, upload_part, upload_parts,
};
pub use versions::{VersionEntry, VersionPage, VersionRequest, VersionStart, list_versions};
