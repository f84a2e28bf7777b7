//! The state of a disaster recovery, and the salvage of objects that were written after the recovered point.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The most recent recovery. Once it is finished, only the fields up to `finished` are set.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Recovery {
    /// The first log index of the recovered cluster.
    pub generation: u64,
    /// Where the metadata came from.
    pub source: String,
    /// Whether it is a drill, which cannot be finished.
    pub drill: bool,
    /// The index of the last log entry that was recovered.
    pub recovered_index: u64,
    /// The time of that entry. Later changes are undone.
    pub recovered_at: String,
    /// When the recovery was run.
    pub began: String,
    /// When an operator finished it. While this is null, no chunk is deleted.
    pub finished: Option<String>,
    /// The search for data that was moved after the recovered point.
    pub adoption: Adoption,
    /// The drives in use whose chunks the `adoption` search could not list.
    pub unlisted_drives: Vec<String>,
    /// The number of unreadable object versions; null until they have been counted after the `adoption` search.
    pub unreadable_versions: Option<u64>,
    /// The chunks that the metadata does not reference. Finishing the recovery deletes them.
    pub unknown: UnknownData,
    /// The size of the garbage, which is not collected before the recovery is finished.
    pub garbage_bytes: u64,
    /// Why the recovery should not be finished yet. A request with `force` ignores these reasons, but still requires a complete
    /// adoption pass.
    pub blockers: Vec<String>,
    /// Identifies this report's set of unknown chunks. Pass it in the request that finishes the recovery.
    pub token: String,
}

/// The progress of the current or last adoption pass, which finds data that was moved after the recovered point.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Adoption {
    /// Whether the pass is complete. It runs again when another drive responds, and after a failure.
    pub state: AdoptionState,
    /// The stripes that the pass has found on the drives.
    pub stripes_examined: u64,
    /// The chunks that the current repair leader has adopted, in all its passes.
    pub chunks_adopted: u64,
    /// The same for extents.
    pub extents_adopted: u64,
    /// The size of both.
    pub bytes_adopted: u64,
    /// The adoptions that failed in this pass.
    pub failures: u64,
    /// The last of their errors.
    pub last_failure: Option<String>,
}

/// The state of an adoption pass.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AdoptionState {
    /// It has not started, for example because repair is paused.
    #[default]
    Waiting,
    /// The counts are partial.
    Running,
    /// It has reached the end of every drive that responds.
    Complete,
}

display_as_json!(AdoptionState);

/// The chunks that the metadata does not know, by what their stripes hold.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnknownData {
    /// Files of the metadata backup.
    pub backup: ChunkCount,
    /// Copies of data that was written before the recovered point.
    pub copies: ChunkCount,
    /// Objects that were written after it.
    pub new: ChunkCount,
    /// Stripes with too few chunks: interrupted writes and deletions, or data on drives that are absent.
    pub unreadable: ChunkCount,
    /// The objects and parts in `new` that can be salvaged.
    pub complete_objects: u64,
    /// The objects and parts that are complete but encrypted. Their data keys were in the lost metadata.
    pub encrypted_objects: u64,
    /// The objects and parts of which a byte range is missing.
    pub incomplete_objects: u64,
    /// Whether there are too many objects to count exactly.
    pub approximate: bool,
}

/// An amount of chunks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ChunkCount {
    /// The stripes that they belong to.
    pub stripes: u64,
    /// Their number.
    pub chunks: u64,
    /// Their space on the drives.
    pub bytes: u64,
}

/// Finishes a recovery.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FinishRecoveryRequest {
    /// The `token` of a recovery report. The request is refused if the unknown chunks have changed since that report.
    pub token: String,
    /// Finish although the report has blockers.
    #[serde(default)]
    pub force: bool,
}

/// Selects a page of the salvage listing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListSalvageRequest {
    /// The `next` value of the previous page.
    pub after: Option<String>,
}

/// The extents found in about one second of scanning. An empty page is not necessarily the last.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SalvagePage {
    /// The number of stripes that were examined for this page.
    pub stripes_examined: u64,
    /// The stripes with extents that were written after the recovered point.
    pub stripes: Vec<SalvageStripe>,
    /// One message for each unknown stripe that cannot be read.
    pub unreadable: Vec<String>,
    /// The drives in use that could not be listed.
    pub unlisted_drives: Vec<String>,
    /// The `after` value for the next page; null on the last page.
    pub next: Option<String>,
}

/// A stripe that the metadata does not know.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SalvageStripe {
    /// Identifies the stripe and its chunks, for reading it.
    pub location: String,
    /// When it was written. If repair has rewritten the objects, this is later than their upload.
    pub written: String,
    /// Its extents that the metadata does not know.
    pub extents: Vec<SalvageExtent>,
}

/// A range of an object or part.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SalvageExtent {
    /// An id that is the same for all extents of one upload of an object or part.
    pub write: String,
    /// The bucket id.
    pub bucket_id: String,
    /// The bucket name; null if the metadata has no such bucket.
    pub bucket: Option<String>,
    /// The object key.
    pub key: String,
    /// The part number, in a multipart upload.
    pub part: Option<u16>,
    /// The offset in the object or part.
    pub object_offset: u64,
    /// The offset in the stripe.
    pub offset: u64,
    /// The length in the stripe.
    pub length: u64,
    /// The extent's uncompressed length if it is stored as zstd frames; otherwise null.
    pub logical_length: Option<u64>,
    /// Whether the object or part ends with this extent.
    pub last: bool,
    /// Whether the bytes are ciphertext.
    pub encrypted: bool,
}

/// Selects up to 4 MiB of a stripe.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReadSalvageRequest {
    /// The `location` of a stripe in the listing.
    pub location: String,
    /// The offset in the stripe at which to begin.
    pub offset: u64,
}

/// The bytes of one listed extent, as far as they are in the selected range.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SalvageData {
    /// Their offset in the stripe.
    pub offset: u64,
    /// The bytes, in Base64.
    pub data: String,
}
