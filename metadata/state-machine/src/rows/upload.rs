//! Multipart uploads in progress, their parts and their usage counters.
//!
//! ```text
//! CreateUpload --> upload --PutPart--> parts (each replaces any part with its number)
//!                    |
//!                    | CompleteUpload: a new version references a manifest of the parts
//!                    | AbortUpload
//!                    v
//!                 retiring: invisible to clients; the parts are released in bounded steps
//! ```
//!
//! A part has the same kind of content as a version: extent ranges or a manifest. Completion takes additional
//! references and moves no data, so the upload is unchanged until the operation that creates the version.

use cairn_core::{BucketId, ObjectKey, VersionId, WallTime};
use minicbor::{Decode, Encode};

use crate::arithmetic::{Arithmetic, OutOfRange};
use crate::batch::RELEASE_0_4_VERSION;
use crate::key::struct_key;
use crate::row::{Row, Table, cbor_row};
use crate::rows::acl::Acl;
use crate::rows::bucket::Usage;
use crate::rows::clock::StoredDate;
use crate::rows::cluster::ClusterRow;
use crate::rows::encryption::Encryption;
use crate::rows::identity::EntityId;
use crate::rows::lock::VersionLock;
use crate::rows::object::{Checksum, ChecksumKind, Content, ContentHeaders};
use crate::rows::profile::ProfileId;
use crate::source::{RowError, RowSource};

/// The log position of the operation that created the upload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct UploadId(#[n(0)] pub VersionId);

struct_key!(UploadId: 0);

impl UploadId {
    pub const BYTES: usize = 10;

    /// Without this letter, an id can consist of digits only, which the XML parsers of some clients convert to a number.
    const PREFIX: char = 'u';

    /// The id as clients get it, which never changes. Release 0.3.0 does not parse the prefix, so an upload has it only if it was
    /// created when no node could run that release.
    pub fn for_client(self, rows: &impl RowSource) -> Result<String, RowError> {
        let has_prefix = ClusterRow::get(rows, &())?.is_some_and(|cluster| {
            cluster.machine_version >= RELEASE_0_4_VERSION
                && cluster.upgraded_to_13.is_none_or(|upgrade| upgrade < self.0)
        });
        Ok(if has_prefix { self.with_prefix() } else { self.to_string() })
    }

    pub fn with_prefix(self) -> String {
        format!("{}{self}", Self::PREFIX)
    }

    /// Parses an id that a client has sent, with or without the prefix.
    pub fn from_client(text: &str) -> Option<Self> {
        text.strip_prefix(Self::PREFIX).unwrap_or(text).parse().ok().map(Self)
    }

    /// Byte order equals creation order.
    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        bytes[..8].copy_from_slice(&self.0.index.0.to_be_bytes());
        bytes[8..].copy_from_slice(&self.0.ordinal.to_be_bytes());
        bytes
    }
}

impl core::fmt::Display for UploadId {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        self.0.fmt(f)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct UploadChecksum {
    #[n(0)]
    pub kind: ChecksumKind,
    /// A full-object checksum, as opposed to a composite one.
    #[n(1)]
    pub full_object: bool,
}

/// An upload in progress, with the attributes of the future object.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct UploadRow {
    #[n(0)]
    pub initiated: StoredDate,
    /// The initiator's user id. In old rows, an access key.
    #[n(1)]
    pub initiator: String,
    #[n(2)]
    pub profile: ProfileId,
    #[n(3)]
    pub headers: ContentHeaders,
    /// `x-amz-meta-*`, names in lower case, sorted.
    #[n(4)]
    pub metadata: Vec<(String, String)>,
    #[n(5)]
    pub tags: Option<Vec<(String, String)>>,
    #[n(6)]
    pub checksum: Option<UploadChecksum>,
    #[n(7)]
    pub lock: Option<VersionLock>,
    #[n(8)]
    pub acl: Option<Acl>,
    /// All parts use one data key, which the completed object keeps.
    #[n(9)]
    pub encryption: Option<Encryption>,
    /// The user who started it. The upload, its parts and the completed object count against that user's quota.
    #[n(10)]
    pub writer: Option<EntityId>,
}

