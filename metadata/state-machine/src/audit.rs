//! Verifies the ledgers and reference counts against the rows at one log index (invariant 11).
//!
//! The audit runs in bounded steps. Its memory grows with the number of buckets, users, drives and open uploads, but not with
//! the number of objects.
//!
//! ```text
//! pass 1, all rows in key order
//!   usage per owner, drive and upload    -> counted, and compared with the ledger rows at the end
//!   each reference, each live extent     -> its target's hash is added to one of 4,096 sums
//!   each recorded reference count        -> subtracted from the same sum
//! pass 2, only if a sum is not zero
//!   the items that hash to such a sum    -> counted individually
//! ```
//!
//! A sum is zero if all of its counts are correct; two errors cancel out in 128 bits with negligible probability. The
//! references of a billion extents are thus verified in 64 KiB.
//!
//! [`crate::check`] is an independent implementation that checks more, but loads all rows into memory.

mod item;

use core::fmt;
use core::ops::ControlFlow;
use std::collections::BTreeMap;

use cairn_core::{BucketId, BucketName, DriveId, ExtentId, ObjectKey};

use self::item::Item;
use crate::arithmetic::Arithmetic;
use crate::row::{Row, Table};
use crate::rows::backup::BackupFileRow;
use crate::rows::bucket::{BucketLedgerRow, BucketRow, Usage};
use crate::rows::change::ChangeRow;
use crate::rows::commit_token::CommitTokenRow;
use crate::rows::consumer::{ConsumerRow, FailureRow};
use crate::rows::extent::{CompressionLedgerRow, ExtentPlace, ExtentRow};
use crate::rows::foreign_id::ForeignIdRow;
use crate::rows::garbage::GarbageRow;
use crate::rows::history::{DeletedBucketRow, HistoryRow, PastRow, SnapshotRow, is_pin};
use crate::rows::identity::{EntityId, EntityRow};
use crate::rows::inline::InlineLedgerRow;
use crate::rows::limit::{HistoryPayers, HistoryUsageRow};
use crate::rows::manifest::{ManifestPageRow, ManifestPartsRow, ManifestRow, ManifestState};
use crate::rows::migration::MigrationRow;
use crate::rows::object::{Content, ExtentRange, ObjectRow, OlderVersionRow};
use crate::rows::owner::OwnerRow;
use crate::rows::pack::{CopyLedgerRow, CopyQueueRow, ExtentCopy, PackRow, PackTotals};
use crate::rows::profile::{ProfileId, ProfileLedgerRow};
use crate::rows::stripe::{StripeLiveRow, StripeRow};
use crate::rows::target::TargetRow;
use crate::rows::topology::{DriveLedgerRow, DriveRow};
use crate::rows::trail::{TrailLedgerRow, TrailRow, TrailShare};
use crate::rows::upload::{BucketUploadsRow, PartRow, UploadId, UploadLedgerRow, UploadRow};
use crate::source::{RowError, RowSource};

/// The number of sums over which the items are spread. More sums leave fewer items to count in the second pass, but cost 16 bytes
/// each.
const SUMS: usize = 4096;

/// Limits the second pass to a few MiB. Further items only mark the report as truncated.
const ITEMS_MAX: usize = 65_536;

const MISMATCHES_MAX: usize = 1000;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AuditReport {
    pub rows: u64,
    pub buckets: BTreeMap<BucketId, (Option<BucketName>, BucketLedgerRow)>,
    pub drives: BTreeMap<DriveId, DriveLedgerRow>,
    pub inline: InlineLedgerRow,
    pub stripes: u64,
    pub extents: u64,
    /// Empty if the audit passed.
    pub mismatches: Vec<Mismatch>,
    /// Whether some mismatches may have been omitted.
    pub truncated: bool,
}

/// A recorded count that differs from the actual one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mismatch {
    pub subject: String,
    pub recorded: String,
    pub counted: String,
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: the ledger says {}, but the audit counted {}", self.subject, self.recorded, self.counted)
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Count {
    recorded: u64,
    counted: u64,
}

