//! Bucket creation, deletion, versioning and Object Lock.
//!
//! ```text
//! Off --> Enabled <--> Suspended        (never back to Off, because old versions may exist)
//!            |
//!            +--> Object Lock: permanently Enabled
//! ```

use std::rc::Rc;

use cairn_core::{BucketId, BucketName};

use crate::apply::context::Context;
use crate::apply::transaction::{Stop, Transaction, malformed};
use crate::apply::{config, consumer, history, migration, pack, quota, takeover};
use crate::outcome::{Outcome, Rejection};
use crate::rows::access_key::ACCESS_KEY_ID_BYTES_MAX;
use crate::rows::acl::Acl;
use crate::rows::bucket::{BucketLedgerRow, BucketNameRow, BucketRow, Versioning};
use crate::rows::cluster::ClusterRow;
use crate::rows::config::{BucketConfig, BucketConfigRow, ConfigKind};
use crate::rows::history::{DeletedBucketRow, HistoryRow};
use crate::rows::job::JobRow;
use crate::rows::lock::BucketLock;
use crate::rows::migration::{MigrationReportRow, MigrationRow};
use crate::rows::upload::BucketUploadsRow;

pub(crate) fn create(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    name: &BucketName,
    owner: &str,
    lock: Option<BucketLock>,
    acl: Option<&Acl>,
) -> Result<Outcome, Stop> {
    if owner.is_empty() || owner.len() > ACCESS_KEY_ID_BYTES_MAX {
        return Err(malformed("the owner id is empty or too long"));
    }
    validate_lock(lock)?;
    let versioning = if lock.is_some() { Versioning::Enabled } else { Versioning::default() };
    let row = BucketRow { versioning, lock, ..BucketRow::new(name.clone(), owner.into(), context.time) };
    let id = add(rows, context, row, Vec::new())?;
    if let Some(acl) = acl {
        config::put(rows, context, id, &BucketConfig::Acl(acl.clone()))?;
    }
    history::start_default(rows, context, id)?;
    Ok(Outcome::BucketCreated(id))
}

/// Creates the empty bucket of a fork. It inherits neither the source's Object Lock nor its policy or ACL.
pub(crate) fn create_fork(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    source: BucketId,
    name: &BucketName,
) -> Result<BucketId, Stop> {
    let (row, configs) = ((*usable(rows, source)?).clone(), inherited_configs(rows, source)?);
    // Refuse to fork a migrating bucket: the fork would lack the keys that are still at the migration source.
    if row.migration.is_some() {
        return Err(Rejection::Migrating.into());
    }
    let (name, created) = (name.clone(), context.time);
    // An administrator's permission to use remote classes covers only the source, so the fork does not inherit it.
    let inherited = row.allows_remote.or(row.has_offloaded);
    let row = BucketRow { allows_remote: inherited.map(|_| false), ..row };
    add(
        rows,
        context,
        BucketRow { name, created, lock: None, access_changed: None, filling: Some(true), migration: None, ..row },
        configs,
    )
}

fn add(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    row: BucketRow,
    configs: Vec<BucketConfig>,
) -> Result<BucketId, Stop> {
    let (id, owner) = (context.bucket(), row.owner.clone());
    insert(rows, id, row, configs)?;
    quota::add_bucket(rows, &owner)?;
    count_creation(rows).map(|()| id)
}

pub(crate) fn count_creation(rows: &mut Transaction<'_>) -> Result<(), Stop> {
    let cluster = rows.require::<ClusterRow>(&())?;
    rows.put(&(), ClusterRow { buckets_created: cluster.buckets_created.saturating_add(1), ..(*cluster).clone() })
}

pub(crate) fn insert(
    rows: &mut Transaction<'_>,
    id: BucketId,
    row: BucketRow,
    configs: Vec<BucketConfig>,
) -> Result<(), Stop> {
    if let Some(existing) = rows.get::<BucketNameRow>(&row.name)? {
        let owner = rows.require::<BucketRow>(&existing.id)?.owner.clone();
        return Err(Rejection::BucketExists { owner }.into());
    }
    rows.put(&row.name, BucketNameRow { id })?;
    rows.put(&id, row)?;
    rows.put(&id, BucketLedgerRow::default())?;
    configs.into_iter().try_for_each(|config| rows.put(&(id, config.kind()), BucketConfigRow { config }))
}

/// The configurations that a fork or an undeleted bucket gets. None of them grants access or deletes data.
fn inherited_configs(rows: &mut Transaction<'_>, id: BucketId) -> Result<Vec<BucketConfig>, Stop> {
    let mut configs = Vec::new();
    for kind in [
        ConfigKind::PublicAccess,
        ConfigKind::Ownership,
        ConfigKind::Profile,
        ConfigKind::Encryption,
        ConfigKind::Compression,
    ] {
        configs.extend(rows.get::<BucketConfigRow>(&(id, kind))?.map(|row| row.config.clone()));
    }
    Ok(configs)
}