impl UploadRow {
    pub fn bucket_prefix(bucket: BucketId) -> Vec<u8> {
        super::history::bucket_prefix(Table::Upload, bucket)
    }
}

impl Row for UploadRow {
    const TABLE: Table = Table::Upload;
    type Key = (BucketId, ObjectKey, UploadId);

    fn weight(&self) -> usize {
        let pairs = |pairs: &[(String, String)]| -> usize {
            pairs.iter().map(|(name, value)| name.len() + value.len() + 7).sum::<usize>()
        };
        122 + self.initiator.len()
            + self.headers.weight()
            + pairs(&self.metadata)
            + self.tags.as_deref().map_or(0, pairs)
            + self.encryption.as_ref().map_or(0, Encryption::weight)
    }

    cbor_row!();
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct PartRow {
    /// The log position of its `PutPart`. Uploading the part again changes it, even if the data is identical.
    #[n(0)]
    pub version: VersionId,
    #[n(1)]
    pub modified: WallTime,
    #[n(2)]
    pub size: u64,
    #[cbor(n(3), with = "minicbor::bytes")]
    pub md5: [u8; 16],
    #[n(4)]
    pub checksum: Option<Checksum>,
    #[n(5)]
    pub content: Content,
}

impl PartRow {
    pub fn upload_prefix(upload: UploadId) -> Vec<u8> {
        [&[Table::Part as u8][..], &upload.to_bytes()].concat()
    }
}

impl Row for PartRow {
    const TABLE: Table = Table::Part;
    /// The upload and the part number.
    type Key = (UploadId, u16);

    fn weight(&self) -> usize {
        96 + self.checksum.as_ref().map_or(0, |checksum| checksum.digest.len() + 8) + self.content.weight()
    }

    cbor_row!();
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct UploadLedgerRow {
    #[n(0)]
    pub parts: u16,
    #[n(1)]
    pub bytes: u64,
    /// The last time that a part was uploaded again. A completion that selected its parts before then must retry, or it would use
    /// the old part although the new one was acknowledged.
    #[n(2)]
    pub replaced: Option<ReplacingPart>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct ReplacingPart {
    #[n(0)]
    pub number: u16,
    #[n(1)]
    pub version: VersionId,
}

impl UploadLedgerRow {
    /// The usage of the upload and its parts.
    pub fn usage(&self) -> Usage {
        Usage { bytes: self.bytes, objects: u64::from(self.parts).saturating_add(1) }
    }
}

impl Row for UploadLedgerRow {
    const TABLE: Table = Table::UploadLedger;
    type Key = UploadId;

    cbor_row!();
}

/// The usage counters of a bucket's incomplete uploads. The row is absent if there are none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct BucketUploadsRow {
    #[n(0)]
    pub uploads: u64,
    #[n(1)]
    pub bytes: u64,
    #[n(2)]
    pub parts: u64,
}

impl BucketUploadsRow {
    pub(crate) fn without(self, upload: &UploadLedgerRow) -> Result<Self, OutOfRange> {
        Ok(Self {
            uploads: self.uploads.minus(1)?,
            bytes: self.bytes.minus(upload.bytes)?,
            parts: self.parts.minus(u64::from(upload.parts))?,
        })
    }
}

impl Row for BucketUploadsRow {
    const TABLE: Table = Table::BucketUploads;
    type Key = BucketId;

    cbor_row!();
}

/// The progress of releasing the parts of a completed or aborted upload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct UploadRetirementRow {
    /// Lower parts have been released. Storing this avoids scanning over their tombstones.
    #[n(0)]
    pub next_part: u16,
}

impl Row for UploadRetirementRow {
    const TABLE: Table = Table::UploadRetirement;
    type Key = UploadId;

    cbor_row!();
}