#[derive(Debug)]
enum Pass {
    /// All items are added to the sums.
    Sums,
    /// The items of nonzero sums are counted individually.
    Items,
    Done,
}

/// An audit in progress. Every step must read the same snapshot.
#[derive(Debug)]
pub struct Audit {
    pass: Pass,
    next: Vec<u8>,
    rows: u64,
    sums: Vec<u128>,
    items: BTreeMap<Item, Count>,
    counted: Ledger,
    recorded: Ledger,
    bucket_names: BTreeMap<BucketId, BucketName>,
    accounts_of_buckets: BTreeMap<BucketId, EntityId>,
    /// The bucket and the writer of each upload.
    uploads: BTreeMap<UploadId, (BucketId, Option<EntityId>)>,
    stripes: u64,
    extents: u64,
    mismatches: Vec<Mismatch>,
    truncated: bool,
}

#[derive(Debug, Default)]
struct Ledger {
    buckets: BTreeMap<BucketId, BucketLedgerRow>,
    drives: BTreeMap<DriveId, DriveLedgerRow>,
    profiles: BTreeMap<ProfileId, ProfileLedgerRow>,
    uploads: BTreeMap<UploadId, UploadLedgerRow>,
    bucket_uploads: BTreeMap<BucketId, BucketUploadsRow>,
    buckets_of_owners: BTreeMap<String, u64>,
    usage: BTreeMap<EntityId, Usage>,
    history_usage: BTreeMap<EntityId, u64>,
    /// The entities of each account, by kind.
    entities: BTreeMap<EntityId, [u64; 6]>,
    inline: InlineLedgerRow,
    compression: CompressionLedgerRow,
    trail_bytes: BTreeMap<TrailShare, u64>,
    copies: CopyCounts,
    histories: BTreeMap<BucketId, HistoryLedger>,
    users_of_targets: BTreeMap<String, u32>,
    failures: BTreeMap<(BucketId, String), u32>,
}

/// The counters of a [`CopyLedgerRow`].
#[derive(Debug, Default, PartialEq)]
struct CopyCounts {
    totals: PackTotals,
    queued_bytes: u64,
    kept_bytes: u64,
}

/// The counters of a [`HistoryRow`].
#[derive(Debug, Default, PartialEq)]
struct HistoryLedger {
    past_bytes: u64,
    change_bytes: u64,
    snapshots: u64,
    pins: u64,
}

impl Default for Audit {
    fn default() -> Self {
        Self {
            pass: Pass::Sums,
            next: Vec::new(),
            rows: 0,
            sums: vec![0; SUMS],
            items: BTreeMap::new(),
            counted: Ledger::default(),
            recorded: Ledger::default(),
            bucket_names: BTreeMap::new(),
            accounts_of_buckets: BTreeMap::new(),
            uploads: BTreeMap::new(),
            stripes: 0,
            extents: 0,
            mismatches: Vec::new(),
            truncated: false,
        }
    }
}

impl Audit {
    /// Reads up to `rows_max` more rows. Returns `true` when the audit is complete.
    pub fn step(&mut self, rows: &dyn RowSource, rows_max: usize) -> Result<bool, RowError> {
        assert!(rows_max > 0, "a step must read at least one row");
        if matches!(self.pass, Pass::Done) {
            return Ok(true);
        }
        let from = core::mem::take(&mut self.next);
        let (mut read, mut failure, mut next) = (0, None, None);
        rows.scan(&from, None, &mut |key, value| {
            read += 1;
            if let Err(error) = self.row(rows, key, value) {
                failure = Some(error);
                return ControlFlow::Break(());
            }
            if read < rows_max {
                return ControlFlow::Continue(());
            }
            next = Some([key, &[0]].concat());
            ControlFlow::Break(())
        })?;
        if let Some(error) = failure {
            return Err(error);
        }
        if matches!(self.pass, Pass::Sums) {
            self.rows.accumulate(read as u64);
        }
        match next {
            Some(next) => self.next = next,
            None => self.end_pass(),
        }
        Ok(matches!(self.pass, Pass::Done))
    }

