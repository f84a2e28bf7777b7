//! Invariant 11: the ledgers balance, recomputed from scratch.

use std::collections::BTreeMap;

use cairn_core::{BucketId, DriveId};

use crate::Loaded;
use cairn_state_machine::rows::bucket::{BucketLedgerRow, BucketRow, Usage};
use cairn_state_machine::rows::extent::{CompressionLedgerRow, ExtentPlace};
use cairn_state_machine::rows::identity::EntityId;
use cairn_state_machine::rows::inline::InlineLedgerRow;
use cairn_state_machine::rows::profile::ProfileLedgerRow;
use cairn_state_machine::rows::topology::DriveLedgerRow;

/// Each bucket's ledger counts its objects, versions and bytes.
pub(crate) fn bucket_ledgers_balance(rows: &Loaded, violations: &mut Vec<String>) {
    let mut counted: BTreeMap<BucketId, BucketLedgerRow> =
        rows.buckets.keys().map(|id| (*id, BucketLedgerRow::default())).collect();
    for ((bucket, _), row) in &rows.newest {
        counted.entry(*bucket).or_default().objects += u64::from(row.object().is_some());
    }
    for (bucket, row) in rows.versions() {
        let ledger = counted.entry(bucket).or_default();
        ledger.versions += 1;
        ledger.bytes += row.object().map_or(0, |(attributes, _)| attributes.size);
    }
    compare(&counted, &rows.bucket_ledgers, violations);
}

/// Each owner counts its buckets, also the deleted ones that still have history.
pub(crate) fn owner_ledgers_balance(rows: &Loaded, violations: &mut Vec<String>) {
    let mut counted: BTreeMap<&String, u64> = BTreeMap::new();
    for bucket in rows.buckets.values().chain(rows.deleted_buckets.values().map(|deleted| &deleted.row)) {
        *counted.entry(&bucket.owner).or_default() += 1;
    }
    let recorded = rows.owners.iter().map(|(owner, row)| (owner, row.buckets)).filter(|(_, buckets)| *buckets > 0);
    compare(&counted, &recorded.collect(), violations);
}

/// Each account counts what its buckets hold, and each user what it wrote.
pub(crate) fn usage_ledgers_balance(rows: &Loaded, violations: &mut Vec<String>) {
    let mut counted: BTreeMap<EntityId, Usage> = BTreeMap::new();
    let mut count = |bucket: BucketId, writer: Option<EntityId>, bytes: u64| {
        for payer in rows.buckets.get(&bucket).and_then(BucketRow::charged_account).into_iter().chain(writer) {
            let usage = counted.entry(payer).or_default();
            usage.bytes += bytes;
            usage.objects += 1;
        }
    };
    for (bucket, row) in rows.versions() {
        count(bucket, row.writer, row.object().map_or(0, |(attributes, _)| attributes.size));
    }
    for ((bucket, _, upload), row) in &rows.uploads {
        count(*bucket, row.writer, 0);
        for (_, part) in rows.parts.range((*upload, 0)..=(*upload, u16::MAX)) {
            count(*bucket, row.writer, part.size);
        }
    }
    compare(&counted, &rows.usage, violations);
}

/// Each drive's ledger counts the chunks that stripes have on it, and its garbage.
pub(crate) fn drive_ledgers_balance(rows: &Loaded, violations: &mut Vec<String>) {
    let abandoned = |id| rows.drive_ledgers.get(id)?.abandoned;
    let mut counted: BTreeMap<DriveId, DriveLedgerRow> = rows
        .drives
        .keys()
        .map(|id| (*id, DriveLedgerRow { abandoned: abandoned(id), ..DriveLedgerRow::default() }))
        .collect();
    for stripe in rows.stripes.values() {
        for placed in &stripe.positions {
            let ledger = counted.entry(placed.drive).or_default();
            ledger.chunks += 1;
            ledger.bytes += u64::from(stripe.shape.chunk_bytes);
        }
    }
    for row in rows.garbage.values() {
        let ledger = counted.entry(row.drive).or_default();
        ledger.garbage_chunks += 1;
        ledger.garbage_bytes += u64::from(row.bytes);
    }
    compare(&counted, &rows.drive_ledgers, violations);
}

/// A profile's ledger, if it has one, counts its stripes and the size of their chunks.
pub(crate) fn profile_ledgers_balance(rows: &Loaded, violations: &mut Vec<String>) {
    let count = |id| {
        let stripes = rows.stripes.values().filter(|stripe| stripe.profile() == id);
        let bytes = stripes.clone().map(|stripe| stripe.positions.len() as u64 * u64::from(stripe.shape.chunk_bytes));
        (id, ProfileLedgerRow { stripes: stripes.count() as u64, bytes: bytes.sum() })
    };
    compare(&rows.profile_ledgers.keys().copied().map(count).collect(), &rows.profile_ledgers, violations);
}

/// The index and the totals of inline extents match the extent rows.
pub(crate) fn inline_ledger_balances(rows: &Loaded, violations: &mut Vec<String>) {
    let mut counted = InlineLedgerRow::default();
    for (id, extent) in &rows.extents {
        let inline = matches!(extent.place, ExtentPlace::Inline { .. });
        if inline != rows.inline.contains_key(id) {
            violations.push(format!("the inline index disagrees with {id:?} (inline: {inline})"));
        }
        if inline {
            counted.extents += 1;
            counted.bytes += u64::from(extent.length);
        }
    }
    for id in rows.inline.keys().filter(|id| !rows.extents.contains_key(id)) {
        violations.push(format!("{id:?} is in the inline index but does not exist"));
    }
    let recorded = rows.inline_ledger;
    if recorded.unwrap_or_default() != counted || recorded.is_some_and(|ledger| ledger.extents == 0) {
        violations.push(format!("the inline ledger records {recorded:?}, but the count is {counted:?}"));
    }
}

/// The frames of each compressed extent match its lengths, and the ledger has their totals.
pub(crate) fn compression_ledger_balances(rows: &Loaded, violations: &mut Vec<String>) {
    let mut counted = None::<CompressionLedgerRow>;
    for (id, extent) in &rows.extents {
        if extent.frames.as_ref().is_some_and(|frames| !frames.is_valid_for(extent.length)) {
            violations.push(format!("the frames of {id:?} do not match its lengths"));
        }
        if let Some(frames) = &extent.frames {
            let counted = counted.get_or_insert_default();
            counted.logical_bytes += u64::from(frames.logical_length);
            counted.stored_bytes += u64::from(extent.length);
        }
    }
    let recorded = rows.compression_ledger;
    if recorded != counted {
        violations.push(format!("the compression ledger records {recorded:?}, but the count is {counted:?}"));
    }
}

pub(crate) fn compare<K: Ord + core::fmt::Debug, L: PartialEq + core::fmt::Debug>(
    counted: &BTreeMap<K, L>,
    recorded: &BTreeMap<K, L>,
    violations: &mut Vec<String>,
) {
    for (id, counted) in counted {
        let recorded = recorded.get(id);
        if recorded != Some(counted) {
            violations.push(format!("{id:?}: the ledger records {recorded:?}, but the count is {counted:?}"));
        }
    }
    for id in recorded.keys().filter(|id| !counted.contains_key(id)) {
        violations.push(format!("{id:?} has a ledger but does not exist"));
    }
}
