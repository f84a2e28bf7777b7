//! Records in the state directory where the log ended, if the node stops while a drive is detached.
//!
//! Such a drive cannot store that itself, and an outdated copy may take its place before the next start. The record is an empty file
//! `log-end-NODE-GENERATION-MEMBER-GROUP`, which is removed once the log has been opened again.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Weak};

use cairn_journal::FileSystem;
use cairn_storage_node::DriveDir;

use crate::drives::locked::{AddedDirs, LockedDrives};
use crate::environment::Environment;

#[derive(Debug, Clone)]
pub struct LogEnd {
    files: Arc<dyn FileSystem>,
    state_dir: Option<PathBuf>,
    prefix: String,
    drives: Vec<Weak<DriveDir>>,
    added: AddedDirs,
}

impl LogEnd {
    pub fn new(env: &Environment, locked: &LockedDrives, member: u64) -> Self {
        Self {
            files: env.files.clone(),
            state_dir: env.state_dir.clone(),
            prefix: format!("log-end-{}-{}-{member}-", locked.node(), locked.generation()),
            drives: locked.log_dirs().iter().map(Arc::downgrade).collect(),
            added: locked.added().clone(),
        }
    }

    /// The last acknowledged log group according to the `log-end` file, or 0 if there is no such file.
    pub fn read(&self) -> io::Result<u64> {
        let Some(dir) = &self.state_dir else { return Ok(0) };
        let entries = match self.files.list(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
            listed => listed?,
        };
        let groups = entries.iter().filter_map(|entry| entry.name.strip_prefix(&self.prefix)?.parse::<u64>().ok());
        Ok(groups.max().unwrap_or(0))
    }

    pub fn record_if_detached(&self, group: u64) -> io::Result<()> {
        let added = self.added.lock().clone();
        let is_detached =
            self.drives.iter().chain(&added).filter_map(Weak::upgrade).any(|drive| drive.detached().is_some());
        let Some(dir) = self.state_dir.as_ref().filter(|_| is_detached) else { return Ok(()) };
        self.files.create(&dir.join(format!("{}{group}", self.prefix)))?.sync_data()?;
        self.files.sync_dir(dir)
    }

    /// Removes the record that [`Self::read`] returned. No sync is needed: the record is still true if a crash brings it back.
    pub fn remove(&self, group: u64) -> io::Result<()> {
        let Some(dir) = self.state_dir.as_ref().filter(|_| group > 0) else { return Ok(()) };
        self.files.remove(&dir.join(format!("{}{group}", self.prefix)))
    }
}