    pub fn rows(&self) -> u64 {
        self.rows
    }

    /// Returns the result. [`Self::step`] must have returned `true`.
    pub fn finish(self) -> AuditReport {
        assert!(matches!(self.pass, Pass::Done), "the audit is not complete");
        let Self { rows, counted, mut bucket_names, stripes, extents, mismatches, truncated, .. } = self;
        let buckets = counted.buckets.into_iter().map(|(id, ledger)| (id, (bucket_names.remove(&id), ledger)));
        let (buckets, drives, inline) = (buckets.collect(), counted.drives, counted.inline);
        AuditReport { rows, buckets, drives, inline, stripes, extents, mismatches, truncated }
    }

    fn end_pass(&mut self) {
        match self.pass {
            Pass::Sums if self.sums.iter().any(|sum| *sum != 0) => self.pass = Pass::Items,
            Pass::Sums | Pass::Items => {
                self.pass = Pass::Done;
                self.compare();
            }
            Pass::Done => unreachable!("a completed audit reads no rows"),
        }
    }

    fn row(&mut self, rows: &dyn RowSource, key: &[u8], value: &[u8]) -> Result<(), RowError> {
        let is = |table: Table| key.first() == Some(&(table as u8));
        if is(Table::Object) {
            let row = ObjectRow::decode(key, value)?;
            let (bucket, name) = ObjectRow::parse_key(key)?;
            self.foreign_id(bucket, &name, &row);
            self.version(rows, bucket, &row, true)?;
        } else if is(Table::OlderVersion) {
            let OlderVersionRow(row) = OlderVersionRow::decode(key, value)?;
            let (bucket, name, _) = OlderVersionRow::parse_key(key)?;
            self.foreign_id(bucket, &name, &row);
            self.version(rows, bucket, &row, false)?;
        } else if is(Table::Past) {
            let ((bucket, name, _), past) = (PastRow::parse_key(key)?, PastRow::decode(key, value)?);
            if self.is_summing() {
                self.count_history(past.payers, past.bytes(&name));
                self.counted.histories.entry(bucket).or_default().past_bytes.accumulate(past.bytes(&name));
            }
            if past.removed {
                self.foreign_id(bucket, &name, &past.row);
            }
            self.version_content(rows, bucket, &past.row)?;
        } else if is(Table::ForeignId) {
            self.tally(Item::foreign_id(&ForeignIdRow::parse_key(key)?), 1, 0);
        } else if is(Table::Extent) {
            let row = ExtentRow::decode(key, value)?;
            self.extent(ExtentRow::parse_key(key)?, &row);
        } else if is(Table::Part) {
            self.part(rows, key, value)?;
        } else if is(Table::ManifestPage) {
            let page = ManifestPageRow::decode(key, value)?;
            page.ranges.iter().for_each(|range| self.tally(Item::Extent(range.extent), 0, 1));
        } else if is(Table::BackupFile) {
            self.tally(Item::Extent(BackupFileRow::decode(key, value)?.extent), 0, 1);
        } else if is(Table::ManifestParts) {
            let page = ManifestPartsRow::decode(key, value)?;
            page.parts.iter().for_each(|part| self.content(&part.content));
        } else if is(Table::Manifest) {
            let row = ManifestRow::decode(key, value)?;
            if let ManifestState::Referenced(references) = row.state {
                self.tally(Item::Manifest(ManifestRow::parse_key(key)?), u64::from(references), 0);
            }
        } else if is(Table::StripeLive) {
            let (id, row) = (StripeLiveRow::parse_key(key)?, StripeLiveRow::decode(key, value)?);
            self.tally(Item::Extents(id), u64::from(row.extents), 0);
            self.tally(Item::Bytes(id), row.bytes, 0);
            self.tally(Item::Copied(id), row.copied.unwrap_or(0).into(), 0);
        } else if is(Table::Pack) {
            let row = PackRow::decode(key, value)?;
            self.tally(Item::PackBytes(row.file.id), row.live_bytes, 0);
            self.tally(Item::RemoteBytes(row.file.id), row.remote_bytes, 0);
            if self.is_summing() {
                self.counted.copies.totals.accumulate(PackTotals::of(&row));
            }
        } else if is(Table::CopyQueue) {
            let (_, extent) = CopyQueueRow::parse_key(key)?;
            let is_kept = CopyQueueRow::decode(key, value)?.is_kept;
            self.tally(Item::Queued(extent), 0, 1);
            self.tally(Item::Extent(extent), 0, is_kept.into());
            if is_kept && self.is_summing() {
                self.counted
                    .copies
                    .kept_bytes
                    .accumulate(ExtentRow::get(rows, &extent)?.map_or(0, |row| row.length.into()));
            }
        } else if self.is_summing() {
            self.ledger_row(key, value)?;
        }
        Ok(())
    }

