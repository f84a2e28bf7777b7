//! Compares a key's versions at the source with its versions in this cluster. Copying and verification both use the result.
//!
//! ```text
//! source   v5  v4  v3  v2  v1      newest first
//! here             v3  x
//!          above       extra  beneath: v2, v1
//! ```
//! An import that a client has removed counts as if it were still here.

use core::cmp::Reverse;

use cairn_core::{VersionId, WallTime};
use cairn_s3_client::Listed;
use cairn_state_machine::rows::migration::{
    Finding, ImportedVersion, MigrationKeyRow, MigrationRow, RANKS_MAX, RemovedImportRow, rank_of,
};
use cairn_state_machine::rows::object::ObjectRow;

use crate::object::parse_etag;

const BOTH_CHANGED: &str = "both a client here and the source have changed it; resolve it by hand";

const LATE_VERSION: &str = "a client has written or deleted it here, and the source has a version that may have been \
    written after the migration began; resolve it by hand";

const UNRECORDED_REMOVAL: &str = "the source has versions that are not here, and a client may have removed them before the \
    upgrade from 0.1.0 was finalized; resolve it by hand";

/// A key in the destination. Call `reveal_etags` on it before a comparison.
#[derive(Debug, Default)]
pub struct LocalKey {
    /// Newest first.
    pub versions: Vec<ObjectRow>,
    /// The imported versions that clients have since removed.
    pub removed: Vec<(VersionId, RemovedImportRow)>,
    pub state: MigrationKeyRow,
}

impl LocalKey {
    /// The key's imported versions, newest first, including those that clients have removed.
    fn imports(&self) -> Vec<(VersionId, ImportedVersion)> {
        let present = self.versions.iter().filter(|row| self.state.changed_at.is_none_or(|at| row.version < at));
        let mut imports = Vec::from_iter(self.removed.iter().map(|(position, row)| (*position, row.version.clone())));
        imports.extend(present.map(|row| (row.version, ImportedVersion::of(row))));
        imports.sort_unstable_by_key(|(position, _)| Reverse(*position));
        imports
    }
}

#[derive(Debug, Default)]
pub struct Difference<'a> {
    /// Versions that the source has added since the import, oldest first.
    pub above: Vec<&'a Listed>,
    /// Versions that remain to be imported, newest first, each with its rank.
    pub beneath: Vec<(usize, &'a Listed)>,
    /// Imported versions that the source no longer has, newest first.
    pub extra: Vec<VersionId>,
    /// Whether the source has a version that cannot be inserted, because its position among the local versions is taken.
    has_conflict: bool,
    /// Source versions that are assumed, from their dates alone, to be older than what is here. Each pair is the version's time
    /// by the source's clock, and the latest time, by the cluster's clock, that it can have without being a conflict.
    superseded: Vec<(WallTime, WallTime)>,
    /// Whether source versions are absent here, and no record shows whether a client removed them.
    is_uncertain: bool,
    /// Whether a source version is only assumed to be superseded by what is here. It may never have been copied.
    is_assumed: bool,
}

