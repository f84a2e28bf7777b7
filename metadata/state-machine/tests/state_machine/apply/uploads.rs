//! Multipart uploads: races between the steps of a completion, and invalid operations.

use cairn_state_machine::operation::{ByteRange, EtagCondition};
use cairn_state_machine::row::Table;
use cairn_state_machine::rows::bucket::{BucketLedgerRow, BucketRow};
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow, CONFIG_BYTES_MAX, ConfigKind};
use cairn_state_machine::rows::extent::ExtentRow;
use cairn_state_machine::rows::manifest::{ManifestPartsRow, ManifestRow, ManifestState, RetirementRow};
use cairn_state_machine::rows::object::{Checksum, ChecksumKind, ObjectRow};
use cairn_state_machine::rows::upload::{BucketUploadsRow, PartRow, UploadLedgerRow, UploadRetirementRow, UploadRow};

use super::*;

fn newest(harness: &Harness, bucket: BucketId, name: &str) -> ObjectRow {
    harness.get::<ObjectRow>(&(bucket, key(name))).unwrap()
}

/// Creates an upload of three parts and a manifest that lists them.
fn chosen(harness: &mut Harness, bucket: BucketId, name: &str) -> (UploadId, Vec<CompletedPart>, ManifestId) {
    let upload = harness.upload(bucket, name);
    let parts: Vec<CompletedPart> =
        [1, 2, 5].iter().map(|&number| harness.part(bucket, name, upload, number)).collect();
    let manifest = choose(harness, bucket, name, upload, &parts);
    (upload, parts, manifest)
}

fn choose(
    harness: &mut Harness,
    bucket: BucketId,
    name: &str,
    upload: UploadId,
    parts: &[CompletedPart],
) -> ManifestId {
    let manifest = ManifestId(harness.write(GATEWAY));
    assert_eq!(harness.one(GATEWAY, parts_page(bucket, name, upload, manifest, 0, parts)), Outcome::Done);
    manifest
}

fn retire_all(harness: &mut Harness) {
    for _ in 0..1000 {
        let uploads = table::<UploadRetirementRow>(harness);
        let manifests = table::<RetirementRow>(harness);
        if uploads.is_empty() && manifests.is_empty() {
            return;
        }
        for (upload, _) in uploads {
            assert_eq!(harness.one(REPAIR, Operation::RetireUpload { upload }), Outcome::Done);
        }
        for (manifest, row) in manifests {
            assert_eq!(harness.one(REPAIR, Operation::RetirePage { manifest, page: row.next_page }), Outcome::Done);
        }
    }
    panic!("retirement makes no progress");
}

fn table<R: Row>(harness: &Harness) -> Vec<(R::Key, R)> {
    let mut all = Vec::new();
    R::scan(&harness.rows, &[R::TABLE as u8], |key, row| {
        all.push((key, row));
        core::ops::ControlFlow::Continue(())
    })
    .unwrap();
    all
}

/// Asserts that no extents, stripes, manifests or parts remain.
fn assert_no_bytes(harness: &Harness) {
    let tables =
        [Table::Extent, Table::Stripe, Table::Manifest, Table::ManifestPage, Table::ManifestParts, Table::Part];
    let left: Vec<u8> =
        harness.rows.0.keys().map(|key| key[0]).filter(|at| tables.iter().any(|t| *t as u8 == *at)).collect();
    assert!(left.is_empty(), "rows remain in tables {left:?}");
}

