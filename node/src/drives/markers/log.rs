//! Facts about a member's log that cannot be stored in the log itself (`docs/design/cluster.md#members-and-voters`).
//!
//! A marker is an empty file `KIND-MEMBER-VALUE` in `runs/` on every data drive. It cannot be torn, and it is
//! deleted with the log. One drive that has it is enough.

use std::io;

use cairn_journal::FileSystem as _;
use cairn_storage_node::{DirError, DriveDir};

use crate::drives::generation::on_working_drives;
use crate::drives::locked::LockedDrives;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogMarker {
    /// The log was closed cleanly. The value is the last log group at that time, so the marker stays true after a restart.
    Closed,
    /// The value is an upper bound on the applied index at the time when [`Self::Closed`] was written. The bound no longer holds
    /// once more has been appended to the log.
    Applied,
    /// The member has diverged. The value is a log index at which it differs.
    Diverged,
    /// An operator has allowed the node to delete the log and to rejoin.
    Rejoin,
}

impl LogMarker {
    fn prefix(self, member: u64) -> String {
        let kind = match self {
            Self::Closed => "closed",
            Self::Applied => "applied",
            Self::Diverged => "diverged",
            Self::Rejoin => "rejoin",
        };
        format!("{kind}-{member}-")
    }

    /// The highest value on any working drive.
    pub fn read(self, locked: &LockedDrives, member: u64) -> anyhow::Result<Option<u64>> {
        let mut values = Vec::new();
        on_working_drives(locked.dirs(), |dir| {
            let listed = self.values(dir, member);
            values.extend(listed.map_err(|source| DirError::Io {
                operation: "list the directory",
                path: dir.runs(),
                source,
            })?);
            Ok(())
        })?;
        Ok(values.into_iter().max())
    }

    pub fn set(self, locked: &LockedDrives, member: u64) -> anyhow::Result<()> {
        on_working_drives(locked.dirs(), |dir| self.raise(dir, member, 0))
    }

    /// Durably writes the marker to one drive, unless that drive already has the marker with a higher value.
    pub fn raise(self, dir: &DriveDir, member: u64, value: u64) -> Result<(), DirError> {
        let files = dir.reserve();
        let path = |value: u64| dir.runs().join(format!("{}{value}", self.prefix(member)));
        let write = || {
            let earlier = self.values(dir, member)?;
            if earlier.iter().all(|earlier| *earlier < value) {
                files.create(&path(value))?.sync_data()?;
            }
            files.sync_dir(&dir.runs())?;
            earlier.into_iter().filter(|earlier| *earlier < value).try_for_each(|earlier| files.remove(&path(earlier)))
        };
        write().map_err(|source| DirError::Io { operation: "write the file", path: path(value), source })
    }

    fn values(self, dir: &DriveDir, member: u64) -> io::Result<Vec<u64>> {
        let prefix = self.prefix(member);
        let entries = dir.reserve().list(&dir.runs())?;
        Ok(entries.iter().filter_map(|entry| entry.name.strip_prefix(&prefix)?.parse().ok()).collect())
    }
}
