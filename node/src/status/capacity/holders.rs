//! Finds the largest thing whose space an operator can release. It reads only the ledgers, so it does not depend on the number of objects.

use cairn_admin_api::api::status::{ClusterStatus, HolderKind, SpaceHolder};
use cairn_core::Geometry;
use cairn_state_machine::rows::backup::{BackupRow, BackupTarget};
use cairn_state_machine::rows::bucket::{BucketLedgerRow, BucketRow, Versioning};
use cairn_state_machine::rows::history::{DeletedBucketRow, HistoryRow};
use cairn_state_machine::rows::upload::BucketUploadsRow;
use cairn_state_machine::{Row, RowError, RowSource};

pub(super) fn largest(rows: &impl RowSource, status: &ClusterStatus) -> Result<Option<SpaceHolder>, RowError> {
    let mut largest = pinned_garbage(rows, status)?.unwrap_or_default();
    let mut consider = |kind, bucket: &BucketRow, bytes| {
        if bytes > largest.bytes {
            largest = SpaceHolder { kind, bucket: bucket.name.to_string(), bytes };
        }
    };
    for (id, bucket) in BucketRow::all(rows)? {
        let history = HistoryRow::get(rows, &id)?;
        let bytes = BucketLedgerRow::get(rows, &id)?.unwrap_or_default().bytes;
        consider(objects_kind(bucket.versioning, history.as_ref()), &bucket, bytes);
        consider(HolderKind::Uploads, &bucket, BucketUploadsRow::get(rows, &id)?.unwrap_or_default().bytes);
        if let Some(history) = history.filter(|history| history.settings.is_some()) {
            consider(history_kind(&history), &bucket, history.past_bytes);
        }
    }
    for (id, deleted) in DeletedBucketRow::all(rows)? {
        consider(HolderKind::DeletedBucket, &deleted.row, HistoryRow::get(rows, &id)?.map_or(0, |it| it.past_bytes));
    }
    Ok((largest.bytes > 0).then_some(largest))
}

fn objects_kind(versioning: Versioning, history: Option<&HistoryRow>) -> HolderKind {
    if matches!(history.map(history_kind), Some(HolderKind::GuaranteedHistory | HolderKind::Snapshots)) {
        HolderKind::ObjectsWithHistory
    } else if matches!(versioning, Versioning::Enabled | Versioning::Suspended) {
        HolderKind::Versions
    } else {
        HolderKind::Objects
    }
}

/// The ledger does not say which part of a history each rule keeps. This returns the first rule that applies, so that an operator
/// who follows the advice is led through them in turn.
fn history_kind(history: &HistoryRow) -> HolderKind {
    match history.configured() {
        _ if history.keeps_received() => HolderKind::PairedHistory,
        None => HolderKind::PairedHistory,
        Some(settings) if settings.guaranteed > 0 => HolderKind::GuaranteedHistory,
        Some(_) if history.snapshots > 0 => HolderKind::Snapshots,
        Some(_) => HolderKind::History,
    }
}

/// The garbage, if something keeps it for long. Other garbage needs no action.
fn pinned_garbage(rows: &impl RowSource, status: &ClusterStatus) -> Result<Option<SpaceHolder>, RowError> {
    let kind = if status.unfinished_recovery().is_some() {
        HolderKind::Recovery
    } else if BackupRow::of(rows, BackupTarget::External)?.destination.is_some_and(|it| it.window_seconds > 0) {
        HolderKind::BackupWindow
    } else {
        return Ok(None);
    };
    let with_parity = status.drives.iter().map(|drive| drive.garbage_bytes).fold(0, u64::saturating_add);
    let bytes = match status.standard.parse::<Geometry>() {
        Ok(geometry) => with_parity / geometry.positions() as u64 * geometry.k() as u64,
        Err(_) => with_parity,
    };
    Ok(Some(SpaceHolder { kind, bucket: String::new(), bytes }))
}