#[test]
fn completed_object_has_upload_attributes() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let (upload, parts, manifest) = chosen(&mut harness, bucket, "a");
    let uploads = harness.get::<BucketUploadsRow>(&bucket).unwrap();
    assert_eq!((uploads.uploads, uploads.bytes), (1, 300));
    assert_eq!(
        harness.get::<BucketLedgerRow>(&bucket).unwrap(),
        BucketLedgerRow::default(),
        "parts are not counted as object bytes"
    );
    let outcome = harness.one(GATEWAY, complete(bucket, "a", upload, manifest, Conditions::default()));
    let row = newest(&harness, bucket, "a");
    assert_eq!(
        outcome,
        Outcome::Put { version: row.version, null: true, modified: row.modified.displayed(), foreign_id: None }
    );
    let (attributes, _) = row.object().unwrap();
    assert_eq!((attributes.size, attributes.upload, &attributes.tags), (300, Some(upload), &upload_tags()));
    assert_eq!(attributes.headers.content_type.as_deref(), Some("text/plain"));
    let page = harness.get::<ManifestPartsRow>(&(manifest, 0)).unwrap();
    assert_eq!(page.parts.iter().map(|part| part.number).collect::<Vec<_>>(), [1, 2, 5]);
    // No operation finds the upload any more.
    let again = [
        complete(bucket, "a", upload, manifest, Conditions::default()),
        abort(bucket, "a", upload),
        put_part(bucket, "a", upload, 1, 0, NewContent::Extents(vec![])),
        parts_page(bucket, "a", upload, ManifestId(harness.write(GATEWAY)), 0, &parts),
    ];
    for operation in again {
        assert_eq!(rejection(&harness.one(GATEWAY, operation)), Some(&Rejection::NoSuchUpload));
    }
    assert_eq!(harness.get::<BucketUploadsRow>(&bucket), None);
    retire_all(&mut harness);
    assert!(table::<PartRow>(&harness).is_empty());
    assert_eq!(table::<ExtentRow>(&harness).len(), 3, "the object still references them");
    harness.one(GATEWAY, delete(bucket, "a"));
    retire_all(&mut harness);
    assert_no_bytes(&harness);
}

#[test]
fn concurrent_completions_create_one_version() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let (upload, parts, one) = chosen(&mut harness, bucket, "a");
    let two = choose(&mut harness, bucket, "a", upload, &parts[..2]);
    let proposals = [one, two].map(|manifest| Proposal {
        request: Some(harness.request(GATEWAY)),
        operations: vec![complete(bucket, "a", upload, manifest, Conditions::default())],
        authors: None,
    });
    let outcomes = harness.entry(proposals.to_vec());
    assert!(matches!(outcomes[0][0], Outcome::Put { .. }));
    assert_eq!(rejection(&outcomes[1][0]), Some(&Rejection::NoSuchUpload));
    assert_eq!(harness.get::<BucketLedgerRow>(&bucket).unwrap().bytes, 300);
    assert_eq!(harness.one(GATEWAY, Operation::AbandonManifest { manifest: two, session: GATEWAY }), Outcome::Done);
    harness.one(GATEWAY, delete(bucket, "a"));
    retire_all(&mut harness);
    assert_no_bytes(&harness);
}

#[test]
fn replaced_part_invalidates_completion() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let (upload, mut parts, manifest) = chosen(&mut harness, bucket, "a");
    // A new part does not affect the selected ones.
    harness.part(bucket, "a", upload, 7);
    assert_eq!(harness.get::<UploadLedgerRow>(&upload).unwrap().replaced, None);
    let stale = parts[1];
    parts[1] = harness.part(bucket, "a", upload, 2);
    let late = complete(bucket, "a", upload, manifest, Conditions::default());
    assert_eq!(
        rejection(&harness.one(GATEWAY, late)),
        Some(&Rejection::PartChanged { number: 2 }),
        "the manifest lists the replaced part"
    );
    let other = ManifestId(harness.write(GATEWAY));
    let page = parts_page(bucket, "a", upload, other, 0, &[parts[0], stale]);
    assert_eq!(rejection(&harness.one(GATEWAY, page)), Some(&Rejection::PartChanged { number: 2 }));
    let gone = CompletedPart { number: 6, version: stale.version };
    let page = parts_page(bucket, "a", upload, other, 0, &[gone]);
    assert_eq!(rejection(&harness.one(GATEWAY, page)), Some(&Rejection::PartChanged { number: 6 }));
    let manifest = choose(&mut harness, bucket, "a", upload, &parts);
    let complete = complete(bucket, "a", upload, manifest, Conditions::default());
    assert!(matches!(harness.one(GATEWAY, complete), Outcome::Put { .. }));
    assert_eq!(harness.get::<ManifestRow>(&manifest).unwrap().parts.unwrap().count, 3);
}