impl Difference<'_> {
    /// `clock_lag` is the number of milliseconds by which the source's clock may be behind.
    pub fn finding(&self, source: &[Listed], local: &LocalKey, clock_lag: u64) -> Option<Finding> {
        // AWS and Cairn list whole seconds, so a version without milliseconds may have been written up to 999 ms later.
        let latest = |time: WallTime| time.0.saturating_add(if time == whole_seconds(time) { 999 } else { 0 });
        let is_late = self.superseded.iter().any(|(time, limit)| latest(*time).saturating_add(clock_lag) > limit.0);
        match self.above.len() + self.beneath.len() + self.extra.len() + usize::from(self.has_conflict) {
            1 if self.has_conflict && local.state.changed => Some(Finding::Conflict(BOTH_CHANGED.to_owned())),
            0 if is_late => Some(Finding::Conflict(LATE_VERSION.to_owned())),
            0 if self.is_uncertain => Some(Finding::Conflict(UNRECORDED_REMOVAL.to_owned())),
            0 => self.is_assumed.then_some(Finding::AssumedOlder),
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
    let MigrationKeyRow { changed, null_replaced, next_rank, changed_at, changed_time } = local.state;
    let all_versions = migration.settings.all_versions;
    // If a client has replaced the null version here, the source's null version is not imported. A listing of only the current
    // versions does not say which ones are null, so in that case none is imported.
    let is_wanted = |version: &Listed| !(null_replaced && (!all_versions || is_null(version)));
    let is_s3 = migration.settings.files.is_none();
    let has_unrecorded = changed && changed_time.is_none();
    let imports = local.imports();
    let mut difference = Difference::default();
    let Matches { matched, mut rest, rest_rank } =
        match_imports(migration, source, &imports, has_unrecorded, &mut difference);
    let ranks = imports.iter().filter_map(|(position, _)| rank_of(migration.id, *position).map(usize::from));
    let free_rank = ranks.map(|rank| rank + 1).fold(usize::from(next_rank), usize::max);
    let unmatched = |end| (0..end).filter(|at| matched.binary_search(at).is_err()).map(|at| &source[at]);
    if changed {
        if has_unrecorded {
            // An older release did not record which imported versions clients removed, so resuming the copy could bring them
            // back. Resume only if the client merely replaced the null version. No other removal can have interrupted a copy,
            // because a delete by version id first imports the whole key.
            let removed = &source[rest..source.len().min(rest + free_rank - rest_rank)];
            let is_settled = source.first().is_some_and(|version| migration.progress.settled.covers(&version.key));
            let has_grown = !removed.is_empty() && source.iter().any(|version| version.modified > migration.started);
            let may_continue =
                !is_settled && !has_grown && difference.extra.is_empty() && !removed.iter().any(is_wanted);
            rest = if may_continue { rest + removed.len() } else { source.len() };
            difference.is_uncertain = unmatched(rest).any(is_wanted);
        } else {
            if next_rank == RANKS_MAX {
                rest = source.len();
            } else if let (Some((_, oldest)), []) = (imports.last(), &matched[..]) {
                // None of the imports is still at the source. Import only the versions that are older than the oldest import.
                let is_added = |version: &Listed| {
                    !all_versions || version.modified >= oldest.modified || is_same_time(oldest, is_s3, version)
                };
                rest = source.iter().rposition(is_added).map_or(0, |at| at + 1);
            }
            difference.has_conflict = unmatched(rest).any(is_wanted);
        }
        if let Some(replaced) = unmatched(source.len()).find(|version| !is_wanted(version)) {
            // The source has a version that is skipped because a client replaced the null version here. If a null version had
            // been imported before that, the source has overwritten it since, which is a conflict.
            difference.has_conflict |= imports.iter().any(|(_, import)| import.null || !all_versions);
            difference.superseded.push((replaced.modified, migration.started));
            difference.is_assumed = true;
        }
        // A version that was imported after the client's change is stored beneath that change, but may really be newer. Record
        // its date, so that `finding` can compare the two.
        let (own, copies) =
            local.versions.split_at(local.versions.partition_point(|row| Some(row.version) >= changed_at));
        let is_at_source =
            |row: &&ObjectRow| difference.extra.binary_search_by(|extra| row.version.cmp(extra)).is_err();
        if let (Some(first), Some(hidden)) = (own.last(), copies.iter().find(is_at_source))
            && hidden.since > changed_at
        {
            difference
                .superseded
                .push((hidden.modified.displayed(), changed_time.unwrap_or(first.modified.displayed())));
        }
        difference.extra.clear();
    } else if !local.versions.is_empty() {
        let top = matched.first().copied().unwrap_or(source.len());
        difference.has_conflict = unmatched(rest).count() > top;
        difference.above = source[..top].iter().rev().collect();
        rest = rest.max(top);
        // A listing of current versions omits the older ones, so an import that was merely superseded is not extra.
        if !all_versions && !source.is_empty() {
            let is_current = matched.is_empty() || !difference.extra.contains(&local.versions[0].version);
            difference.extra.retain(|_| !is_current);
        }
    }
    difference.beneath = (free_rank..).zip(&source[rest..]).filter(|(_, version)| is_wanted(version)).collect();
    difference
}

/// The source's versions that have been imported.
struct Matches {
    /// Their indexes, in ascending order.
    matched: Vec<usize>,
    /// The index of the first source version after the last match.
    rest: usize,
    /// The rank that the version at `rest` would have received.
    rest_rank: usize,
}

/// Finds each imported version among the source's versions, in order. Unmatched ones go to `difference.extra`.
fn match_imports(
    migration: &MigrationRow,
    source: &[Listed],
    imports: &[(VersionId, ImportedVersion)],
    has_unrecorded: bool,
    difference: &mut Difference<'_>,
) -> Matches {
    let is_s3 = migration.settings.files.is_none();
    let mut matched = Vec::new();
    let (mut rest, mut rest_rank) = (0, 0);
    for (position, import) in imports {
        let rank = rank_of(migration.id, *position).map(usize::from);
        let is_match = |version: &Listed| has_id(migration, import, version) && is_same(import, is_s3, version);
        // Versions with the same time can look alike. If a client removed one of them and that was not recorded, only the
        // import's rank tells which source version it matches.
        let by_rank = rank.filter(|_| has_unrecorded).and_then(|rank| rank.checked_sub(rest_rank));
        let by_rank = by_rank.filter(|skipped| source.get(rest + skipped).is_some_and(is_match));
        match by_rank.or_else(|| source[rest..].iter().position(is_match)) {
            Some(skipped) => {
                matched.push(rest + skipped);
                // This import has no ETag, no id and no milliseconds, so an overwrite at the source within the same second would
                // look the same. The match is therefore only assumed.
                if import.size.is_some()
                    && import.etag.is_none()
                    && import.foreign_id.is_none()
                    && import.modified.0.is_multiple_of(1000)
                {
                    difference.superseded.push((import.modified, migration.started));
                    difference.is_assumed = true;
                }
                (rest, rest_rank) = (rest + skipped + 1, rank.map_or(0, |rank| rank + 1));
            }
            None => difference.extra.push(*position),
        }
    }
    Matches { matched, rest, rest_rank }
}

fn has_id(migration: &MigrationRow, import: &ImportedVersion, version: &Listed) -> bool {
    let kept = import.foreign_id.as_ref().filter(|_| migration.keeps_ids.is_some());
    (!migration.settings.all_versions || import.null == is_null(version))
        && kept.zip(version.version.as_ref()).is_none_or(|(kept, id)| kept.as_str() == id)
}

fn whole_seconds(time: WallTime) -> WallTime {
    WallTime(time.0 / 1000 * 1000)
}

/// Whether two times agree, allowing for an S3 server that reports the same time with and without milliseconds: in a listing and
/// in a header, or before and after its upgrade.
fn is_same_time(import: &ImportedVersion, is_s3: bool, version: &Listed) -> bool {
    let (here, there) = (import.modified, version.modified);
    here == there || (is_s3 && (here == whole_seconds(there) || whole_seconds(here) == there))
}

pub fn is_same(import: &ImportedVersion, is_s3: bool, version: &Listed) -> bool {
    is_same_time(import, is_s3, version)
        && import.size == (!version.is_delete_marker).then_some(version.size)
        && import.etag.zip(parse_etag(&version.etag)).is_none_or(|(here, there)| here == there)
}

#[cfg(test)]
mod tests;
