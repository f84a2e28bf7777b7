//! `cairn bucket`: what each bucket holds, by the ledger that every operation keeps.
//!
//! ```text
//! GET  /.cairn/v1/buckets?after=NAME    -> a page of buckets behind a name, in order of their names, at one index
//! POST /.cairn/v1/buckets/quota?bucket= -> how much one may hold at most: see `bucket/quota.rs`
//! POST /.cairn/v1/buckets/limit?max=    -> how many buckets a user may own: see `bucket/limit.rs`
//! ```

pub mod limit;
pub mod quota;

use cairn_core::{BucketId, BucketName};
use cairn_metadata::query;
use cairn_state_machine::row::Row;
use cairn_state_machine::rows::bucket::{BucketLedgerRow, BucketRow, Versioning};
use cairn_state_machine::rows::upload::BucketUploadsRow;
use cairn_state_machine::{RowError, RowSource};
use serde::{Deserialize, Serialize};

/// Where buckets are asked for.
pub const BUCKETS_PATH: &str = "/.cairn/v1/buckets";

/// The most on one page.
const PAGE_MAX: usize = 1000;

/// One bucket and what it holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bucket {
    /// Its name.
    pub name: String,
    /// Its id, which no other bucket ever has, whatever it is called.
    pub id: String,
    /// When it was made, in milliseconds since 1970.
    pub created_ms: u64,
    /// Whose it is.
    pub owner: String,
    /// `off`, `enabled` or `suspended`.
    pub versioning: String,
    /// Whether its versions can be locked.
    pub locks: bool,
    /// Keys whose newest version is an object.
    pub objects: u64,
    /// Versions of all kinds, delete markers included.
    pub versions: u64,
    /// The sizes of all versions.
    pub bytes: u64,
    /// Multipart uploads in progress.
    pub uploads: u64,
    /// Their parts.
    pub upload_parts: u64,
    /// How many bytes it may hold, parts of uploads under way among them; none for as many as there is room for.
    #[serde(default)]
    pub quota_bytes: Option<u64>,
    /// How many versions, delete markers, uploads and parts it may hold.
    #[serde(default)]
    pub quota_objects: Option<u64>,
}

/// Some buckets, in order of their names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// They.
    pub buckets: Vec<Bucket>,
    /// Where the next page begins; none where this is the last one.
    pub next: Option<String>,
}

/// The page behind a name.
pub fn page(rows: &impl RowSource, after: Option<&BucketName>) -> Result<Page, RowError> {
    let found = query::buckets(rows, after, PAGE_MAX)?;
    let next = found.get(PAGE_MAX - 1).map(|(name, ..)| name.as_str().to_owned());
    let read = |(name, id, row)| one(rows, &name, id, row);
    Ok(Page { buckets: found.into_iter().map(read).collect::<Result<_, RowError>>()?, next })
}

/// One bucket with what it holds.
fn one(rows: &impl RowSource, name: &BucketName, id: BucketId, row: BucketRow) -> Result<Bucket, RowError> {
    let BucketLedgerRow { objects, versions, bytes } = BucketLedgerRow::get(rows, &id)?.unwrap_or_default();
    let uploads = BucketUploadsRow::get(rows, &id)?.unwrap_or_default();
    let quota = row.quota.unwrap_or_default();
    Ok(Bucket {
        name: name.as_str().to_owned(),
        id: id.to_string(),
        created_ms: row.created.as_millis(),
        owner: row.owner,
        versioning: match row.versioning {
            Versioning::Off => "off",
            Versioning::Enabled => "enabled",
            Versioning::Suspended => "suspended",
        }
        .to_owned(),
        locks: row.lock.is_some(),
        objects,
        versions,
        bytes,
        uploads: uploads.uploads,
        upload_parts: uploads.parts,
        quota_bytes: quota.bytes,
        quota_objects: quota.objects,
    })
}
