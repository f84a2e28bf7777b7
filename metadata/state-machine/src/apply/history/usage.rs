//! Counts past rows, change rows, snapshots and commit tokens against the byte quotas of accounts and users (`docs/design/history.md#history`).
//!
//! ```text
//! a write of data            is rejected if it takes live data and history together beyond the quota   Totals
//! another change with a row  is rejected while history alone exceeds the quota                         admit
//! a removal                  is never rejected
//! ```
//! Each row names its payers, and is refunded to exactly those. Rows from before version 11 name none.

use std::collections::BTreeMap;

use crate::apply::limit;
use crate::apply::transaction::{Stop, Transaction};
use crate::arithmetic::Arithmetic;
use crate::outcome::Rejection;
use crate::rows::bucket::USAGE_BYTES_MAX;
use crate::rows::identity::EntityId;
use crate::rows::limit::{HistoryPayers, HistoryUsageRow, LimitRow};

/// The account and the user whose quotas are charged for a row that this operation adds.
pub(crate) fn payers(account: Option<EntityId>, user: Option<EntityId>) -> Option<HistoryPayers> {
    account.or(user).is_some().then_some(HistoryPayers { account, user })
}

fn held(rows: &mut Transaction<'_>, payer: EntityId) -> Result<u64, Stop> {
    Ok(rows.get::<HistoryUsageRow>(&payer)?.map_or(0, |row| row.bytes))
}

fn quota(rows: &mut Transaction<'_>, payer: EntityId) -> Result<Option<u64>, Stop> {
    Ok(rows.get::<LimitRow>(&payer)?.and_then(|limits| limits.quota.bytes))
}

fn exceeded(payer: EntityId, limit: u64) -> Stop {
    Rejection::HistoryQuotaExceeded { account: payer.is_account(), limit }.into()
}

pub(crate) fn charge(rows: &mut Transaction<'_>, payers: Option<HistoryPayers>, bytes: u64) -> Result<(), Stop> {
    for payer in HistoryPayers::ids(payers) {
        let bytes = held(rows, payer)?.plus(bytes)?;
        rows.put(&payer, HistoryUsageRow { bytes })?;
    }
    Ok(())
}

pub(crate) fn refund(rows: &mut Transaction<'_>, payers: Option<HistoryPayers>, bytes: u64) -> Result<(), Stop> {
    for payer in HistoryPayers::ids(payers) {
        match held(rows, payer)?.minus(bytes)? {
            0 => rows.remove::<HistoryUsageRow>(&payer)?,
            bytes => rows.put(&payer, HistoryUsageRow { bytes })?,
        }
    }
    Ok(())
}

/// Rejects the change if a payer's history alone exceeds its quota. Live data is ignored, so that a payer at its quota can still
/// add a delete marker, lift a legal hold or make an object private.
pub(crate) fn admit(rows: &mut Transaction<'_>, payers: Option<HistoryPayers>) -> Result<(), Stop> {
    for payer in HistoryPayers::ids(payers) {
        let held = held(rows, payer)?;
        if held > USAGE_BYTES_MAX {
            let of = if payer.is_account() { "history of the account" } else { "history of the user" };
            return Err(Rejection::UsageLimitExceeded { of: of.into() }.into());
        }
        if let Some(limit) = quota(rows, payer)?.filter(|limit| held > *limit) {
            return Err(exceeded(payer, limit));
        }
    }
    Ok(())
}

/// The bytes of live data plus history before a write, for each charged account or user that has a quota.
#[derive(Debug, Default)]
#[must_use = "the totals must be checked after the write"]
pub(crate) struct Totals(BTreeMap<EntityId, u64>);

impl Totals {
    pub(crate) fn of(rows: &mut Transaction<'_>, payers: Option<HistoryPayers>) -> Result<Self, Stop> {
        let mut totals = Self::default();
        totals.include(rows, payers).map(|()| totals)
    }

    /// Adds the payers that are not yet included.
    pub(crate) fn include(&mut self, rows: &mut Transaction<'_>, payers: Option<HistoryPayers>) -> Result<(), Stop> {
        for payer in HistoryPayers::ids(payers) {
            if quota(rows, payer)?.is_some() {
                self.0.entry(payer).or_insert(total(rows, payer)?);
            }
        }
        Ok(())
    }

    /// Rejects the operation if a total has grown and exceeds its quota. Call it after the write has updated the ledgers.
    pub(crate) fn check(self, rows: &mut Transaction<'_>) -> Result<(), Stop> {
        for (payer, before) in self.0 {
            let after = total(rows, payer)?;
            if let Some(limit) = quota(rows, payer)?.filter(|limit| after > *limit && after > before) {
                return Err(exceeded(payer, limit));
            }
        }
        Ok(())
    }
}

fn total(rows: &mut Transaction<'_>, payer: EntityId) -> Result<u64, Stop> {
    Ok(limit::usage(rows, payer)?.bytes.saturating_add(held(rows, payer)?))
}
