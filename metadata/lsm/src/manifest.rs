//! Converts between trees and run sets. A run set must fit in a checkpoint however many runs there are, so a long list of runs is
//! moved to a *manifest*.
//!
//! A manifest is itself a run, with one row for each other run, so it is replicated, verified, repaired and transferred like any
//! other. The run set lists only the changes since the manifest was written. When these no longer fit in a checkpoint, a new
//! manifest is written.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::{LogIndex, checks};

use crate::error::LsmError;
use crate::level::{Level, LevelRun};
use crate::run::context::RunContext;
use crate::run::cursor::RunCursor;
use crate::run::reader::{CacheMode, Run};
use crate::run_set::{InvalidRunSet, LEVELS_MAX, RunEntry, RunId, RunRef, RunSet, malformed};
use crate::run_writer::RunWriter;
use crate::store::Shared;
use crate::tree::{Draft, Tree};

/// Opening a set verifies the header and footer of every copy of this many of the newest runs. Older runs are verified when they
/// are read or scrubbed, which bounds the startup time.
const RUNS_VERIFIED_AT_OPEN: usize = 64;

#[derive(Debug)]
pub(crate) struct Manifest {
    pub run: Arc<Run>,
    /// The level and first key that the manifest records for each run. Only these can change later, when a merge moves or trims
    /// the run.
    places: BTreeMap<RunId, (LogIndex, Bytes)>,
}

fn parts(draft: &Draft) -> impl Iterator<Item = (LogIndex, &LevelRun)> {
    draft.levels.iter().flat_map(|level| level.runs.iter().map(|part| (level.id, part)))
}

fn entry(level: LogIndex, part: &LevelRun) -> RunEntry {
    let (first, last) = (part.first.to_vec().into(), part.last.to_vec().into());
    RunEntry { run: *part.run.name(), level, first, last, trimmed: part.trimmed }
}

/// Describes a draft as its differences from `manifest`, or in full if there is no manifest.
fn describe(draft: &Draft, manifest: Option<&Manifest>) -> RunSet {
    let mut set = RunSet { index: draft.index, merges: draft.merges.clone(), ..RunSet::default() };
    let mut kept = Vec::new();
    for (level, part) in parts(draft) {
        let id = part.run.name().id;
        let place = manifest.and_then(|manifest| manifest.places.get(&id));
        kept.extend(place.map(|_| id));
        if place.is_none_or(|place| place.0 != level || place.1 != part.first) {
            set.changed.push(entry(level, part));
        }
    }
    if let Some(manifest) = manifest {
        kept.sort_unstable();
        set.manifest = Some(*manifest.run.name());
        set.removed = manifest.places.keys().filter(|id| kept.binary_search(id).is_err()).copied().collect();
    }
    set
}

/// Turns `draft` into the tree that follows `old`. If a new manifest is needed, writes it durably first.
pub(crate) fn complete(shared: &Shared, old: &Tree, draft: Draft, directories: &[PathBuf]) -> Result<Tree, LsmError> {
    // `resolve` would reject a checkpoint that violates one of the first two conditions.
    assert!(draft.levels.len() <= LEVELS_MAX, "the number of levels is within its limit");
    let ids = std::iter::once(draft.index).chain(draft.levels.iter().map(|level| level.id));
    assert!(ids.is_sorted_by(|newer, older| newer > older), "levels are newest first, and begin before the index");
    assert!(draft.levels.iter().all(|level| !level.runs.is_empty()), "no level is empty");
    let mut manifest = old.manifest.clone().filter(|_| !draft.levels.is_empty());
    let mut set = describe(&draft, manifest.as_deref());
    if set.encode().len() > shared.options.sizes.run_set_bytes && !draft.levels.is_empty() {
        manifest = Some(Arc::new(write(shared, &draft, directories)?));
        set = describe(&draft, manifest.as_deref());
    }
    if checks::is_expensive_enabled() {
        assert!(is_described(&draft, &set, manifest.as_deref()), "a run set and its manifest describe their tree");
    }
    Ok(Tree { levels: draft.levels, manifest, set })
}

