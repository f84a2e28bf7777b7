//! Manifests: the extent lists of objects that are too large to list in their own row.
//!
//! A manifest is split into pages so that each operation stays bounded. The pages of a multipart object list parts, and
//! each part has its own extents or manifest. A manifest is pending while pages are added, then referenced by versions,
//! and finally retired page by page.

use cairn_core::{SessionId, VersionId, WriteId};
use minicbor::{Decode, Encode};

use crate::key::struct_key;
use crate::row::{Row, Table, cbor_row};
use crate::rows::object::{Checksum, Content, ExtentRange};
use crate::rows::upload::UploadId;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct ManifestId(#[n(0)] pub WriteId);

struct_key!(ManifestId: 0);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum ManifestState {
    /// This session is adding pages. If it ends before the manifest is referenced, the manifest is retired.
    #[n(0)]
    Pending(#[n(0)] SessionId),
    /// The number of versions, parts and pages of parts that reference it.
    #[n(1)]
    Referenced(#[n(0)] u32),
    /// Its pages are being released.
    #[n(2)]
    Retiring,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct ManifestRow {
    #[n(0)]
    pub state: ManifestState,
    #[n(1)]
    pub pages: u32,
    /// The total size of the content.
    #[n(2)]
    pub bytes: u64,
    /// Set if the pages list parts instead of extents.
    #[n(3)]
    pub parts: Option<PartsSummary>,
    /// Set when one of the manifest's extents moves to a remote storage class, and cleared by a transition to a local class. The
    /// flag is needed because a manifest may have more extents than one operation can read.
    #[n(4)]
    pub has_offloaded: Option<bool>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct PartsSummary {
    #[n(0)]
    pub upload: UploadId,
    #[n(1)]
    pub count: u16,
    /// The highest part number.
    #[n(2)]
    pub last: u16,
    /// The log position of its first page. A part replaced after this position invalidates the manifest.
    #[n(3)]
    pub since: VersionId,
}

impl Row for ManifestRow {
    const TABLE: Table = Table::Manifest;
    type Key = ManifestId;

    cbor_row!();
}

/// A page of extent ranges, in object order.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ManifestPageRow {
    /// The object offset at which the page starts.
    #[n(0)]
    pub offset: u64,
    /// At most [`MANIFEST_PAGE_RANGES_MAX`](cairn_core::units::MANIFEST_PAGE_RANGES_MAX).
    #[n(1)]
    pub ranges: Vec<ExtentRange>,
}

impl Row for ManifestPageRow {
    const TABLE: Table = Table::ManifestPage;
    type Key = (ManifestId, u32);

    fn weight(&self) -> usize {
        32 + 40 * self.ranges.len()
    }

    cbor_row!();
}

/// One part of a completed multipart object.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ManifestPart {
    #[n(0)]
    pub number: u16,
    #[n(1)]
    pub size: u64,
    #[n(2)]
    pub checksum: Option<Checksum>,
    #[n(3)]
    pub content: Content,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ManifestPartsRow {
    /// The object offset at which the page starts.
    #[n(0)]
    pub offset: u64,
    /// At most [`MANIFEST_PAGE_PARTS_MAX`](cairn_core::units::MANIFEST_PAGE_PARTS_MAX).
    #[n(1)]
    pub parts: Vec<ManifestPart>,
}

impl Row for ManifestPartsRow {
    const TABLE: Table = Table::ManifestParts;
    type Key = (ManifestId, u32);

    fn weight(&self) -> usize {
        let part = |part: &ManifestPart| {
            32 + part.checksum.as_ref().map_or(0, |checksum| checksum.digest.len() + 8) + part.content.weight()
        };
        32 + self.parts.iter().map(part).sum::<usize>()
    }

    cbor_row!();
}

/// The progress of releasing an unreferenced manifest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct RetirementRow {
    /// Lower pages have been released.
    #[n(0)]
    pub next_page: u32,
}

impl Row for RetirementRow {
    const TABLE: Table = Table::Retirement;
    type Key = ManifestId;

    cbor_row!();
}
