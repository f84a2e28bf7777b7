//! The state of the backups, from their rows.

use std::ops::ControlFlow;

use cairn_admin_api::api::backup::{
    self as api, BackupFailure, BackupLock, BackupPoint, BackupProgress, BackupStatus, Backups, DataBackupStatus,
};
use cairn_backup::DRIVES_HOLD_LIMIT;
use cairn_core::WallTime;
use cairn_jobs::{JobState, Jobs, catalog};
use cairn_metadata::MetadataNode;
use cairn_state_machine::rows::backup::{BackupRow, BackupTarget, BucketBackup, LogPoint};
use cairn_state_machine::rows::bucket::BucketLedgerRow;
use cairn_state_machine::rows::pack::CopyLedgerRow;
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::{Row, RowError, RowSource, Table};

/// `node` must have applied everything that `rows` contain.
pub fn read(rows: &impl RowSource, node: &MetadataNode, now: WallTime) -> Result<Backups, RowError> {
    let (last_change, mut backups) = (node.applied_point().last_change, Vec::new());
    for target in BackupTarget::ALL {
        let row = BackupRow::of(rows, target)?;
        let data = data(rows, &row, now)?;
        let lock = lock(rows, &row, now)?;
        let as_of_ms = row.options().as_of.map(|time| time.0);
        let BackupRow { enabled, destination, progress, .. } = row;
        let (last, hold) = (progress.last, progress.hold);
        let displaced = progress.is_displaced();
        let failure = progress.failure.map(|failure| BackupFailure {
            since_ms: failure.since.0,
            reason: failure.reason,
            hold_until_ms: hold
                .filter(|_| target == BackupTarget::Drives)
                .map(|_| failure.since.0 + DRIVES_HOLD_LIMIT.as_secs() * 1000),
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
            paused: enabled
                && target == BackupTarget::External
                && (as_of_ms.is_some() || RecoveryRow::unfinished(rows)?.is_some()),
            as_of_ms,
            displaced,
            data,
            lock,
            rival_index: progress.rival.map(|index| index.0),
            shortened_to_index: progress.shortened_to.map(|index| index.0),
            upload: progress.upload.map(|(done_bytes, total_bytes)| BackupProgress { done_bytes, total_bytes }),
            ..BackupStatus::default()
        });
    }
    Ok(Backups { last_change_index: last_change.0, backups })
}

/// Adds the details that require a walk of all buckets, and those that only the repair leader knows.
pub fn add_details(backups: &mut [BackupStatus], rows: &impl RowSource, jobs: &Jobs) -> Result<(), RowError> {
    for backup in backups.iter_mut().filter(|backup| backup.target == api::BackupTarget::External) {
        backup.excluded_buckets = BucketBackup::Excluded.buckets(rows)?.into_values().collect();
        if backup.data.is_some_and(|data| data.enabled) {
            backup.nested_backups = BucketBackup::HoldsBackup.buckets(rows)?.into_values().collect();
            let uploader = jobs.statuses().into_iter().find(|job| job.name == catalog::DATA_BACKUP.name);
            backup.upload_error = uploader.filter(|job| job.state == JobState::Failing).and_then(|job| job.reason);
        }
    }
    Ok(())
}

fn data(rows: &impl RowSource, backup: &BackupRow, now: WallTime) -> Result<Option<DataBackupStatus>, RowError> {
    let ledger = CopyLedgerRow::read(rows)?;
    let totals = ledger.totals;
    let Some(destination) = backup.destination.as_ref().filter(|_| ledger.is_enabled || totals.packs > 0) else {
        return Ok(None);
    };
    // While a sweep runs, no ledger says how much data still lacks a copy, so estimate that from the bucket sizes. The estimate
    // ignores shared extents, compression and history.
    let mut unswept_bytes = 0_u64;
    if ledger.sweep.is_some() {
        BucketLedgerRow::scan(rows, &[Table::BucketLedger as u8], |_, bucket| {
            unswept_bytes = unswept_bytes.saturating_add(bucket.bytes);
            ControlFlow::Continue(())
        })?;
        unswept_bytes = unswept_bytes.saturating_sub(totals.live_bytes + ledger.queued_bytes) + totals.lost_bytes;
    }
    let seconds_since = |time: WallTime| now.0.saturating_sub(time.0) / 1000;
    let complete_point = ledger.complete_point(backup);
    Ok(Some(DataBackupStatus {
        enabled: ledger.is_enabled,
        complete_point: complete_point.map(point),
        age_seconds: complete_point.map(|point| seconds_since(point.time)),
        behind_seconds: 0,
        deleted_bytes: totals.file_bytes.saturating_sub(totals.live_bytes - totals.lost_bytes),
        backlog_bytes: ledger.queued_bytes + unswept_bytes,
        sweeping: ledger.sweep.is_some(),
        first_upload: backup.progress.points.is_none_or(|points| points.newest_complete.is_none())
            && (ledger.intact_since.is_some() || ledger.last_loss.is_none()),
        kept_bytes: ledger.kept_bytes,
        packs: totals.packs,
        stored_bytes: totals.file_bytes,
        remote_bytes: totals.remote_bytes,
        lost_bytes: totals.lost_bytes,
        lost_remote_bytes: totals.lost_remote_bytes,
        uncopied_buckets: super::transfers::uncopied_buckets(rows)?,
        bytes_per_second: destination.options().bytes_per_second,
    }))
}

fn lock(rows: &impl RowSource, backup: &BackupRow, now: WallTime) -> Result<Option<BackupLock>, RowError> {
    let Some(seconds) = backup.options().lock_seconds else { return Ok(None) };
    let until_ms = CopyLedgerRow::read(rows)?.locked_until.map(|until| until.0);
    Ok(Some(BackupLock {
        seconds,
        until_ms,
        overdue: until_ms.is_some_and(|until| until.saturating_sub(now.0) / 1000 < seconds),
    }))
}

pub fn point(point: LogPoint) -> BackupPoint {
    BackupPoint { index: point.index.0, time_ms: point.time.0 }
}
