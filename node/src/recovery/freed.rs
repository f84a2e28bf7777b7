//! Decides whether the object data of a restore point in an external backup is still kept.
//!
//! The backup records its hold on garbage collection, but cannot record a later recovery, or a release of the hold while the
//! backup location was unreachable. The node's own rows show both, if they are readable.

use cairn_backup::{BackupError, RestorePoint};
use cairn_core::LogIndex;
use cairn_metadata::MetadataNode;
use cairn_state_machine::rows::backup::{BackupRow, BackupTarget};
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::{Row, RowError, due_until};

/// What a node's own rows say about garbage collection. The default is that nothing was freed.
#[derive(Debug, Clone, Default)]
pub(super) struct Freed {
    /// Data that was deleted up to this index may have been freed.
    through: LogIndex,
    last_change: LogIndex,
    /// The newest restore point of the external backup. `None` if garbage collection no longer waits for that backup.
    held: Option<LogIndex>,
    finished_recovery: Option<RecoveryRow>,
    /// This cluster's last point in the external backup, if another copy of the cluster has taken over the location.
    pub displaced_at: Option<LogIndex>,
}

impl Freed {
    pub fn read(node: &MetadataNode) -> Result<Self, RowError> {
        let (rows, applied) = (node.local_rows(), node.applied_point());
        let progress = BackupRow::of(&rows, BackupTarget::External)?.progress;
        Ok(Self {
            through: LogIndex(due_until(&rows)?.0.saturating_sub(1)).min(applied.last.index),
            last_change: applied.last_change,
            held: progress.hold.and(progress.last).map(|last| last.index),
            displaced_at: progress.last.filter(|_| progress.is_displaced()).map(|last| last.index),
            finished_recovery: RecoveryRow::get(&rows, &())?.filter(|recovery| recovery.finished.is_some()),
        })
    }

    /// Why the rows at `index` may refer to data that is gone.
    pub async fn reason(&self, point: &RestorePoint, index: LogIndex) -> Result<Option<String>, BackupError> {
        if let Some(RecoveryRow { recovered, generation, .. }) = &self.finished_recovery
            && recovered.index < index
            && index < *generation
        {
            return Ok(Some(format!(
                "a finished recovery has freed the data that was written after index {}",
                recovered.index.0
            )));
        }
        let through = self.through.max(point.hold().unwrap_or_default());
        if through <= index {
            return Ok(None);
        }
        // Garbage collection may have passed `index`, but data can have been freed only if an entry in between made a real
        // change. Routine entries, such as session renewals, do not count: some always lie between the first point of a backup
        // and its first hold.
        let is_freed = match point.change_after(index).await? {
            Some(change) => change <= through,
            None => self.through.min(self.last_change) > index && self.held != Some(index),
        };
        Ok(is_freed.then(|| {
            format!(
                "the data that was deleted or overwritten between index {} and index {} is no longer kept",
                index.0, through.0
            )
        }))
    }
}
