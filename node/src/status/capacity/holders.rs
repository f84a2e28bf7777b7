//! Finds the largest thing whose space an operator can release. It reads only the ledgers, so it does not depend on the number of objects.
//!
//! Releasing is usually irreversible, and the ledgers count data before compression, and once for each of its users. A holder is therefore
//! not named if the amount of data on the drives suggests that less than half of its size is its own. That is an estimate, because dead
//! extents and parity can hide sharing, so the advice also says what a release does not free.

use cairn_admin_api::api::drive::Drive;
use cairn_admin_api::api::status::{ClusterStatus, HolderKind, SpaceHolder};
use cairn_core::{BucketId, Geometry};
use cairn_state_machine::rows::backup::{BackupRow, BackupTarget};
use cairn_state_machine::rows::bucket::{BucketLedgerRow, BucketRow, Versioning};
use cairn_state_machine::rows::history::{DeletedBucketRow, HistoryRow, HistorySettings};
use cairn_state_machine::rows::upload::BucketUploadsRow;
use cairn_state_machine::{Row, RowError, RowSource};

/// The space that the metadata of one version takes on a drive, with its share of the reserve.
const ROW_BYTES: u64 = 4 * 190;

/// The filesystem of the fullest drive.
#[derive(Debug, Clone, Copy)]
pub(super) struct Filesystem {
    /// This includes the reserves.
    pub used_bytes: u64,
    /// The chunks of all drives on it.
    pub chunk_bytes: u64,
}

/// Sizes without parity, summed over all drives.
#[derive(Debug, Clone, Copy)]
struct Sizes {
    /// What the ledgers count.
    logical: u64,
    /// What the chunks and the rows hold, apart from garbage.
    physical: u64,
    garbage: u64,
}

/// Returns the holder, and the size of the deleted data that will be freed without any action.
pub(super) fn largest(
    rows: &impl RowSource,
    status: &ClusterStatus,
    fullest: Option<Filesystem>,
) -> Result<(Option<SpaceHolder>, u64), RowError> {
    let without_parity = |size: fn(&Drive) -> u64| {
        let total = status.drives.iter().map(size).fold(0, u64::saturating_add);
        let geometry = status.standard.parse::<Geometry>();
        geometry.map_or(total, |geometry| total / geometry.positions() as u64 * geometry.k() as u64)
    };
    let sizes = Sizes {
        logical: status.stored.total_bytes(),
        physical: without_parity(|drive| drive.bytes).saturating_add(status.stored.bytes_in_metadata),
        garbage: without_parity(|drive| drive.garbage_bytes),
    };
    let in_rows = status.stored.versions.saturating_mul(ROW_BYTES).saturating_add(status.stored.bytes_in_metadata);
    let fullest = fullest.map(|it| Filesystem { chunk_bytes: it.chunk_bytes.saturating_add(in_rows), ..it });
    let backup_window_seconds =
        BackupRow::of(rows, BackupTarget::External)?.destination.map_or(0, |it| it.window_seconds);
    let largest = SpaceHolder { backup_window_seconds, ..largest_in_ledgers(rows)? };
    Ok(decide(largest, keeper_of_garbage(status, backup_window_seconds), sizes, fullest))
}

fn decide(
    largest: SpaceHolder,
    keeper_of_garbage: Option<HolderKind>,
    Sizes { logical, physical, garbage }: Sizes,
    fullest: Option<Filesystem>,
) -> (Option<SpaceHolder>, u64) {
    let holder = |kind, bytes| Some(SpaceHolder { kind, bytes, ..SpaceHolder::default() });
    if let Some(Filesystem { used_bytes, chunk_bytes }) = fullest
        && chunk_bytes < used_bytes / 3
    {
        return (holder(HolderKind::OtherFiles, used_bytes - chunk_bytes), 0);
    }
    let noticeable = physical.saturating_add(garbage) / 20;
    let freeing = if garbage > noticeable && keeper_of_garbage.is_none() { garbage } else { 0 };
    // Even if all sharing and compression is in the largest holder, this much of it is its own.
    let own = largest.bytes.saturating_sub(logical.saturating_sub(physical));
    let found = match keeper_of_garbage {
        Some(kind) if garbage > own => holder(kind, garbage),
        _ if largest.bytes <= freeing => None,
        _ if own < largest.bytes / 2 => holder(HolderKind::Shared, physical),
        _ => Some(largest),
    };
    (found, freeing)
}