#[test]
fn failed_precondition_leaves_upload_intact() {
    let (mut harness, bucket) = Harness::bootstrapped();
    harness.put(bucket, "a");
    let (upload, _, manifest) = chosen(&mut harness, bucket, "a");
    let before = harness.rows.clone();
    let absent = Conditions { if_none_match: Some(EtagCondition::Any), ..Default::default() };
    let outcome = harness.one(GATEWAY, complete(bucket, "a", upload, manifest, absent));
    assert_eq!(rejection(&outcome), Some(&Rejection::PreconditionFailed));
    let changed = harness.rows.0.iter().filter(|(key, value)| before.0.get(*key) != Some(value));
    assert!(changed.map(|(key, _)| key[0]).all(|at| at == Table::Slot as u8 || at == Table::Session as u8));
    let present = Conditions { if_match: Some(EtagCondition::Any), ..Default::default() };
    let outcome = harness.one(GATEWAY, complete(bucket, "a", upload, manifest, present));
    assert!(matches!(outcome, Outcome::Put { .. }), "the same manifest can still be completed");
}

#[test]
fn part_numbers_must_ascend() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let upload = harness.upload(bucket, "a");
    let parts: Vec<CompletedPart> = (1..=66).map(|number| harness.part(bucket, "a", upload, number)).collect();
    let manifest = ManifestId(harness.write(GATEWAY));
    let wrong: [&[CompletedPart]; 4] = [&[], &parts[..65], &[parts[1], parts[0]], &[parts[1], parts[1]]];
    for parts in wrong {
        assert!(is_malformed(&harness.one(GATEWAY, parts_page(bucket, "a", upload, manifest, 0, parts))));
    }
    assert_eq!(harness.one(GATEWAY, parts_page(bucket, "a", upload, manifest, 0, &parts[1..65])), Outcome::Done);
    let earlier = parts_page(bucket, "a", upload, manifest, 1, &parts[..1]);
    assert!(is_malformed(&harness.one(GATEWAY, earlier)), "also across pages");
    let same_page = parts_page(bucket, "a", upload, manifest, 0, &parts[65..]);
    assert_eq!(rejection(&harness.one(GATEWAY, same_page)), Some(&Rejection::Conflict));
    assert_eq!(harness.one(GATEWAY, parts_page(bucket, "a", upload, manifest, 1, &parts[65..])), Outcome::Done);
    let put = complete(bucket, "a", upload, manifest, Conditions::default());
    assert!(matches!(harness.one(GATEWAY, put), Outcome::Put { .. }));
    assert_eq!(newest(&harness, bucket, "a").object().unwrap().0.size, 6500, "without the first part");
    retire_all(&mut harness);
    assert_eq!(table::<ExtentRow>(&harness).len(), 65);
}

#[test]
fn invalid_part_number_or_size_is_rejected() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let upload = harness.upload(bucket, "a");
    let empty = || NewContent::Extents(vec![]);
    for number in [0, 10_001] {
        assert!(is_malformed(&harness.one(GATEWAY, put_part(bucket, "a", upload, number, 0, empty()))));
    }
    assert!(
        is_malformed(&harness.one(GATEWAY, put_part(bucket, "a", upload, 1, 1, empty()))),
        "the size does not match the content"
    );
    assert!(is_malformed(&harness.one(GATEWAY, put_part(bucket, "a", upload, 1, (5 << 30) + 1, empty()))));
    let mut long = put_part(bucket, "a", upload, 1, 0, empty());
    let Operation::PutPart { checksum, .. } = &mut long else { unreachable!() };
    *checksum = Some(Checksum { kind: ChecksumKind::Sha256, digest: vec![0; 65], parts: None });
    assert!(is_malformed(&harness.one(GATEWAY, long)));
    let elsewhere = put_part(bucket, "b", upload, 1, 0, empty());
    assert_eq!(
        rejection(&harness.one(GATEWAY, elsewhere)),
        Some(&Rejection::NoSuchUpload),
        "the upload belongs to another key"
    );
    for number in [1, 10_000] {
        let put = put_part(bucket, "a", upload, number, 0, empty());
        assert!(matches!(harness.one(GATEWAY, put), Outcome::PartPut { .. }), "an empty part is valid");
    }
}

