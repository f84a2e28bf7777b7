//! Checks buckets and version ordering (invariant 3), version ids (invariant 33), and the static part of Object Lock (invariant 12).

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::{BucketId, ObjectKey};

use crate::Loaded;
use cairn_state_machine::rows::bucket::Versioning;
use cairn_state_machine::rows::foreign_id::ForeignIdRow;
use cairn_state_machine::rows::object::ObjectRow;

pub(crate) fn buckets_have_one_name(rows: &Loaded, violations: &mut Vec<String>) {
    for (id, bucket) in &rows.buckets {
        if rows.names.get(&bucket.name).is_none_or(|name| name.id != *id) {
            violations.push(format!("{id:?} is named {}, but that name does not map to it", bucket.name));
        }
        if !rows.bucket_ledgers.contains_key(id) {
            violations.push(format!("{id:?} has no ledger"));
        }
    }
    for (name, row) in &rows.names {
        if !rows.buckets.contains_key(&row.id) {
            violations.push(format!("the name {name} maps to nonexistent {:?}", row.id));
        }
    }
    for id in rows.bucket_ledgers.keys() {
        if !rows.buckets.contains_key(id) {
            violations.push(format!("{id:?} has a ledger but does not exist"));
        }
    }
}

/// Each older version precedes an existing newest version in an existing bucket.
pub(crate) fn newest_is_newest(rows: &Loaded, violations: &mut Vec<String>) {
    for (bucket, key) in rows.newest.keys() {
        if !rows.buckets.contains_key(bucket) {
            violations.push(format!("{key:?} is in nonexistent {bucket:?}"));
        }
    }
    for ((bucket, key, version), older) in &rows.older {
        match rows.newest.get(&(*bucket, key.clone())) {
            None => violations.push(format!("{key:?} in {bucket:?} has older versions and no newest one")),
            Some(newest) if newest.version <= *version => {
                violations
                    .push(format!("version {version} of {key:?} is not older than the newest, {}", newest.version));
            }
            Some(_) => {}
        }
        if older.0.version != *version {
            violations.push(format!("version {version} of {key:?} contains the id {}", older.0.version));
        }
    }
}

/// A key has at most one null version. If that is an older version, `older_null` in the newest row names it.
pub(crate) fn one_null_version_per_key(rows: &Loaded, violations: &mut Vec<String>) {
    let mut older_nulls = BTreeMap::new();
    for ((bucket, key, version), older) in &rows.older {
        if older.0.older_null.is_some() {
            violations.push(format!("version {version} of {key:?} is old and points to a null version"));
        }
        if older.0.null && older_nulls.insert((*bucket, key.clone()), *version).is_some() {
            violations.push(format!("{key:?} in {bucket:?} has two null versions among the older ones"));
        }
    }
    for (name, newest) in &rows.newest {
        let older = older_nulls.get(name).copied();
        if newest.older_null != older {
            violations
                .push(format!("{:?} records the null version {:?}, but it is {older:?}", name.1, newest.older_null));
        }
        if newest.null && older.is_some() {
            violations.push(format!("{:?} is null in its newest version and in an older one", name.1));
        }
    }
}

/// A bucket with Object Lock is versioned, and only such a bucket has locked versions.
pub(crate) fn locks_require_versioning(rows: &Loaded, violations: &mut Vec<String>) {
    for (id, bucket) in &rows.buckets {
        if bucket.lock.is_some() && bucket.versioning != Versioning::Enabled {
            violations.push(format!("{id:?} has Object Lock, but versioning is {:?}", bucket.versioning));
        }
    }
    for (bucket, key, row) in live_versions(rows) {
        let locked = row.object().is_some_and(|(attributes, _)| attributes.lock.is_some());
        if locked && rows.buckets.get(bucket).is_none_or(|bucket| bucket.lock.is_none() && bucket.round.is_none()) {
            violations.push(format!("version {} of {key:?} is locked, but {bucket:?} has no Object Lock", row.version));
        }
    }
}

/// No two versions of a key have the same id. Only a bucket with an id prefix has foreign ids, and no null version has one.
pub(crate) fn version_ids_are_unique(rows: &Loaded, violations: &mut Vec<String>) {
    let mut seen = BTreeSet::new();
    for (bucket, key, row) in live_versions(rows) {
        let has_prefix = rows.buckets.get(bucket).is_some_and(|bucket| bucket.id_prefix.is_some());
        if row.foreign_id.is_some() && (row.null || !has_prefix) {
            violations.push(format!("version {} of {key:?} in {bucket:?} must not have a foreign id", row.version));
        }
        if has_prefix && !seen.insert((bucket, key, row.id())) {
            violations.push(format!("{key:?} in {bucket:?} has two versions with the id {}", row.id()));
        }
    }
}

/// The index of foreign ids has exactly the ids of the versions that exist or that history keeps.
pub(crate) fn foreign_ids_are_indexed(rows: &Loaded, violations: &mut Vec<String>) {
    let removed = rows.past.iter().filter(|(_, past)| past.removed);
    let versions = live_versions(rows).chain(removed.map(|((bucket, key, _), past)| (bucket, key, &past.row)));
    let expected: BTreeSet<_> =
        versions.filter_map(|(bucket, key, row)| ForeignIdRow::key_of(*bucket, key, row)).collect();
    for (bucket, key, (_, version)) in expected.symmetric_difference(&rows.foreign_ids.keys().cloned().collect()) {
        violations.push(format!("the index of ids does not match version {version} of {key:?} in {bucket:?}"));
    }
}

fn live_versions(rows: &Loaded) -> impl Iterator<Item = (&BucketId, &ObjectKey, &ObjectRow)> {
    let newest = rows.newest.iter().map(|((bucket, key), row)| (bucket, key, row));
    let older = rows.older.iter().map(|((bucket, key, _), row)| (bucket, key, &row.0));
    newest.chain(older)
}