/// Whether opening `set` would find exactly the runs of `draft`, each in its place.
fn is_described(draft: &Draft, set: &RunSet, manifest: Option<&Manifest>) -> bool {
    let mut places = manifest.map(|manifest| manifest.places.clone()).unwrap_or_default();
    let has_removed = set.removed.iter().all(|id| places.remove(id).is_some());
    places.extend(set.changed.iter().map(|it| (it.run.id, (it.level, Bytes::copy_from_slice(&it.first)))));
    let expected = parts(draft).map(|(level, part)| (part.run.name().id, (level, part.first.clone())));
    has_removed && places == expected.collect::<BTreeMap<_, _>>()
}

fn write(shared: &Shared, draft: &Draft, directories: &[PathBuf]) -> Result<Manifest, LsmError> {
    let by_id: BTreeMap<_, _> = parts(draft).map(|(level, part)| (part.run.name().id, (level, part))).collect();
    let mut writer = RunWriter::new(shared, directories, LogIndex(0), draft.index);
    for (id, &(level, part)) in &by_id {
        let value = minicbor::to_vec(entry(level, part)).expect("encoding to a Vec cannot fail");
        writer.add(&id.0.to_be_bytes(), Some(&value.into()))?;
    }
    let run = writer.finish()?.expect("a level has a run").run;
    let places = by_id.into_iter().map(|(id, (level, part))| (id, (level, part.first.clone()))).collect();
    Ok(Manifest { run, places })
}

/// The run with this name, if the store already has it open.
pub(crate) fn in_use(context: &RunContext, name: &RunRef) -> Option<Arc<Run>> {
    context.run(name.id).filter(|run| run.name() == name)
}

/// Reads a set's manifest and returns all its runs, newest level first and then in key order.
pub(crate) fn read(
    context: &Arc<RunContext>,
    set: &RunSet,
    directories: &[PathBuf],
) -> Result<(Option<Manifest>, Vec<RunEntry>), LsmError> {
    let mut entries = BTreeMap::new();
    let mut manifest = None;
    if let Some(name) = set.manifest {
        let run = in_use(context, &name).map_or_else(|| Run::open(context, name, directories), Ok)?;
        let mut places = BTreeMap::new();
        let mut cursor = RunCursor::seek_in(run.clone(), &[], CacheMode::Uncached)?;
        while let Some((_, value)) = cursor.row() {
            let entry: RunEntry = minicbor::decode(&value.unwrap_or_default()).map_err(malformed)?;
            places.insert(entry.run.id, (entry.level, Bytes::copy_from_slice(&entry.first)));
            entries.insert(entry.run.id, entry);
            cursor.advance()?;
        }
        manifest = Some(Manifest { run, places });
    }
    Ok((manifest, resolve(set, entries)?))
}

/// Applies a run set's `changed` and `removed` lists to the entries of its manifest, and validates the result.
fn resolve(set: &RunSet, mut entries: BTreeMap<RunId, RunEntry>) -> Result<Vec<RunEntry>, InvalidRunSet> {
    for id in &set.removed {
        entries.remove(id).ok_or_else(|| malformed("a removed run is not in the manifest"))?;
    }
    entries.extend(set.changed.iter().map(|entry| (entry.run.id, entry.clone())));
    let mut entries: Vec<_> = entries.into_values().collect();
    entries.sort_by(|a, b| b.level.cmp(&a.level).then_with(|| a.first.cmp(&b.first)));
    for entry in &entries {
        entry.run.validate()?;
        if entry.first > entry.last || entry.level >= set.index {
            return Err(malformed("a run has an impossible place"));
        }
    }
    if entries.windows(2).any(|pair| pair[0].level == pair[1].level && pair[0].last >= pair[1].first) {
        return Err(malformed("the runs of a level overlap"));
    }
    if entries.chunk_by(|a, b| a.level == b.level).count() > LEVELS_MAX {
        return Err(malformed("too many levels"));
    }
    Ok(entries)
}

