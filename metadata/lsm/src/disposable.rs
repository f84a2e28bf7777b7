//! Disposable copies: one extra copy of each run in a cache directory on a fast device, which reads try first.
//!
//! ```text
//! a new run is durable -> copy it, if that works -> publish it
//! a read fails         -> forget the copy, read a durable one -> `refill_cache` writes it again
//! ```
//!
//! A disposable copy is verified like any other when it is read, but never counts as one of a run's durable copies. No
//! error in a cache directory reaches a reader, a flush or a compaction.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use crate::run::build::copy_run;
use crate::run::reader::Run;
use crate::run_set::RunId;
use crate::store::{LsmStore, Shared};

/// The most runs that one [`LsmStore::refill_cache`] copies. Each call also removes obsolete copies, which should not wait for a
/// long refill.
const REFILL_RUNS_MAX: usize = 8;

/// Each cache directory, with the reason why it accepts no more copies, or `None` if it accepts them.
pub type CacheDirectories = BTreeMap<PathBuf, Option<String>>;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CacheStatus {
    pub directories: CacheDirectories,
    /// The number of current runs, including the manifest.
    pub runs: usize,
    /// How many of the current runs have a disposable copy in a cache directory.
    pub cached_runs: usize,
}

impl LsmStore {
    /// Sets the directories for disposable copies. Blocks while it lists each new directory, to use the copies that are already
    /// there.
    pub fn set_cache_directories(&self, directories: &[PathBuf]) {
        let added: Vec<&PathBuf> = {
            let mut current = self.shared.cache_directories.lock();
            current.retain(|directory, _| directories.contains(directory));
            directories.iter().filter(|directory| !current.contains_key(*directory)).collect()
        };
        let is_outside = |path: PathBuf| !directories.iter().any(|directory| path.starts_with(directory));
        for run in self.shared.tree().runs().filter(|run| run.disposable_copy().is_some_and(is_outside)) {
            run.set_disposable_copy(None);
        }
        for directory in added {
            let listed = list(&self.shared, directory);
            for run in listed.iter().flatten().filter_map(|id| self.shared.context.run(*id)) {
                run.set_disposable_copy(Some(directory.join(run.name().id.file_name())));
            }
            self.shared.cache_directories.lock().insert(directory.clone(), listed.err().map(|error| error.to_string()));
        }
    }

    /// Removes obsolete disposable copies and writes some of the missing ones, newest first. Returns whether another call
    /// would write more. Blocks. Calls must not overlap.
    pub fn refill_cache(&self) -> bool {
        let (shared, tree) = (&self.shared, self.shared.tree());
        // Collect the known copies before listing the directories, so that a copy written meanwhile does not count as missing.
        let cached: Vec<_> = tree.runs().filter_map(|run| Some((run, run.disposable_copy()?))).collect();
        let mut directories = shared.cache_directories.lock().clone();
        let mut found = BTreeSet::new();
        for (directory, problem) in &mut directories {
            let kept = remove_obsolete(shared, directory);
            found.extend(kept.iter().flatten().map(|id| directory.join(id.file_name())));
            *problem = kept.err().map(|error| error.to_string());
        }
        for (run, _) in cached.into_iter().filter(|(_, path)| !found.contains(path)) {
            run.set_disposable_copy(None);
        }
        let mut missing = tree.runs().filter(|run| run.disposable_copy().is_none());
        let written = missing.by_ref().take(REFILL_RUNS_MAX).all(|run| write_to_any(shared, &mut directories, run));
        record_problems(shared, directories);
        written && missing.next().is_some()
    }

    pub fn has_cache(&self) -> bool {
        !self.shared.cache_directories.lock().is_empty()
    }

    pub fn cache_status(&self) -> CacheStatus {
        let (directories, tree) = (self.shared.cache_directories.lock().clone(), self.shared.tree());
        let cached_runs = tree.runs().filter(|run| run.disposable_copy().is_some()).count();
        CacheStatus { directories, runs: tree.runs().count(), cached_runs }
    }
}

/// Writes a new run's disposable copy. Skips the cache directories that have failed; only [`LsmStore::refill_cache`] tries those
/// again.
pub(crate) fn write_through(shared: &Shared, run: &Run) {
    let mut directories = shared.cache_directories.lock().clone();
    write_to_any(shared, &mut directories, run);
    directories.retain(|_, problem| problem.is_some());
    record_problems(shared, directories);
}

fn record_problems(shared: &Shared, found: CacheDirectories) {
    let mut current = shared.cache_directories.lock();
    for (directory, problem) in found {
        let Some(known) = current.get_mut(&directory) else { continue };
        if let (None, Some(problem)) = (&known, &problem) {
            tracing::warn!(path = %directory.display(), problem, "cannot cache metadata; reading it from the data drives instead");
        }
        *known = problem;
    }
}

/// Writes a copy of the run to one healthy cache directory, trying first the one that the run's id selects. Records failures.
fn write_to_any(shared: &Shared, directories: &mut CacheDirectories, run: &Run) -> bool {
    let mut usable: Vec<_> = directories.iter_mut().filter(|(_, problem)| problem.is_none()).collect();
    let first = run.name().id.0.checked_rem(usable.len() as u64).unwrap_or(0);
    usable.rotate_left(first as usize);
    usable.into_iter().any(|(directory, problem)| {
        *problem = write(shared, directory, run).err().map(|error| error.to_string());
        problem.is_none()
    })
}

fn write(shared: &Shared, directory: &Path, run: &Run) -> io::Result<()> {
    let (files, path) = (shared.options.files.as_ref(), directory.join(run.name().id.file_name()));
    let remove = || match files.remove(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    };
    remove()?;
    // Leave space for one more run, so that the filesystem never becomes completely full.
    if files.space(directory)?.available_bytes < run.name().file_bytes + shared.options.sizes.run_bytes {
        return Err(io::ErrorKind::StorageFull.into());
    }
    if let Err(error) = copy_run(files, directory, &path, run) {
        return remove().and(Err(io::Error::other(error)));
    }
    run.set_disposable_copy(Some(path));
    Ok(())
}

fn list(shared: &Shared, directory: &Path) -> io::Result<Vec<RunId>> {
    Ok(shared.options.files.list(directory)?.iter().filter_map(|entry| RunId::from_file_name(&entry.name)).collect())
}

/// Removes the copies of runs that are no longer in use, and returns the others.
fn remove_obsolete(shared: &Shared, directory: &Path) -> io::Result<Vec<RunId>> {
    // List the files before reading `in_use`. A run is in use before its copy is written, so in this order a new copy cannot be
    // mistaken for an obsolete one.
    let listed = list(shared, directory)?;
    let in_use = shared.context.runs_in_use();
    let (kept, obsolete): (Vec<_>, Vec<_>) = listed.into_iter().partition(|id| in_use.contains(id));
    obsolete.iter().try_for_each(|id| shared.options.files.remove(&directory.join(id.file_name())))?;
    Ok(kept)
}
