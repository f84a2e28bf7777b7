//! Where each generation of the cluster keeps its log and its runs on a drive (`docs/design/backup.md#recovery`).
//!
//! ```text
//! DIR/log/, DIR/runs/                              generation 0: the cluster was never recovered
//! DIR/generation-G/log/, DIR/generation-G/runs/    generation G
//! ```

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cairn_journal::files::FileSystem as _;
use cairn_journal::files::reserve::Reserve;

pub(crate) const LOG: &str = "log";
pub(crate) const RUNS: &str = "runs";

const PREFIX: &str = "generation-";

/// The generation whose directory has this name.
pub(crate) fn parse_name(name: &str) -> Option<u64> {
    let generation: u64 = name.strip_prefix(PREFIX)?.parse().ok()?;
    (generation > 0 && name == format!("{PREFIX}{generation}")).then_some(generation)
}

/// The generations on one drive. The caller must hold the drive's lock. Methods block unless they only return a path.
#[derive(Debug, Clone)]
pub struct GenerationDirs(pub Arc<Reserve>);

impl GenerationDirs {
    /// The directory that contains `log/` and `runs/`.
    pub fn root(&self, generation: u64) -> PathBuf {
        match generation {
            0 => self.0.root().to_owned(),
            _ => self.0.root().join(format!("{PREFIX}{generation}")),
        }
    }

    pub fn runs(&self, generation: u64) -> PathBuf {
        self.root(generation).join(RUNS)
    }

    /// Durable and idempotent. The directories of generation 0 always exist.
    pub fn create(&self, generation: u64) -> io::Result<()> {
        if generation == 0 {
            return Ok(());
        }
        let root = self.root(generation);
        [LOG, RUNS].into_iter().try_for_each(|subdir| self.0.create_dir_all(&root.join(subdir)))?;
        self.0.sync_dir(&root)?;
        self.0.sync_dir(self.0.root())
    }

    /// Deletes the log and the runs of every generation that is `selected`. An interrupted call can be repeated.
    pub fn delete(&self, selected: impl Fn(u64) -> bool) -> io::Result<()> {
        let named = self.0.list(self.0.root())?.into_iter().filter_map(|entry| parse_name(&entry.name));
        for generation in named.chain([0]).filter(|generation| selected(*generation)) {
            let root = self.root(generation);
            self.empty(generation)?;
            if generation > 0 {
                [root.join(LOG), root.join(RUNS), root].iter().try_for_each(|dir| unless_absent(self.0.remove(dir)))?;
                self.0.sync_dir(self.0.root())?;
            }
        }
        Ok(())
    }

    /// Deletes the files of a generation, and keeps its directories.
    pub(crate) fn empty(&self, generation: u64) -> io::Result<()> {
        let empty = |dir: &Path| {
            self.0.list(dir)?.iter().try_for_each(|entry| unless_absent(self.0.remove(&dir.join(&entry.name))))?;
            self.0.sync_dir(dir)
        };
        [LOG, RUNS].into_iter().try_for_each(|subdir| unless_absent(empty(&self.root(generation).join(subdir))))
    }
}

pub(crate) fn unless_absent(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

#[cfg(test)]
mod tests {
    use cairn_journal::files::real::RealFs;

    use super::*;

    #[test]
    fn only_the_selected_generations_are_deleted() {
        let home = tempfile::tempdir().unwrap();
        let dirs = GenerationDirs(Reserve::load(RealFs::shared(), home.path()).unwrap());
        std::fs::create_dir(dirs.runs(0)).unwrap();
        std::fs::create_dir(home.path().join("generation-07")).unwrap();
        for generation in [0, 7, 9] {
            dirs.create(generation).unwrap();
            std::fs::write(dirs.runs(generation).join("file"), "rows").unwrap();
        }
        dirs.delete(|generation| generation < 9).unwrap();
        let names: Vec<String> = dirs.0.list(home.path()).unwrap().into_iter().map(|entry| entry.name).collect();
        assert_eq!(names, ["generation-07", "generation-9", "runs"]);
        assert_eq!([0, 9].map(|generation| dirs.0.list(&dirs.runs(generation)).unwrap().len()), [0, 1]);
    }
}
