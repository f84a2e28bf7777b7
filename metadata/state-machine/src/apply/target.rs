//! Adds, replaces and removes targets, and counts the consumers and migrations that use each.

use crate::apply::context::Context;
use crate::apply::standby;
use crate::apply::transaction::{Stop, Transaction, malformed, unknown};
use crate::arithmetic::Arithmetic;
use crate::operation::TargetChange;
use crate::outcome::{Outcome, Rejection};
use crate::row::Table;
use crate::rows::bucket::BucketRow;
use crate::rows::identity::{EntityId, EntityRow};
use crate::rows::target::{
    TARGET_ADDRESS_BYTES_MAX, TARGET_BUCKETS_MAX, TARGET_SETTINGS_BYTES_MAX, TARGET_USERS_MAX, TARGETS_MAX, TargetKind,
    TargetRow, validate_target_name,
};

pub(crate) fn change(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    name: &String,
    change: &TargetChange,
) -> Result<Outcome, Stop> {
    validate_target_name(name).map_err(malformed)?;
    let in_use = |users| Rejection::EntityInUse { by: format!("{users} bucket configurations or migrations") }.into();
    let (row, users, replica_of) = match (change, rows.get::<TargetRow>(name)?) {
        (TargetChange::Add(_), Some(_)) => return Err(Rejection::NameTaken.into()),
        (TargetChange::Add(row), None) => {
            let is_at_limit = rows.keys::<TargetRow>(&[Table::Target as u8], TARGETS_MAX)?.len() == TARGETS_MAX;
            if is_at_limit && !context.is_checked_by_primary() {
                return Err(Rejection::LimitExceeded { what: "targets".into(), limit: TARGETS_MAX as u64 }.into());
            }
            (row, 0, None)
        }
        (_, None) => return Err(unknown("target")),
        (TargetChange::Replace(changed, _), Some(before)) if *changed != before.changed => {
            return Err(Rejection::Conflict.into());
        }
        (TargetChange::Replace(_, row), Some(before))
            if before.users == 0 || row.kind == before.kind || context.is_received() =>
        {
            let has_replica = before.users > 0 || row.address == before.address;
            (row, before.users, before.replica_of.clone().filter(|_| has_replica))
        }
        (TargetChange::Remove, Some(before)) if before.users == 0 => {
            return rows.remove::<TargetRow>(name).map(|()| Outcome::Done);
        }
        (_, Some(before)) => return Err(in_use(before.users)),
    };
    if row.address.len() > TARGET_ADDRESS_BYTES_MAX || row.encrypted_settings.len() > TARGET_SETTINGS_BYTES_MAX {
        return Err(malformed("the address or the settings of the target are too long"));
    }
    if row.buckets.len() > TARGET_BUCKETS_MAX {
        return Err(malformed("a target can be restricted to at most 100 buckets"));
    }
    if row.bandwidth.is_some_and(|bandwidth| bandwidth == 0 || !matches!(row.kind, TargetKind::S3 | TargetKind::Files))
    {
        return Err(malformed("only an S3 target can have a bandwidth limit, and it must not be zero"));
    }
    if replica_of.is_some() && !row.has_path() {
        return Err(malformed("the URL of a target that holds a replica must name a bucket"));
    }
    if row.account != EntityId::DEFAULT_ACCOUNT
        && (!row.account.is_account() || rows.get::<EntityRow>(&row.account)?.is_none())
    {
        return Err(unknown("account"));
    }
    rows.put(name, TargetRow { changed: context.index, users, replica_of, ..row.clone() }).map(|()| Outcome::Done)
}

/// Counts a bucket as a user of a target. The rejection does not reveal whether the target exists.
pub(crate) fn acquire(
    rows: &mut Transaction<'_>,
    name: &String,
    bucket: &BucketRow,
    kinds: &[TargetKind],
) -> Result<(), Stop> {
    // On a standby, do not check that the target admits the bucket. The primary may have accepted the rule before the target was
    // restricted to other buckets.
    let is_received = standby::site(rows)?.is_some_and(|site| site.state.role.receives());
    let is_usable = |row: &TargetRow| kinds.contains(&row.kind) && (is_received || row.admits_bucket(bucket));
    let Some(row) = rows.get::<TargetRow>(name)?.filter(|row| is_usable(row)) else {
        return Err(Rejection::TargetUnavailable { name: name.clone() }.into());
    };
    if row.users >= TARGET_USERS_MAX {
        return Err(
            Rejection::LimitExceeded { what: "buckets of a target".into(), limit: TARGET_USERS_MAX.into() }.into()
        );
    }
    rows.put(name, TargetRow { users: row.users.plus(1)?, ..(*row).clone() })
}

/// Reserves an acquired S3 target for a bucket's replica.
pub(crate) fn reserve(rows: &mut Transaction<'_>, name: &String, bucket: &BucketRow) -> Result<(), Stop> {
    let row = rows.require::<TargetRow>(name)?;
    let unsuitable =
        |reason: &str| Err(Rejection::TargetUnsuitable { name: name.clone(), reason: reason.into() }.into());
    if !row.has_path() {
        return unsuitable("its URL names no bucket");
    }
    if row.replica_of.as_ref().is_some_and(|holder| *holder != bucket.name) {
        return unsuitable("it holds the replica of another bucket");
    }
    rows.put(name, TargetRow { replica_of: Some(bucket.name.clone()), ..(*row).clone() })
}

pub(crate) fn release(rows: &mut Transaction<'_>, name: &String) -> Result<(), Stop> {
    let row = rows.require::<TargetRow>(name)?;
    let users = row.users.minus(1)?;
    rows.put(name, TargetRow { users, ..(*row).clone() })
}
