//! Looks up one version of an object.

use cairn_core::{BucketId, ObjectKey};
use cairn_state_machine::operation::VersionChoice;
use cairn_state_machine::row::Row;
use cairn_state_machine::rows::object::{ObjectRow, OlderVersionRow};
use cairn_state_machine::{RowError, RowSource};

/// The newest version of a key, which may be a delete marker.
pub fn newest<S: RowSource + ?Sized>(
    rows: &S,
    bucket: BucketId,
    key: &ObjectKey,
) -> Result<Option<ObjectRow>, RowError> {
    ObjectRow::get(rows, &(bucket, key.clone()))
}

/// The selected version, which may be a delete marker.
pub fn version<S: RowSource + ?Sized>(
    rows: &S,
    bucket: BucketId,
    key: &ObjectKey,
    choice: VersionChoice,
) -> Result<Option<ObjectRow>, RowError> {
    let Some(newest) = newest(rows, bucket, key)? else { return Ok(None) };
    let wanted = match choice {
        VersionChoice::Newest => return Ok(Some(newest)),
        VersionChoice::Null if newest.null => return Ok(Some(newest)),
        VersionChoice::Null => match newest.older_null {
            Some(version) => version,
            None => return Ok(None),
        },
        VersionChoice::Exactly(version) if version == newest.version => return Ok(Some(newest)),
        VersionChoice::Exactly(version) => version,
    };
    let older = OlderVersionRow::get(rows, &(bucket, key.clone(), wanted))?;
    Ok(older.map(|row| row.0))
}