#[test]
fn parts_manifest_belongs_to_one_upload() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let (upload, parts, manifest) = chosen(&mut harness, bucket, "a");
    let (other, others, of_other) = chosen(&mut harness, bucket, "b");
    let mixed = parts_page(bucket, "b", other, manifest, 1, &[CompletedPart { number: 9, ..others[0] }]);
    assert_eq!(rejection(&harness.one(GATEWAY, mixed)), Some(&Rejection::Conflict), "parts of two uploads");
    let foreign = complete(bucket, "a", upload, of_other, Conditions::default());
    assert!(is_malformed(&harness.one(GATEWAY, foreign)), "the other upload's parts");
    let content = NewContent::Manifest(manifest);
    let put = put_with(bucket, "a", 300, content.clone(), Conditions::default());
    assert!(is_malformed(&harness.one(GATEWAY, put)), "an object of parts without an upload");
    let nested = put_part(bucket, "b", other, 1, 300, content);
    assert!(is_malformed(&harness.one(GATEWAY, nested)), "parts inside parts");
    let (stripe, extents) = (StripeId(harness.write(GATEWAY)), ManifestId(harness.write(GATEWAY)));
    let outcomes = harness.propose(
        GATEWAY,
        batched(
            stripe,
            vec![
                page(manifest, 1, vec![in_stripe(stripe, 0)]),
                page(extents, 0, vec![in_stripe(stripe, 1)]),
                parts_page(bucket, "a", upload, extents, 1, &parts),
                complete(bucket, "a", upload, extents, Conditions::default()),
            ],
        ),
    );
    assert_eq!(rejection(&outcomes[1]), Some(&Rejection::Conflict), "extents after parts");
    assert_eq!(outcomes[2], Outcome::Done);
    assert_eq!(rejection(&outcomes[3]), Some(&Rejection::Conflict), "parts after extents");
    assert!(matches!(rejection(&outcomes[4]), Some(Rejection::DependencyRejected)), "{outcomes:?}");
    let of_extents = complete(bucket, "a", upload, extents, Conditions::default());
    assert!(is_malformed(&harness.one(GATEWAY, of_extents)), "a manifest of extents");
    let whole = NewContent::Shared { bucket, key: key("a"), version: others[0].version, range: None, at: None };
    assert!(
        is_malformed(&harness.one(GATEWAY, put_part(bucket, "a", upload, 1, 0, whole))),
        "a copied part needs a range"
    );
}

#[test]
fn abort_during_completion_leaks_nothing() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let (upload, parts, manifest) = chosen(&mut harness, bucket, "a");
    assert_eq!(harness.one(GATEWAY, abort(bucket, "a", upload)), Outcome::Done);
    let page = parts_page(bucket, "a", upload, manifest, 1, &parts);
    assert_eq!(rejection(&harness.one(GATEWAY, page)), Some(&Rejection::NoSuchUpload));
    let put = complete(bucket, "a", upload, manifest, Conditions::default());
    assert_eq!(rejection(&harness.one(GATEWAY, put)), Some(&Rejection::NoSuchUpload));
    assert_eq!(table::<UploadRow>(&harness).len(), 0);
    // The manifest keeps its references until it is abandoned.
    retire_all(&mut harness);
    assert_eq!(table::<ExtentRow>(&harness).len(), 3);
    assert_eq!(harness.one(GATEWAY, Operation::AbandonManifest { manifest, session: GATEWAY }), Outcome::Done);
    retire_all(&mut harness);
    assert_no_bytes(&harness);
    assert!(
        rejection(&harness.one(REPAIR, Operation::RetireUpload { upload })).is_some(),
        "the retirement is finished"
    );
}

