//! Selects the current sled database and quarantines a failed one.
//!
//! ```text
//! index/current      the number of the current generation, in decimal
//! index/gen-N/       its database
//! index/broken-N/    the most recently failed database, kept for diagnosis
//! ```
//!
//! A failed generation is renamed before `current` is pointed at its successor. After a crash between the two, `current` names a
//! missing database, which is then created empty. Like sled itself, this module bypasses the simulated filesystem.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::SledIndex;
use crate::generation_dirs::unless_absent;

const CURRENT: &str = "current";
const GENERATION: &str = "gen-";
const BROKEN: &str = "broken-";

/// Not even an empty index can be created in the directory. The caller falls back to an in-memory index.
#[derive(Debug, thiserror::Error)]
#[error("{path}: cannot open or create the chunk index", path = path.display())]
pub(crate) struct GenerationError {
    pub path: PathBuf,
    pub source: Box<dyn std::error::Error + Send + Sync>,
}

#[derive(Debug)]
pub(crate) struct Generation {
    pub index: SledIndex,
    pub number: u64,
    /// Why the previous generation was quarantined, if that happened in this call.
    pub quarantined: Option<String>,
}

/// Opens the current generation. If that fails, quarantines it and opens an empty one.
pub(crate) fn open_generation(directory: &Path, cache_bytes: u64) -> Result<Generation, GenerationError> {
    let failed = |source: Box<dyn std::error::Error + Send + Sync>| GenerationError { path: directory.into(), source };
    let number = current(directory);
    match SledIndex::open(&database(directory, number), cache_bytes) {
        Ok(index) => {
            set_current(directory, number).map_err(|e| failed(e.into()))?;
            Ok(Generation { index, number, quarantined: None })
        }
        Err(error) => next_generation(directory, number, cache_bytes, error.to_string()),
    }
}

/// Quarantines a generation, whose database must be closed, and opens an empty one.
pub(crate) fn next_generation(
    directory: &Path,
    failed_number: u64,
    cache_bytes: u64,
    reason: String,
) -> Result<Generation, GenerationError> {
    let number = failed_number + 1;
    let open = || -> Result<SledIndex, Box<dyn std::error::Error + Send + Sync>> {
        quarantine(directory, failed_number)?;
        // A database with the new number can only be left over from an earlier failure, and was never current.
        remove_all(&database(directory, number))?;
        let index = SledIndex::open(&database(directory, number), cache_bytes)?;
        set_current(directory, number)?;
        Ok(index)
    };
    let index = open().map_err(|source| GenerationError { path: directory.to_owned(), source })?;
    Ok(Generation { index, number, quarantined: Some(reason) })
}

fn database(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("{GENERATION}{number}"))
}

/// Reads the current generation number. If the pointer is unreadable, returns an unused number, because an empty index
/// is always safe.
fn current(directory: &Path) -> u64 {
    let text = fs::read_to_string(directory.join(CURRENT)).ok();
    let pointed = text.and_then(|text| text.trim_end().parse::<u32>().ok()).map(u64::from);
    pointed.unwrap_or_else(|| highest(directory).map_or(1, |number| number + 1))
}

fn highest(directory: &Path) -> Option<u64> {
    let entries = fs::read_dir(directory).ok()?;
    entries.flatten().filter_map(|entry| entry.file_name().to_str()?.strip_prefix(GENERATION)?.parse().ok()).max()
}

fn set_current(directory: &Path, number: u64) -> io::Result<()> {
    let temporary = directory.join(format!("{CURRENT}.new"));
    fs::write(&temporary, format!("{number}\n"))?;
    fs::rename(temporary, directory.join(CURRENT))
}

/// Keeps only the latest failed database, so that repeated failures cannot fill the drive.
fn quarantine(directory: &Path, number: u64) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name();
        let Some(name) = name.to_str() else { continue };
        let stale = name.strip_prefix(GENERATION).is_some_and(|rest| rest.parse() != Ok(number));
        if stale || name.starts_with(BROKEN) {
            remove_all(&entry.path())?;
        }
    }
    unless_absent(fs::rename(database(directory, number), directory.join(format!("{BROKEN}{number}"))))
}

/// Removes a file or a directory tree, if it exists.
fn remove_all(path: &Path) -> io::Result<()> {
    let removed = match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) => Err(error),
    };
    unless_absent(removed)
}
