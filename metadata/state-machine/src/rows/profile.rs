//! Profiles: named erasure-coding geometries, which clients select by storage class.

use cairn_core::Geometry;
use minicbor::{Decode, Encode};

use crate::row::{Row, Table, cbor_row};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct ProfileId(#[n(0)] pub u16);

impl ProfileId {
    pub const STANDARD: Self = Self(0);
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct ProfileRow {
    #[n(0)]
    pub class: String,
    #[n(1)]
    pub geometry: Geometry,
}

impl Row for ProfileRow {
    const TABLE: Table = Table::Profile;
    type Key = ProfileId;

    fn write_key(key: &ProfileId, out: &mut Vec<u8>) {
        out.extend_from_slice(&key.0.to_be_bytes());
    }

    fn read_key(bytes: &[u8]) -> Option<ProfileId> {
        Some(ProfileId(u16::from_be_bytes(bytes.try_into().ok()?)))
    }

    fn weight(&self) -> usize {
        32 + self.class.len()
    }

    cbor_row!();
}
