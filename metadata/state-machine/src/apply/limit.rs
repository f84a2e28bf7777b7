//! Sets limits, and keeps the ledgers and enforces the quotas of accounts and users. The rules are those of
//! [bucket quotas](super::quota).
//!
//! A multipart upload, its parts and the version that completes it all count against the user who started it, so that ending an
//! upload changes one ledger entry and reads no part.

use crate::apply::context::Context;
use crate::apply::transaction::{Stop, Transaction, malformed, unknown};
use crate::apply::{identity, quota};
use crate::arithmetic::{Arithmetic, OutOfRange};
use crate::outcome::{Outcome, Rejection};
use crate::rows::bucket::{BucketRow, Quota, Usage};
use crate::rows::identity::{EntityId, EntityKind, EntityRow};
use crate::rows::limit::{LimitRow, LimitScope, RateLimit};

pub(crate) fn set(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    scope: LimitScope,
    limits: LimitRow,
) -> Result<Outcome, Stop> {
    let id = match scope {
        LimitScope::Entity(id) => id,
        LimitScope::Bucket(id) => {
            let row = rows.get::<BucketRow>(&id)?.ok_or(Rejection::NoSuchBucket)?;
            let rate_limit = (limits.rate != RateLimit::default()).then_some(limits.rate);
            rows.put(&id, BucketRow { rate_limit, ..(*row).clone() })?;
            return quota::set(rows, id, limits.quota);
        }
    };
    let kind = rows.get::<EntityRow>(&id)?.ok_or_else(|| unknown("user, role or account"))?.entity.kind();
    if !matches!(kind, EntityKind::Account | EntityKind::User | EntityKind::Role) {
        return Err(malformed("only accounts, users and roles have limits"));
    }
    if limits.quota != Quota::default() && (kind == EntityKind::Role || id == EntityId::DEFAULT_ACCOUNT) {
        return Err(malformed("a role or the default account cannot have a storage quota"));
    }
    if limits == LimitRow::default() {
        rows.remove::<LimitRow>(&id)?;
    } else {
        rows.put(&id, limits)?;
    }
    identity::invalidate_principals(rows, context, id).map(|()| Outcome::Done)
}

/// Rejects a part that a user with a quota adds to another user's upload. It would count against that other user, and so bypass
/// the quota.
pub(crate) fn check_part_writer(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    upload_writer: Option<EntityId>,
) -> Result<(), Stop> {
    let Some(writer) = context.writer.filter(|writer| Some(*writer) != upload_writer) else { return Ok(()) };
    match rows.get::<LimitRow>(&writer)? {
        Some(limits) if limits.quota != Quota::default() => Err(Rejection::ForeignUpload.into()),
        _ => Ok(()),
    }
}

pub(crate) fn usage(rows: &mut Transaction<'_>, payer: EntityId) -> Result<Usage, Stop> {
    Ok(rows.get::<Usage>(&payer)?.map_or_else(Usage::default, |usage| *usage))
}

/// Rejects a change that increases the usage of an account or user beyond its quota.
pub(crate) fn check(rows: &mut Transaction<'_>, payer: EntityId, before: Usage, after: Usage) -> Result<(), Stop> {
    let quota = rows.get::<LimitRow>(&payer)?.map(|limits| limits.quota);
    quota::check(LimitScope::Entity(payer), quota, before, after)
}

/// The bucket's account and the writing user, if they have a ledger.
pub(crate) type Payers = [Option<EntityId>; 2];

/// What one operation adds to and removes from each ledger. It stays empty for root's writes in the default account.
#[derive(Debug, Default)]
pub(crate) struct Charges(Vec<Charge>);

#[derive(Debug)]
struct Charge {
    payer: EntityId,
    added: Usage,
    removed: Usage,
}

impl Charges {
    pub(crate) fn add(&mut self, payers: Payers, usage: Usage) -> Result<(), OutOfRange> {
        payers.into_iter().flatten().try_for_each(|payer| self.of(payer).added.increase(usage))
    }

    pub(crate) fn remove(&mut self, payers: Payers, usage: Usage) -> Result<(), OutOfRange> {
        payers.into_iter().flatten().try_for_each(|payer| self.of(payer).removed.increase(usage))
    }

    fn of(&mut self, payer: EntityId) -> &mut Charge {
        let at = self.0.iter().position(|charge| charge.payer == payer).unwrap_or(self.0.len());
        if at == self.0.len() {
            self.0.push(Charge { payer, added: Usage::default(), removed: Usage::default() });
        }
        &mut self.0[at]
    }

    /// Rejects the operation if it increases a usage beyond its quota.
    pub(crate) fn check(&self, rows: &mut Transaction<'_>) -> Result<(), Stop> {
        for charge in &self.0 {
            let (before, after) = charge.usage(rows)?;
            check(rows, charge.payer, before, after)?;
        }
        Ok(())
    }

    pub(crate) fn record(self, rows: &mut Transaction<'_>) -> Result<(), Stop> {
        for charge in self.0.iter().filter(|charge| charge.added != charge.removed) {
            match charge.usage(rows)? {
                (_, after) if after == Usage::default() => rows.remove::<Usage>(&charge.payer)?,
                (_, after) => rows.put(&charge.payer, after)?,
            }
        }
        Ok(())
    }
}

impl Charge {
    /// The usage before and after the operation.
    fn usage(&self, rows: &mut Transaction<'_>) -> Result<(Usage, Usage), Stop> {
        let before = usage(rows, self.payer)?;
        Ok((before, before.plus(self.added)?.minus(self.removed)?))
    }
}