fn largest_in_ledgers(rows: &impl RowSource) -> Result<SpaceHolder, RowError> {
    let mut largest = SpaceHolder::default();
    let mut consider = |kind, (id, bucket): (BucketId, &BucketRow), bytes, settings: Option<HistorySettings>| {
        if bytes > largest.bytes {
            let (window_seconds, guaranteed_seconds) = settings.map_or((0, 0), |it| (it.window, it.guaranteed));
            let (bucket, bucket_id) = (bucket.name.to_string(), id.to_string());
            let holder = SpaceHolder { kind, bucket, bucket_id, bytes, ..SpaceHolder::default() };
            largest = SpaceHolder { window_seconds, guaranteed_seconds, ..holder };
        }
    };
    for (id, row) in BucketRow::all(rows)? {
        let (bucket, history) = ((id, &row), HistoryRow::get(rows, &id)?);
        let bytes = BucketLedgerRow::get(rows, &id)?.unwrap_or_default().bytes;
        consider(objects_kind(&row, history.as_ref()), bucket, bytes, None);
        consider(HolderKind::Uploads, bucket, BucketUploadsRow::get(rows, &id)?.unwrap_or_default().bytes, None);
        if let Some(history) = history.filter(|history| history.settings.is_some()) {
            consider(history_kind(&history), bucket, history.past_bytes, history.configured());
        }
    }
    for (id, deleted) in DeletedBucketRow::all(rows)? {
        let bytes = HistoryRow::get(rows, &id)?.map_or(0, |history| history.past_bytes);
        consider(HolderKind::DeletedBucket, (id, &deleted.row), bytes, None);
    }
    Ok(largest)
}

fn objects_kind(bucket: &BucketRow, history: Option<&HistoryRow>) -> HolderKind {
    if bucket.lock.is_some() {
        HolderKind::Locked
    } else if matches!(history.map(history_kind), Some(HolderKind::GuaranteedHistory | HolderKind::Snapshots)) {
        HolderKind::ObjectsWithHistory
    } else if matches!(bucket.versioning, Versioning::Enabled | Versioning::Suspended) {
        HolderKind::Versions
    } else {
        HolderKind::Objects
    }
}

/// The ledger does not say which part of a history each rule keeps. Snapshots come before the guarantee, because they can be
/// given up one at a time.
fn history_kind(history: &HistoryRow) -> HolderKind {
    match history.configured() {
        _ if history.keeps_received() => HolderKind::PairedHistory,
        None => HolderKind::PairedHistory,
        Some(_) if history.snapshots > 0 => HolderKind::Snapshots,
        Some(settings) if settings.guaranteed > 0 => HolderKind::GuaranteedHistory,
        Some(_) => HolderKind::History,
    }
}

/// What keeps the garbage for long, if anything does.
fn keeper_of_garbage(status: &ClusterStatus, backup_window_seconds: u64) -> Option<HolderKind> {
    if status.unfinished_recovery().is_some() {
        Some(HolderKind::Recovery)
    } else if backup_window_seconds > 0 {
        Some(HolderKind::BackupWindow)
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use HolderKind::{BackupWindow, GuaranteedHistory, OtherFiles, Shared};

    use super::*;

    #[test]
    fn history_is_named_only_if_releasing_it_frees_space() {
        // The size of the history; the logical, physical and garbage bytes; what keeps garbage; the kind and the bytes being freed.
        for (history, (logical, physical, garbage), keeper, expected) in [
            (200, (300, 300, 0), None, (Some(GuaranteedHistory), 0)),
            (200, (350, 300, 5), None, (Some(GuaranteedHistory), 0)),
            (560, (880, 320, 0), None, (Some(Shared), 0)),
            (355, (590, 236, 0), None, (Some(Shared), 0)),
            (100, (120, 145, 0), None, (Some(GuaranteedHistory), 0)),
            (200, (240, 240, 80), None, (Some(GuaranteedHistory), 80)),
            (20, (40, 40, 280), None, (None, 280)),
            (20, (40, 40, 280), Some(BackupWindow), (Some(BackupWindow), 0)),
            (0, (0, 0, 320), None, (None, 320)),
            (44, (100, 100, 0), None, (Some(OtherFiles), 0)),
        ] {
            let largest = SpaceHolder { kind: GuaranteedHistory, bytes: history, ..SpaceHolder::default() };
            let filesystem = Filesystem { used_bytes: 400, chunk_bytes: physical + garbage };
            let (holder, freeing) = decide(largest, keeper, Sizes { logical, physical, garbage }, Some(filesystem));
            assert_eq!((holder.map(|it| it.kind), freeing), expected, "{history} of {logical}, {physical}, {garbage}");
        }
    }
}
