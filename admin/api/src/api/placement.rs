//! The placement of an object or extent: its stripes, the drives of their chunks, and whether each chunk is present.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::drive::DriveState;

/// Selects an object or an extent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PlacementRequest {
    /// `BUCKET/KEY` or an extent id.
    pub subject: String,
    /// The version id; by default, the latest version.
    pub version: Option<String>,
    /// The offset in the object at which the page begins: the `next` value of the previous page.
    #[serde(default)]
    pub from: u64,
}

/// A page of extents and their locations.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Placement {
    /// The log index of the metadata.
    pub index: u64,
    /// The object version; null if an extent was requested.
    pub object: Option<PlacedObject>,
    /// The extents, ordered by offset.
    pub extents: Vec<Extent>,
    /// The `from` value for the next page; null on the last page.
    pub next: Option<u64>,
}

/// An object version.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PlacedObject {
    /// The bucket name.
    pub bucket: String,
    /// The object key.
    pub key: String,
    /// The S3 version id.
    pub version: String,
    /// The object size.
    pub bytes: u64,
    /// The storage class.
    pub class: String,
    /// The current geometry of that storage class.
    pub profile: String,
}

/// A contiguous range of an object.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Extent {
    /// The extent id.
    pub id: String,
    /// Its offset in the object.
    pub offset: u64,
    /// The number of its bytes that the object uses.
    pub length: u64,
    /// The stored length of the whole extent, if it is compressed; otherwise null.
    pub compressed_length: Option<u64>,
    /// The number of versions and parts that reference it.
    pub references: u32,
    /// The stripe that stores it; null for an inline or remote extent.
    pub stripe: Option<Stripe>,
    /// The file of the external backup that has a copy of the extent. For a remote extent, this is the only copy.
    pub pack: Option<String>,
}

/// An erasure-coded stripe.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Stripe {
    /// The stripe id.
    pub id: String,
    /// Its geometry, such as `4+2`.
    pub geometry: String,
    /// The offset of the extent in the stripe.
    pub offset: u64,
    /// The size of each chunk.
    pub chunk_bytes: u64,
    /// The number of live extents in the stripe.
    pub live_extents: u32,
    /// Their size.
    pub live_bytes: u64,
    /// How many more chunks can be lost, whichever they are; null if too few are present to read it.
    pub survives: Option<u8>,
    /// Its chunks.
    pub chunks: Vec<Chunk>,
}

/// One chunk of a stripe.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Chunk {
    /// Its position in the stripe.
    pub position: u8,
    /// `data` or `parity`.
    pub kind: String,
    /// The drive id.
    pub drive: String,
    /// The drive name.
    pub label: String,
    /// The address of the node, or the id of a standalone server.
    pub node: String,
    /// The zone of the node; empty if none is set.
    pub zone: String,
    /// The state of the drive.
    pub state: DriveState,
    /// What the drive reports about the chunk.
    pub presence: Presence,
    /// The error, unless the chunk is present.
    pub problem: Option<String>,
    /// The drive that the placement ring would select instead, if it differs.
    pub ring_drive: Option<String>,
}

/// What a drive reports about a chunk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Presence {
    /// The drive did not respond.
    #[default]
    Unknown,
    /// The drive has the chunk.
    Present,
    /// The drive does not have the chunk.
    Missing,
    /// The chunk's header is corrupt.
    Damaged,
}

display_as_json!(Presence);
