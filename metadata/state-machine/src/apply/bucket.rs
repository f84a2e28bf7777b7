//! Bucket creation, deletion, versioning and Object Lock.
//!
//! ```text
//! Off --> Enabled <--> Suspended        (never back to Off, because old versions may exist)
//!            |
//!            +--> Object Lock: permanently Enabled
//! ```

use cairn_core::{BucketId, BucketName};

use crate::apply::context::Context;
use crate::apply::transaction::{Stop, Transaction, malformed};
use crate::apply::{config, quota};
use crate::outcome::{Outcome, Rejection};
use crate::rows::access_key::ACCESS_KEY_ID_BYTES_MAX;
use crate::rows::acl::Acl;
use crate::rows::bucket::{BucketLedgerRow, BucketNameRow, BucketRow, Versioning};
use crate::rows::cluster::ClusterRow;
use crate::rows::config::BucketConfig;
use crate::rows::lock::BucketLock;
use crate::rows::upload::BucketUploadsRow;
use crate::source::RowSource;

pub(crate) fn create<S: RowSource + ?Sized>(
    rows: &mut Transaction<'_, S>,
    context: &Context<'_>,
    name: &BucketName,
    owner: &str,
    lock: Option<BucketLock>,
    acl: Option<&Acl>,
) -> Result<Outcome, Stop> {
    if owner.is_empty() || owner.len() > ACCESS_KEY_ID_BYTES_MAX {
        return Err(malformed("the owner id is empty or too long"));
    }
    if let Some(existing) = rows.get::<BucketNameRow>(name)? {
        let owner = rows.require::<BucketRow>(&existing.id)?.owner.clone();
        return Err(Rejection::BucketExists { owner }.into());
    }
    validate_lock(lock)?;
    quota::add_bucket(rows, owner)?;
    let id = context.bucket();
    let versioning = if lock.is_some() { Versioning::Enabled } else { Versioning::default() };
    let row = BucketRow {
        name: name.clone(),
        created: context.time,
        owner: owner.into(),
        versioning,
        lock,
        quota: None,
        access_changed: None,
        rate_limit: None,
    };
    rows.put(name, BucketNameRow { id })?;
    rows.put(&id, row)?;
    rows.put(&id, BucketLedgerRow::default())?;
    if let Some(acl) = acl {
        config::put(rows, context, id, &BucketConfig::Acl(acl.clone()))?;
    }
    let cluster = rows.require::<ClusterRow>(&())?;
    rows.put(&(), ClusterRow { buckets_created: cluster.buckets_created + 1, ..(*cluster).clone() })?;
    Ok(Outcome::BucketCreated(id))
}

/// Deletes an empty bucket. Emptiness is read from the ledger (invariant 11), because a scan would visit the tombstones
/// of every deleted object.
pub(crate) fn delete<S: RowSource + ?Sized>(
    rows: &mut Transaction<'_, S>,
    context: &Context<'_>,
    id: BucketId,
) -> Result<Outcome, Stop> {
    let row = rows.get::<BucketRow>(&id)?.ok_or(Rejection::NoSuchBucket)?;
    if rows.require::<BucketLedgerRow>(&id)?.versions > 0 {
        return Err(Rejection::BucketNotEmpty.into());
    }
    if rows.get::<BucketUploadsRow>(&id)?.is_some() {
        return Err(Rejection::BucketNotEmpty.into());
    }
    quota::remove_bucket(rows, &row.owner)?;
    config::remove_all(rows, context, id)?;
    rows.remove::<BucketNameRow>(&row.name)?;
    rows.remove::<BucketRow>(&id)?;
    rows.remove::<BucketLedgerRow>(&id)?;
    Ok(Outcome::Done)
}

pub(crate) fn set_versioning<S: RowSource + ?Sized>(
    rows: &mut Transaction<'_, S>,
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
pub(crate) fn lock<S: RowSource + ?Sized>(
    rows: &mut Transaction<'_, S>,
    id: BucketId,
    lock: BucketLock,
) -> Result<Outcome, Stop> {
    validate_lock(Some(lock))?;
    let row = rows.get::<BucketRow>(&id)?.ok_or(Rejection::NoSuchBucket)?;
    if row.versioning != Versioning::Enabled {
        return Err(Rejection::VersioningRequired.into());
    }
    rows.put(&id, BucketRow { lock: Some(lock), ..(*row).clone() })?;
    Ok(Outcome::Done)
}

fn validate_lock(lock: Option<BucketLock>) -> Result<(), Stop> {
    match lock.and_then(|lock| lock.default) {
        Some(default) if default.days().is_none() => Err(malformed("the default retention period is zero or too long")),
        _ => Ok(()),
    }
}
