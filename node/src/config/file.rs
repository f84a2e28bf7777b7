//! The file that a process is run by: TOML of a bounded length. Paths in it are relative to it.

use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;

/// Such a file is at most so long.
const BYTES_MAX: u64 = 64 * 1024;

/// Why a file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// It cannot be read.
    #[error("{path}: {source}")]
    Unreadable {
        /// Which file.
        path: PathBuf,
        /// Why.
        source: std::io::Error,
    },
    /// It does not say what it must, or says what nobody understands.
    #[error("{path}: {what}")]
    Malformed {
        /// Which file.
        path: PathBuf,
        /// What is wrong.
        what: String,
    },
}

/// What stands in a file, and the directory to which its paths are relative.
pub fn read<T: DeserializeOwned>(path: &Path) -> Result<(T, PathBuf), FileError> {
    let failed = |source| FileError::Unreadable { path: path.to_owned(), source };
    let malformed = |what: String| FileError::Malformed { path: path.to_owned(), what };
    if std::fs::metadata(path).map_err(failed)?.len() > BYTES_MAX {
        return Err(malformed("it is too long".to_owned()));
    }
    let text = std::fs::read_to_string(path).map_err(failed)?;
    let content = toml::from_str(&text).map_err(|error| malformed(error.to_string()))?;
    let absolute = std::path::absolute(path).map_err(failed)?;
    Ok((content, absolute.parent().unwrap_or(&absolute).to_owned()))
}
