//! Builds the metadata of a new generation on a node's drives, for an offline recovery or for `--accept-loss` (`docs/design/backup.md#recovery`).

use std::sync::Arc;

use anyhow::Context as _;
use cairn_core::LogIndex;
use cairn_journal::WriterMode;
use cairn_journal::files::reserve::Reserves;
use cairn_metadata::export::MetadataSource;
use cairn_metadata::restore::{self, RestoreProgress, RestoreTarget, Restored, next_generation};
use cairn_metadata::{BlockingMode, MetadataConfig};
use cairn_oplog::{LogDrive, LogIdentity, OpLog, Options, VoterId, copies_wanted};
use cairn_storage_node::{DirError, DriveDir, MemberRecord};

use crate::drives::generation;
use crate::drives::locked::LockedDrives;
use crate::environment::Environment;
use crate::metadata_store::{self, MIN_PARITY};

/// The range of a random offset that is added to a new generation's number, so that two recoveries do not choose the same one
/// when their clocks are wrong. The number is derived from the clock, and this range equals only half a second, so with correct
/// clocks the later recovery still gets the higher number.
const GENERATION_SPREAD: u64 = 1 << 14;

/// A generation that is being built. Unless it is committed, the next start deletes its files.
#[derive(Debug, Clone, Copy)]
pub struct NewGeneration<'a> {
    pub env: &'a Environment,
    pub locked: &'a LockedDrives,
    pub number: u64,
}

impl<'a> NewGeneration<'a> {
    /// Chooses a generation after `known`, the highest index or generation that any survivor or backup mentions.
    pub fn after(env: &'a Environment, locked: &'a LockedDrives, known: LogIndex) -> Self {
        let number = next_generation(known, env.clock.wall()).0 + env.entropy.next_u64() % GENERATION_SPREAD;
        Self { env, locked, number }
    }

    /// Rebuilds the rows in the directories of the generation.
    pub async fn restore(
        &self,
        source: &dyn MetadataSource,
        target: RestoreTarget,
        progress: &(dyn Fn(RestoreProgress) + Sync),
    ) -> anyhow::Result<Restored> {
        anyhow::ensure!(
            !self.locked.writable_dirs().is_empty(),
            "a recovery needs a drive that accepts writes. First copy the whole device to a new disk with `ddrescue`, and mount the \
             copy in its place"
        );
        let generation = self.number;
        let (reserves, mut directories) = (Arc::new(Reserves::default()), Vec::new());
        generation::on_working_drives(self.locked.dirs(), |dir| {
            let (dirs, operation) = (dir.generations(), "create the directory");
            dirs.create(generation).map_err(|source| DirError::Io {
                operation,
                path: dirs.root(generation),
                source,
            })?;
            reserves.insert(dir.reserve().clone());
            directories.push(dirs.runs(generation));
            Ok(())
        })?;
        let copies = usize::from(copies_wanted(MIN_PARITY, 0, directories.len())).min(directories.len());
        let mut config = MetadataConfig::new(self.locked.node(), generation, directories, copies);
        let options = metadata_store::lsm_options(self.env, reserves);
        config.flush.memtable_bytes = options.sizes.memtable_bytes;
        config.panic_on_key = crate::fault_injection::panic_on_key();
        if self.env.writer_mode == WriterMode::Task {
            config.blocking = BlockingMode::Inline;
        }
        Ok(Box::pin(restore::restore(source, target, config, options, progress)).await?)
    }

    /// Writes the log on the data drives. The node moves it to its metadata drives once it runs.
    pub async fn write_log(&self, restored: Restored, source: &str, is_drill: bool) -> anyhow::Result<()> {
        let generation = self.number;
        let (env, dirs) = (self.env, self.locked.writable_dirs());
        let drive = |dir: &Arc<DriveDir>| LogDrive {
            id: dir.identity().drive,
            dir: dir.generations().root(generation),
            files: dir.reserve().clone(),
        };
        let identity =
            LogIdentity { cluster: self.locked.cluster(), node: self.locked.node(), voter: VoterId(generation) };
        let options =
            Options { copies_wanted: copies_wanted(MIN_PARITY, 0, dirs.len()), ..Options::new(env.clock.clone()) };
        let drives = dirs.iter().map(drive).collect();
        let (log, _) = OpLog::open(drives, identity, options, env.entropy.clone(), env.writer_mode).await?;
        let begun = restored.begin_generation(&log, source.to_owned(), is_drill, env.clock.wall()).await;
        let closed = log.close().await;
        begun?;
        Ok(closed?)
    }

    /// Switches the node to this generation, with the other fields from `record`. Even after an error, a record may have been
    /// written.
    pub fn commit(&self, record: MemberRecord) -> anyhow::Result<()> {
        let record = MemberRecord { generation: self.number, ..record };
        generation::switch(self.locked, record).context("cannot record the new generation; repeat the command")?;
        for dir in self.locked.dirs() {
            if let Err(error) = dir.forget_metadata_drives() {
                tracing::warn!(%error, "cannot record on a drive that the new log is on the data drives");
            }
        }
        Ok(())
    }
}
