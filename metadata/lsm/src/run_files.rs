//! Removes obsolete run files and repairs missing or corrupt copies.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cairn_journal::files::FileSystem;
use cairn_journal::files::is_detached;

use crate::error::{BadCopy, LsmError};
use crate::run::build::{ReadBack, copy_run};
use crate::run::copies::RunCopy;
use crate::run::format::RunFileError;
use crate::run::reader::{Run, open_copy};
use crate::run_set::RunId;
use crate::scrub::check_readable;
use crate::store::LsmStore;
use crate::tree::PinnedRuns;

/// The temporary name of a new copy of a run, until it replaces a bad copy. If a crash leaves such a file, the next repair
/// removes it.
const REPLACEMENT_FILE: &str = "replacement";

#[derive(Debug, Default)]
pub struct RemovedRuns {
    pub removed: usize,
    /// Files of replaced runs that a view or a pin still refers to. A later `remove_obsolete_runs` removes them.
    pub deferred: usize,
    /// Paths that could not be listed or removed. They only use space until the next attempt.
    pub failed: Vec<(PathBuf, io::Error)>,
}

#[derive(Debug, Default)]
pub struct RepairedRun {
    pub intact: usize,
    pub written: Vec<PathBuf>,
}

impl LsmStore {
    /// Removes the files of runs that neither the store, a view nor a [`PinnedRuns`] refers to. `acknowledged` must hold the runs
    /// of the latest durable checkpoint, which a restart would open. Other files are left alone.
    pub fn remove_obsolete_runs(&self, acknowledged: &PinnedRuns, directories: &[PathBuf]) -> RemovedRuns {
        let current = self.shared.tree();
        assert!(acknowledged.0.index() <= current.index(), "the latest checkpoint is not ahead of the tree");
        let named: BTreeSet<RunId> = current.runs().chain(acknowledged.0.runs()).map(|run| run.name().id).collect();
        let mut result = RemovedRuns::default();
        for directory in directories {
            if let Err((path, error)) = self.remove_obsolete_in(&named, directory, &mut result) {
                tracing::warn!(path = %path.display(), %error, "failed to remove an obsolete run; will retry");
                result.failed.push((path, error));
            }
        }
        result
    }

    fn remove_obsolete_in(
        &self,
        named: &BTreeSet<RunId>,
        directory: &Path,
        result: &mut RemovedRuns,
    ) -> Result<(), (PathBuf, io::Error)> {
        let files = self.shared.options.files.as_ref();
        let dir_error = |error| (directory.to_owned(), error);
        // List the files, then read the runs that are being written (`pending_runs`), then those in use. A new run moves from the
        // first set to the second, so in this order it is found in at least one, and is not removed.
        let listed: Vec<RunId> = files
            .list(directory)
            .map_err(dir_error)?
            .iter()
            .filter_map(|entry| RunId::from_file_name(&entry.name))
            .collect();
        let pending_runs: BTreeSet<RunId> = self.shared.pending_runs.lock().clone();
        let in_use = self.shared.context.runs_in_use();
        let before = result.removed;
        for id in listed.into_iter().filter(|id| !named.contains(id) && !pending_runs.contains(id)) {
            if in_use.contains(&id) {
                result.deferred += 1;
                continue;
            }
            let path = directory.join(id.file_name());
            files.remove(&path).map_err(|error| (path, error))?;
            result.removed += 1;
        }
        if result.removed > before { files.sync_dir(directory).map_err(dir_error) } else { Ok(()) }
    }

    /// The runs with fewer than `copies` known copies in these directories, which need repair.
    pub fn under_replicated_runs(&self, copies: usize, directories: &[PathBuf]) -> Vec<RunId> {
        self.shared.tree().runs().filter(|run| run.copies_in(directories) < copies).map(|run| run.name().id).collect()
    }

    /// The runs of which a copy has been deleted from its directory. Reads do not notice that, because an open file stays
    /// readable. A detached drive counts as empty. Any other directory that cannot be listed is skipped, because the operation
    /// log detects a failed drive. Blocks.
    pub fn runs_with_deleted_files(&self, directories: &[PathBuf]) -> BTreeSet<RunId> {
        // Take the tree before listing. Its runs' files then already exist, and the store cannot remove them while it is held.
        let tree = self.shared.tree();
        let mut deleted = BTreeSet::new();
        for directory in directories {
            let entries = match self.shared.options.files.list(directory) {
                Ok(entries) => entries,
                Err(error) if is_detached(&error) => Vec::new(),
                Err(_) => continue,
            };
            let listed: BTreeSet<_> = entries.iter().filter_map(|entry| RunId::from_file_name(&entry.name)).collect();
            let absent = tree.runs().filter(|run| !listed.contains(&run.name().id));
            let expected = absent.filter(|run| run.copies_in(std::slice::from_ref(directory)) > 0);
            deleted.extend(expected.map(|run| run.name().id));
        }
        deleted
    }

    /// The runs that are still read from one of these directories.
    pub fn runs_in(&self, directories: &[PathBuf]) -> Vec<RunId> {
        self.shared.tree().runs().filter(|run| run.copies_in(directories) > 0).map(|run| run.name().id).collect()
    }

