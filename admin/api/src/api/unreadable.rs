//! The listing of object versions that cannot be read.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Selects a page of the listing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UnreadableRequest {
    /// Only versions in this bucket.
    pub bucket: Option<String>,
    /// The `next` value of the previous page.
    pub after: Option<String>,
}

/// The versions found in about one second of scanning. An empty page is not necessarily the last.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnreadablePage {
    /// The log index of the metadata.
    pub index: u64,
    /// The unreadable versions.
    pub versions: Vec<UnreadableVersion>,
    /// The `after` value for the next page; null on the last page.
    pub next: Option<String>,
    /// Whether versions may be omitted, because too many chunks are unavailable to track individually.
    pub truncated: bool,
}

/// An object version that cannot be read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnreadableVersion {
    /// The bucket name, or the id of a deleted bucket.
    pub bucket: String,
    /// The object key.
    pub key: String,
    /// The S3 version id, or the upload id.
    pub version: String,
    /// Whether it is an unfinished multipart upload with an unreadable part.
    #[serde(default)]
    pub upload: bool,
    /// Whether it is the latest version of its key.
    pub latest: bool,
    /// Whether it was deleted or overwritten, and only the bucket's history keeps it.
    pub in_history: bool,
    /// Its size.
    pub bytes: u64,
    /// When it was written.
    pub modified: String,
    /// `lost`, or `unreachable` if it depends on drives that may return.
    pub reason: String,
}
