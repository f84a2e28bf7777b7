//! Chooses the directories for the copies of a run.

use std::cmp::Reverse;
use std::path::PathBuf;
use std::time::Duration;

use cairn_lsm::LsmError;
use tokio::time::Instant;

use crate::config::RunLocations;

/// For this long after a write to a drive fails, that drive ranks even below full drives.
const FAILURE_MEMORY: Duration = Duration::from_secs(600);

/// The directories in order of preference, each with the time of its last failure.
#[derive(Debug, Default)]
pub struct Directories(Vec<(PathBuf, Option<Instant>)>);

impl Directories {
    /// Prefers drives that work, and among those the drives with free space (`reserve_left` returns `None`). Among full drives,
    /// prefers those that already have a copy, and then those with the most reserve left.
    pub fn choose(
        &mut self,
        mut locations: RunLocations,
        reserve_left: impl Fn(&PathBuf) -> Option<u64>,
        has_copy: impl Fn(&PathBuf) -> bool,
    ) -> Vec<PathBuf> {
        self.0.retain(|(directory, _)| locations.directories.contains(directory));
        locations.directories.retain(|directory| self.0.iter().all(|(known, _)| known != directory));
        self.0.extend(locations.directories.into_iter().map(|directory| (directory, None)));
        let mut ranked = self.0.clone();
        ranked.sort_by_cached_key(|(directory, failed_at)| {
            let if_full = reserve_left(directory).map(|left| (!has_copy(directory), Reverse(left)));
            (failed_at.filter(|at| at.elapsed() < FAILURE_MEMORY), if_full)
        });
        ranked.into_iter().take(locations.copies).map(|(directory, _)| directory).collect()
    }

    /// Moves the directory of a failed write to the end. A lack of space does not count as a failure of its drive.
    pub fn deprioritize(&mut self, error: &LsmError) {
        let (path, is_full) = match error {
            LsmError::Write { path, source } => (path, cairn_journal::files::is_full(source)),
            LsmError::ReadBack(bad) => (&bad.path, false),
            _ => return,
        };
        if let Some(position) = self.0.iter().position(|(directory, _)| path.starts_with(directory)) {
            let (directory, failed_at) = self.0.remove(position);
            self.0.push((directory, if is_full { failed_at } else { Some(Instant::now()) }));
        }
    }
}
