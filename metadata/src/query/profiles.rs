//! Lists the profiles. There are at most 64, so no paging is needed.

use core::ops::ControlFlow;

use cairn_state_machine::row::{Row, Table, table_end};
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::{RowError, RowSource};

/// The profiles that have stripes, in id order.
pub fn profiles<S: RowSource + ?Sized>(rows: &S) -> Result<Vec<(ProfileId, ProfileRow)>, RowError> {
    Ok(storage_classes(rows)?.into_iter().filter(|(_, row)| !row.is_remote()).collect())
}

/// All profiles, including the remote ones, in id order.
pub fn storage_classes<S: RowSource + ?Sized>(rows: &S) -> Result<Vec<(ProfileId, ProfileRow)>, RowError> {
    let mut found = Vec::new();
    rows.scan(&[Table::Profile as u8], Some(&table_end(Table::Profile)), &mut |key, value| {
        found.push((key.to_vec(), value.clone()));
        ControlFlow::Continue(())
    })?;
    let read =
        |(key, value): (Vec<u8>, bytes::Bytes)| Ok((ProfileRow::parse_key(&key)?, ProfileRow::decode(&key, &value)?));
    found.into_iter().map(read).collect()
}