    /// Handles the rows that only the first pass needs.
    #[expect(clippy::too_many_lines, reason = "one short branch per table")]
    fn ledger_row(&mut self, key: &[u8], value: &[u8]) -> Result<(), RowError> {
        let is = |table: Table| key.first() == Some(&(table as u8));
        if is(Table::Drive) {
            self.counted.drives.entry(DriveRow::parse_key(key)?).or_default();
        } else if is(Table::Bucket) {
            let id = BucketRow::parse_key(key)?;
            self.counted.buckets.entry(id).or_default();
            let row = BucketRow::decode(key, value)?;
            self.accounts_of_buckets.extend(row.charged_account().map(|account| (id, account)));
            self.counted.buckets_of_owners.entry(row.owner).or_default().accumulate(1);
            self.bucket_names.insert(id, row.name);
        } else if is(Table::Owner) {
            let buckets = OwnerRow::decode(key, value)?.buckets;
            if buckets > 0 {
                self.recorded.buckets_of_owners.insert(OwnerRow::parse_key(key)?, buckets);
            }
        } else if is(Table::Entity) {
            let (id, row) = (EntityRow::parse_key(key)?, EntityRow::decode(key, value)?);
            self.recorded.entities.extend(row.counts.filter(|counts| *counts != [0; 6]).map(|counts| (id, counts)));
            if id != EntityId::DEFAULT_ACCOUNT {
                let counts = self.counted.entities.entry(row.entity.name_key().account).or_default();
                counts[row.entity.kind() as usize].accumulate(1);
            }
        } else if is(Table::Upload) {
            let (bucket, _, upload) = UploadRow::parse_key(key)?;
            self.counted.uploads.insert(upload, UploadLedgerRow::default());
            self.counted.bucket_uploads.entry(bucket).or_default().uploads.accumulate(1);
            self.uploads.insert(upload, (bucket, UploadRow::decode(key, value)?.writer));
        } else if is(Table::Usage) {
            self.recorded.usage.insert(Usage::parse_key(key)?, Usage::decode(key, value)?);
        } else if is(Table::Stripe) {
            self.stripes.accumulate(1);
            let row = StripeRow::decode(key, value)?;
            let profile = self.counted.profiles.entry(row.profile()).or_default();
            profile.stripes.accumulate(1);
            profile.bytes.accumulate(ProfileLedgerRow::bytes_of(row.shape));
            for placed in &row.positions {
                let ledger = self.counted.drives.entry(placed.drive).or_default();
                ledger.chunks.accumulate(1);
                ledger.bytes.accumulate(u64::from(row.shape.chunk_bytes));
            }
        } else if is(Table::Garbage) {
            let row = GarbageRow::decode(key, value)?;
            let ledger = self.counted.drives.entry(row.drive).or_default();
            ledger.garbage_chunks.accumulate(1);
            ledger.garbage_bytes.accumulate(u64::from(row.bytes));
        } else if is(Table::BucketLedger) {
            self.recorded.buckets.insert(BucketLedgerRow::parse_key(key)?, BucketLedgerRow::decode(key, value)?);
        } else if is(Table::DriveLedger) {
            let counts = DriveLedgerRow { abandoned: None, ..DriveLedgerRow::decode(key, value)? };
            self.recorded.drives.insert(DriveLedgerRow::parse_key(key)?, counts);
        } else if is(Table::ProfileLedger) {
            let id = ProfileLedgerRow::parse_key(key)?;
            self.recorded.profiles.insert(id, ProfileLedgerRow::decode(key, value)?);
            self.counted.profiles.entry(id).or_default();
        } else if is(Table::BucketUploads) {
            self.recorded
                .bucket_uploads
                .insert(BucketUploadsRow::parse_key(key)?, BucketUploadsRow::decode(key, value)?);
        } else if is(Table::UploadLedger) {
            // `replaced` is not a counter, so leave it out of the comparison.
            let row = UploadLedgerRow { replaced: None, ..UploadLedgerRow::decode(key, value)? };
            self.recorded.uploads.insert(UploadLedgerRow::parse_key(key)?, row);
        } else if is(Table::InlineLedger) {
            self.recorded.inline = InlineLedgerRow::decode(key, value)?;
        } else if is(Table::CompressionLedger) {
            self.recorded.compression = CompressionLedgerRow::decode(key, value)?;
        } else if is(Table::CopyLedger) {
            let CopyLedgerRow { totals, queued_bytes, kept_bytes, .. } = CopyLedgerRow::decode(key, value)?;
            self.recorded.copies = CopyCounts { totals, queued_bytes, kept_bytes };
        } else if is(Table::History) {
            let id = HistoryRow::parse_key(key)?;
            let HistoryRow { past_bytes, change_bytes, snapshots, pins, .. } = HistoryRow::decode(key, value)?;
            self.recorded.histories.insert(id, HistoryLedger { past_bytes, change_bytes, snapshots, pins });
            self.counted.histories.entry(id).or_default();
        } else if is(Table::Change) {
            let change = ChangeRow::decode(key, value)?;
            self.count_history(change.payers, change.bytes());
            let ledger = self.counted.histories.entry(ChangeRow::parse_key(key)?.0).or_default();
            ledger.change_bytes.accumulate(change.bytes());
        } else if is(Table::CommitToken) {
            let token = CommitTokenRow::decode(key, value)?;
            self.count_history(token.payers, token.bytes());
        } else if is(Table::HistoryUsage) {
            self.recorded
                .history_usage
                .insert(HistoryUsageRow::parse_key(key)?, HistoryUsageRow::decode(key, value)?.bytes);
        } else if is(Table::Snapshot) {
            self.count_history(SnapshotRow::decode(key, value)?.payers, SnapshotRow::BYTES);
            let (bucket, _, name) = SnapshotRow::parse_key(key)?;
            let ledger = self.counted.histories.entry(bucket).or_default();
            let count = if is_pin(&name) { &mut ledger.pins } else { &mut ledger.snapshots };
            count.accumulate(1);
        } else if is(Table::Target) {
            self.recorded.users_of_targets.insert(TargetRow::parse_key(key)?, TargetRow::decode(key, value)?.users);
            self.counted.users_of_targets.entry(TargetRow::parse_key(key)?).or_default();
        } else if is(Table::Consumer) {
            let id = ConsumerRow::parse_key(key)?;
            self.counted.users_of_targets.entry(id.1.clone()).or_default().accumulate(1);
            self.counted.failures.entry(id.clone()).or_default();
            self.recorded.failures.insert(id, ConsumerRow::decode(key, value)?.failures);
        } else if is(Table::Failure) {
            let (bucket, target, _) = FailureRow::parse_key(key)?;
            self.counted.failures.entry((bucket, target)).or_default().accumulate(1);
        } else if is(Table::Migration) {
            let row = MigrationRow::decode(key, value)?;
            if !row.state.has_ended() {
                self.counted.users_of_targets.entry(row.settings.target).or_default().accumulate(1);
            }
        } else if is(Table::Trail) {
            let record = TrailRow::decode(key, value)?;
            self.counted.trail_bytes.entry(record.note.share()).or_default().accumulate(record.bytes());
        } else if is(Table::TrailLedger) {
            self.recorded
                .trail_bytes
                .insert(TrailLedgerRow::parse_key(key)?, TrailLedgerRow::decode(key, value)?.bytes);
        } else if is(Table::DeletedBucket) {
            let owner = DeletedBucketRow::decode(key, value)?.row.owner;
            self.counted.buckets_of_owners.entry(owner).or_default().accumulate(1);
        }
        Ok(())
    }

