//! Rate limits and storage quotas of accounts, users and roles, and the usage that those quotas bound (`docs/design/gateway.md#admission`).
//!
//! Limits are separate from the entity, which IAM operations replace as a whole. The limits of a bucket are in its own row.

use core::fmt;
use core::num::NonZeroU64;

use cairn_core::BucketId;
use minicbor::{Decode, Encode};

use crate::row::{Row, Table, cbor_row};
use crate::rows::bucket::{BucketRow, Quota, Usage};
use crate::rows::identity::EntityId;
use crate::source::{RowError, RowSource};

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

    cbor_row!();
}

/// The ledger of an account or a user (invariant 11). The row is absent if the usage is zero.
///
/// An account is charged for what its buckets hold. A user is charged for the versions and uploads that name it as `writer`; a
/// deleted user's row stays until those are deleted. The default account has no ledger.
impl Row for Usage {
    const TABLE: Table = Table::Usage;
    type Key = EntityId;

    cbor_row!();
}

/// The account and the user that a past row, change row, snapshot or commit token counts against.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct HistoryPayers {
    #[n(0)]
    pub account: Option<EntityId>,
    #[n(1)]
    pub user: Option<EntityId>,
}

impl HistoryPayers {
    pub fn ids(payers: Option<Self>) -> impl Iterator<Item = EntityId> {
        payers.into_iter().flat_map(|payers| [payers.account, payers.user]).flatten()
    }

    /// What the field adds to the weight of its row.
    pub(crate) fn weight(payers: Option<Self>) -> usize {
        payers.map_or(0, |_| 24)
    }
}

/// The total size of the history rows that are charged to one account or user (invariant 11). Absent if it is zero.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct HistoryUsageRow {
    #[n(0)]
    pub bytes: u64,
}

impl Row for HistoryUsageRow {
    const TABLE: Table = Table::HistoryUsage;
    type Key = EntityId;

    fn weight(&self) -> usize {
        16
    }

    cbor_row!();
}

/// Whether the bucket, its account or the user has a storage quota.
pub fn quota_applies(
    rows: &(impl RowSource + ?Sized),
    bucket: BucketId,
    user: Option<EntityId>,
) -> Result<bool, RowError> {
    let Some(row) = BucketRow::get(rows, &bucket)? else { return Ok(false) };
    for payer in row.charged_account().into_iter().chain(user) {
        if LimitRow::get(rows, &payer)?.is_some_and(|limits| limits.quota != Quota::default()) {
            return Ok(true);
        }
    }
    Ok(row.quota.is_some())
}
