//! Offline disaster recovery on one stopped node: `cairn recover`, `cairn recover --scan`, `cairn restore` and `cairn recover
//! rejoin` (`docs/design/backup.md#recovery`).
//!
//! ```text
//! prepare   lock the drives -> ask the peers -> rebuild the rows in the new generation's directories -> the plan
//! commit    ask the peers again -> write the new log -> record the peers' consent -> write the member records
//! ```
//!
//! Writing the first member record commits the recovery. An interruption before that leaves only harmless traces: directories
//! that the next attempt or start deletes, and peers that have consented to a generation that never appears. After an
//! interruption past that point, the next start completes the recovery.

pub(crate) mod accept_loss;
mod commit;
mod dropped;
pub(crate) mod fencing;
mod freed;
mod new_drives;
mod new_generation;
mod plan;
mod rebuild;
mod rejoin;
mod stopped_node;
mod survey;

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use cairn_admin_api::format::bytes;
use cairn_backup::Repository;
use cairn_cluster::Network;
use cairn_core::{ClusterId, Geometry, LogIndex, NodeId};
use cairn_journal::files::real::RealFs;
use cairn_metadata::restore::RestoreProgress;
pub use cairn_metadata::restore::RestoreTarget;
pub use cairn_state_machine::rows::recovery::DRILL_REFUSAL;
use cairn_storage_node::DirError;

pub use commit::Prepared;
pub use dropped::Dropped;
pub use new_drives::NewNode;
pub use plan::{DataReport, NodeReport, Plan, Position, ScanReport};
pub use rebuild::prepare;
pub use rejoin::{Rejoin, RejoinPlan, prepare_rejoin};

pub use crate::backup::ExternalSettings;
use crate::config::cluster_file::ClusterFile;
use crate::config::join_token::SharedSecret;
use crate::config::node::{MetadataDriveSettings, NodeConfig};
use crate::config::node_tls;
use crate::drives::remembered;
use crate::peers::seeds::Seeds;

/// The stopped node on which a command runs.
#[derive(Debug)]
pub struct RecoveryOptions {
    /// The node's data drives. If empty, `--scan` picks one of the nodes whose drives are among the directories to scan.
    pub dirs: Vec<PathBuf>,
    pub metadata_drives: MetadataDriveSettings,
    /// The saved cluster file, in the form of a join token. If there is no such file, the configured secret.
    pub secret: Option<SharedSecret>,
    pub peers: Vec<SocketAddr>,
    pub network: Arc<dyn Network>,
    /// Rehearse on copies of the drives, without contacting any node.
    pub is_drill: bool,
}

impl RecoveryOptions {
    pub async fn from_config(config: &NodeConfig, is_drill: bool) -> anyhow::Result<Self> {
        anyhow::ensure!(!config.is_storage_only(), Refusal::StorageOnly);
        config.require_keys_outside_drives()?;
        let saved = ClusterFile::read_if_present(&config.cluster_file_path())?;
        Ok(Self {
            dirs: with_remembered(config, &config.drives, is_drill)?,
            metadata_drives: config.metadata_drive_settings(),
            secret: saved.map(SharedSecret::Token).or(config.shared_secret()?),
            peers: Seeds::resolve(config.peer_addresses()).await.addresses(),
            network: node_tls::connect_network(config.node_tls.as_ref())?,
            is_drill,
        })
    }
}

/// The directories that a server would open, given the `listed` ones. A drill gets only `listed`, because it must change nothing
/// but those copies.
pub fn with_remembered(config: &NodeConfig, listed: &[PathBuf], is_drill: bool) -> anyhow::Result<Vec<PathBuf>> {
    Ok(if is_drill { listed.to_vec() } else { remembered::resolve(&RealFs, config, listed)? })
}

/// Opens the backup of the cluster to which the drives belong.
pub type OpenBackup<'a> = Box<dyn FnOnce(ClusterId) -> anyhow::Result<Repository> + 'a>;

/// The restore point that an operator has asked for.
#[derive(Debug, Clone, Copy)]
pub struct PointChoice {
    pub target: RestoreTarget,
    /// Which of the backup's timelines to restore. Required if more than one contains `target`.
    pub timeline: Option<LogIndex>,
    /// Accept a restore point of an external backup even if its object data is incomplete or no longer kept.
    pub force: bool,
}

