//! A marker file that records that rows were unreadable. The process that detects the corruption exits. The next one
//! sees the marker and verifies all rows at startup, so it fails at a point where the caller can restore them from
//! another member.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use cairn_journal::files::FileSystem;

/// The marker's file name. It is not a valid run name, so cleanup ignores it.
const FILE_NAME: &str = "unreadable";

#[derive(Debug, Clone)]
pub(crate) struct CorruptionMarker {
    files: Arc<dyn FileSystem>,
    directories: Vec<PathBuf>,
}

impl CorruptionMarker {
    /// The marker is written to every directory, since any of them may fail.
    pub(crate) fn new(files: Arc<dyn FileSystem>, directories: Vec<PathBuf>) -> Self {
        Self { files, directories }
    }

    /// Whether an earlier process left the marker.
    pub(crate) fn exists(&self) -> bool {
        let has_marker = |directory: &PathBuf| {
            self.files.list(directory).is_ok_and(|entries| entries.iter().any(|entry| entry.name == FILE_NAME))
        };
        self.directories.iter().any(has_marker)
    }

    /// Writes the marker. If that fails, the next process trusts its rows until it hits the corruption again.
    pub(crate) fn create(&self) {
        self.for_each_directory(&|directory| {
            self.files.create(&directory.join(FILE_NAME))?;
            self.files.sync_dir(directory)
        });
    }

    /// Removes the marker after all rows were verified.
    pub(crate) fn clear(&self) {
        self.for_each_directory(&|directory| {
            self.files.remove(&directory.join(FILE_NAME))?;
            self.files.sync_dir(directory)
        });
    }

    fn for_each_directory(&self, change: &dyn Fn(&PathBuf) -> io::Result<()>) {
        for directory in &self.directories {
            match change(directory) {
                Ok(()) => {}
                Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::AlreadyExists) => {}
                Err(error) => {
                    tracing::warn!(directory = %directory.display(), %error, "cannot update the metadata corruption marker")
                }
            }
        }
    }
}
