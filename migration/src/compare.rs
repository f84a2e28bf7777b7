//! Compares the versions of one key at the source with those that are here. Copying and verification both use the result.
//!
//! ```text
//! source   v5  v4  v3  v2  v1      newest first
//! here             v3  x
//!          above       extra  beneath: v2, v1
//! ```

use cairn_core::{VersionId, WallTime};
use cairn_s3_client::Listed;
use cairn_state_machine::rows::migration::{Finding, MigrationKeyRow, MigrationRow, RANKS_MAX, rank_of};
use cairn_state_machine::rows::object::ObjectRow;

use crate::object::parse_etag;

/// A key in the destination.
#[derive(Debug, Default)]
pub struct LocalKey {
    /// Newest first, with the ETags that clients see.
    pub versions: Vec<ObjectRow>,
    pub state: MigrationKeyRow,
}

#[derive(Debug, Default)]
pub struct Difference<'a> {
    /// Versions that the source has added since the import, oldest first.
    pub above: Vec<&'a Listed>,
    /// Versions that remain to be imported, newest first, each with its rank.
    pub beneath: Vec<(usize, &'a Listed)>,
    /// Imported versions that the source no longer has.
    pub extra: Vec<VersionId>,
    /// Whether the source has a version that cannot be inserted, because its place is taken.
    pub has_conflict: bool,
}

impl Difference<'_> {
    pub fn finding(&self, source: &[Listed], local: &LocalKey) -> Option<Finding> {
        match self.above.len() + self.beneath.len() + self.extra.len() + usize::from(self.has_conflict) {
            0 => None,
            _ if source.is_empty() => Some(Finding::Extra),
            _ if local.versions.is_empty() && !self.has_conflict => Some(Finding::Missing),
            _ => Some(Finding::Different),
        }
    }
}

pub fn is_null(version: &Listed) -> bool {
    version.version.as_deref() == Some("null")
}

pub fn compare<'a>(migration: &MigrationRow, source: &'a [Listed], local: &LocalKey) -> Difference<'a> {
    let MigrationKeyRow { changed, null_replaced, next_rank, changed_at, latest_removed, last_rank_time } = local.state;
    let rank = |row: &ObjectRow| rank_of(migration.id, row.version).map(usize::from);
    // A listing of current versions does not say which ones are null.
    let is_wanted = |version: &&Listed| !(null_replaced && (!migration.settings.all_versions || is_null(version)));
    let (mut difference, mut matched) = (Difference::default(), Vec::new());
    // `rest` is the first source version after the last match, and `rest_rank` is the rank that it would have got.
    let (mut rest, mut rest_rank) = (0, 0);
    for row in local.versions.iter().filter(|row| changed_at.is_none_or(|at| row.version < at)) {
        let kept_id = row.foreign_id.as_ref().filter(|_| migration.keeps_ids.is_some());
        let has_id =
            |version: &Listed| kept_id.zip(version.version.as_ref()).is_none_or(|(kept, id)| kept.as_str() == id);
        let is_match = |version: &Listed| has_id(version) && is_same(row, rank(row).is_some(), version);
        // Versions with the same time can look alike. If a client has removed one of them, only the rank tells which.
        let by_rank = rank(row).filter(|_| changed).and_then(|rank| rank.checked_sub(rest_rank));
        let by_rank = by_rank.filter(|skipped| source.get(rest + skipped).is_some_and(is_match));
        match by_rank.or_else(|| source[rest..].iter().position(is_match)) {
            Some(skipped) => {
                matched.push(rest + skipped);
                (rest, rest_rank) = (rest + skipped + 1, rank(row).map_or(0, |rank| rank + 1));
            }
            None => difference.extra.push(row.version),
        }
    }
    let free_rank =
        local.versions.iter().filter_map(rank).map(|rank| rank + 1).fold(usize::from(next_rank), usize::max);
    let unmatched = |end| (0..end).filter(|at| matched.binary_search(at).is_err()).map(|at| &source[at]);
    if changed {
        difference.extra.clear();
        let last_ranked = local.versions.last().filter(|row| rank(row).is_some_and(|rank| rank + 1 == free_rank));
        let last_time = last_ranked.map(|row| row.modified.displayed()).or(last_rank_time);
        let last_time = last_time.filter(|_| rest_rank < free_rank && next_rank < RANKS_MAX);
        rest += count_ranked(&source[rest..], free_rank - rest_rank, last_time);
        difference.has_conflict = unmatched(rest).any(|version| match is_wanted(&version) {
            true => !may_be_removed(migration, &local.state, version),
            // The source has overwritten the object since the copy that a client replaced.
            false => !migration.settings.all_versions && latest_removed.is_some_and(|time| is_after(version, time)),
        });
        // The added versions have shifted the positions, so the next ones may be those that the client removed.
        if difference.has_conflict && matched.is_empty() && last_time.is_none() {
            rest = source.len();
        }
    } else if !local.versions.is_empty() {
        let top = matched.first().copied().unwrap_or(source.len());
        difference.has_conflict = unmatched(rest).count() > top;
        difference.above = source[..top].iter().rev().collect();
        rest = rest.max(top);
        // The current version has replaced an earlier one, which the listing of current versions cannot show.
        if !migration.settings.all_versions && !source.is_empty() {
            let is_current = matched.is_empty() || !difference.extra.contains(&local.versions[0].version);
            difference.extra.retain(|_| !is_current);
        }
    }
    difference.beneath = (free_rank..).zip(&source[rest..]).filter(|(_, version)| is_wanted(version)).collect();
    difference
}