    pub fn has_copy_in(&self, run: RunId, directory: &PathBuf) -> bool {
        self.shared.context.run(run).is_some_and(|run| run.copies_in(std::slice::from_ref(directory)) > 0)
    }

    /// Whether one of these directories has the file of any run. One that cannot be listed has none. Blocks.
    pub fn has_run_files(&self, directories: &[PathBuf]) -> bool {
        let listings = directories.iter().filter_map(|directory| self.shared.options.files.list(directory).ok());
        listings.flatten().any(|entry| RunId::from_file_name(&entry.name).is_some())
    }

    /// Empties the `former` directories, which should no longer hold runs. A run's file is removed if the run is not in use, or
    /// if [`Self::repair_run`] has moved it and it has at least `copies` copies in `directories`. The caller must hold the
    /// [`PinnedRuns`] of the latest durable checkpoint. Blocks.
    pub fn vacate(&self, former: &[PathBuf], copies: usize, directories: &[PathBuf]) {
        let _maintenance = self.shared.maintenance.lock();
        let files = self.shared.options.files.as_ref();
        let is_moved = |run: Arc<Run>| run.copies_in(former) == 0 && run.copies_in(directories) >= copies;
        // The order matters, as in `remove_obsolete_in`: list the files, check the pending runs, then check the runs in use.
        let is_unneeded = |id: &RunId| {
            let is_pending = self.shared.pending_runs.lock().contains(id);
            !is_pending && self.shared.context.run(*id).is_none_or(is_moved)
        };
        for directory in former {
            let removed = files.list(directory).and_then(|entries| {
                let ids = entries.iter().filter_map(|entry| RunId::from_file_name(&entry.name));
                ids.filter(is_unneeded).try_for_each(|id| files.remove(&directory.join(id.file_name())))
            });
            if let Err(error) = removed {
                tracing::debug!(path = %directory.display(), %error, "cannot remove moved runs; will retry");
            }
        }
    }

    /// Verifies a run's copy in each directory and rewrites those that are missing or corrupt. Copies in other
    /// directories are no longer used. Blocks.
    ///
    /// Does nothing if the run is no longer in use.
    pub fn repair_run(&self, run: RunId, directories: &[PathBuf]) -> Result<RepairedRun, LsmError> {
        let _maintenance = self.shared.maintenance.lock();
        let Some(run) = &self.shared.context.run(run) else { return Ok(RepairedRun::default()) };
        let files = &self.shared.options.files;
        let mut repaired = RepairedRun::default();
        let mut copies = Vec::with_capacity(directories.len());
        // Before the first copy is rewritten, check once that every block of the run is readable from some copy.
        let mut known_readable = false;
        for directory in directories {
            let path = directory.join(run.name().id.file_name());
            // A copy on a detached drive may still be readable through its open file, but must not count as intact.
            if let Some(source) = files.list(directory).err().filter(is_detached) {
                return Err(LsmError::Write { path, source });
            }
            match verify_copy(files.as_ref(), &path, run) {
                Ok(copy) => {
                    repaired.intact += 1;
                    copies.push(copy);
                }
                Err(bad) => {
                    if !known_readable {
                        check_readable(run).inspect_err(|error| run.report_if_unreadable(error))?;
                        known_readable = true;
                    }
                    tracing::info!(run = %run.name().id, copy = %bad, "rewriting a missing or corrupt copy of a run");
                    copies.push(rewrite(files, directory, &bad, run)?);
                    repaired.written.push(path);
                }
            }
        }
        run.replace_copies(copies);
        Ok(repaired)
    }
}

fn verify_copy(files: &dyn FileSystem, path: &Path, run: &Arc<Run>) -> Result<RunCopy, BadCopy> {
    let bad = |reason| BadCopy { path: path.to_owned(), reason };
    let copy = open_copy(files, path, run.name()).map_err(bad)?;
    match ReadBack::new(*run.name(), vec![copy.clone()]).step(u64::MAX) {
        Ok(_) => Ok(copy),
        Err(LsmError::ReadBack(bad)) => Err(bad),
        Err(_) => unreachable!("read-back returns only ReadBack errors"),
    }
}

/// Writes a new copy in place of `bad`. A corrupt copy may still be the only source of most blocks, so it is replaced only by a
/// complete and verified file.
fn rewrite(files: &Arc<dyn FileSystem>, directory: &Path, bad: &BadCopy, run: &Arc<Run>) -> Result<RunCopy, LsmError> {
    if matches!(bad.reason, RunFileError::Missing) {
        return copy_run(files.as_ref(), directory, &bad.path, run);
    }
    let failed = |source| LsmError::Write { path: bad.path.clone(), source };
    let temporary = directory.join(REPLACEMENT_FILE);
    let discard = || {
        files
            .remove(&temporary)
            .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(failed(error)) })
    };
    discard()?;
    copy_run(files.as_ref(), directory, &temporary, run).or_else(|error| discard().and(Err(error)))?;
    files.rename(&temporary, &bad.path).or_else(|error| discard().and(Err(failed(error))))?;
    files.sync_dir(directory).map_err(failed)?;
    Ok(RunCopy { path: bad.path.clone(), file: files.open(&bad.path).map_err(failed)? })
}
