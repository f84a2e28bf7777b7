//! Access keys. The state machine stores their secrets only in encrypted form.

use cairn_core::{LogIndex, WallTime};
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};

use crate::row::{Row, Table, cbor_row};

pub const ACCESS_KEY_ID_BYTES_MAX: usize = 128;

pub const ENCRYPTED_SECRET_BYTES_MAX: usize = 512;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct AccessKeyRow {
    /// Encrypted with a key derived from the cluster secret.
    #[n(0)]
    pub encrypted_secret: ByteVec,
    /// A root key has all permissions.
    #[n(1)]
    pub root: bool,
    #[n(2)]
    pub created: WallTime,
    /// The index at which its secret was last replaced.
    #[n(3)]
    pub replaced: Option<LogIndex>,
}

impl Row for AccessKeyRow {
    const TABLE: Table = Table::AccessKey;
    type Key = String;

    fn write_key(key: &String, out: &mut Vec<u8>) {
        out.extend_from_slice(key.as_bytes());
    }

    fn read_key(bytes: &[u8]) -> Option<String> {
        String::from_utf8(bytes.to_vec()).ok()
    }

    fn weight(&self) -> usize {
        64 + self.encrypted_secret.len()
    }

    cbor_row!();
}
