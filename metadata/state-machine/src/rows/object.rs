//! Object versions. Current and noncurrent versions are in separate tables, so that a listing reads only the rows that
//! it returns.

use core::fmt;

use cairn_core::{BucketId, ExtentId, LogIndex, ObjectKey, VersionId, WallTime};
use minicbor::{Decode, Encode};

use crate::key::{Key, KeyPart as _};
use crate::row::{Row, Table, cbor_row, write_terminated};
use crate::rows::acl::Acl;
use crate::rows::bucket::Usage;
use crate::rows::clock::{ClockRow, StoredDate};
use crate::rows::encryption::Encryption;
use crate::rows::foreign_id::{ForeignId, format_version_id};
use crate::rows::identity::EntityId;
use crate::rows::lock::VersionLock;
use crate::rows::manifest::ManifestId;
use crate::rows::profile::ProfileId;
use crate::rows::replication::{Origin, SOURCE_ENTRY, Stamp};
use crate::rows::upload::UploadId;
use crate::source::RowError;

/// An S3 ETag: an MD5, or for a multipart object the MD5 of the parts' MD5s with the part count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Etag {
    #[cbor(n(0), with = "minicbor::bytes")]
    pub md5: [u8; 16],
    #[n(1)]
    pub parts: Option<u16>,
}