    fn count_usage(&mut self, bucket: BucketId, writer: Option<EntityId>, usage: Usage) {
        for payer in self.accounts_of_buckets.get(&bucket).copied().into_iter().chain(writer) {
            self.counted.usage.entry(payer).or_default().accumulate(usage);
        }
    }

    fn count_history(&mut self, payers: Option<HistoryPayers>, bytes: u64) {
        for payer in HistoryPayers::ids(payers) {
            self.counted.history_usage.entry(payer).or_default().accumulate(bytes);
        }
    }

    fn is_summing(&self) -> bool {
        matches!(self.pass, Pass::Sums)
    }

    fn version(
        &mut self,
        rows: &dyn RowSource,
        bucket: BucketId,
        row: &ObjectRow,
        newest: bool,
    ) -> Result<(), RowError> {
        let object = row.object();
        if self.is_summing() {
            self.count_usage(bucket, row.writer, row.usage());
            let ledger = self.counted.buckets.entry(bucket).or_default();
            ledger.objects.accumulate(u64::from(newest && object.is_some()));
            ledger.versions.accumulate(1);
            ledger.bytes.accumulate(object.map_or(0, |(attributes, _)| attributes.size));
        }
        self.version_content(rows, bucket, row)
    }

    fn foreign_id(&mut self, bucket: BucketId, key: &ObjectKey, row: &ObjectRow) {
        if let Some(key) = ForeignIdRow::key_of(bucket, key, row) {
            self.tally(Item::foreign_id(&key), 0, 1);
        }
    }

