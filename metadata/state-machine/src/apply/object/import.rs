//! Imports the versions of a key during a migration, and records what clients do to the key meanwhile.
//!
//! ```text
//! newest   client writes        ids above the migration's
//!          rank 0               the source's newest version
//! oldest   rank 1, 2, ...       imported later, each beneath the others
//! ```
//! A client's write therefore never waits for the source, and always takes precedence.

use cairn_core::{BucketId, ObjectKey, VersionId};

use super::{ObjectUpdate, older_key};
use crate::apply::context::Context;
use crate::apply::transaction::{Stop, Transaction, malformed};
use crate::arithmetic::Arithmetic;
use crate::operation::{Import, ImportPlace, Operation, VersionChoice};
use crate::outcome::Rejection;
use crate::rows::bucket::Versioning;
use crate::rows::change::VersionSummary;
use crate::rows::migration::{MigrationKeyRow, RANKS_MAX, RemovedImportRow, rank_of, ranked_version};
use crate::rows::object::{ObjectRow, OlderVersionRow};

/// Checks that `operation` may be applied as this import.
pub(crate) fn check(rows: &mut Transaction<'_>, import: &Import, operation: &Operation) -> Result<(), Stop> {
    let (bucket, key, deleted) = match operation {
        Operation::PutObject { bucket, key, .. } | Operation::CompleteUpload { bucket, key, .. } => {
            (*bucket, key, None)
        }
        Operation::DeleteObject { bucket, key, version, bypass: None, .. } => (*bucket, key, Some(*version)),
        _ => return Err(malformed("only a write or a delete can be imported")),
    };
    let object = ObjectUpdate::open(rows, bucket, key)?;
    let changes = object.key_changes.filter(|changes| changes.migration == import.migration);
    let state = changes.ok_or(Rejection::NotMigrating)?.before;
    let newest = object.newest.as_ref().map(|newest| newest.version);
    let is_free = match import.place {
        ImportPlace::After(expected) => !state.changed && newest == Some(expected),
        ImportPlace::Rank(rank) => {
            let is_unversioned = object.versioning == Versioning::Off;
            if rank >= RANKS_MAX || deleted.is_some_and(|choice| choice != VersionChoice::Newest || is_unversioned) {
                return Err(malformed("the rank is too high, or the import adds no version"));
            }
            let version = ranked_version(import.migration, rank);
            let has_null = state.null_replaced || object.choose(VersionChoice::Null).is_some();
            rank >= state.next_rank
                && newest.is_none_or(|newest| newest > version)
                && !(has_null && (import.null || is_unversioned))
                && object.version(rows, version)?.is_none()
        }
    };
    if !is_free {
        return Err(Rejection::Conflict.into());
    }
    import.foreign_id.as_ref().map_or(Ok(()), |id| object.check_imported_id(rows, id))
}

impl ObjectUpdate<'_> {
    /// Adds a version that has its own id and date, and that is older than the key's newest one, if there is one.
    pub(super) fn add_beneath(
        &mut self,
        rows: &mut Transaction<'_>,
        context: &Context<'_>,
        row: ObjectRow,
    ) -> Result<VersionSummary, Stop> {
        let (summary, row) = (VersionSummary::of(&row), ObjectRow { since: Some(context.version()), ..row });
        self.register(rows, &row)?;
        let Some(newest) = self.newest.clone() else {
            self.ledger.objects.increase(u64::from(row.object().is_some()))?;
            return rows.put_at(&self.newest_key, row).map(|()| summary);
        };
        if row.null {
            self.amend(rows, context, &newest, ObjectRow { older_null: Some(row.version), ..(*newest).clone() })?;
        }
        rows.put_at(&older_key(self.bucket, self.key, row.version), OlderVersionRow(row)).map(|()| summary)
    }
}

/// The [`MigrationKeyRow`] of a key while an operation changes the key.
#[derive(Clone, Copy)]
pub(super) struct KeyChanges {
    migration: VersionId,
    before: MigrationKeyRow,
    /// The lowest rank that may still be imported, updated for the versions that this operation removes.
    next_rank: u16,
    is_unversioned: bool,
}

impl KeyChanges {
    pub(super) fn open(
        rows: &mut Transaction<'_>,
        (bucket, key): (BucketId, &ObjectKey),
        migration: VersionId,
        versioning: Versioning,
    ) -> Result<Self, Stop> {
        let before = rows.get::<MigrationKeyRow>(&(bucket, key.clone()))?.as_deref().copied().unwrap_or_default();
        Ok(Self { migration, before, next_rank: before.next_rank, is_unversioned: versioning == Versioning::Off })
    }

    pub(super) fn remove(
        &mut self,
        rows: &mut Transaction<'_>,
        context: &Context<'_>,
        (bucket, key): (BucketId, &ObjectKey),
        row: &ObjectRow,
    ) -> Result<(), Stop> {
        let rank = rank_of(self.migration, row.version);
        if let Some(rank) = rank {
            self.next_rank = self.next_rank.max(rank.saturating_add(1));
        }
        let was_imported = self.before.changed_at.is_none_or(|at| row.version < at);
        if was_imported && context.import.is_none() {
            rows.put(&(bucket, key.clone(), row.version), RemovedImportRow::of(row))?;
            // If the removed version has no rank, forbid all further imports by rank. An importer with an older listing of the
            // source may still be copying this version under some rank, which would bring it back.
            if rank.is_none() {
                self.next_rank = RANKS_MAX;
            }
        }
        Ok(())
    }

    /// `replaces_null` says whether the operation wrote or deleted the null version.
    pub(super) fn close(
        self,
        rows: &mut Transaction<'_>,
        context: &Context<'_>,
        (bucket, key): (BucketId, &ObjectKey),
        replaces_null: bool,
    ) -> Result<(), Stop> {
        let by_client = context.import.is_none();
        // In an unversioned bucket, a client's write or delete supersedes all versions of the key at the source, even if
        // versioning is enabled before they are imported.
        let replaces_all = by_client && replaces_null && self.is_unversioned;
        let starts_record = by_client && !self.before.changed;
        let after = MigrationKeyRow {
            changed: self.before.changed || by_client,
            null_replaced: self.before.null_replaced || (by_client && replaces_null),
            next_rank: if replaces_all { RANKS_MAX } else { self.next_rank },
            changed_at: self.before.changed_at.or(by_client.then(|| context.version())),
            changed_time: self.before.changed_time.or(starts_record.then_some(context.time)),
        };
        if after == self.before { Ok(()) } else { rows.put(&(bucket, key.clone()), after) }
    }
}
