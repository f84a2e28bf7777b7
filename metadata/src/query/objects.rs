//! Looks up one version of an object.

use cairn_core::{BucketId, LogIndex, ObjectKey, VersionId};
use cairn_state_machine::operation::VersionChoice;
use cairn_state_machine::row::Row;
use cairn_state_machine::rows::foreign_id::{ForeignId, ForeignIdRow, IdPrefix};
use cairn_state_machine::rows::object::{ObjectRow, OlderVersionRow};
use cairn_state_machine::{Cursor, RowError, RowSource, Table};

/// A position that no version has. An unknown version id resolves to it, so that the lookup finds nothing.
const NO_VERSION: VersionId = VersionId { index: LogIndex(0), ordinal: 0 };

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

/// Translates the version id in a request, given the `id_prefix` of the bucket's row. `None` if the id is malformed.
///
/// A version that has a foreign id is selected only by that id. In such a bucket, an unknown id selects a nonexistent version.
pub fn resolve_version<S: RowSource + ?Sized>(
    rows: &S,
    (bucket, id_prefix): (BucketId, Option<IdPrefix>),
    key: &ObjectKey,
    id: Option<&str>,
) -> Result<Option<VersionChoice>, RowError> {
    let text = match id {
        None => return Ok(Some(VersionChoice::Newest)),
        Some("null") => return Ok(Some(VersionChoice::Null)),
        Some(text) if id_prefix.is_none() => return Ok(text.parse().ok().map(VersionChoice::Exactly)),
        Some(text) => text,
    };
    let Ok(id) = ForeignId::new(text) else { return Ok(None) };
    let has_id = |position| -> Result<bool, RowError> {
        Ok(version(rows, bucket, key, VersionChoice::Exactly(position))?.is_some_and(|row| row.id() == text))
    };
    // Also try the id as a plain position: history and forks can hold versions from before the bucket got its id prefix.
    if let Some(position) = id.position().or_else(|| text.parse().ok())
        && has_id(position)?
    {
        return Ok(Some(VersionChoice::Exactly(position)));
    }
    let mut candidates = Cursor::new(rows, Table::ForeignId, &ForeignIdRow::prefix(bucket, key, &id));
    while let Some((row_key, _)) = candidates.advance()? {
        let (_, _, (_, position)) = ForeignIdRow::parse_key(&row_key)?;
        if has_id(position)? {
            return Ok(Some(VersionChoice::Exactly(position)));
        }
    }
    Ok(Some(VersionChoice::Exactly(NO_VERSION)))
}
