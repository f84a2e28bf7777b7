//! Checks the rows of migrations (invariant 3).

use crate::Loaded;
use cairn_state_machine::rows::migration::{MigrationPeriod, MigrationState};

/// `BucketRow::migration` is set exactly while the migration is open, and per-key rows exist only until it has ended.
pub(crate) fn migrations_mark_their_buckets(rows: &Loaded, violations: &mut Vec<String>) {
    for (id, bucket) in &rows.buckets {
        let open = rows.migrations.get(id).filter(|migration| migration.state.is_open());
        if bucket.migration != open.map(|migration| migration.id) {
            violations.push(format!("{id:?} is marked with migration {:?}, but has {open:?}", bucket.migration));
        }
    }
    for id in rows.migrations.keys().chain(rows.migration_reports.keys()) {
        if !rows.buckets.contains_key(id) || !rows.migrations.contains_key(id) {
            violations.push(format!("{id:?} has a migration but does not exist, or a report but no migration"));
        }
    }
    for id in rows.prunes.keys() {
        let migration = rows.migrations.get(id).filter(|migration| migration.settings.files.is_some());
        if migration.is_none_or(|migration| migration.deletes && migration.state == MigrationState::Copying) {
            violations.push(format!("{id:?} is pruned, but has no source of files, or deletes what that lacks"));
        }
    }
    for (id, history) in &rows.histories {
        let periods = MigrationPeriod::all(history, rows.migrations.get(id));
        if !periods.is_sorted_by(|one, next| one.end.is_some_and(|(end, _)| one.start <= end && end <= next.start)) {
            violations.push(format!("the migrations of {id:?} overlap: {periods:?}"));
        }
    }
    let removed = rows.removed_imports.keys().map(|(id, key, _)| (id, key));
    for (id, key) in rows.migration_keys.keys().map(|(id, key)| (id, key)).chain(removed) {
        if rows.migrations.get(id).is_none_or(|migration| migration.state.has_ended()) {
            violations.push(format!("nothing will remove the migration row of {key:?} in {id:?}"));
        }
    }
}