impl fmt::Display for Etag {
    /// Formats the ETag without quotes.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A listing formats 1,000 ETags. Formatting byte by byte would take a tenth of its time.
        let digits = self.md5.map(|byte| [byte >> 4, byte & 15].map(|digit| b"0123456789abcdef"[usize::from(digit)]));
        f.write_str(str::from_utf8(digits.as_flattened()).expect("hexadecimal digits are ASCII"))?;
        self.parts.map_or(Ok(()), |parts| write!(f, "-{parts}"))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct ExtentRange {
    #[n(0)]
    pub extent: ExtentId,
    /// The offset within the extent.
    #[n(1)]
    pub offset: u32,
    #[n(2)]
    pub length: u32,
}

/// References to the data of a version or part.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Content {
    /// Empty for an empty object; at most [`VERSION_RANGES_MAX`](cairn_core::units::VERSION_RANGES_MAX) ranges.
    #[n(0)]
    Ranges(#[n(0)] Vec<ExtentRange>),
    /// Holds one reference to the manifest.
    #[n(1)]
    Manifest(#[n(0)] ManifestId),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(index_only)]
pub enum ChecksumKind {
    #[n(0)]
    Crc32,
    #[n(1)]
    Crc32c,
    #[n(2)]
    Crc64Nvme,
    #[n(3)]
    Sha1,
    #[n(4)]
    Sha256,
    #[n(5)]
    Md5,
    #[n(6)]
    Sha512,
    #[n(7)]
    XxHash64,
    #[n(8)]
    XxHash3,
    #[n(9)]
    XxHash128,
}

pub const DIGEST_BYTES_MAX: usize = 64;

/// An S3 checksum, verified or computed when the object was written.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Checksum {
    #[n(0)]
    pub kind: ChecksumKind,
    /// 4 to 64 bytes.
    #[cbor(n(1), with = "minicbor::bytes")]
    pub digest: Vec<u8>,
    /// The part count of a composite checksum; `None` for a full-object checksum.
    #[n(2)]
    pub parts: Option<u16>,
}

/// The HTTP headers that are stored with an object and returned on reads.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct ContentHeaders {
    #[n(0)]
    pub content_type: Option<String>,
    /// `Content-Encoding`, without `aws-chunked`.
    #[n(1)]
    pub content_encoding: Option<String>,
    #[n(2)]
    pub content_disposition: Option<String>,
    #[n(3)]
    pub content_language: Option<String>,
    #[n(4)]
    pub cache_control: Option<String>,
    /// `Expires`, as it was sent.
    #[n(5)]
    pub expires: Option<String>,
    #[n(6)]
    pub website_redirect: Option<String>,
    /// `x-amz-storage-class`, if that class has no profile.
    #[n(7)]
    pub class: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Attributes {
    #[n(0)]
    pub size: u64,
    #[n(1)]
    pub etag: Etag,
    /// The requested profile. The stripes record the actual geometry.
    #[n(2)]
    pub profile: ProfileId,
    #[n(3)]
    pub headers: ContentHeaders,
    /// `x-amz-meta-*`, names in lower case, sorted; at most 2 KiB in all.
    #[n(4)]
    pub metadata: Vec<(String, String)>,
    #[n(5)]
    pub checksum: Option<Checksum>,
    /// Tags, sorted by name; at most 10.
    #[n(6)]
    pub tags: Option<Vec<(String, String)>>,
    /// The multipart upload that created it, used to recognize a retried CompleteMultipartUpload.
    #[n(7)]
    pub upload: Option<UploadId>,
    #[n(8)]
    pub lock: Option<VersionLock>,
    /// `None` grants access only to the bucket owner.
    #[n(9)]
    pub acl: Option<Acl>,
    /// `None` if the data is not encrypted.
    #[n(10)]
    pub encryption: Option<Encryption>,
}

impl ContentHeaders {
    /// The estimated encoded size.
    pub fn weight(&self) -> usize {
        let Self {
            content_type,
            content_encoding,
            content_disposition,
            content_language,
            cache_control,
            expires,
            website_redirect,
            class,
        } = self;
        [
            content_type,
            content_encoding,
            content_disposition,
            content_language,
            cache_control,
            expires,
            website_redirect,
            class,
        ]
        .into_iter()
        .map(|text| text.as_ref().map_or(1, |text| text.len() + 4))
        .sum::<usize>()
    }
}

impl Attributes {
    /// The attributes of a version in the STANDARD profile, with no headers, metadata or optional features.
    pub fn new(size: u64, etag: Etag) -> Self {
        let (profile, headers, metadata) = (ProfileId::STANDARD, ContentHeaders::default(), Vec::new());
        let (checksum, tags, upload, lock, acl, encryption) = (None, None, None, None, None, None);
        Self { size, etag, profile, headers, metadata, checksum, tags, upload, lock, acl, encryption }
    }

    /// The estimated encoded size.
    pub fn weight(&self) -> usize {
        let pairs = |pairs: &[(String, String)]| -> usize {
            pairs.iter().map(|(name, value)| name.len() + value.len() + 7).sum::<usize>()
        };
        96 + self.headers.weight()
            + pairs(&self.metadata)
            + self.checksum.as_ref().map_or(0, |checksum| checksum.digest.len() + 8)
            + self.tags.as_deref().map_or(0, pairs)
            + self.lock.map_or(0, |_| 24)
            + self.acl.as_ref().map_or(0, Acl::weight)
            + self.encryption.as_ref().map_or(0, Encryption::weight)
    }
}

impl ExtentRange {
    pub(crate) fn total_length(ranges: &[Self]) -> u64 {
        ranges.iter().map(|range| u64::from(range.length)).fold(0, u64::saturating_add)
    }
}

impl Content {
    /// The estimated encoded size.
    pub fn weight(&self) -> usize {
        match self {
            Self::Ranges(ranges) => 8 + 40 * ranges.len(),
            Self::Manifest(_) => 24,
        }
    }
}

#[expect(clippy::large_enum_variant, reason = "delete markers are rare and these values are short-lived")]
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum VersionKind {
    #[n(0)]
    Object {
        #[n(0)]
        attributes: Attributes,
        #[n(1)]
        content: Content,
    },
    #[n(1)]
    DeleteMarker,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ObjectRow {
    /// The log position of the operation that created it.
    #[n(0)]
    pub version: VersionId,
    /// Whether this is the S3 null version, written while versioning was not enabled.
    #[n(1)]
    pub null: bool,
    /// `Last-Modified`: the date of the entry that created it.
    #[n(2)]
    pub modified: StoredDate,
    #[n(3)]
    pub kind: VersionKind,
    /// In the newest version only: which older version is the null version, if any. This avoids scanning all versions
    /// for it (invariant 13).
    #[n(4)]
    pub older_null: Option<VersionId>,
    /// The user whose quota it counts against. `None` if no user's access key was involved.
    #[n(5)]
    pub writer: Option<EntityId>,
    /// The log position of the row's last write. `None` if that equals `version`.
    #[n(6)]
    pub since: Option<VersionId>,
    #[n(7)]
    pub origin: Option<Origin>,
    /// The id that clients use instead of the position. A null version has none.
    #[n(8)]
    pub foreign_id: Option<ForeignId>,
}

impl ObjectRow {
    /// The version id that clients see.
    pub fn id(&self) -> String {
        format_version_id(self.version, self.null, self.foreign_id.as_ref())
    }

    pub fn is_replica(&self) -> bool {
        matches!(self.origin, Some(Origin::Replica(_)))
    }

    /// Whether it is an object that was received as a replica, or is a copy of one.
    pub fn names_source(&self) -> bool {
        self.object().is_some_and(|(attributes, _)| attributes.metadata.iter().any(|(name, _)| name == SOURCE_ENTRY))
    }

    /// The stamp of this version. A replicated write from release 0.2.0 is compared with it to find the last writer.
    pub fn stamp(&self) -> Stamp {
        match self.origin {
            Some(Origin::Replica(stamp) | Origin::Local(stamp)) => stamp,
            Some(Origin::Changed(time)) => Stamp::new(time, self.revision()),
            None => Stamp::new(self.modified.displayed(), self.revision()),
        }
    }

    /// The stamp, adjusted for any set-back of the date. Stamps of other sites refer to other logs, and are not adjusted.
    pub fn corrected_stamp(&self, clock: &ClockRow) -> Stamp {
        let stamp = self.stamp();
        let is_own = !self.is_replica() && (self.version..=self.revision()).contains(&stamp.position);
        if is_own { clock.stamp(stamp) } else { stamp }
    }

    /// The time from which the version's age is counted, with clock corrections applied.
    pub fn period_start(&self, clock: &ClockRow) -> WallTime {
        clock.period_start(self.modified, self.version.index)
    }

    /// The position of the row's last write. Unlike an ETag, it changes with every change, and never repeats.
    pub fn revision(&self) -> VersionId {
        self.since.unwrap_or(self.version)
    }

    /// The revision of an encoded row, without decoding its attributes.
    pub(crate) fn revision_of(key: &[u8], value: &[u8]) -> Result<VersionId, RowError> {
        #[derive(Decode)]
        struct Positions(#[n(0)] VersionId, #[n(6)] Option<VersionId>);
        match value.strip_prefix(&[Self::VERSION]).map(minicbor::decode) {
            Some(Ok(Positions(version, since))) => Ok(since.unwrap_or(version)),
            _ => <Self as Row>::decode(key, value).map(|row| row.revision()),
        }
    }

    /// Whether it has, or had, a retention period or a legal hold.
    pub fn has_lock(&self) -> bool {
        self.object().is_some_and(|(attributes, _)| attributes.lock.is_some())
    }

    pub fn usage(&self) -> Usage {
        Usage { bytes: self.object().map_or(0, |(attributes, _)| attributes.size), objects: 1 }
    }

    /// The attributes and content, or `None` for a delete marker.
    pub fn object(&self) -> Option<(&Attributes, &Content)> {
        match &self.kind {
            VersionKind::Object { attributes, content } => Some((attributes, content)),
            VersionKind::DeleteMarker => None,
        }
    }
}

/// Whether two rows show a client the same object, apart from its version id, date and lock. A delete marker counts as absent.
pub fn is_same_object(one: Option<&ObjectRow>, other: Option<&ObjectRow>) -> bool {
    fn visible(row: Option<&ObjectRow>) -> Option<impl PartialEq> {
        let (Attributes { size, etag, headers, metadata, tags, acl, encryption, .. }, content) = row?.object()?;
        Some((content, size, etag, headers, metadata, tags, acl, encryption.as_ref().map(|it| it.holder)))
    }
    visible(one) == visible(other)
}

/// The length of a position in a row key.
pub(crate) const POSITION_BYTES: usize = 10;

/// Appends a position to a row key so that later ones sort first.
pub(crate) fn write_descending(position: VersionId, out: &mut Vec<u8>) {
    complement(position).write(out);
}

/// Reverses the order of positions. It is its own inverse.
pub(crate) fn complement(position: VersionId) -> VersionId {
    VersionId { index: LogIndex(!position.index.0), ordinal: !position.ordinal }
}

impl Row for ObjectRow {
    const TABLE: Table = Table::Object;
    type Key = (BucketId, ObjectKey);

    fn weight(&self) -> usize {
        112 + ForeignId::weight(self.foreign_id.as_ref())
            + self.object().map_or(0, |(attributes, content)| attributes.weight() + content.weight())
    }

    cbor_row!();
}

/// A noncurrent version. The versions of a key sort newest first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OlderVersionRow(pub ObjectRow);

impl OlderVersionRow {
    /// The common prefix of the rows of one key.
    pub fn prefix(bucket: BucketId, key: &ObjectKey) -> Vec<u8> {
        let mut prefix = vec![Table::OlderVersion as u8];
        prefix.extend_from_slice(&bucket.to_bytes());
        write_terminated(key.as_str().as_bytes(), &mut prefix);
        prefix
    }
}

impl Row for OlderVersionRow {
    const TABLE: Table = Table::OlderVersion;
    type Key = (BucketId, ObjectKey, VersionId);

    /// Differs from the encoding of the tuple, so that newer versions sort first.
    fn write_key(row_key: &Self::Key, out: &mut Vec<u8>) {
        let (bucket, key, version) = row_key;
        bucket.write_part(out);
        key.write_part(out);
        write_descending(*version, out);
    }

    fn read_key(bytes: &[u8]) -> Option<Self::Key> {
        let (bucket, key, version) = Key::read(bytes)?;
        Some((bucket, key, complement(version)))
    }

    fn weight(&self) -> usize {
        self.0.weight()
    }

    fn write_value(&self, out: &mut Vec<u8>) {
        self.0.write_value(out);
    }

    fn read_value(version: u8, bytes: &[u8]) -> Result<Self, String> {
        ObjectRow::read_value(version, bytes).map(Self)
    }
}
