//! Tests for overflows: applies entries to a copy of the rows in which one kind of number has been raised close to its limit,
//! which operations alone would take too long to reach. The ledgers of that copy do not balance, so the usual checkers are not
//! run.

use cairn_core::{LogIndex, WallTime};

use cairn_state_machine::apply::apply;
use cairn_state_machine::batch::Batch;
use cairn_state_machine::outcome::Outcome;
use cairn_state_machine::row::{Row, Table};
use cairn_state_machine::rows::bucket::{BucketLedgerRow, USAGE_BYTES_MAX, Usage};
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::rows::consumer::ConsumerRow;
use cairn_state_machine::rows::extent::{CompressionLedgerRow, ExtentRow};
use cairn_state_machine::rows::history::HistoryRow;
use cairn_state_machine::rows::inline::InlineLedgerRow;
use cairn_state_machine::rows::job::JobRow;
use cairn_state_machine::rows::limit::HistoryUsageRow;
use cairn_state_machine::rows::manifest::{ManifestRow, ManifestState};
use cairn_state_machine::rows::owner::OwnerRow;
use cairn_state_machine::rows::profile::ProfileLedgerRow;
use cairn_state_machine::rows::target::TargetRow;
use cairn_state_machine::rows::topology::DriveLedgerRow;
use cairn_state_machine::rows::upload::BucketUploadsRow;
use cairn_state_machine::{MapRows, RowError};

/// Panics if an entry panics, if a rejection has an effect, or if a ledger grows beyond [`USAGE_BYTES_MAX`]. The first entry
/// determines which numbers are raised, and how close to the limit.
pub fn assert_safe_near_limits(rows: &MapRows, entries: &[(LogIndex, Batch)]) -> Result<(), RowError> {
    let Some((_, first)) = entries.first() else { return Ok(()) };
    let [kind, limit, room, ..] = *blake3::hash(&first.encode()).as_bytes();
    let room = [0, 1, 2, 150][usize::from(room % 4)];
    let bytes = [USAGE_BYTES_MAX, u64::MAX][usize::from(limit % 2)] - room;
    let mut rows = rows.clone();
    let mut time = None;
    match kind % 8 {
        0 => edit(&mut rows, |row: &mut BucketLedgerRow| row.bytes = bytes)?,
        1 => edit(&mut rows, |row: &mut Usage| row.bytes = bytes)?,
        2 => raise_uploads_and_history(&mut rows, bytes)?,
        3 => raise_drive_ledgers(&mut rows, u64::MAX - room)?,
        4 => raise_counts(&mut rows, u64::MAX - room)?,
        5 => raise_statistics(&mut rows, u64::MAX - room)?,
        6 => raise_references(&mut rows, u32::MAX - room as u32)?,
        _ => time = Some(WallTime([room, u64::MAX - room][usize::from(limit % 2)])),
    }
    for (index, batch) in entries {
        let batch = Batch { time: time.take().unwrap_or(batch.time), ..batch.clone() };
        assert_safe(&mut rows, *index, &batch)?;
    }
    Ok(())
}

fn assert_safe(rows: &mut MapRows, index: LogIndex, batch: &Batch) -> Result<(), RowError> {
    let applied = apply(&*rows, index, batch).expect("no row is missing");
    let keys: Vec<_> = applied.effects.iter().map(|(key, _)| key.clone()).collect();
    if applied.outcomes.iter().flatten().all(|outcome| matches!(outcome, Outcome::Rejected(_))) {
        let of_requests = [Table::Session as u8, Table::Slot as u8];
        assert!(keys.iter().all(|key| of_requests.contains(&key[0])), "a rejection has an effect: {batch:?}");
    }
    let before = keys.iter().map(|key| limited_bytes(rows, key)).collect::<Result<Vec<_>, _>>()?;
    rows.apply(applied.effects);
    for (key, before) in keys.iter().zip(before) {
        assert!(limited_bytes(rows, key)? <= before.max(USAGE_BYTES_MAX), "{key:?} exceeds the limit: {batch:?}");
    }
    Ok(())
}

