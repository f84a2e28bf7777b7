//! The generation of a node, as its drives record it (`docs/design/backup.md#recovery`).
//!
//! ```text
//! start      the highest generation on any drive is the node's -> raise the other drives -> delete abandoned attempts
//! recovery   build the metadata in the new generation's directories -> write the member records; the first one commits
//! adoption   write the member records, without a member id -> join as a new member
//! ```
//!
//! The generation and the member id are in one file, so they change together. The log of another generation is in another
//! directory, and is never opened.

use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_journal::WriterMode;
use cairn_storage_node::{DirError, DriveDir, MemberRecord};

use crate::drives::locked::{AddedDirs, LockedDrives};

/// If writing the member records takes longer than this, a drive is assumed to hang.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// Combines the member records of a node's drives, which differ if a drive was missing while the others were updated.
fn newest(records: &[MemberRecord]) -> MemberRecord {
    let age = |record: &MemberRecord| (record.generation, record.starts);
    // `max_by_key` returns the last of equal elements, hence the reversal.
    let newest = records.iter().rev().max_by_key(|record| age(record)).copied().unwrap_or_default();
    let is_newer = |generation: &u64| *generation > newest.generation;
    let current = records.iter().filter(|record| age(record) == age(&newest));
    MemberRecord {
        starts: records.iter().map(|record| record.starts).max().unwrap_or(0),
        superseded_by: records.iter().filter_map(|record| record.superseded_by).max().filter(is_newer),
        // Take the consent to join a newer generation only from the newest records, because it may have been withdrawn since.
        consent: current.filter_map(|record| record.consent).max().filter(is_newer),
        ..newest
    }
}

/// Determines the node's generation, and sets all its drives to that generation. Required before the log is opened.
pub fn enter(locked: &LockedDrives) -> anyhow::Result<MemberRecord> {
    let (mut readable, mut records) = (Vec::new(), Vec::new());
    on_working_drives(locked.dirs(), |dir| {
        records.push(dir.member_record()?);
        readable.push(dir.clone());
        Ok(())
    })?;
    let mut record = newest(&records);
    // If a drive was moved here from a newer generation, mark this node as superseded, so that nodes of the older generation
    // cannot access the drive's chunks.
    for dir in locked.moved() {
        match dir.member_record() {
            Ok(moved) if moved.generation <= record.generation => {}
            Ok(moved) => record.superseded_by = record.superseded_by.max(Some(moved.generation)),
            Err(error) => tracing::warn!(%error, "cannot read the generation of a drive that was moved here"),
        }
    }
    for (dir, stored) in readable.iter().zip(records) {
        let raised = if stored.generation < record.generation { dir.set_member_record(record) } else { Ok(()) };
        if let Err(error) = raised {
            tracing::warn!(%error, "cannot record the node's generation on a drive");
        }
        if let Err(error) = dir.generations().delete(|generation| generation > record.generation) {
            tracing::warn!(%error, path = %dir.path().display(), "cannot delete the files of an abandoned recovery");
        }
    }
    select(locked, record.generation)?;
    Ok(record)
}

/// Moves the node to the newer generation of `record`. It takes effect as soon as one drive has the record, so after an error
/// the outcome is unknown.
pub fn switch(locked: &LockedDrives, record: MemberRecord) -> anyhow::Result<()> {
    assert!(record.generation > locked.generation(), "generations only increase");
    on_working_drives(locked.dirs(), |dir| dir.set_member_record(record))?;
    select(locked, record.generation)
}

fn select(locked: &LockedDrives, generation: u64) -> anyhow::Result<()> {
    for dir in locked.metadata().usable() {
        if let Err(error) = dir.use_generation(generation) {
            locked.metadata().fail(dir.identity().drive, format_args!("{:#}", anyhow::Error::from(error)));
        }
    }
    on_working_drives(locked.dirs(), |dir| dir.use_generation(generation))
}

