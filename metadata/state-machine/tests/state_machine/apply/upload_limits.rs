//! At the S3 size and part limits, every operation stays within its budget (invariant 13) and every retirement makes
//! progress.

use std::cell::Cell;
use std::ops::ControlFlow;

use cairn_core::units::{MANIFEST_PAGE_PARTS_MAX, MIB, OBJECT_BYTES_MAX, PARTS_MAX};
use cairn_state_machine::operation::{ByteRange, OPERATION_BYTES_MAX, OPERATION_ROWS_MAX};
use cairn_state_machine::row::Table;
use cairn_state_machine::rows::extent::{ExtentPlace, ExtentRow};
use cairn_state_machine::rows::manifest::{ManifestPageRow, ManifestRow, ManifestState, RetirementRow};
use cairn_state_machine::rows::object::{Content, ExtentRange, ObjectRow};
use cairn_state_machine::rows::stripe::{StripeLiveRow, StripeRow};
use cairn_state_machine::rows::upload::{BucketUploadsRow, PartRow, UploadLedgerRow, UploadRetirementRow};

use super::*;

/// The number of operations, and the maximum rows and bytes of any one.
#[derive(Debug, Default, Clone, Copy)]
struct Cost {
    operations: usize,
    rows: usize,
    bytes: usize,
}

impl Cost {
    fn run(&mut self, harness: &mut Harness, operation: Operation) -> Outcome {
        let description = format!("{:.80?}", operation);
        let (outcome, (rows, bytes)) = harness.measured(GATEWAY, operation);
        assert!(rejection(&outcome).is_none(), "{description}: {outcome:?}");
        assert!(
            rows <= OPERATION_ROWS_MAX && bytes <= OPERATION_BYTES_MAX,
            "{description}: {rows} rows, {bytes} bytes"
        );
        *self = Self { operations: self.operations + 1, rows: self.rows.max(rows), bytes: self.bytes.max(bytes) };
        outcome
    }
}

fn put<R: Row>(harness: &mut Harness, key: &R::Key, row: R) {
    harness.rows.apply([(R::key(key), Some(row.encode()))]);
}

/// Runs all retirements to completion and returns their cost.
fn retire_all(harness: &mut Harness) -> Cost {
    let mut cost = Cost::default();
    loop {
        let (mut uploads, mut manifests) = (Vec::new(), Vec::new());
        UploadRetirementRow::scan(&harness.rows, &[Table::UploadRetirement as u8], |key, _| {
            uploads.push(key);
            ControlFlow::Continue(())
        })
        .unwrap();
        RetirementRow::scan(&harness.rows, &[Table::Retirement as u8], |key, row| {
            manifests.push((key, row.next_page));
            ControlFlow::Continue(())
        })
        .unwrap();
        if uploads.is_empty() && manifests.is_empty() {
            return cost;
        }
        for upload in uploads {
            cost.run(harness, Operation::RetireUpload { upload });
        }
        for (manifest, page) in manifests {
            cost.run(harness, Operation::RetirePage { manifest, page });
        }
        assert!(cost.operations < 50_000, "retirement makes no progress");
    }
}

