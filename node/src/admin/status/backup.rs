//! The state of the metadata backups, from their rows.

use cairn_admin_api::api::backup::{self as api, BackupFailure, BackupPoint, BackupProgress, BackupStatus, Backups};
use cairn_backup::hold_limit;
use cairn_core::WallTime;
use cairn_metadata::MetadataNode;
use cairn_state_machine::rows::backup::{BackupRow, BackupTarget, LogPoint};
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::{RowError, RowSource};

/// `node` must have applied everything that `rows` contain.
pub fn read(rows: &impl RowSource, node: &MetadataNode, now: WallTime) -> Result<Backups, RowError> {
    let (last_change, mut backups) = (node.applied_point().last_change, Vec::new());
    for target in BackupTarget::ALL {
        let BackupRow { enabled, destination, progress, .. } = BackupRow::of(rows, target)?;
        let (last, hold) = (progress.last, progress.hold);
        let displaced = progress.is_displaced();
        let failure = progress.failure.map(|failure| BackupFailure {
            since_ms: failure.since.0,
            reason: failure.reason,
            hold_until_ms: hold.map(|_| failure.since.0 + hold_limit(target).as_secs() * 1000),
        });
        backups.push(BackupStatus {
            target: match target {
                BackupTarget::Drives => api::BackupTarget::Drives,
                BackupTarget::External => api::BackupTarget::External,
            },
            enabled,
            window_seconds: destination.as_ref().map(|destination| destination.window_seconds),
            location: destination.map(|destination| destination.url),
            last: last.map(point),
            age_seconds: last.map(|last| now.0.saturating_sub(last.time.0) / 1000),
            pending: enabled && last.is_none_or(|last| last.index < last_change),
            hold_index: hold.map(|hold| hold.0),
            hold_released: last.is_some() && hold.is_none(),
            failure,
            paused: enabled && target == BackupTarget::External && RecoveryRow::unfinished(rows)?.is_some(),
            displaced,
            rival_index: progress.rival.map(|index| index.0),
            shortened_to_index: progress.shortened_to.map(|index| index.0),
            upload: progress.upload.map(|(done_bytes, total_bytes)| BackupProgress { done_bytes, total_bytes }),
        });
    }
    Ok(Backups { last_change_index: last_change.0, backups })
}

pub fn point(point: LogPoint) -> BackupPoint {
    BackupPoint { index: point.index.0, time_ms: point.time.0 }
}