/// Applies `act` to every drive, tolerating I/O errors as long as one drive succeeds.
///
/// It is safe for a drive to miss an update of the member record: it keeps the older member id, together with that id's log. If
/// it is ever the only drive left, that log must still cover everything that was acknowledged under that id.
pub fn on_working_drives(
    dirs: &[Arc<DriveDir>],
    mut act: impl FnMut(&Arc<DriveDir>) -> Result<(), DirError>,
) -> anyhow::Result<()> {
    let (mut done, mut failed) = (false, None);
    for dir in dirs {
        match act(dir) {
            Ok(()) => done = true,
            Err(error @ DirError::Io { .. }) => {
                tracing::warn!(%error, "skipping a drive that has an I/O error");
                failed = Some(error);
            }
            Err(error) => return Err(error.into()),
        }
    }
    match failed {
        Some(error) if !done => Err(error.into()),
        _ => Ok(()),
    }
}

/// Changes the member records and the log markers while the node runs. Its references are weak, so that a closed drive does not
/// stay locked.
#[derive(Debug, Clone)]
pub struct RecordWriter {
    dirs: Vec<Weak<DriveDir>>,
    added: AddedDirs,
    writer_mode: WriterMode,
}

impl RecordWriter {
    pub fn new(locked: &LockedDrives, writer_mode: WriterMode) -> Self {
        Self { dirs: locked.dirs().iter().map(Arc::downgrade).collect(), added: locked.added().clone(), writer_mode }
    }

    pub async fn update(&self, change: impl Fn(&mut MemberRecord) + Send + 'static) -> anyhow::Result<()> {
        self.write(move |dir| dir.update_member_record(&change)).await
    }

    pub async fn write(
        &self,
        act: impl Fn(&Arc<DriveDir>) -> Result<(), DirError> + Send + 'static,
    ) -> anyhow::Result<()> {
        let added = self.added.lock().clone();
        let dirs: Vec<Arc<DriveDir>> = self.dirs.iter().chain(&added).filter_map(Weak::upgrade).collect();
        anyhow::ensure!(!dirs.is_empty(), "all drives of the node are closed");
        let write = move || on_working_drives(&dirs, act);
        match self.writer_mode {
            WriterMode::Task => write(),
            WriterMode::Thread => tokio::time::timeout(WRITE_TIMEOUT, tokio::task::spawn_blocking(write)).await??,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use cairn_core::ClusterId;
    use cairn_storage_node::RaftMember;
    use cairn_storage_node::member_record::MemberStage;

    use super::*;
    use crate::config::cluster_secret::ClusterSecret;
    use crate::config::node::NodeConfig;
    use crate::environment::Environment;

    fn record(generation: u64, starts: u64) -> MemberRecord {
        let membership = Some(RaftMember { member: generation + 1, stage: MemberStage::Member });
        MemberRecord { starts, generation, membership, ..MemberRecord::default() }
    }

    #[test]
    fn highest_generation_wins_and_the_start_counter_never_decreases() {
        let fenced = MemberRecord { superseded_by: Some(50), consent: Some(50), ..record(0, 9) };
        assert_eq!(newest(&[fenced, record(50, 4)]), record(50, 9));
    }

    #[test]
    fn older_record_keeps_a_node_fenced_but_gives_no_consent() {
        let fenced = MemberRecord { superseded_by: Some(50), consent: Some(50), ..record(0, 3) };
        assert_eq!(newest(&[record(0, 4), fenced]), MemberRecord { superseded_by: Some(50), ..record(0, 4) });
        assert_eq!(newest(&[record(0, 3), fenced]), fenced);
    }

    #[test]
    fn one_record_commits_a_generation_and_other_attempts_are_deleted() {
        let (home, env) = (tempfile::tempdir().unwrap(), Environment::real(&NodeConfig::default()).unwrap());
        let paths: Vec<PathBuf> = ["a", "b"].map(|name| home.path().join(name)).into();
        let open = || LockedDrives::open_node(&env, &paths, ClusterId(1), &ClusterSecret::from_bytes([1; 32])).unwrap();
        let locked = open();
        for (dir, generation) in locked.dirs().iter().flat_map(|dir| [(dir, 50), (dir, 60)]) {
            dir.generations().create(generation).unwrap();
        }
        locked.dirs()[1].set_member_record(record(50, 1)).unwrap();
        drop(locked);
        let locked = open();
        assert_eq!(enter(&locked).unwrap(), record(50, 1));
        for dir in locked.dirs() {
            assert_eq!(dir.member_record().unwrap(), record(50, 1));
            assert_eq!(dir.log(), dir.path().join("generation-50/log"));
            assert!(dir.log().exists() && !dir.generations().root(60).exists());
        }
    }
}