/// Fabricates the rows of a 5 TiB upload with 10,000 parts, each with a manifest of about 33 ranges. To keep the test
/// small, all ranges reference one extent, as range copies could.
fn five_tebibytes(harness: &mut Harness, bucket: BucketId) -> (UploadId, Vec<CompletedPart>) {
    let (stripe, extent) = harness.put(bucket, "source");
    let upload = harness.upload(bucket, "a");
    let length = 16 * MIB as u32;
    let row = harness.get::<StripeRow>(&stripe).unwrap();
    let shape = StripeShape { chunk_bytes: 8 << 20, ..row.shape };
    for placed in &row.positions {
        let ledger = harness.get::<DriveLedgerRow>(&placed.drive).unwrap();
        put(harness, &placed.drive, DriveLedgerRow { bytes: 8 << 20, ..ledger });
    }
    put(harness, &stripe, StripeRow { shape, ..row });
    put(harness, &stripe, StripeLiveRow { extents: 1, bytes: u64::from(length), copied: None });
    let mut left = OBJECT_BYTES_MAX;
    let (mut references, mut parts) = (1, Vec::new());
    for number in 1..=PARTS_MAX {
        let size = left / u64::from(PARTS_MAX - number + 1);
        left -= size;
        let manifest = ManifestId(harness.write(GATEWAY));
        let whole = ExtentRange { extent, offset: 0, length };
        let mut ranges = vec![whole; (size / u64::from(length)) as usize];
        ranges.push(ExtentRange { length: (size % u64::from(length)) as u32, ..whole });
        references += ranges.len() as u32;
        put(harness, &(manifest, 0), ManifestPageRow { offset: 0, ranges });
        let state = ManifestState::Referenced(1);
        put(harness, &manifest, ManifestRow { state, pages: 1, bytes: size, parts: None, has_offloaded: None });
        let version = VersionId { index: harness.index, ordinal: number };
        let content = Content::Manifest(manifest);
        let part = PartRow { version, modified: WallTime(1), size, md5: [0; 16], checksum: None, content };
        put(harness, &(upload, number), part);
        parts.push(CompletedPart { number, version });
    }
    assert_eq!(left, 0);
    let ledger = harness.get::<ExtentRow>(&extent).unwrap();
    put(harness, &extent, ExtentRow { references, length, ..ledger });
    put(harness, &upload, UploadLedgerRow { parts: PARTS_MAX, bytes: OBJECT_BYTES_MAX, replaced: None });
    put(harness, &bucket, BucketUploadsRow { uploads: 1, bytes: OBJECT_BYTES_MAX, parts: PARTS_MAX.into() });
    // Adjust the source object to the enlarged extent.
    let name = (bucket, key("source"));
    let mut source = harness.get::<ObjectRow>(&name).unwrap();
    let cairn_state_machine::rows::object::VersionKind::Object { attributes, content } = &mut source.kind else {
        unreachable!()
    };
    (attributes.size, *content) = (u64::from(length), Content::Ranges(vec![ExtentRange { extent, offset: 0, length }]));
    put(harness, &name, source);
    let ledger = harness.get::<cairn_state_machine::rows::bucket::BucketLedgerRow>(&bucket).unwrap();
    put(harness, &bucket, cairn_state_machine::rows::bucket::BucketLedgerRow { bytes: u64::from(length), ..ledger });
    harness.check();
    (upload, parts)
}

#[test]
fn largest_upload_is_processed_in_bounded_steps() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let (upload, parts) = five_tebibytes(&mut harness, bucket);
    let started = std::time::Instant::now();
    let manifest = ManifestId(harness.write(GATEWAY));
    let mut pages = Cost::default();
    for (number, parts) in (0..).zip(parts.chunks(MANIFEST_PAGE_PARTS_MAX)) {
        pages.run(&mut harness, parts_page(bucket, "a", upload, manifest, number, parts));
    }
    assert_eq!(pages.operations, 157);
    let mut completion = Cost::default();
    completion.run(&mut harness, complete(bucket, "a", upload, manifest, Conditions::default()));
    let completed = started.elapsed();
    harness.check();
    let row = harness.get::<ObjectRow>(&(bucket, key("a"))).unwrap();
    assert_eq!(row.object().unwrap().0.size, OBJECT_BYTES_MAX);
    // Copying a range from the middle does not scan the preceding pages.
    let mut copies = Cost::default();
    let copy = ManifestId(harness.write(GATEWAY));
    for page in 0..4 {
        let range = ByteRange { from: (OBJECT_BYTES_MAX / 5 * (u64::from(page) + 1)) | 1, length: 100 * 16 * MIB };
        let (key, version) = (key("a"), row.version);
        copies.run(
            &mut harness,
            Operation::AddSharedPage { manifest: copy, page, bucket, key, version, range, at: None },
        );
    }
    copies.run(&mut harness, Operation::AbandonManifest { manifest: copy, session: GATEWAY });
    let of_copies = retire_all(&mut harness);
    harness.check();
    assert!(harness.get::<UploadRetirementRow>(&upload).is_none());
    assert!(!harness.rows.0.keys().any(|key| key[0] == Table::Part as u8), "the upload is fully retired");
    let mut deletion = Cost::default();
    deletion.run(&mut harness, delete(bucket, "a"));
    let retired = retire_all(&mut harness);
    harness.check();
    assert!(!harness.rows.0.keys().any(|key| key[0] == Table::Manifest as u8));
    // 157 pages of parts, and a page for each part.
    assert_eq!(retired.operations, 157 + 10_000);
    println!("pages {pages:?}, completion {completion:?}, both in {completed:?}; copies {copies:?}");
    println!("upload and copies retired {of_copies:?}; deletion {deletion:?}, retired {retired:?}");
}