impl PointChoice {
    pub const LATEST: Self = Self { target: RestoreTarget::Latest, timeline: None, force: false };
}

/// Where the metadata comes from.
pub enum Source<'a> {
    /// The most advanced copy of the metadata among this node and its running peers.
    Survivors,
    /// Like [`Self::Survivors`], but drops the entry at `index`, which panics when applied, and all later ones. Also works for a
    /// standalone server.
    Before { index: LogIndex, accept_loss: bool },
    /// The backup that is stored in stripes. It is looked for on this node's drives, in `dirs`, and on the running peers.
    Scan { dirs: Vec<PathBuf>, point: PointChoice },
    /// An external backup. `location` names it for operators.
    Backup { open: OpenBackup<'a>, location: String, point: PointChoice },
    /// An external backup with object data, onto empty drives.
    NewDrives { settings: Box<ExternalSettings>, node: NewNode, point: PointChoice },
}

impl fmt::Debug for Source<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Source(..)")
    }
}

/// Parses a log index, or a time in RFC 3339 format.
pub fn parse_target(text: &str) -> Result<RestoreTarget, &'static str> {
    if let Ok(index) = text.parse() {
        return Ok(RestoreTarget::Index(LogIndex(index)));
    }
    let target = cairn_admin_api::format::parse_timestamp(text).map(RestoreTarget::Time);
    target.ok_or("expected a log index, or a time such as 2026-03-01T14:30:00Z")
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecoveryProgress {
    OpeningLog,
    AskingPeers,
    OpeningDrives,
    Scanning { stripes: u64 },
    Restoring(RestoreProgress),
}

impl fmt::Display for RecoveryProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::OpeningLog => f.write_str("reading this node's log"),
            Self::AskingPeers => f.write_str("asking the other nodes"),
            Self::OpeningDrives => f.write_str("opening the drives"),
            Self::Scanning { stripes } => write!(f, "scanning the drives: {stripes} stripes"),
            Self::Restoring(RestoreProgress::Copying { bytes: done, total }) => {
                write!(f, "copying the rows: {} of {}", bytes(done), bytes(total))
            }
            Self::Restoring(RestoreProgress::Replaying { index }) => write!(f, "replaying the log: index {index}"),
        }
    }
}

/// Adds the remedy to the error for a drive that is locked.
fn advise_if_locked(error: anyhow::Error) -> anyhow::Error {
    let is_locked = error.chain().any(|cause| matches!(cause.downcast_ref(), Some(DirError::Locked(_))));
    if is_locked { anyhow::anyhow!("{error:#}; stop the server first") } else { error }
}