/// Opens the LSM tree that a run set describes. Fails if a run has no copy in any directory.
pub(crate) fn open(context: &Arc<RunContext>, set: &RunSet, directories: &[PathBuf]) -> Result<Tree, LsmError> {
    let (manifest, entries) = read(context, set, directories)?;
    let listings = if entries.len() > RUNS_VERIFIED_AT_OPEN { list(context, directories) } else { Vec::new() };
    let mut opened = 0;
    let mut open_run = |name: RunRef| {
        opened += 1;
        let listed = listings.iter().filter(|(_, ids)| ids.contains(&name.id));
        let paths: Vec<_> = listed.map(|(directory, _)| directory.join(name.id.file_name())).collect();
        match in_use(context, &name) {
            Some(run) => Ok(run),
            None if opened <= RUNS_VERIFIED_AT_OPEN || paths.is_empty() => Run::open(context, name, directories),
            None => Ok(Run::at(context, name, paths)),
        }
    };
    let mut levels = Vec::new();
    for level in entries.chunk_by(|a, b| a.level == b.level) {
        let mut runs = Vec::with_capacity(level.len());
        for entry in level {
            let (first, last) = (Bytes::copy_from_slice(&entry.first), Bytes::copy_from_slice(&entry.last));
            runs.push(LevelRun { run: open_run(entry.run)?, first, last, trimmed: entry.trimmed });
        }
        levels.push(Level::new(level[0].level, runs));
    }
    Ok(Tree { levels, manifest: manifest.map(Arc::new), set: set.clone() })
}

/// The runs in each directory. A directory that cannot be listed counts as empty, and repair restores its copies elsewhere.
fn list<'a>(context: &RunContext, directories: &'a [PathBuf]) -> Vec<(&'a PathBuf, BTreeSet<RunId>)> {
    let list = |directory: &'a PathBuf| match context.files.list(directory) {
        Ok(names) => Some((directory, names.iter().filter_map(|entry| RunId::from_file_name(&entry.name)).collect())),
        Err(error) => {
            tracing::warn!(path = %directory.display(), %error, "cannot list metadata runs; using the other copies");
            None
        }
    };
    directories.iter().filter_map(list).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run_set::tests::entry;

    fn resolved(changed: Vec<RunEntry>, removed: &[u64]) -> Result<Vec<u64>, InvalidRunSet> {
        let manifest = [entry(1, 0, "a", "c"), entry(2, 0, "k", "m")].map(|entry| (entry.run.id, entry));
        let removed = removed.iter().copied().map(RunId).collect();
        let set = RunSet { index: LogIndex(99), changed, removed, ..RunSet::default() };
        Ok(resolve(&set, manifest.into())?.iter().map(|entry| entry.run.id.0).collect())
    }

    #[test]
    fn changes_override_the_manifest() {
        assert_eq!(resolved(vec![entry(3, 0, "d", "e"), entry(4, 5, "a", "z")], &[]), Ok(vec![4, 1, 3, 2]));
        assert_eq!(resolved(vec![entry(2, 0, "l", "m"), entry(3, 0, "a", "k")], &[1]), Ok(vec![3, 2]));
    }

    #[test]
    fn inconsistent_sets_are_rejected() {
        for changed in [entry(3, 0, "c", "d"), entry(3, 5, "b", "a"), entry(3, 99, "a", "b")] {
            assert!(resolved(vec![changed.clone()], &[]).is_err(), "{changed:?}");
        }
        assert!(resolved(Vec::new(), &[7]).is_err());
        assert!(resolved((1..=LEVELS_MAX as u64).map(|n| entry(10 + n, n, "a", "b")).collect(), &[]).is_err());
    }
}
