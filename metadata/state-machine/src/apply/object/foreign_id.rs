//! Gives new versions their foreign ids, and keeps the ids of a key unique (invariant 33).

use cairn_core::VersionId;

use super::ObjectUpdate;
use crate::apply::context::Context;
use crate::apply::transaction::{Stop, Transaction, malformed};
use crate::row::Row;
use crate::rows::foreign_id::{ForeignId, ForeignIdRow};

impl ObjectUpdate<'_> {
    /// The foreign id of a new version. `None` for a null version, or if the bucket uses log positions as version ids.
    pub(super) fn new_foreign_id(&self, context: &Context<'_>, version: VersionId, null: bool) -> Option<ForeignId> {
        let prefix = self.id_prefix.filter(|_| !null)?;
        let imported = context.import.as_ref().and_then(|import| import.foreign_id.clone());
        Some(imported.unwrap_or_else(|| prefix.id_at(version)))
    }

    /// Rejects a version id that another version of the key already has, or that a later write could be assigned.
    pub(super) fn check_imported_id(&self, rows: &mut Transaction<'_>, id: &ForeignId) -> Result<(), Stop> {
        if self.id_prefix.is_none_or(|prefix| prefix.position_of(id).is_some()) {
            return Err(malformed("the bucket cannot keep this version id"));
        }
        if self.newest.is_none() {
            return Ok(());
        }
        let mut candidates = Vec::from_iter(id.position());
        for (row_key, _) in rows.all::<ForeignIdRow>(&ForeignIdRow::prefix(self.bucket, self.key, id))? {
            let (_, _, (_, version)) = ForeignIdRow::parse_key(&row_key)?;
            candidates.push(version);
        }
        for version in candidates {
            if self.version(rows, version)?.is_some_and(|row| row.foreign_id.as_ref() == Some(id)) {
                return Err(malformed("another version of the key has the same version id"));
            }
        }
        Ok(())
    }
}