/// Why a command was refused. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error(
        "none of the directories is a drive of a cluster that has run. Use the settings of `cairn server` (--config, or the \
         drives), on a node that still has at least one of its drives. For a restore onto new drives, all must be empty"
    )]
    NoDrives,
    #[error("a storage-only node holds no metadata, and joins a recovered cluster by itself: run this on another node")]
    StorageOnly,
    #[error(
        "a standalone server has no other copy of its metadata. If some of its drives are lost, start it with the --without that its start prints \
         and, if necessary, --accept-loss. If its log or rows are lost, run `cairn recover --scan`, or `cairn restore --from URL --key-file FILE` \
         (URL is an external backup, and FILE is its key)"
    )]
    Standalone,
    #[error(
        "the cluster has a quorum, so it needs no recovery: {0} are running and can elect a leader. To replace its metadata \
         regardless, stop those nodes first"
    )]
    QuorumRunning(String),
    #[error(
        "the cluster has a quorum as soon as this node runs, so it needs no recovery: start it with `cairn server`. After a \
         recovery, continue with `cairn recover status`"
    )]
    QuorumWithThisNode,
    #[error(
        "the cluster was already recovered: {peer} is in generation {generation}. To join it, run `cairn recover rejoin` here"
    )]
    NewerGeneration { peer: SocketAddr, generation: u64 },
    #[error(
        "a node runs at {peer}, but cannot be asked whether the cluster has a quorum: {reason}. Give this node the same \
         cluster.json and TLS settings, or stop that node"
    )]
    Unidentified { peer: SocketAddr, reason: String },
    #[error("{0} is still opening its drives or its log: repeat the command when it has finished, or stop it")]
    StillStarting(SocketAddr),
    #[error("these drives belong to node {node}, which is running at {peer}: one of them is a copy")]
    RunsElsewhere { node: NodeId, peer: SocketAddr },
    #[error(
        "neither this node ({0}) nor a running peer has a usable copy of the metadata. Start `cairn server` on the other \
         survivors, or use `cairn recover --scan` or `cairn restore --from URL --key-file FILE` \
         (URL is an external backup, and FILE is its key)"
    )]
    NoCopy(String),
    #[error(
        "{0} has metadata that was not known when the plan was made: repeat the command, with that node in --peers"
    )]
    Changed(SocketAddr),
    #[error(
        "this node knows of no newer generation than its own, and no running peer has one. If the cluster was just recovered, \
         start the recovered node first, and repeat this command. Do not start this node before that: it could serve the old \
         metadata, and accept writes that are then lost"
    )]
    NothingToRejoin,
    #[error(
        "this node has diverged, but the running nodes have no quorum that could readmit it, so its metadata may still be needed. \
         Start the other voters and repeat this command. If they have diverged too, or are lost, stop all nodes and run `cairn \
         recover` on the one whose history is to be kept"
    )]
    NoQuorumToRejoin,
    #[error(
        "{0}, so objects of the restored point may be unreadable. Choose a later point with --to or --timeline, or accept the \
         loss with --force; `cairn unreadable` then lists the objects"
    )]
    DataFreed(String),
    #[error("the entry that panics is {0}: use `--before {0}`")]
    OtherEntry(u64),
    #[error(
        "this node has halted, and the running nodes have no quorum that could readmit it. If the cluster was just recovered, start \
         the recovered node and repeat this command. Otherwise use `cairn recover --before {0}`"
    )]
    HaltedWithoutQuorum(u64),
    #[error(
        "dropping entry {index} and those after it could lose acknowledged changes: {reasons}. Start any member that is down, and \
         repeat the command. A release that can apply the entry loses nothing. To drop the entries regardless, add --accept-loss"
    )]
    MayBeApplied { index: u64, reasons: String },
    #[error(
        "{0} is a copy that a drill has used, and recovering it would stop production. Add --drill. Only if production is gone \
         for good, remove the file cairn-drill from each drive, and run `cairn restore --from URL --key-file FILE` \
         (URL is an external backup, and FILE is its key) or `cairn recover --scan`"
    )]
    DrillDrive(PathBuf),
    #[error(
        "these directories are empty, but a server has run with the state directory {0}. If its disks are only unmounted, mount them. \
         For a restore or a drill on new drives, name a new directory with --state"
    )]
    StateInUse(PathBuf),
    #[error(
        "{class} as {geometry} needs at least {} drives, and there are {drives}. Add drives, or --peers for a cluster, or accept less \
         redundancy with `--geometry {suggested}`", geometry.tolerance() + 1
    )]
    TooFewDrives { class: String, geometry: Geometry, drives: usize, suggested: Geometry },
    #[error(
        "the restored point knows none of these drives, because a restore onto them is complete: start the server. To restore \
         again, use empty directories and a new --state"
    )]
    UnknownDrives,
    #[error(
        "the backup lacks {0}. Put the missing files back, choose another point with --to, or accept the loss with --force; `cairn \
         unreadable` then lists the objects. If the backup is locked, --as-of with a time before the loss finds the files"
    )]
    DataMissing(String),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_is_an_index_or_a_time() {
        assert_eq!(parse_target("17"), Ok(RestoreTarget::Index(LogIndex(17))));
        assert_eq!(parse_target("1970-01-01T01:00:02.5+01:00"), Ok(RestoreTarget::Time(cairn_core::WallTime(2500))));
        assert!(["", "-1", "yesterday", "1969-01-01T00:00:00Z"].iter().all(|text| parse_target(text).is_err()));
    }
}
