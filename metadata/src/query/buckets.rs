//! Bucket lookup and listing.

use core::ops::ControlFlow;

use cairn_core::{BucketId, BucketName};
use cairn_state_machine::row::{Row, Table, table_end};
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
    let mut from = vec![Table::BucketName as u8];
    if let Some(after) = after {
        from.extend_from_slice(after.as_str().as_bytes());
        // The smallest greater key.
        from.push(0);
    }
    let mut names = Vec::new();
    rows.scan(&from, Some(&table_end(Table::BucketName)), &mut |key, value| {
        if names.len() >= limit {
            return ControlFlow::Break(());
        }
        names.push((key.to_vec(), value.clone()));
        ControlFlow::Continue(())
    })?;
    let read = |(key, value): (Vec<u8>, bytes::Bytes)| {
        let name = BucketNameRow::parse_key(&key)?;
        let BucketNameRow { id } = BucketNameRow::decode(&key, &value)?;
        Ok((name, id, BucketRow::require(rows, &id)?))
    };
    names.into_iter().map(read).collect()
}
