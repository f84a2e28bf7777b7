//! Bucket quotas. They are checked against the ledgers in log order, so they are exact with any number of gateways.
//!
//! ```text
//! bytes    = sizes of all versions + sizes of the parts of uploads in progress
//! objects  = versions + delete markers + uploads in progress + their parts
//! rejected = the new usage exceeds both the quota and the old usage
//! ```
//!
//! A bucket that is over a lowered quota therefore still accepts deletes and smaller replacements. Completing an upload only
//! turns parts that are already counted into a version, so it is never rejected.
//!
//! [`USAGE_BYTES_MAX`] applies by the same rule, with or without a quota.
//!
//! The number of buckets that an account owns is limited in the same way.

use cairn_core::BucketId;

use crate::apply::transaction::{Stop, Transaction, malformed};
use crate::arithmetic::Arithmetic;
use crate::outcome::{Outcome, Rejection};
use crate::rows::access_key::ACCESS_KEY_ID_BYTES_MAX;
use crate::rows::bucket::{BucketLedgerRow, BucketRow, Quota, USAGE_BYTES_MAX, Usage};
use crate::rows::limit::LimitScope;
use crate::rows::owner::{DEFAULT_OWNER, EVERY_OWNER, OwnerRow};
use crate::rows::upload::{BucketUploadsRow, UploadId, UploadLedgerRow};

pub(crate) fn set(rows: &mut Transaction<'_>, id: BucketId, quota: Quota) -> Result<Outcome, Stop> {
    let row = rows.get::<BucketRow>(&id)?.ok_or(Rejection::NoSuchBucket)?;
    let quota = (quota != Quota::default()).then_some(quota);
    rows.put(&id, BucketRow { quota, ..(*row).clone() })?;
    Ok(Outcome::Done)
}

pub(crate) fn usage(rows: &mut Transaction<'_>, bucket: BucketId) -> Result<Usage, Stop> {
    let uploads = rows.get::<BucketUploadsRow>(&bucket)?.map_or_else(BucketUploadsRow::default, |row| *row);
    Ok(Usage::checked_of(&*rows.require::<BucketLedgerRow>(&bucket)?, &uploads)?)
}

/// Rejects a change that increases the usage of a bucket, account or user beyond its quota or beyond `USAGE_BYTES_MAX`.
pub(crate) fn check(scope: LimitScope, quota: Option<Quota>, before: Usage, after: Usage) -> Result<(), Stop> {
    if after.bytes > before.bytes.max(USAGE_BYTES_MAX) {
        return Err(Rejection::usage_limit_exceeded(scope).into());
    }
    match quota.and_then(|quota| quota.exceeded(before, after)) {
        Some((limit, unit)) => Err(Rejection::quota_exceeded(scope, limit, unit).into()),
        None => Ok(()),
    }
}

/// Checks the quota after a version or delete marker was counted. `upload_id` is the upload that it completes, if any.
pub(crate) fn check_version(
    rows: &mut Transaction<'_>,
    bucket: BucketId,
    quota: Option<Quota>,
    (before, after): (&BucketLedgerRow, &BucketLedgerRow),
    upload_id: Option<UploadId>,
) -> Result<(), Stop> {
    let uploads = rows.get::<BucketUploadsRow>(&bucket)?.map_or_else(BucketUploadsRow::default, |row| *row);
    let remaining = match upload_id {
        Some(upload) => uploads.without(&*rows.require::<UploadLedgerRow>(&upload)?)?,
        None => uploads,
    };
    let before = Usage::checked_of(before, &uploads)?;
    let after = Usage::checked_of(after, &remaining)?;
    check(LimitScope::Bucket(bucket), quota, before, after)
}

/// Checks the quota after an upload or part was counted.
pub(crate) fn check_uploads(
    rows: &mut Transaction<'_>,
    bucket: BucketId,
    before: &BucketUploadsRow,
    after: &BucketUploadsRow,
) -> Result<(), Stop> {
    let quota = rows.require::<BucketRow>(&bucket)?.quota;
    let ledger = rows.require::<BucketLedgerRow>(&bucket)?;
    let before = Usage::checked_of(&ledger, before)?;
    let after = Usage::checked_of(&ledger, after)?;
    check(LimitScope::Bucket(bucket), quota, before, after)
}

/// Sets or removes the bucket limit of one owner, or of [`EVERY_OWNER`]. Existing buckets stay.
pub(crate) fn set_bucket_limit(
    rows: &mut Transaction<'_>,
    owner: &str,
    bucket_limit: Option<u64>,
) -> Result<Outcome, Stop> {
    if owner.len() > ACCESS_KEY_ID_BYTES_MAX {
        return Err(malformed("the owner's id is too long"));
    }
    let row = owner_row(rows, owner)?;
    put_owner_row(rows, owner, OwnerRow { bucket_limit, ..row })?;
    Ok(Outcome::Done)
}

pub(crate) fn add_bucket(rows: &mut Transaction<'_>, owner: &str) -> Result<(), Stop> {
    let row = owner_row(rows, owner)?;
    let limit = row.effective_limit(&owner_row(rows, EVERY_OWNER)?);
    if row.buckets >= limit && owner != DEFAULT_OWNER {
        return Err(Rejection::TooManyBuckets { limit }.into());
    }
    count_bucket(rows, owner)
}

pub(crate) fn count_bucket(rows: &mut Transaction<'_>, owner: &str) -> Result<(), Stop> {
    let row = owner_row(rows, owner)?;
    put_owner_row(rows, owner, OwnerRow { buckets: row.buckets.plus(1)?, ..row })
}

pub(crate) fn remove_bucket(rows: &mut Transaction<'_>, owner: &str) -> Result<(), Stop> {
    let row = owner_row(rows, owner)?;
    let buckets = row.buckets.minus(1)?;
    put_owner_row(rows, owner, OwnerRow { buckets, ..row })
}

fn owner_row(rows: &mut Transaction<'_>, owner: &str) -> Result<OwnerRow, Stop> {
    Ok(rows.get::<OwnerRow>(&owner.to_owned())?.map_or_else(OwnerRow::default, |row| *row))
}

fn put_owner_row(rows: &mut Transaction<'_>, owner: &str, row: OwnerRow) -> Result<(), Stop> {
    let owner = owner.to_owned();
    if row == OwnerRow::default() { rows.remove::<OwnerRow>(&owner) } else { rows.put(&owner, row) }
}
