//! The rows that hold versions, for background jobs that must visit all of them.

use std::ops::ControlFlow;

use cairn_core::{BucketId, ObjectKey};
use cairn_state_machine::row::prefix_end;
use cairn_state_machine::rows::history::{PastId, PastRow, bucket_prefix};
use cairn_state_machine::rows::object::{ObjectRow, OlderVersionRow};
use cairn_state_machine::{Row, RowError, RowSource, Table};

/// The tables that hold versions, in the order in which a version usually moves through them.
pub const VERSION_TABLES: [Table; 3] = [Table::Object, Table::OlderVersion, Table::Past];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoredAs {
    Newest,
    Older,
    /// The last row of a version that only history keeps. Its bucket may be deleted.
    Removed(PastId),
    /// An earlier row of a version. Another row has the same content.
    Superseded(PastId),
}

/// A row of one of the [`VERSION_TABLES`].
#[derive(Debug)]
pub struct StoredVersion {
    pub bucket: BucketId,
    pub key: ObjectKey,
    pub row: ObjectRow,
    pub stored_as: StoredAs,
}

impl StoredVersion {
    pub fn decode(table: Table, row_key: &[u8], value: &[u8]) -> Result<Self, RowError> {
        Ok(match table {
            Table::Object => {
                let (bucket, key) = ObjectRow::parse_key(row_key)?;
                Self { bucket, key, row: ObjectRow::decode(row_key, value)?, stored_as: StoredAs::Newest }
            }
            Table::OlderVersion => {
                let (bucket, key, _) = OlderVersionRow::parse_key(row_key)?;
                Self { bucket, key, row: OlderVersionRow::decode(row_key, value)?.0, stored_as: StoredAs::Older }
            }
            _ => {
                let ((bucket, key, id), past) = (PastRow::parse_key(row_key)?, PastRow::decode(row_key, value)?);
                let stored_as = if past.removed { StoredAs::Removed(id) } else { StoredAs::Superseded(id) };
                Self { bucket, key, row: past.row, stored_as }
            }
        })
    }
}

/// The table of a row key, and the one that a walk visits next.
pub fn version_table_of(row_key: &[u8]) -> (Table, Option<Table>) {
    let at = VERSION_TABLES.iter().position(|table| row_key.first() == Some(&(*table as u8))).unwrap_or(0);
    (VERSION_TABLES[at], VERSION_TABLES.get(at + 1).copied())
}

/// Visits the rows of one bucket, or of all, in one table after the other. Begins at the row key `from`, or at the first row if
/// that is empty. Returns the key at which the visitor broke off, or `None` at the end.
pub fn walk_tables(
    rows: &dyn RowSource,
    tables: &[Table],
    bucket: Option<BucketId>,
    from: &[u8],
    mut visit: impl FnMut(Table, &[u8], &[u8]) -> Result<ControlFlow<()>, RowError>,
) -> Result<Option<Vec<u8>>, RowError> {
    let first = tables.iter().position(|table| from.first() == Some(&(*table as u8))).unwrap_or(0);
    for &table in &tables[first..] {
        let prefix = bucket.map_or_else(|| vec![table as u8], |bucket| bucket_prefix(table, bucket));
        let start = if from.starts_with(&prefix) { from } else { &prefix[..] };
        let mut stopped = None;
        rows.scan(start, prefix_end(&prefix).as_deref(), &mut |key, value| match visit(table, key, &value[..]) {
            Ok(ControlFlow::Continue(())) => ControlFlow::Continue(()),
            result => {
                stopped = Some(result.map(|_| key.to_vec()));
                ControlFlow::Break(())
            }
        })?;
        if stopped.is_some() {
            return stopped.transpose();
        }
    }
    Ok(None)
}
