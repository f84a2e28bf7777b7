//! Bucket lookup and listing.

use cairn_core::{BucketId, BucketName};
use cairn_state_machine::row::Row;
use cairn_state_machine::rows::bucket::{BucketNameRow, BucketRow};
use cairn_state_machine::{RowError, RowSource};

pub fn bucket_by_name<S: RowSource + ?Sized>(
    rows: &S,
    name: &BucketName,
) -> Result<Option<(BucketId, BucketRow)>, RowError> {
    let Some(BucketNameRow { id }) = BucketNameRow::get(rows, name)? else { return Ok(None) };
    Ok(Some((id, BucketRow::require(rows, &id)?)))
}

/// A bucket's name for messages, or its id if it has been deleted.
pub fn bucket_label<S: RowSource + ?Sized>(rows: &S, id: BucketId) -> Result<String, RowError> {
    Ok(BucketRow::get(rows, &id)?.map_or_else(|| id.to_string(), |row| row.name.to_string()))
}

/// Up to `limit` buckets whose names are greater than `after`, in name order.
pub fn buckets<S: RowSource + ?Sized>(
    rows: &S,
    after: Option<&BucketName>,
    limit: usize,
) -> Result<Vec<(BucketName, BucketId, BucketRow)>, RowError> {
    let names = BucketNameRow::page(rows, after, limit)?;
    names.into_iter().map(|(name, BucketNameRow { id })| Ok((name, id, BucketRow::require(rows, &id)?))).collect()
}
