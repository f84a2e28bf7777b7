//! The counts that the audit verifies through sums of their hashes.

use core::fmt;

use cairn_core::{BucketId, ExtentId, StripeId, VersionId, WriteId};

use crate::row::Row;
use crate::rows::foreign_id::{ForeignIdKey, ForeignIdRow};
use crate::rows::manifest::ManifestId;

/// Identifies one count that the audit verifies, such as the number of references to an extent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Item {
    Extent(ExtentId),
    Manifest(ManifestId),
    Extents(StripeId),
    Bytes(StripeId),
    Copied(StripeId),
    Queued(ExtentId),
    PackBytes(WriteId),
    RemoteBytes(WriteId),
    /// A row in the index of foreign version ids, with the hash of its key.
    ForeignId(BucketId, VersionId, u128),
}

impl Item {
    pub(super) fn foreign_id(key: &ForeignIdKey) -> Self {
        let (bucket, _, (_, version)) = key;
        Self::ForeignId(*bucket, *version, hash_of(&ForeignIdRow::lookup_key(key)))
    }

    pub(super) fn hash(self) -> u128 {
        let mut bytes = [0; 3 + WriteId::BYTES];
        let (tag, write, ordinal) = match self {
            Self::Extent(extent) => (0, extent.write, extent.ordinal),
            Self::Manifest(ManifestId(write)) => (1, write, 0),
            Self::Extents(StripeId(write)) => (2, write, 0),
            Self::Bytes(StripeId(write)) => (3, write, 0),
            Self::Copied(StripeId(write)) => (4, write, 0),
            Self::Queued(extent) => (5, extent.write, extent.ordinal),
            Self::PackBytes(pack) => (6, pack, 0),
            Self::RemoteBytes(pack) => (7, pack, 0),
            Self::ForeignId(.., hash) => return hash,
        };
        bytes[0] = tag;
        bytes[1..3].copy_from_slice(&u16::to_be_bytes(ordinal));
        bytes[3..].copy_from_slice(&write.to_bytes());
        hash_of(&bytes)
    }
}

impl fmt::Display for Item {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Extent(extent) => write!(f, "references to extent {extent}"),
            Self::Manifest(ManifestId(manifest)) => write!(f, "references to manifest {manifest}"),
            Self::Extents(stripe) => write!(f, "extents in stripe {stripe}"),
            Self::Bytes(stripe) => write!(f, "live bytes in stripe {stripe}"),
            Self::Copied(stripe) => write!(f, "copied extents in stripe {stripe}"),
            Self::Queued(extent) => write!(f, "queue rows of extent {extent}"),
            Self::PackBytes(pack) => write!(f, "live bytes in pack {pack}"),
            Self::RemoteBytes(pack) => write!(f, "remote bytes in pack {pack}"),
            Self::ForeignId(bucket, version, _) => write!(f, "indexed ids of version {version} in bucket {bucket}"),
        }
    }
}

fn hash_of(bytes: &[u8]) -> u128 {
    u128::from_be_bytes(*blake3::hash(bytes).as_bytes().first_chunk().expect("a hash has 32 bytes"))
}
