//! Rate limits and storage quotas of accounts, users and roles, and the usage that those quotas bound (ADR 0064).
//!
//! Limits are separate from the entity, which IAM operations replace as a whole. The limits of a bucket are in its own row.

use core::fmt;
use core::num::NonZeroU64;

use cairn_core::BucketId;
use minicbor::{Decode, Encode};

use crate::row::{Row, Table, cbor_row};
use crate::rows::bucket::{Quota, Usage};
use crate::rows::identity::{EntityId, EntityRow};

/// What a limit applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum LimitScope {
    #[n(0)]
    Bucket(#[n(0)] BucketId),
    /// An account, a user or a role.
    #[n(1)]
    Entity(#[n(0)] EntityId),
}

impl fmt::Display for LimitScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bucket(id) => write!(f, "bucket={id}"),
            Self::Entity(id) => write!(f, "id={id}"),
        }
    }
}

/// Rates per second for the whole cluster. `None` means unlimited. The gateways enforce them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct RateLimit {
    #[n(0)]
    pub requests: Option<NonZeroU64>,
    /// Of request and response bodies together.
    #[n(1)]
    pub bytes: Option<NonZeroU64>,
}

/// The limits of a scope. For an entity this is a row, which is absent if nothing is limited.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct LimitRow {
    #[n(0)]
    pub rate: RateLimit,
    /// Roles and the default account have none.
    #[n(1)]
    pub quota: Quota,
}

impl Row for LimitRow {
    const TABLE: Table = Table::Limit;
    type Key = EntityId;

    fn write_key(key: &EntityId, out: &mut Vec<u8>) {
        EntityRow::write_key(key, out);
    }

    fn read_key(bytes: &[u8]) -> Option<EntityId> {
        EntityRow::read_key(bytes)
    }

    cbor_row!();
}

/// The ledger of an account or a user (invariant 11). The row is absent if the usage is zero.
///
/// An account uses what its buckets hold. A user uses the versions and uploads whose `writer` it is, and its row outlives
/// it until they are deleted. The default account has no ledger.
impl Row for Usage {
    const TABLE: Table = Table::Usage;
    type Key = EntityId;

    fn write_key(key: &EntityId, out: &mut Vec<u8>) {
        EntityRow::write_key(key, out);
    }

    fn read_key(bytes: &[u8]) -> Option<EntityId> {
        EntityRow::read_key(bytes)
    }

    cbor_row!();
}