    fn version_content(&mut self, rows: &dyn RowSource, bucket: BucketId, row: &ObjectRow) -> Result<(), RowError> {
        let Some((attributes, content)) = row.object() else { return Ok(()) };
        self.content(content);
        self.check_size(rows, content, attributes.size, || format!("version {} in bucket {bucket}", row.version))
    }

    fn part(&mut self, rows: &dyn RowSource, key: &[u8], value: &[u8]) -> Result<(), RowError> {
        let row = PartRow::decode(key, value)?;
        self.content(&row.content);
        self.check_size(rows, &row.content, row.size, || format!("part {:?}", key))?;
        let (upload, _) = PartRow::parse_key(key)?;
        // The parts of a completed or aborted upload can remain for a while, but no longer count in any ledger.
        if self.is_summing()
            && let Some(ledger) = self.counted.uploads.get_mut(&upload)
        {
            ledger.parts.accumulate(1);
            ledger.bytes.accumulate(row.size);
        }
        Ok(())
    }

    fn extent(&mut self, id: ExtentId, row: &ExtentRow) {
        self.tally(Item::Extent(id), u64::from(row.references), 0);
        match row.place {
            ExtentPlace::Inline { .. } if self.is_summing() => {
                self.counted.inline.extents.accumulate(1);
                self.counted.inline.bytes.accumulate(u64::from(row.length));
            }
            ExtentPlace::Inline { .. } | ExtentPlace::Remote => {}
            ExtentPlace::Stripe { stripe, .. } => {
                self.tally(Item::Extents(stripe), 0, 1);
                self.tally(Item::Bytes(stripe), 0, u64::from(row.length));
                row.packed().iter().for_each(|_| self.tally(Item::Copied(stripe), 0, 1));
            }
        }
        match row.copy {
            Some(ExtentCopy::Queued(_)) => {
                self.tally(Item::Queued(id), 1, 0);
                let bytes = if self.is_summing() { row.length.into() } else { 0 };
                self.counted.copies.queued_bytes.accumulate(bytes);
            }
            Some(ExtentCopy::Packed(position)) => {
                self.tally(Item::PackBytes(position.pack), 0, row.length.into());
                self.tally(Item::RemoteBytes(position.pack), 0, row.remote_bytes());
            }
            None => {}
        }
        if let Some(compressed) = CompressionLedgerRow::of(row).filter(|_| self.is_summing()) {
            self.counted.compression.accumulate(compressed);
        }
        self.extents.accumulate(u64::from(self.is_summing()));
    }

