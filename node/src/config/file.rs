//! Reads a TOML configuration file. Paths in the file are relative to its directory.

use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;

const BYTES_MAX: u64 = 64 * 1024;

#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("{path}: {source}")]
    Unreadable { path: PathBuf, source: std::io::Error },
    /// A key is missing, unknown or invalid.
    #[error("{path}: {reason}")]
    Malformed { path: PathBuf, reason: String },
}

pub fn read<T: DeserializeOwned>(path: &Path) -> Result<(T, PathBuf), FileError> {
    let failed = |source| FileError::Unreadable { path: path.to_owned(), source };
    let malformed = |reason: String| FileError::Malformed { path: path.to_owned(), reason };
    if std::fs::metadata(path).map_err(failed)?.len() > BYTES_MAX {
        return Err(malformed("the file is too large".to_owned()));
    }
    let text = std::fs::read_to_string(path).map_err(failed)?;
    let content = toml::from_str(&text).map_err(|error| malformed(error.to_string()))?;
    let absolute = std::path::absolute(path).map_err(failed)?;
    Ok((content, absolute.parent().unwrap_or(&absolute).to_owned()))
}