/// Whether a version that is not here may be one that a client removed, as opposed to one that the source has added since.
fn may_be_removed(migration: &MigrationRow, state: &MigrationKeyRow, version: &Listed) -> bool {
    match state.latest_removed {
        Some(latest) => !is_after(version, latest),
        // State machine version 10 records no time, so this depends on the clocks of both sides.
        None => state.next_rank > 0 && !is_after(version, migration.started),
    }
}

/// How many of `versions` have had one of the next `ranks`. `last` is the time of the version that had the last of them.
fn count_ranked(versions: &[Listed], ranks: usize, last: Option<WallTime>) -> usize {
    let is_in_place = |time| versions.get(ranks - 1).is_some_and(|it| it.modified >= time && !is_after(it, time));
    match last {
        // The source has added or deleted versions.
        Some(time) if !is_in_place(time) => versions.iter().rposition(|it| it.modified >= time).map_or(0, |at| at + 1),
        _ => ranks.min(versions.len()),
    }
}

/// `time` may lack its milliseconds; see [`is_same`].
fn is_after(version: &Listed, time: WallTime) -> bool {
    version.modified > time && version.modified.0 / 1000 * 1000 != time.0
}

/// Read-through may import a version with the time from an HTTP header, which has no milliseconds.
pub fn is_same(row: &ObjectRow, is_ranked: bool, version: &Listed) -> bool {
    let is_same_time = row.modified.displayed() == version.modified
        || (is_ranked && row.modified.displayed().0 == version.modified.0 / 1000 * 1000);
    is_same_time
        && row.object().map_or(version.is_delete_marker, |(attributes, _)| {
            !version.is_delete_marker
                && attributes.size == version.size
                && parse_etag(&version.etag).is_none_or(|etag| etag == attributes.etag)
        })
}

#[cfg(test)]
mod tests {
    use cairn_core::LogIndex;
    use cairn_state_machine::rows::migration::{MigrationSettings, MigrationState};
    use cairn_state_machine::rows::object::VersionKind;

    use super::*;

    #[test]
    fn version_of_a_client_is_not_taken_for_an_import_that_looks_alike() {
        let (id, version) = [5, 9].map(|index| VersionId { index: LogIndex(index), ordinal: 0 }).into();
        let (modified, text) = (WallTime(1000), String::new);
        let migration = MigrationRow {
            id,
            settings: MigrationSettings {
                target: text(),
                source_bucket: text(),
                all_versions: true,
                read_through: true,
                expected: None,
                files: None,
                unversioned: None,
            },
            state: MigrationState::Copying,
            pass: 1,
            step: id,
            started: modified,
            updated: modified,
            progress: Default::default(),
            deletes: false,
            finishes: None,
            keeps_ids: None,
        };
        let source = [false, true].map(|is_delete_marker| Listed {
            key: text(),
            version: Some(is_delete_marker.to_string()),
            is_latest: !is_delete_marker,
            is_delete_marker,
            size: 0,
            etag: text(),
            modified,
            class: None,
        });
        let kind = VersionKind::DeleteMarker;
        let marker = ObjectRow {
            version,
            null: false,
            modified: modified.into(),
            kind,
            older_null: None,
            writer: None,
            since: None,
            origin: None,
            foreign_id: None,
        };
        let state = MigrationKeyRow { changed: true, changed_at: Some(version), ..MigrationKeyRow::default() };
        let difference = compare(&migration, &source, &LocalKey { versions: vec![marker], state });
        assert_eq!(Vec::from_iter(difference.beneath.iter().map(|(rank, _)| *rank)), [0, 1]);
    }
}
