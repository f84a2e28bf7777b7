//! Starts a voter without the rest of a node, for the tests and benchmarks of this crate and of those above it.

use std::io;
use std::path::Path;
use std::sync::Arc;

use cairn_core::{Clock, DriveId, Entropy};
use cairn_journal::FileSystem;
use cairn_lsm::{LsmOptions, LsmSizes};
use cairn_oplog::{LogDrive, LogIdentity, OpLog, OpLogError, Options, Recovered, WriterMode};
use futures::future::BoxFuture;

use crate::{MetadataConfig, MetadataNode, StartError};

/// The settings of a voter.
#[derive(Debug)]
pub struct VoterFixture {
    pub config: MetadataConfig,
    pub log: Options,
    /// By default the log is written by an async task, as a simulation requires.
    pub log_writer: WriterMode,
    pub rows: LsmOptions,
    identity: LogIdentity,
    drives: Vec<LogDrive>,
}

impl VoterFixture {
    /// The drives are `d0`, `d1` and so on in `dir`, and `copies` of them hold the log and each run.
    pub fn new(
        identity: LogIdentity,
        files: Arc<dyn FileSystem>,
        dir: &Path,
        drives: u64,
        copies: usize,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
    ) -> Self {
        let drive =
            |number| LogDrive { id: DriveId(number), dir: dir.join(format!("d{number}")), files: files.clone() };
        let drives: Vec<_> = (0..drives).map(drive).collect();
        let runs = drives.iter().map(|drive| drive.dir.join("runs")).collect();
        Self {
            config: MetadataConfig::new(identity.node, identity.voter.0, runs, copies),
            log: Options { copies_wanted: copies as u8, ..Options::new(clock) },
            log_writer: WriterMode::Task,
            rows: LsmOptions { files, entropy, sizes: LsmSizes::default() },
            identity,
            drives,
        }
    }

    pub fn create_directories(&self) -> io::Result<()> {
        self.config.run_directories.iter().try_for_each(|runs| self.rows.files.create_dir_all(runs))
    }

    pub fn open_log(&self) -> BoxFuture<'static, Result<(OpLog, Recovered), OpLogError>> {
        Box::pin(OpLog::open(
            self.drives.clone(),
            self.identity,
            self.log.clone(),
            self.rows.entropy.clone(),
            self.log_writer,
        ))
    }

    pub async fn start(self) -> Result<(MetadataNode, OpLog), StartError> {
        let (log, recovered) = self.open_log().await.map_err(|error| StartError::Log(error.into()))?;
        let entropy = self.rows.entropy.clone();
        let node = MetadataNode::start(self.config, log.clone(), recovered, self.rows, self.log.clock, entropy).await?;
        Ok((node, log))
    }
}
