//! Bucket owners: how many buckets each one has, and how many it may have.

use minicbor::{Decode, Encode};

use crate::row::{Row, Table, cbor_row};

/// How many buckets an account may own unless an administrator has set a limit. The same as the default of Amazon S3.
pub const BUCKET_LIMIT_DEFAULT: u64 = 10_000;

/// The key of the row whose limit applies to every account without one. No owner has an empty id.
pub const EVERY_OWNER: &str = "";

/// The owner id of the default account, which has no bucket limit.
pub const DEFAULT_OWNER: &str = "000000000000";

/// The bucket count and bucket limit of one account, keyed by its id. An absent row means no buckets and the default limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct OwnerRow {
    /// How many buckets it owns (invariant 11).
    #[n(0)]
    pub buckets: u64,
    /// How many it may own, if an administrator has set that.
    #[n(1)]
    pub bucket_limit: Option<u64>,
}

impl OwnerRow {
    /// The limit that applies to this owner, given the row of [`EVERY_OWNER`].
    pub fn effective_limit(&self, every_owner: &Self) -> u64 {
        self.bucket_limit.or(every_owner.bucket_limit).unwrap_or(BUCKET_LIMIT_DEFAULT)
    }
}

impl Row for OwnerRow {
    const TABLE: Table = Table::Owner;
    type Key = String;

    cbor_row!();
}