/// The test builds the largest possible manifest page: eight extents per part, each in its own stripe on 32 drives.
#[test]
fn largest_parts_page_is_added_in_one_step_and_retired_in_several() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let drives = (DRIVES..32).map(|id| NewDrive { id: DriveId(id), weight: 1, label: String::new() }).collect();
    assert_eq!(harness.one(REPAIR, Operation::RegisterDrives { node: NODE, drives }), Outcome::Done);
    let upload = harness.upload(bucket, "a");
    let shape = StripeShape { geometry: Geometry::new(24, 8).unwrap(), chunk_bytes: 6400, block_bytes: 4096 };
    let mut parts = Vec::new();
    for number in 1..=MANIFEST_PAGE_PARTS_MAX as u16 {
        let stripes: Vec<StripeId> = (0..8).map(|_| StripeId(harness.write(GATEWAY))).collect();
        let make = |&id: &StripeId| {
            let positions = (0..32).map(|drive| PlacedChunk { drive: DriveId(drive), write: id.0 }).collect();
            Operation::CreateStripe { id, shape, positions }
        };
        let extents = stripes.iter().map(|&stripe| in_stripe(stripe, 0)).collect();
        let mut operations: Vec<Operation> = stripes.iter().map(make).collect();
        operations.push(put_part(bucket, "a", upload, number, 800, NewContent::Extents(extents)));
        operations.extend(stripes.iter().map(|&id| Operation::FinalizeStripe { id }));
        let request = Some(harness.request(GATEWAY));
        harness.index.0 += 1;
        let proposals = vec![Proposal { request, operations, authors: None }];
        let batch =
            Batch { machine_version: STATE_MACHINE_VERSION, time: WallTime(1), proposals, confirmed_time: None };
        let applied = apply(&harness.rows, harness.index, &batch).unwrap();
        assert!(applied.outcomes[0].iter().all(|outcome| rejection(outcome).is_none()));
        harness.rows.apply(applied.effects);
        parts.push(CompletedPart { number, version: VersionId { index: harness.index, ordinal: 8 } });
    }
    harness.check();
    let (mut added, manifest) = (Cost::default(), ManifestId(harness.write(GATEWAY)));
    added.run(&mut harness, parts_page(bucket, "a", upload, manifest, 0, &parts));
    harness.check();
    // If the upload is retired first, the page holds the last references. Retiring it then removes so many stripes that a step
    // must be able to end in the middle of a part.
    let mut other = harness.clone();
    Cost::default().run(&mut other, abort(bucket, "a", upload));
    assert_eq!(retire_all(&mut other).operations, 1);
    Cost::default().run(&mut other, Operation::AbandonManifest { manifest, session: GATEWAY });
    let mut page = Cost::default();
    while other.get::<RetirementRow>(&manifest).is_some() {
        page.run(&mut other, Operation::RetirePage { manifest, page: 0 });
        other.check();
        assert!(page.operations < 100, "retirement makes no progress");
    }
    assert!(page.operations > 1, "{page:?}");
    assert!(!other.rows.0.keys().any(|key| key[0] == Table::Stripe as u8));
    let mut abandoned = Cost::default();
    abandoned.run(&mut harness, Operation::AbandonManifest { manifest, session: GATEWAY });
    // Each extent has two references. Releasing the first is cheap; releasing the second drops the stripe.
    let first = retire_all(&mut harness);
    harness.check();
    abandoned.run(&mut harness, abort(bucket, "a", upload));
    let mut last = Cost::default();
    while harness.get::<UploadRetirementRow>(&upload).is_some() {
        last.run(&mut harness, Operation::RetireUpload { upload });
        harness.check();
    }
    assert!(!harness.rows.0.keys().any(|key| [Table::Stripe, Table::Part].iter().any(|at| *at as u8 == key[0])));
    assert!(last.operations > 1, "{last:?}");
    println!("added {added:?}, abandoned {first:?}, upload retired {last:?}, page retired {page:?}");
}