#[test]
fn upload_survives_end_of_completing_session() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let (upload, parts, manifest) = chosen(&mut harness, bucket, "a");
    assert_eq!(harness.one(GATEWAY, Operation::EndSession { id: GATEWAY, last_renewal: None }), Outcome::Done);
    let late = complete(bucket, "a", upload, manifest, Conditions::default());
    assert_eq!(rejection(&harness.one(REPAIR, late)), Some(&Rejection::SessionEnded));
    assert_eq!(harness.one(REPAIR, Operation::AbandonManifest { manifest, session: REPAIR }), Outcome::Done);
    retire_all(&mut harness);
    assert_eq!(table::<PartRow>(&harness).len(), 3, "the upload is unchanged");
    let manifest = ManifestId(harness.write(REPAIR));
    assert_eq!(harness.one(REPAIR, parts_page(bucket, "a", upload, manifest, 0, &parts)), Outcome::Done);
    let put = complete(bucket, "a", upload, manifest, Conditions::default());
    assert!(matches!(harness.one(REPAIR, put), Outcome::Put { .. }));
}

#[test]
fn stale_write_cannot_extend_or_complete_manifest() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let (upload, parts, manifest) = chosen(&mut harness, bucket, "a");
    harness.renew(GATEWAY, manifest.0.counter + 1);
    let page = parts_page(bucket, "a", upload, manifest, 1, &parts[2..]);
    assert_eq!(rejection(&harness.one(GATEWAY, page)), Some(&Rejection::StaleWrite));
    let put = complete(bucket, "a", upload, manifest, Conditions::default());
    assert_eq!(rejection(&harness.one(GATEWAY, put)), Some(&Rejection::StaleWrite));
    assert_eq!(harness.get::<ManifestRow>(&manifest).unwrap().state, ManifestState::Pending(GATEWAY));
}

#[test]
fn source_deleted_during_copy_is_detected() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let (manifest, stripe) = (ManifestId(harness.write(GATEWAY)), StripeId(harness.write(GATEWAY)));
    let extents = (0..20).map(|ordinal| in_stripe(stripe, ordinal)).collect();
    let put = put_with(bucket, "long", 2000, NewContent::Manifest(manifest), Conditions::default());
    harness.propose(GATEWAY, batched(stripe, vec![page(manifest, 0, extents), put]));
    let version = newest(&harness, bucket, "long").version;
    let copy = ManifestId(harness.write(GATEWAY));
    let shared = |page, from, length| {
        let range = ByteRange { from, length };
        Operation::AddSharedPage { manifest: copy, page, bucket, key: key("long"), version, range, at: None }
    };
    for (from, length) in [(0, 0), (2000, 1), (1999, 2), (u64::MAX, 2)] {
        assert!(is_malformed(&harness.one(GATEWAY, shared(0, from, length))), "outside the source");
    }
    let range = Some(ByteRange { from: 0, length: 1000 });
    let in_row = NewContent::Shared { bucket, key: key("long"), version, range, at: None };
    let put = put_with(bucket, "b", 1000, in_row, Conditions::default());
    assert_eq!(
        rejection(&harness.one(GATEWAY, put)),
        Some(&Rejection::TooLarge),
        "ten extents do not fit in a version row"
    );
    assert_eq!(harness.one(GATEWAY, shared(0, 50, 1000)), Outcome::Done);
    assert_eq!(
        rejection(&harness.one(GATEWAY, shared(0, 50, 1000))),
        Some(&Rejection::Conflict),
        "the page already exists"
    );
    harness.one(GATEWAY, delete(bucket, "long"));
    assert_eq!(
        rejection(&harness.one(GATEWAY, shared(1, 1050, 500))),
        Some(&Rejection::Conflict),
        "the source was deleted"
    );
    retire_all(&mut harness);
    assert_eq!(table::<ExtentRow>(&harness).len(), 11, "the copied extents are still referenced");
    assert_eq!(harness.one(GATEWAY, Operation::AbandonManifest { manifest: copy, session: GATEWAY }), Outcome::Done);
    retire_all(&mut harness);
    assert_no_bytes(&harness);
}