    fn content(&mut self, content: &Content) {
        match content {
            Content::Ranges(ranges) => ranges.iter().for_each(|range| self.tally(Item::Extent(range.extent), 0, 1)),
            Content::Manifest(id) => self.tally(Item::Manifest(*id), 0, 1),
        }
    }

    /// Checks that the recorded size equals the size of the content.
    fn check_size(
        &mut self,
        rows: &dyn RowSource,
        content: &Content,
        size: u64,
        subject: impl FnOnce() -> String,
    ) -> Result<(), RowError> {
        if !self.is_summing() {
            return Ok(());
        }
        let bytes = match content {
            Content::Ranges(ranges) => ExtentRange::total_length(ranges),
            Content::Manifest(id) => ManifestRow::get(rows, id)?.map_or(0, |manifest| manifest.bytes),
        };
        if bytes != size {
            self.report(subject(), format!("{size} bytes"), format!("{bytes} bytes of extents"));
        }
        Ok(())
    }

    fn tally(&mut self, item: Item, recorded: u64, counted: u64) {
        let hash = item.hash();
        let sum = (hash >> 116) as usize % SUMS;
        match self.pass {
            Pass::Sums => {
                let add = hash.wrapping_mul(u128::from(counted)).wrapping_sub(hash.wrapping_mul(u128::from(recorded)));
                self.sums[sum] = self.sums[sum].wrapping_add(add);
            }
            Pass::Items if self.sums[sum] == 0 => {}
            Pass::Items => {
                if self.items.len() >= ITEMS_MAX && !self.items.contains_key(&item) {
                    self.truncated = true;
                    return;
                }
                let count = self.items.entry(item).or_default();
                count.recorded.accumulate(recorded);
                count.counted.accumulate(counted);
            }
            Pass::Done => unreachable!("a completed audit reads no rows"),
        }
    }

    fn report(&mut self, subject: String, recorded: String, counted: String) {
        if self.mismatches.len() < MISMATCHES_MAX {
            self.mismatches.push(Mismatch { subject, recorded, counted });
        } else {
            self.truncated = true;
        }
    }

