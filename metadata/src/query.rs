//! Read-only queries over the rows, used by the gateway for GET, HEAD and LIST.
//!
//! Every query takes a [`RowSource`], does a bounded amount of work, and is exact at the source's log index.
//!
//! - [`buckets`]: bucket lookup and listing
//! - [`objects`]: version lookup
//! - [`listing`] and [`versions`]: listing of keys and of all versions
//! - [`uploads`]: multipart uploads in progress; [`parts`]: the parts of a completed object
//! - [`profiles`]: storage classes
//! - [`locate`]: the storage locations of a byte range

mod buckets;
mod cursor;
mod listing;
mod locate;
mod objects;
mod parts;
mod profiles;
mod uploads;
mod versions;

#[cfg(doc)]
use cairn_state_machine::RowSource;

pub use buckets::{bucket_by_name, buckets};
pub use listing::{ListEntry, ListPage, ListRequest, ListStart, list};
pub use locate::{LocatedPlace, LocatedRange, locate};
pub use objects::{newest, version};
pub use parts::{ObjectPart, ObjectParts, parts};
pub use profiles::profiles;
pub use uploads::{
    UploadsEntry, UploadsPage, UploadsRequest, UploadsStart, list_uploads, upload, upload_part, upload_parts,
};
pub use versions::{VersionEntry, VersionPage, VersionRequest, VersionStart, list_versions};

#[cfg(test)]
mod tests;
