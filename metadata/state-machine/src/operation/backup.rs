//! The operations of metadata backup and disaster recovery.

use cairn_core::{BucketId, LogIndex, NodeId, WallTime};
use minicbor::{Decode, Encode};

use super::{NewExtent, Operation, PackChange};
use crate::batch::{Batch, Proposal};
use crate::operation::StandbyChange;
use crate::rows::backup::{BackupDestination, BackupProgress, BackupTarget, BucketBackup, LogPoint};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum BackupChange {
    /// Enables or disables the backup on the cluster's own drives.
    #[n(0)]
    SetDrives(#[n(0)] bool),
    /// Replaces or disables the external backup. Its progress is kept if the URL is unchanged.
    #[n(1)]
    SetExternal(#[n(0)] Option<BackupDestination>),
    /// Records a backup's progress. Accepted only from the repair leader, and only if the backup's settings have not changed. The
    /// garbage collection hold never moves back.
    #[n(2)]
    Report {
        #[n(0)]
        target: BackupTarget,
        #[n(1)]
        configured: LogIndex,
        #[n(2)]
        progress: BackupProgress,
    },
    /// Adds or replaces a file of the backup on the drives. Its stripe must be created by the same proposal.
    #[n(3)]
    PutFile(#[n(0)] String, #[n(1)] NewExtent),
    #[n(4)]
    RemoveFile(#[n(0)] String),
    /// Adds the token of a claim file that will be written to the external backup. Accepted on the same conditions as `Report`.
    #[n(5)]
    Claim {
        #[n(0)]
        configured: LogIndex,
        #[n(1)]
        token: u64,
        /// The tokens of the newest claim files in the external backup. These are not evicted when the row's list of tokens is
        /// full, so a series of failed claims cannot push them out.
        #[n(2)]
        follows: Vec<u64>,
    },
    /// Takes the external backup over from another copy of the cluster. `timeline` must exceed every timeline that exists at the
    /// backup's location. Rejected if the settings have changed since `configured`.
    #[n(6)]
    TakeOver {
        #[n(0)]
        configured: LogIndex,
        #[n(1)]
        timeline: LogIndex,
    },
    /// Rejected if the settings of the external backup have changed.
    #[n(7)]
    Pack {
        #[n(0)]
        configured: LogIndex,
        #[n(1)]
        change: PackChange,
    },
    /// Like `SetExternal`. The index is the one at which the proposer validated the new settings; the operation is rejected if
    /// data has moved to a remote storage class since then.
    #[n(8)]
    ReplaceExternal(#[n(0)] BackupDestination, #[n(1)] LogIndex),
    /// Sets a bucket's backup state. `HoldsBackup` is ignored if an operator has already chosen a state.
    #[n(9)]
    SetBucket(#[n(0)] BucketId, #[n(1)] BucketBackup),
    /// Allows or forbids the transitions of a bucket to remote storage classes.
    #[n(10)]
    AllowRemote(#[n(0)] BucketId, #[n(1)] bool),
}

/// Starts a new generation. It is applied offline, to metadata that was rebuilt from a backup or another node.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct RecoveryStart {
    /// The node that becomes the only voter. Its member id is the index of this operation.
    #[n(0)]
    pub node: NodeId,
    #[n(1)]
    pub recovered: LogPoint,
    #[n(2)]
    pub source: String,
    #[n(3)]
    pub began: WallTime,
    /// Whether this recovery is a drill. `None` before state machine version 12.
    #[n(4)]
    pub drill: Option<bool>,
}

impl BackupChange {
    pub(super) fn describe(&self) -> (&'static str, String) {
        let index = |index: Option<LogIndex>| index.map_or_else(|| "none".to_owned(), |index| index.0.to_string());
        match self {
            Self::SetDrives(enabled) => ("SetDriveBackup", format!("enabled={enabled}")),
            Self::SetExternal(destination) => {
                ("SetExternalBackup", format!("url={}", destination.as_ref().map_or("none", |to| &to.url)))
            }
            Self::ReplaceExternal(destination, _) => ("SetExternalBackup", format!("url={}", destination.url)),
            Self::Report { target, progress, .. } => {
                let (last, hold) = (index(progress.last.map(|last| last.index)), index(progress.hold));
                ("ReportBackup", format!("target={} last={last} hold={hold}", target.name()))
            }
            Self::PutFile(name, extent) => ("PutBackupFile", format!("name={name} bytes={}", extent.length)),
            Self::SetBucket(bucket, state) => ("SetBucketBackup", format!("bucket={bucket} state={state:?}")),
            Self::AllowRemote(bucket, allowed) => ("AllowRemoteClasses", format!("bucket={bucket} allowed={allowed}")),
            Self::Pack { change, .. } => change.describe(),
            Self::RemoveFile(name) => ("RemoveBackupFile", format!("name={name}")),
            Self::Claim { token, .. } => ("ClaimBackup", format!("token={token:016x}")),
            Self::TakeOver { timeline, .. } => ("TakeOverBackup", format!("timeline={}", timeline.0)),
        }
    }
}

impl Batch {
    /// Whether a backup that lacks this entry is out of date. An idle cluster, and the backup itself, commit only entries
    /// for which this is false.
    pub fn needs_backup(&self) -> bool {
        self.proposals.iter().any(needs_backup)
    }
}

fn needs_backup(proposal: &Proposal) -> bool {
    let is_routine = |operation: &Operation| {
        matches!(
            operation,
            Operation::RegisterSession { .. }
                | Operation::RenewSession { .. }
                | Operation::EndSession { .. }
                | Operation::TakeLease { .. }
                | Operation::ReportCheckpoint { .. }
                | Operation::ReportFull(..)
                | Operation::GarbageCollected { .. }
                | Operation::Backup(BackupChange::Report { .. } | BackupChange::Claim { .. })
        ) || matches!(operation, Operation::Backup(BackupChange::Pack { change, .. }) if change.is_routine())
            || matches!(operation, Operation::Standby(change) if matches!(**change, StandbyChange::Report(_)))
    };
    let is_file = |operation: &Operation| matches!(operation, Operation::Backup(BackupChange::PutFile(..)));
    let operations = &proposal.operations;
    !(operations.iter().all(is_routine) || matches!(&operations[..], [_, file, _] if is_file(file)))
}