    fn compare(&mut self) {
        for (item, count) in core::mem::take(&mut self.items) {
            if count.recorded != count.counted {
                self.report(item.to_string(), count.recorded.to_string(), count.counted.to_string());
            }
        }
        for (upload, (bucket, writer)) in core::mem::take(&mut self.uploads) {
            let of_upload = self.counted.uploads.get(&upload).copied().unwrap_or_default();
            self.count_usage(bucket, writer, of_upload.usage());
            let of_bucket = self.counted.bucket_uploads.entry(bucket).or_default();
            of_bucket.bytes.accumulate(of_upload.bytes);
            of_bucket.parts.accumulate(u64::from(of_upload.parts));
        }
        let names = &self.bucket_names;
        let name = |id: &BucketId| names.get(id).map_or_else(|| id.to_string(), BucketName::to_string);
        let mut found = differences(&self.counted.buckets, &self.recorded.buckets, |id| format!("bucket {}", name(id)));
        found.extend(differences(&self.counted.drives, &self.recorded.drives, |id| format!("drive {id}")));
        self.counted.profiles.retain(|id, _| self.recorded.profiles.contains_key(id));
        found.extend(differences(&self.counted.profiles, &self.recorded.profiles, |id| format!("profile {}", id.0)));
        found.extend(differences(&self.counted.uploads, &self.recorded.uploads, |id| format!("upload {}", id.0)));
        let (counted, recorded) = (&self.counted.bucket_uploads, &self.recorded.bucket_uploads);
        found.extend(differences(counted, recorded, |id| format!("uploads to bucket {}", name(id))));
        let (counted, recorded) = (&self.counted.histories, &self.recorded.histories);
        found.extend(differences(counted, recorded, |id| format!("history of bucket {}", name(id))));
        let (counted, recorded) = (&self.counted.users_of_targets, &self.recorded.users_of_targets);
        found.extend(differences(counted, recorded, |target| format!("users of target {target}")));
        let (counted, recorded) = (&self.counted.failures, &self.recorded.failures);
        found.extend(differences(counted, recorded, |(id, to)| format!("failures of bucket {} to {to}", name(id))));
        let (counted, recorded) = (&self.counted.buckets_of_owners, &self.recorded.buckets_of_owners);
        found.extend(differences(counted, recorded, |owner| format!("buckets of owner {owner}")));
        found.extend(differences(&self.counted.entities, &self.recorded.entities, |id| {
            format!("entities of account {id}")
        }));
        found.extend(differences(&self.counted.usage, &self.recorded.usage, |id| {
            format!("usage of account or user {id}")
        }));
        found.extend(differences(&self.counted.history_usage, &self.recorded.history_usage, |id| {
            format!("history of account or user {id}")
        }));
        found.extend(differences(&self.counted.trail_bytes, &self.recorded.trail_bytes, |share| {
            format!("audit trail of account {} ({:?})", share.account, share.topic)
        }));
        if self.counted.inline != self.recorded.inline {
            let (recorded, counted) = (format!("{:?}", self.recorded.inline), format!("{:?}", self.counted.inline));
            found.push(("inline extents".into(), recorded, counted));
        }
        if self.counted.compression != self.recorded.compression {
            let [recorded, counted] = [&self.recorded, &self.counted].map(|ledger| format!("{:?}", ledger.compression));
            found.push(("compressed extents".into(), recorded, counted));
        }
        if self.counted.copies != self.recorded.copies {
            let [recorded, counted] = [&self.recorded, &self.counted].map(|ledger| format!("{:?}", ledger.copies));
            found.push(("copies in the backup".into(), recorded, counted));
        }
        for (subject, recorded, counted) in found {
            self.report(subject, recorded, counted);
        }
    }
}

/// Returns the subject, recorded value and counted value of each difference.
fn differences<K: Ord, L: PartialEq + fmt::Debug>(
    counted: &BTreeMap<K, L>,
    recorded: &BTreeMap<K, L>,
    subject: impl Fn(&K) -> String,
) -> Vec<(String, String, String)> {
    let describe = |ledger: Option<&L>| ledger.map_or_else(|| "nothing".to_owned(), |ledger| format!("{ledger:?}"));
    let mut ids: Vec<&K> = counted.keys().chain(recorded.keys()).collect();
    ids.sort();
    ids.dedup();
    ids.retain(|id| counted.get(id) != recorded.get(id));
    ids.into_iter().map(|id| (subject(id), describe(recorded.get(id)), describe(counted.get(id)))).collect()
}