#[test]
fn object_can_be_source_of_its_own_parts() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let (_, extent) = harness.put(bucket, "a");
    let version = newest(&harness, bucket, "a").version;
    let upload = harness.upload(bucket, "a");
    let share = |from| NewContent::Shared {
        bucket,
        key: key("a"),
        version,
        range: Some(ByteRange { from, length: 60 }),
        at: None,
    };
    let mut parts = Vec::new();
    for (number, from) in [(1, 40), (2, 0)] {
        let put = put_part(bucket, "a", upload, number, 60, share(from));
        assert!(matches!(harness.one(GATEWAY, put), Outcome::PartPut { .. }));
        parts.push(CompletedPart { number, version: VersionId { index: harness.index, ordinal: 0 } });
    }
    // Replace a part with the same data. The new part must take its references before the old part releases its own, or the
    // extent could be freed.
    let again = put_part(bucket, "a", upload, 2, 60, share(0));
    assert!(matches!(harness.one(GATEWAY, again), Outcome::PartPut { .. }));
    parts[1].version.index = harness.index;
    assert_eq!(harness.get::<ExtentRow>(&extent).unwrap().references, 3);
    let manifest = choose(&mut harness, bucket, "a", upload, &parts);
    let put = complete(bucket, "a", upload, manifest, Conditions::default());
    assert!(matches!(harness.one(GATEWAY, put), Outcome::Put { .. }));
    retire_all(&mut harness);
    assert_eq!(harness.get::<ExtentRow>(&extent).unwrap().references, 2, "two parts of the object that replaced it");
    harness.one(GATEWAY, delete(bucket, "a"));
    retire_all(&mut harness);
    assert_no_bytes(&harness);
}

#[test]
fn bucket_deletion_removes_config_and_is_blocked_by_uploads() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let config = |length: usize| BucketConfig::Tags(vec![("k".into(), "v".repeat(length))]);
    let put = |config| Operation::PutBucketConfig { id: bucket, config };
    assert!(is_malformed(&harness.one(GATEWAY, put(config(CONFIG_BYTES_MAX)))));
    assert_eq!(harness.one(GATEWAY, put(config(9))), Outcome::Done);
    let elsewhere = Operation::PutBucketConfig { id: BucketId(5), config: config(9) };
    assert_eq!(rejection(&harness.one(GATEWAY, elsewhere)), Some(&Rejection::NoSuchBucket));
    let upload = harness.upload(bucket, "a");
    harness.part(bucket, "a", upload, 1);
    let remove = || Operation::DeleteBucket { id: bucket };
    assert_eq!(rejection(&harness.one(GATEWAY, remove())), Some(&Rejection::BucketNotEmpty));
    assert_eq!(harness.one(GATEWAY, abort(bucket, "a", upload)), Outcome::Done);
    assert_eq!(harness.one(GATEWAY, remove()), Outcome::Done, "a retiring upload does not block deletion");
    assert!(harness.get::<BucketRow>(&bucket).is_none());
    assert!(table::<BucketConfigRow>(&harness).is_empty());
    retire_all(&mut harness);
    assert_no_bytes(&harness);
    for operation in [
        create_upload(bucket, "a"),
        Operation::RemoveBucketConfig { id: bucket, kind: ConfigKind::Tags },
        Operation::SetObjectTags { bucket, key: key("a"), version: VersionChoice::Newest, tags: None },
    ] {
        assert_eq!(rejection(&harness.one(GATEWAY, operation)), Some(&Rejection::NoSuchBucket));
    }
}

