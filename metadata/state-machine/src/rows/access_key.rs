//! Access keys. The state machine stores their secrets only in encrypted form.

use cairn_core::{LogIndex, WallTime};
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};

use crate::row::{Row, Table, cbor_row};
use crate::rows::identity::EntityId;

pub const ACCESS_KEY_ID_BYTES_MAX: usize = 128;

pub const ENCRYPTED_SECRET_BYTES_MAX: usize = 512;

pub const KEY_POLICY_BYTES_MAX: usize = 8 * 1024;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct AccessKeyRow {
    /// Encrypted with a key derived from the cluster secret.
    #[n(0)]
    pub encrypted_secret: ByteVec,
    /// A user or an account.
    #[n(4)]
    pub owner: EntityId,
    #[n(2)]
    pub created: WallTime,
    /// The index at which the access key's secret was set, or the key was last enabled or disabled. Logins and temporary
    /// credentials from before that index are invalid.
    #[n(5)]
    pub generation: LogIndex,
    /// The index at which the key or its user last changed. Decisions from before that index must be made again.
    #[n(6)]
    pub changed: LogIndex,
    #[n(7)]
    pub active: bool,
    #[n(8)]
    pub expires: Option<WallTime>,
    /// Updated at most once an hour.
    #[n(9)]
    pub last_used: Option<WallTime>,
    /// Marks the tombstone of a removed root key, which is disabled and not listed. Without the tombstone, a server that still
    /// has the key in its environment would add the key again.
    #[n(10)]
    pub retired: bool,
    /// Set for the one root key that is never copied to another site. Only that key administers a standby.
    #[n(11)]
    pub is_site_key: Option<bool>,
    /// The policy of a restricted key, which may do only what both this policy and its user's permissions allow.
    #[n(12)]
    pub policy: Option<String>,
}

impl AccessKeyRow {
    /// Whether it is a root key of the cluster, which no policy restricts.
    pub fn is_root(&self) -> bool {
        self.owner == EntityId::DEFAULT_ACCOUNT
    }
}

impl Row for AccessKeyRow {
    const TABLE: Table = Table::AccessKey;
    type Key = String;

    fn weight(&self) -> usize {
        96 + self.encrypted_secret.len() + self.policy.as_ref().map_or(0, String::len)
    }

    cbor_row!();
}
