//! The operations on the external backup's copies of object data. See [`crate::rows::pack`].

use cairn_core::{BucketId, ExtentId, LogIndex, ObjectKey, VersionId, WallTime, WriteId};
use minicbor::{Decode, Encode};

use crate::rows::pack::PackFile;

/// Limit on the extents in one [`PackChange`], so that it stays within an operation's limits even if each drops a stripe.
pub const PACK_CHANGE_EXTENTS_MAX: usize = 16;

/// Extents that no longer exist, or to which a change no longer applies, are skipped.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum PackChange {
    /// Starts a cut. Rejected while deleted extents are kept for an earlier cut, or while the previous cut's restore point may
    /// still be written.
    #[n(0)]
    Cut {
        #[n(0)]
        kept_bytes_max: u64,
    },
    /// Gives up an unfinished cut.
    #[n(1)]
    Abandon,
    /// Moves extents to the end of the upload queue, so the current cut lacks them and is incomplete. Extents that were deleted
    /// and kept only for the cut are freed. If the backup of data is disabled, all are removed from the queue.
    #[n(2)]
    Defer(#[n(0)] Vec<ExtentId>),
    /// Adds a pack that was uploaded to the external backup. If `timeline` is `None`, the pack was not uploaded by the proposer
    /// but discovered in the backup, and the session that wrote it can no longer commit it.
    #[n(3)]
    Add {
        #[n(0)]
        file: PackFile,
        #[n(1)]
        timeline: Option<LogIndex>,
    },
    /// Records the offsets of extents in a pack. The same entry must add the pack, unless a recovery has found it in the backup.
    #[n(4)]
    Copy {
        #[n(0)]
        pack: WriteId,
        #[n(1)]
        extents: Vec<(ExtentId, u32)>,
        /// Whether the pack was read back in full. If not, it replaces an extent's existing copy only if that copy is lost.
        #[n(2)]
        was_read_back: bool,
    },
    /// Frees the local copies of a version's unshared extents, which have just been read back from this pack.
    #[n(5)]
    Offload(#[n(0)] WriteId, #[n(1)] Vec<ExtentId>, #[n(2)] BucketId, #[n(3)] ObjectKey, #[n(4)] VersionId),
    #[n(6)]
    SetLost(#[n(0)] WriteId, #[n(1)] bool),
    /// Removes the row of a dead pack whose file is deleted.
    #[n(7)]
    Remove(#[n(0)] WriteId),
    /// A sweep that began after this index has found every extent inline, queued or copied.
    #[n(8)]
    EndSweep(#[n(0)] LogIndex),
    #[n(9)]
    SetLockedUntil(#[n(0)] WallTime),
    /// Records that files are missing from the external backup. Earlier restore points no longer count as complete, the files are
    /// written again, and all packs are checked before the next cut.
    #[n(10)]
    MetadataLost,
    /// Takes extents of excluded buckets out of the backup's upload queue. The cut still counts as complete without them.
    #[n(11)]
    Skip(#[n(0)] Vec<ExtentId>),
}

impl PackChange {
    /// Whether the change can be committed without making the backup or its restore point out of date.
    pub(super) fn is_routine(&self) -> bool {
        matches!(self, Self::Remove(_) | Self::SetLockedUntil(_))
    }

    pub(super) fn describe(&self) -> (&'static str, String) {
        match self {
            Self::Cut { kept_bytes_max } => ("CutBackup", format!("kept_bytes_max={kept_bytes_max}")),
            Self::MetadataLost => ("ReportLostBackupFiles", String::new()),
            Self::Abandon => ("AbandonCut", String::new()),
            Self::Defer(extents) => ("DeferCopies", format!("extents={}", extents.len())),
            Self::Skip(extents) => ("SkipCopies", format!("extents={}", extents.len())),
            Self::Add { file, .. } => ("AddPack", format!("pack={} bytes={}", file.id, file.bytes)),
            Self::Copy { pack, extents, .. } => ("AddCopies", format!("pack={pack} extents={}", extents.len())),
            Self::Offload(pack, extents, ..) => ("OffloadExtents", format!("pack={pack} extents={}", extents.len())),
            Self::SetLost(pack, is_lost) => ("SetPackLost", format!("pack={pack} lost={is_lost}")),
            Self::Remove(pack) => ("RemovePack", format!("pack={pack}")),
            Self::EndSweep(index) => ("EndSweep", format!("after={}", index.0)),
            Self::SetLockedUntil(time) => ("SetBackupLock", format!("until={}", time.0)),
        }
    }
}
