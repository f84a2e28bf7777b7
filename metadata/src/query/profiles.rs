//! Lists the profiles. There are at most 64, so no paging is needed.

use cairn_state_machine::row::Row;
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::{RowError, RowSource};

/// The profiles that store data in stripes (all but the remote ones), in id order.
pub fn profiles<S: RowSource + ?Sized>(rows: &S) -> Result<Vec<(ProfileId, ProfileRow)>, RowError> {
    Ok(storage_classes(rows)?.into_iter().filter(|(_, row)| !row.is_remote()).collect())
}

/// All profiles, including the remote ones, in id order.
pub fn storage_classes<S: RowSource + ?Sized>(rows: &S) -> Result<Vec<(ProfileId, ProfileRow)>, RowError> {
    ProfileRow::all(rows)
}