/// Each released reference rewrites an inline extent's data, which makes steps more expensive.
#[test]
fn shared_inline_extents_are_retired_in_steps() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let inline = |write, ordinal| NewExtent {
        id: ExtentId { write, ordinal },
        length: 65_536,
        place: NewPlace::Inline(vec![ordinal as u8; 65_536].into()),
        frames: None,
    };
    let write = harness.write(GATEWAY);
    let too_much = NewContent::Extents((0..2).map(|ordinal| inline(write, ordinal)).collect());
    let put = put_with(bucket, "a", 2 * 65_536, too_much, Conditions::default());
    assert!(is_malformed(&harness.one(GATEWAY, put)), "too much inline data to release in one operation");
    let manifest = ManifestId(harness.write(GATEWAY));
    let without_owner = page(manifest, 0, vec![inline(harness.write(GATEWAY), 0)]);
    assert!(is_malformed(&harness.one(GATEWAY, without_owner)), "inline extents need an owner");
    // Each extent is referenced by its part and by a page of parts.
    let upload = harness.upload(bucket, "a");
    let parts: Vec<CompletedPart> =
        (1..=21).map(|number| harness.inline_part(bucket, "a", upload, number, 65_536)).collect();
    for (number, parts) in (0..).zip(parts.chunks(7)) {
        assert_eq!(harness.one(GATEWAY, parts_page(bucket, "a", upload, manifest, number, parts)), Outcome::Done);
    }
    assert!(matches!(
        harness.one(GATEWAY, complete(bucket, "a", upload, manifest, Conditions::default())),
        Outcome::Put { .. }
    ));
    harness.check();
    let mut steps = Cost::default();
    while harness.get::<UploadRetirementRow>(&upload).is_some() {
        steps.run(&mut harness, Operation::RetireUpload { upload });
        harness.check();
    }
    assert!(steps.operations > 1, "{steps:?}");
    let version = harness.get::<cairn_state_machine::rows::object::ObjectRow>(&(bucket, key("a"))).unwrap().version;
    let shared = |from, length| NewContent::Shared {
        bucket,
        key: key("a"),
        version,
        range: Some(ByteRange { from, length }),
        at: None,
    };
    let put = put_with(bucket, "b", 2, shared(65_535, 2), Conditions::default());
    assert_eq!(rejection(&harness.one(GATEWAY, put)), Some(&Rejection::TooLarge), "two extents for two bytes");
    let put = put_with(bucket, "b", 2, shared(65_534, 2), Conditions::default());
    assert!(matches!(harness.one(GATEWAY, put), Outcome::Put { .. }));
    harness.one(GATEWAY, delete(bucket, "a"));
    let cost = retire_all(&mut harness);
    harness.check();
    harness.one(GATEWAY, delete(bucket, "b"));
    harness.check();
    assert!(!harness.rows.0.keys().any(|key| key[0] == Table::Extent as u8), "{cost:?}");
}

struct Counting<'a>(&'a MapRows, Cell<usize>);

impl RowSource for Counting<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<bytes::Bytes>, RowError> {
        self.0.get(key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &bytes::Bytes) -> ControlFlow<()>,
    ) -> Result<(), RowError> {
        self.0.scan(from, to, &mut |key, value| {
            self.1.set(self.1.get() + 1);
            visit(key, value)
        })
    }
}

#[test]
fn retirement_does_not_rescan_deleted_parts() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let upload = harness.upload(bucket, "a");
    let extent = harness.put(bucket, "source").1;
    let (count, version) = (9000, VersionId { index: harness.index, ordinal: 0 });
    for number in 1..=count {
        let content = Content::Ranges(vec![ExtentRange { extent, offset: 0, length: LENGTH }]);
        let size = u64::from(LENGTH);
        put(
            &mut harness,
            &(upload, number),
            PartRow { version, modified: WallTime(1), size, md5: [0; 16], checksum: None, content },
        );
    }
    let row = harness.get::<ExtentRow>(&extent).unwrap();
    assert!(matches!(row.place, ExtentPlace::Stripe { .. }));
    put(&mut harness, &extent, ExtentRow { references: u32::from(count) + 1, ..row });
    let bytes = u64::from(count) * u64::from(LENGTH);
    put(&mut harness, &upload, UploadLedgerRow { parts: count, bytes, replaced: None });
    put(&mut harness, &bucket, BucketUploadsRow { uploads: 1, bytes, parts: count.into() });
    harness.check();
    harness.one(GATEWAY, abort(bucket, "a", upload));
    // Run all steps in one entry, so that the stored rows still contain the parts that earlier steps have deleted. Later steps
    // must not scan those again.
    let request = Some(harness.request(REPAIR));
    let operations = vec![Operation::RetireUpload { upload }; 12];
    let proposals = vec![Proposal { request, operations, authors: None }];
    let batch = Batch { machine_version: STATE_MACHINE_VERSION, time: WallTime(1), proposals, confirmed_time: None };
    let rows = Counting(&harness.rows, Cell::new(0));
    let applied = apply(&rows, LogIndex(harness.index.0 + 1), &batch).unwrap();
    let passed = rows.1.get();
    let done = applied.outcomes[0].iter().filter(|outcome| **outcome == Outcome::Done).count();
    assert!(done > 2 && done < 12, "{done} steps");
    assert!(passed <= 2 * usize::from(count), "{passed} rows visited for {count} parts");
    harness.rows.apply(applied.effects);
    harness.check();
    assert_eq!(harness.get::<ExtentRow>(&extent).unwrap().references, 1);
}
