//! Console logins that have ended before their expiry. A login that is still valid has no row.

use cairn_core::WallTime;
use minicbor::{Decode, Encode};

use crate::key::struct_key;
use crate::row::{Row, Table, cbor_row};

/// How long a row outlives its login, because the clock of a gateway may be behind that of the log.
pub const REVOKED_LOGIN_RETENTION_MS: u64 = 3600 * 1000;

/// Identifies a login or a login link. Ids are ordered by expiry, so the rows that can be deleted come first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct LoginId {
    #[n(0)]
    pub expires: WallTime,
    #[n(1)]
    pub random: u64,
}

struct_key!(LoginId: expires, random);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct RevokedLoginRow;

impl Row for RevokedLoginRow {
    const TABLE: Table = Table::RevokedLogin;
    type Key = LoginId;

    cbor_row!();
}
