//! Why a start was refused, has failed, or must begin again.

use std::collections::BTreeSet;
use std::path::PathBuf;

use cairn_admin_api::format::timestamp;
use cairn_core::{DriveId, WallTime};
use cairn_metadata::{ApplyPanic, NodeFailure, StartError};

use crate::drives::read_only::id_list;
use crate::metadata_store::StoreError;
use crate::peers::recovery::NewerGeneration;
use crate::start::diverged::FORGOTTEN_STARTS;

/// The drives could be opened, but serving from them might lose changes or return old ones.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum StartRefusal {
    #[error(
        "the cluster was recovered without this node, and is now in generation {newer}. This node's own metadata ({metadata}) may be \
         newer than what was recovered, so it does not join by itself. To set that metadata aside and join, keeping all chunks, run \
         `cairn recover rejoin` with the settings of this server, and start it again"
    )]
    Superseded { newer: u64, metadata: String },
    #[error(
        "the server has continued on other drives, after a recovery or --accept-loss. These lack the changes since then, and new \
         writes to them would be lost when the others return. Attach the others too. To give them up instead, empty them and delete {}",
        .0.display()
    )]
    Abandoned(PathBuf),
    /// The message ends with "Cause", because the log's error is printed after it.
    #[error("this node cannot use its log without {}, which is available again: start this node again. Cause", .0.display())]
    DriveReturned(PathBuf),
    #[error(
        "drives are missing or unreadable, and the server may have continued on them. Nothing was changed. Reattach them. If they are permanently \
         lost, add --without {} to --accept-loss and lose any later changes",
        id_list(.0)
    )]
    AbsentNotGivenUp(BTreeSet<DriveId>),
    #[error(
        "drives are missing ({ids}), and {doubt}. The last change on the present drives is from {time}. Reattach the others. If they are \
         permanently lost, start with --without {ids} and lose any later changes",
        ids = id_list(missing),
        doubt = doubt(*is_torn),
        time = timestamp(*last_change)
    )]
    MayBeStale { missing: Vec<DriveId>, is_torn: bool, last_change: WallTime },
    #[error(
        "{path} is intact but not listed, and the other drives were moved or copied. If they were moved, list it too. To give it \
         up, start with --without {}",
        id_list(missing)
    )]
    LeftBehind { path: String, missing: Vec<DriveId> },
    #[error("{} drives are missing, but the data survives the loss of only {tolerated}: {}. If they are permanently lost, see \"Too many disks are missing\" in docs/how-to/one-machine.md", missing.len(), missing.join(", "))]
    TooManyMissing { missing: Vec<String>, tolerated: usize },
    #[error(
        "the configured cluster secret is not the one with which this cluster was created: correct it. If that secret is lost, start \
         every node once with --accept-new-secret and a root key with a new id; objects are kept, but all access keys must be \
         replaced"
    )]
    WrongSecret,
}

fn doubt(is_torn: bool) -> &'static str {
    if is_torn {
        "the end of the operation log on the others was damaged. A power failure during a write causes that, but so does a disk \
         that has lost acknowledged writes"
    } else {
        "the server may have continued on them. The witness in the state directory cannot rule that out: it is missing, outdated \
         or a copy, or shares a disk with a drive"
    }
}

/// Why a start failed. Each case that a caller handles has a variant. To print it, convert it to an [`anyhow::Error`].
#[derive(Debug)]
pub enum StartFailure {
    Refused(StartRefusal),
    Store(StoreError),
    /// The Raft member has failed after it had started.
    Stopped(NodeFailure),
    Superseded(NewerGeneration),
    /// The peers have seen a higher start counter than the drives recorded. The counter has been raised, and the start must begin
    /// again.
    ForgottenStarts,
    /// Any other failure. Callers only report it.
    Other(anyhow::Error),
}

impl StartFailure {
    /// The panic of a log entry, if that is the cause.
    pub(crate) fn panic(&self) -> Option<&ApplyPanic> {
        match self {
            Self::Stopped(NodeFailure::Panicked(panic)) => Some(panic),
            Self::Store(error) => error.panic(),
            _ => None,
        }
    }

    /// Whether a member must begin its start again, to act on what this failure has recorded on its drives.
    pub(super) fn starts_over(&self) -> bool {
        matches!(self, Self::Superseded(_) | Self::ForgottenStarts | Self::Stopped(NodeFailure::Diverged { .. }))
            || self.panic().is_some()
    }
}

impl From<StartFailure> for anyhow::Error {
    fn from(failure: StartFailure) -> Self {
        match failure {
            StartFailure::Refused(refusal) => refusal.into(),
            StartFailure::Store(error) => error.into(),
            StartFailure::Stopped(cause) => cause.into(),
            StartFailure::Superseded(newer) => newer.into(),
            StartFailure::ForgottenStarts => Self::msg(FORGOTTEN_STARTS),
            StartFailure::Other(error) => error,
        }
    }
}

impl From<StoreError> for StartFailure {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

impl From<StartError> for StartFailure {
    fn from(error: StartError) -> Self {
        Self::Store(StoreError::Metadata(error))
    }
}

impl From<NewerGeneration> for StartFailure {
    fn from(newer: NewerGeneration) -> Self {
        Self::Superseded(newer)
    }
}

impl From<std::io::Error> for StartFailure {
    fn from(error: std::io::Error) -> Self {
        Self::Other(error.into())
    }
}

impl From<anyhow::Error> for StartFailure {
    fn from(error: anyhow::Error) -> Self {
        Self::Other(error)
    }
}