/// The row of a bucket that clients can change.
pub(crate) fn usable(rows: &mut Transaction<'_>, id: BucketId) -> Result<Rc<BucketRow>, Stop> {
    let row = readable(rows, id)?;
    if row.round.is_some() { Err(Rejection::BucketInRound.into()) } else { Ok(row) }
}

/// The row of a bucket, unless it does not exist or is a fork that is still being filled.
pub(crate) fn readable(rows: &mut Transaction<'_>, id: BucketId) -> Result<Rc<BucketRow>, Stop> {
    let row = rows.get::<BucketRow>(&id)?.ok_or(Rejection::NoSuchBucket)?;
    if row.filling.is_some() { Err(Rejection::BucketFilling.into()) } else { Ok(row) }
}

pub(crate) fn undelete(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    id: BucketId,
    name: &BucketName,
) -> Result<Outcome, Stop> {
    let DeletedBucketRow { row, configs, .. } =
        (*rows.get::<DeletedBucketRow>(&id)?.ok_or(Rejection::NoSuchBucket)?).clone();
    let history = rows.require::<HistoryRow>(&id)?;
    history.settings.ok_or(Rejection::NoHistory)?;
    insert(rows, id, BucketRow { name: name.clone(), access_changed: Some(context.index), ..row }, configs)?;
    rows.remove::<DeletedBucketRow>(&id)?;
    rows.put(&id, HistoryRow { deleted: false, ..(*history).clone() })?;
    Ok(Outcome::BucketCreated(id))
}

/// Removes a deleted bucket whose history is gone.
pub(crate) fn forget(rows: &mut Transaction<'_>, id: BucketId) -> Result<(), Stop> {
    let deleted = rows.require::<DeletedBucketRow>(&id)?;
    quota::remove_bucket(rows, &deleted.row.owner)?;
    rows.remove::<DeletedBucketRow>(&id)
}

/// Deletes an empty bucket. Emptiness is read from the ledger (invariant 11), because a scan would visit the tombstones
/// of every deleted object.
pub(crate) fn delete(rows: &mut Transaction<'_>, context: &Context<'_>, id: BucketId) -> Result<Outcome, Stop> {
    let row = usable(rows, id)?;
    history::job::check_idle(rows, id)?;
    if rows.require::<BucketLedgerRow>(&id)?.versions > 0 {
        return Err(Rejection::BucketNotEmpty.into());
    }
    if rows.get::<BucketUploadsRow>(&id)?.is_some() {
        return Err(Rejection::BucketNotEmpty.into());
    }
    let configs = inherited_configs(rows, id)?;
    consumer::close(rows, context, id)?;
    config::remove_all(rows, context, id)?;
    migration::keep_period(rows, id)?;
    if history::close(rows, id)? {
        // A standby restricts a bucket to its owner before deleting it. That has no purpose once the policy is gone.
        let row = BucketRow { is_owner_only: None, ..(*row).clone() };
        rows.put(&id, DeletedBucketRow { row, deleted: context.time, configs })?;
    } else {
        quota::remove_bucket(rows, &row.owner)?;
    }
    rows.remove::<JobRow>(&id)?;
    takeover::forget_pruning(rows, id)?;
    rows.remove::<MigrationRow>(&id)?;
    rows.remove::<MigrationReportRow>(&id)?;
    rows.remove::<BucketNameRow>(&row.name)?;
    rows.remove::<BucketRow>(&id)?;
    rows.remove::<BucketLedgerRow>(&id)?;
    Ok(Outcome::Done)
}

pub(crate) fn set_versioning(
    rows: &mut Transaction<'_>,
    id: BucketId,
    versioning: Versioning,
) -> Result<Outcome, Stop> {
    let row = rows.get::<BucketRow>(&id)?.ok_or(Rejection::NoSuchBucket)?;
    if versioning == Versioning::Off && row.versioning != Versioning::Off {
        return Err(malformed("versioning can be suspended but not turned off"));
    }
    if row.lock.is_some() && versioning != Versioning::Enabled {
        return Err(Rejection::VersioningRequired.into());
    }
    rows.put(&id, BucketRow { versioning, ..(*row).clone() })?;
    Ok(Outcome::Done)
}

/// Enables Object Lock. Versioning must be enabled, or an overwrite could replace a locked version.
pub(crate) fn lock(rows: &mut Transaction<'_>, id: BucketId, lock: BucketLock) -> Result<Outcome, Stop> {
    validate_lock(Some(lock))?;
    let row = rows.get::<BucketRow>(&id)?.ok_or(Rejection::NoSuchBucket)?;
    if row.versioning != Versioning::Enabled {
        return Err(Rejection::VersioningRequired.into());
    }
    if row.lock.is_none() && row.has_offloaded.is_some() {
        pack::require_locked_remote_data(rows)?;
    }
    rows.put(&id, BucketRow { lock: Some(lock), ..(*row).clone() })?;
    Ok(Outcome::Done)
}

pub(crate) fn validate_lock(lock: Option<BucketLock>) -> Result<(), Stop> {
    match lock.and_then(|lock| lock.default) {
        Some(default) if default.days().is_none() => Err(malformed("the default retention period is zero or too long")),
        _ => Ok(()),
    }
}
