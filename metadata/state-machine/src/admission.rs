//! The stand-in for [`USAGE_BYTES_MAX`] until the upgrade to version 11 is finalized (ADR 0104).
//!
//! Older entries must be applied as release 0.1.0 does, which has no limit and panics when a ledger overflows. The proposer
//! therefore refuses to add shared data to a ledger that has reached the limit. Data that a client sends is bounded by the drives.

use cairn_core::{BucketId, ObjectKey};

use crate::operation::{HistoryChange, NewContent, Operation};
use crate::outcome::Rejection;
use crate::past::{AsOf, PastRows};
use crate::row::Row;
use crate::rows::access_key::AccessKeyRow;
use crate::rows::bucket::{BucketLedgerRow, BucketRow, USAGE_BYTES_MAX, Usage, Versioning};
use crate::rows::identity::EntityId;
use crate::rows::job::JobRow;
use crate::rows::limit::LimitScope;
use crate::rows::object::ObjectRow;
use crate::rows::upload::{BucketUploadsRow, UploadRow};
use crate::source::{RowError, RowSource};

/// Whether [`refusal`] depends on the rows.
pub fn may_refuse(operations: &[Operation]) -> bool {
    operations.iter().any(|operation| shares_into(operation).is_some())
}

/// The bucket to which the operation may add data that is already stored.
fn shares_into(operation: &Operation) -> Option<BucketId> {
    match operation.unguarded() {
        Operation::PutObject { bucket, content, .. } | Operation::PutPart { bucket, content, .. } => {
            (!matches!(content, NewContent::Extents(_))).then_some(*bucket)
        }
        Operation::History(bucket, HistoryChange::RevertKey { .. } | HistoryChange::CopyVersion { .. }) => {
            Some(*bucket)
        }
        Operation::Import(_, imported) => shares_into(imported),
        _ => None,
    }
}

/// Why the operations must not be proposed in an entry of version 10 or earlier.
pub fn refusal(rows: &impl RowSource, operations: &[Operation]) -> Result<Option<Rejection>, RowError> {
    let mut admitted = None;
    for operation in operations {
        let Some(bucket) = shares_into(operation) else { continue };
        let writer = writer(rows, operation)?;
        if admitted == Some((bucket, writer)) {
            continue;
        }
        let Some(row) = BucketRow::get(rows, &bucket)? else { continue };
        match (full_ledger(rows, bucket, [row.charged_account(), writer])?, operation.unguarded()) {
            (None, _) => admitted = Some((bucket, writer)),
            (Some(_), Operation::History(_, HistoryChange::RevertKey { key, .. }))
                if !revert_grows(rows, bucket, row.versioning, key)? => {}
            (Some(scope), _) => return Ok(Some(Rejection::usage_limit_exceeded(scope))),
        }
    }
    Ok(None)
}

/// The user against whom the operation counts.
fn writer(rows: &impl RowSource, operation: &Operation) -> Result<Option<EntityId>, RowError> {
    if let Operation::PutPart { bucket, key, upload, .. } = operation.unguarded() {
        return Ok(UploadRow::get(rows, &(*bucket, key.clone(), *upload))?.and_then(|upload| upload.writer));
    }
    let Operation::Guarded(guard, _) = operation else { return Ok(None) };
    let Some(access_key) = &guard.access_key else { return Ok(None) };
    Ok(AccessKeyRow::get(rows, access_key)?.map(|key| key.owner).filter(|owner| !owner.is_account()))
}

fn full_ledger(
    rows: &impl RowSource,
    bucket: BucketId,
    payers: [Option<EntityId>; 2],
) -> Result<Option<LimitScope>, RowError> {
    let ledger = BucketLedgerRow::get(rows, &bucket)?.unwrap_or_default();
    let uploads = BucketUploadsRow::get(rows, &bucket)?.unwrap_or_default();
    if Usage::of(&ledger, &uploads).bytes >= USAGE_BYTES_MAX {
        return Ok(Some(LimitScope::Bucket(bucket)));
    }
    for payer in payers.into_iter().flatten() {
        if Usage::get(rows, &payer)?.is_some_and(|usage| usage.bytes >= USAGE_BYTES_MAX) {
            return Ok(Some(LimitScope::Entity(payer)));
        }
    }
    Ok(None)
}

/// A rewind skips a key that was changed after its start, so the key's state at the start decides.
fn revert_grows(
    rows: &impl RowSource,
    bucket: BucketId,
    versioning: Versioning,
    key: &ObjectKey,
) -> Result<bool, RowError> {
    let Some(job) = JobRow::get(rows, &bucket)? else { return Ok(false) };
    let at =
        |index| ObjectRow::get(&PastRows(rows, AsOf { bucket, index, administrator: true }), &(bucket, key.clone()));
    let Some(wanted) = at(job.index)? else { return Ok(false) };
    let replaced = at(job.id.index)?.filter(|row| versioning == Versioning::Off || row.version == wanted.version);
    Ok(wanted.usage().bytes > replaced.map_or(0, |row| row.usage().bytes))
}
