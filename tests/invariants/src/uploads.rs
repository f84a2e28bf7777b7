//! Checks multipart uploads, their ledgers, and bucket configurations.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::BucketId;
use cairn_core::units::PARTS_MAX;

use crate::Loaded;
use cairn_state_machine::rows::upload::{BucketUploadsRow, UploadId, UploadLedgerRow};

/// Each part belongs to an upload that is open or retiring, and no upload is both.
pub(crate) fn parts_have_an_upload(rows: &Loaded, violations: &mut Vec<String>) {
    let mut open = BTreeSet::new();
    for (bucket, key, upload) in rows.uploads.keys() {
        if !rows.buckets.contains_key(bucket) {
            violations.push(format!("an upload of {key:?} is in nonexistent {bucket:?}"));
        }
        if !open.insert(*upload) {
            violations.push(format!("two uploads have the id {upload}"));
        }
    }
    for ((upload, number), part) in &rows.parts {
        if *number == 0 || *number > PARTS_MAX {
            violations.push(format!("upload {upload} has the invalid part number {number}"));
        }
        if !open.contains(upload) && !rows.upload_retirements.contains_key(upload) {
            violations.push(format!("part {number} of upload {upload} is unreachable"));
        }
        let bytes = rows.bytes_of(&part.content);
        if bytes != part.size {
            violations.push(format!("part {number} of upload {upload} has {} bytes and refers to {bytes}", part.size));
        }
    }
    for (upload, retirement) in &rows.upload_retirements {
        if open.contains(upload) {
            violations.push(format!("upload {upload} is open and retiring"));
        }
        if rows.parts.range((*upload, 0)..(*upload, retirement.next_part)).next().is_some() {
            violations
                .push(format!("upload {upload} has parts below its retirement position {}", retirement.next_part));
        }
    }
}

/// The ledger of each upload must match its parts, and the upload ledger of each bucket must match its uploads.
pub(crate) fn upload_ledgers_balance(rows: &Loaded, violations: &mut Vec<String>) {
    let mut uploads: BTreeMap<UploadId, UploadLedgerRow> =
        rows.uploads.keys().map(|(_, _, upload)| (*upload, UploadLedgerRow::default())).collect();
    for ((upload, _), part) in &rows.parts {
        // The parts of a retiring upload are not counted.
        if let Some(ledger) = uploads.get_mut(upload) {
            ledger.parts += 1;
            ledger.bytes += part.size;
        }
    }
    let mut buckets: BTreeMap<BucketId, BucketUploadsRow> = BTreeMap::new();
    for (bucket, _, upload) in rows.uploads.keys() {
        let ledger = buckets.entry(*bucket).or_default();
        ledger.uploads += 1;
        ledger.bytes += uploads.get(upload).map_or(0, |ledger| ledger.bytes);
        ledger.parts += uploads.get(upload).map_or(0, |ledger| u64::from(ledger.parts));
    }
    // `replaced` cannot be recomputed from the parts, so leave it out of the comparison.
    let counts =
        |(upload, ledger): (&UploadId, &UploadLedgerRow)| (*upload, UploadLedgerRow { replaced: None, ..*ledger });
    super::ledgers::compare(&uploads, &rows.upload_ledgers.iter().map(counts).collect(), violations);
    super::ledgers::compare(&buckets, &rows.bucket_uploads, violations);
}

/// Each configuration belongs to an existing bucket and is stored under its own kind.
pub(crate) fn configurations_have_a_bucket(rows: &Loaded, violations: &mut Vec<String>) {
    for ((bucket, kind), row) in &rows.bucket_configs {
        if !rows.buckets.contains_key(bucket) || row.config.kind() != *kind {
            violations.push(format!("misplaced {kind:?} configuration of {bucket:?}: {:?}", row.config));
        }
    }
}