/// The usage of the bucket, account or user whose ledger has this key, or 0 for any other row.
fn limited_bytes(rows: &MapRows, key: &[u8]) -> Result<u64, RowError> {
    let bucket = match key[0] {
        table if table == Table::BucketLedger as u8 => BucketLedgerRow::parse_key(key)?,
        table if table == Table::BucketUploads as u8 => BucketUploadsRow::parse_key(key)?,
        table if table == Table::Usage as u8 => {
            return Ok(Usage::get(rows, &Usage::parse_key(key)?)?.unwrap_or_default().bytes);
        }
        _ => return Ok(0),
    };
    let uploads = BucketUploadsRow::get(rows, &bucket)?.unwrap_or_default();
    Ok(Usage::of(&BucketLedgerRow::get(rows, &bucket)?.unwrap_or_default(), &uploads).bytes)
}

fn edit<R: Row>(rows: &mut MapRows, change: impl Fn(&mut R)) -> Result<(), RowError> {
    for (key, value) in rows.0.iter_mut().filter(|(key, _)| key[0] == R::TABLE as u8) {
        let mut row = R::decode(key, value)?;
        change(&mut row);
        *value = row.encode();
    }
    Ok(())
}

fn raise_uploads_and_history(rows: &mut MapRows, bytes: u64) -> Result<(), RowError> {
    // Also count one more upload, which owns the added bytes. Otherwise they would remain after the last real upload has ended.
    edit(rows, |row: &mut BucketUploadsRow| *row = BucketUploadsRow { uploads: row.uploads + 1, bytes, ..*row })?;
    edit(rows, |row: &mut HistoryUsageRow| row.bytes = bytes)?;
    edit(rows, |row: &mut HistoryRow| [row.past_bytes, row.change_bytes] = [bytes; 2])
}

fn raise_drive_ledgers(rows: &mut MapRows, to: u64) -> Result<(), RowError> {
    edit(rows, |row: &mut DriveLedgerRow| [row.chunks, row.bytes, row.garbage_chunks, row.garbage_bytes] = [to; 4])?;
    edit(rows, |row: &mut ProfileLedgerRow| [row.stripes, row.bytes] = [to; 2])?;
    edit(rows, |row: &mut CompressionLedgerRow| [row.logical_bytes, row.stored_bytes] = [to; 2])?;
    edit(rows, |row: &mut InlineLedgerRow| [row.extents, row.bytes] = [to; 2])
}

fn raise_counts(rows: &mut MapRows, to: u64) -> Result<(), RowError> {
    edit(rows, |row: &mut BucketLedgerRow| [row.objects, row.versions] = [to; 2])?;
    edit(rows, |row: &mut BucketUploadsRow| [row.uploads, row.parts] = [to; 2])?;
    edit(rows, |row: &mut Usage| row.objects = to)?;
    edit(rows, |row: &mut OwnerRow| row.buckets = to)?;
    edit(rows, |row: &mut HistoryRow| [row.snapshots, row.pins] = [to; 2])
}

fn raise_statistics(rows: &mut MapRows, to: u64) -> Result<(), RowError> {
    edit(rows, |row: &mut ClusterRow| row.buckets_created = to)?;
    edit(rows, |JobRow { counts, .. }: &mut JobRow| {
        [counts.written, counts.bytes, counts.deleted, counts.skipped, counts.refused] = [to; 5];
    })?;
    edit(rows, |row: &mut ConsumerRow| {
        [row.delivered, row.bytes, row.gaps, row.unlisted_failures] = [to; 4];
        if let Some(pass) = &mut row.comparison {
            [pass.compared, pass.missing, pass.extra, pass.different, pass.repaired] = [to; 5];
        }
    })
}

fn raise_references(rows: &mut MapRows, to: u32) -> Result<(), RowError> {
    edit(rows, |row: &mut ExtentRow| row.references = to)?;
    edit(rows, |row: &mut TargetRow| row.users = to)?;
    edit(rows, |row: &mut ConsumerRow| row.failures = to)?;
    edit(rows, |row: &mut ManifestRow| {
        if let ManifestState::Referenced(references) = &mut row.state {
            *references = to;
        }
    })
}
