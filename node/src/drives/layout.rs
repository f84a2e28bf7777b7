//! Decides which class of drives holds the operation log and the runs.
//!
//! ```text
//! no metadata drives          r copies on data drives
//! fewer than r, or too small  r copies on data drives, and one disposable copy of each run on a metadata drive
//! at least r                  r copies on metadata drives
//! ```
//!
//! When the layout changes, the log moves first, and the runs follow to the log's drives. A start therefore derives the layout
//! from the log's drive set, and needs no other record.

use std::path::PathBuf;
use std::sync::Arc;

use cairn_core::DriveId;
use cairn_core::units::MIB;
use cairn_journal::files::reserve::Reserve;
use cairn_metadata::RunLocations;
use cairn_oplog::{LogDrive, Quorum};
use cairn_storage_node::{DriveClass, DriveDir};

/// A drive that may hold the log and the runs. Unlike a `DriveDir`, it does not keep the directory locked.
#[derive(Debug, Clone)]
pub struct LogLocation {
    pub id: DriveId,
    pub class: DriveClass,
    pub dir: PathBuf,
    pub reserve: Arc<Reserve>,
    /// The directory that contains the log of the node's generation.
    log_parent: PathBuf,
    runs: PathBuf,
    cache: PathBuf,
}

impl LogLocation {
    pub fn of(dir: &DriveDir) -> Self {
        Self {
            id: dir.identity().drive,
            class: dir.identity().class,
            dir: dir.path().to_owned(),
            reserve: dir.reserve().clone(),
            log_parent: dir.generations().root(dir.generation()),
            runs: dir.runs(),
            cache: dir.run_cache(),
        }
    }

    pub fn log_drive(&self) -> LogDrive {
        LogDrive { id: self.id, dir: self.log_parent.clone(), files: self.reserve.clone() }
    }
}

/// How many metadata drives are required before the log and the runs move to them: as many as the copies that the data drives
/// would keep, and at least two.
pub fn metadata_drives_needed(copies_wanted: u8, data_drives: usize) -> usize {
    usize::from(copies_wanted).min(data_drives).max(2)
}

/// The size that a drive must have before durable copies are moved to it: the runs, a reserve of up to three times as much, and the log.
pub fn durable_bytes_needed(run_bytes: u64) -> u64 {
    run_bytes.saturating_mul(4).saturating_add(64 * MIB)
}

/// The class of the drives that hold the log. If the drive set mixes both classes, the result is `Data`.
pub fn class_of(quorum: &Quorum, drives: &[LogLocation]) -> DriveClass {
    let has = |class| drives.iter().any(|drive| drive.class == class && quorum.contains(drive.id));
    if has(DriveClass::Metadata) && !has(DriveClass::Data) { DriveClass::Metadata } else { DriveClass::Data }
}

/// Given the log's drive set, returns where the durable copies of the runs belong, and the directories for disposable copies.
pub fn run_locations(quorum: &Quorum, drives: &[LogLocation]) -> (RunLocations, Vec<PathBuf>) {
    let class = class_of(quorum, drives);
    let (mut current, former): (Vec<_>, Vec<_>) =
        drives.iter().partition(|drive| drive.class == class || quorum.contains(drive.id));
    // Prefer the drives that the log writes to, and keep as many copies of a run as of the log.
    current.sort_by_key(|drive| !quorum.contains(drive.id));
    let copies = quorum.copies_len().min(current.len());
    let cache =
        former.iter().filter(|drive| drive.class == DriveClass::Metadata).map(|drive| drive.cache.clone()).collect();
    let runs = |drives: Vec<&LogLocation>| drives.into_iter().map(|drive| drive.runs.clone()).collect();
    (RunLocations { directories: runs(current), copies, former: runs(former) }, cache)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_drives_never_keep_fewer_copies_than_data_drives_would() {
        let needed =
            [(3, 6), (5, 12), (3, 2), (3, 1), (1, 1)].map(|(copies, data)| metadata_drives_needed(copies, data));
        assert_eq!(needed, [3, 5, 2, 2, 2]);
    }
}