#[test]
fn every_accepted_upload_can_be_completed() {
    let (mut harness, bucket) = Harness::bootstrapped();
    // Binary search for the longest metadata that `CreateUpload` accepts.
    let with = |length: usize| {
        let mut create = create_upload(bucket, "a");
        let Operation::CreateUpload { metadata, .. } = &mut create else { unreachable!() };
        *metadata = vec![("k".into(), "v".repeat(length))];
        create
    };
    assert!(is_malformed(&harness.one(GATEWAY, with(32 * 1024))));
    let (mut fits, mut fails) = (0, 32 * 1024);
    while fails - fits > 1 {
        let middle = (fits + fails) / 2;
        match harness.clone().one(GATEWAY, with(middle)) {
            Outcome::UploadCreated(_) => fits = middle,
            _ => fails = middle,
        }
    }
    let Outcome::UploadCreated(upload) = harness.one(GATEWAY, with(fits)) else {
        panic!("this length was accepted before")
    };
    let part = harness.part(bucket, "a", upload, 1);
    let manifest = choose(&mut harness, bucket, "a", upload, &[part]);
    let mut put = complete(bucket, "a", upload, manifest, Conditions::default());
    let Operation::CompleteUpload { checksum, .. } = &mut put else { unreachable!() };
    *checksum = Some(Checksum { kind: ChecksumKind::Sha256, digest: vec![1; 65], parts: Some(1) });
    assert!(is_malformed(&harness.one(GATEWAY, put.clone())), "the digest is too long");
    let Operation::CompleteUpload { checksum, .. } = &mut put else { unreachable!() };
    *checksum = Some(Checksum { kind: ChecksumKind::Sha256, digest: vec![1; 64], parts: Some(1) });
    assert!(matches!(harness.one(GATEWAY, put), Outcome::Put { .. }));
}

#[test]
fn tags_belong_to_a_version() {
    let (mut harness, bucket) = Harness::bootstrapped();
    harness.one(
        GATEWAY,
        Operation::SetVersioning { id: bucket, versioning: cairn_state_machine::rows::bucket::Versioning::Enabled },
    );
    harness.put(bucket, "a");
    let old = newest(&harness, bucket, "a");
    harness.put(bucket, "a");
    let set = |version, tags: Option<&str>| {
        let tags = tags.map(|tag| vec![("k".to_owned(), tag.to_owned())]);
        Operation::SetObjectTags { bucket, key: key("a"), version, tags }
    };
    let outcome = harness.one(GATEWAY, set(VersionChoice::Exactly(old.version), Some("old")));
    assert_eq!(outcome, Outcome::AttributesUpdated { version: old.version, null: false, foreign_id: None });
    assert!(newest(&harness, bucket, "a").object().unwrap().0.tags.is_none());
    let oversized = "v".repeat(40_000);
    assert!(is_malformed(&harness.one(GATEWAY, set(VersionChoice::Newest, Some(&oversized)))));
    assert_eq!(rejection(&harness.one(GATEWAY, set(VersionChoice::Null, None))), Some(&Rejection::NoSuchVersion));
    harness.one(GATEWAY, delete(bucket, "a"));
    let marker = newest(&harness, bucket, "a").version;
    assert_eq!(rejection(&harness.one(GATEWAY, set(VersionChoice::Newest, None))), Some(&Rejection::NoSuchKey));
    assert_eq!(
        rejection(&harness.one(GATEWAY, set(VersionChoice::Exactly(marker), None))),
        Some(&Rejection::IsDeleteMarker)
    );
    harness.one(GATEWAY, delete_version(bucket, "a", VersionChoice::Exactly(marker)));
    let before = newest(&harness, bucket, "a");
    assert!(matches!(harness.one(GATEWAY, set(VersionChoice::Newest, Some("new"))), Outcome::AttributesUpdated { .. }));
    let after = newest(&harness, bucket, "a");
    assert_eq!((after.version, after.modified), (before.version, before.modified), "tagging creates no new version");
}
