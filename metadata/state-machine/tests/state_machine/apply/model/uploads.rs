//! The model of multipart uploads, range copies, tags and configurations.
//!
//! As in a gateway, a completion takes two steps. Between them the upload may be aborted or completed, or a part may be
//! replaced.

use std::collections::BTreeMap;

use cairn_state_machine::operation::{ByteRange, CompletedPart};
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow, ConfigKind};
use cairn_state_machine::rows::upload::{PartRow, ReplacingPart, UploadLedgerRow, UploadRow};
use proptest::prelude::*;

use super::*;

const NUMBERS: [u16; 5] = [1, 2, 3, 70, 10_000];

#[derive(Debug, Clone)]
pub(super) enum Client {
    Create(usize),
    Part {
        upload: usize,
        number: usize,
        bytes: Bytes,
    },
    Abort(usize),
    /// Builds a manifest from a subset of the parts.
    Choose {
        upload: usize,
        numbers: u8,
        per_page: usize,
        stale: bool,
    },
    /// Completes an upload with a manifest built earlier.
    Complete {
        chosen: usize,
        condition: Condition,
    },
    Abandon(usize),
    /// Copies up to `length` bytes from offset `at`.
    CopyRange {
        from: usize,
        nth: usize,
        at: u64,
        length: u64,
        to: usize,
    },
    /// Like `CopyRange`, through a manifest with `step` bytes per page.
    CopyLong {
        from: usize,
        nth: usize,
        at: u64,
        length: u64,
        step: u64,
        to: usize,
    },
    Tag {
        key: usize,
        choice: Choice,
        tags: Tags,
    },
    Configure(Option<u8>),
}

#[derive(Debug, Clone)]
pub(super) enum Bytes {
    Inline,
    Empty,
    Extents(u16),
    Pages(u32),
    Range { from: usize, nth: usize, at: u64, length: u64 },
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Choice {
    Newest,
    Null,
    Nth(usize),
}

#[derive(Debug, Default)]
pub(super) struct Uploads {
    open: BTreeMap<UploadId, Upload>,
    chosen: Vec<Chosen>,
    config: Option<BucketConfig>,
}

impl Uploads {
    pub(super) fn count_with_parts(&self) -> usize {
        self.open.values().map(|upload| 1 + upload.parts.len()).sum()
    }
}

#[derive(Debug, Clone, Default)]
struct Upload {
    key: usize,
    parts: BTreeMap<u16, Part>,
    replaced: Option<ReplacingPart>,
}

#[derive(Debug, Clone, PartialEq)]
struct Part {
    version: VersionId,
    bytes: Vec<ExtentRange>,
}

/// A pending manifest of parts.
#[derive(Debug, Clone)]
struct Chosen {
    upload: UploadId,
    key: usize,
    manifest: ManifestId,
    parts: Vec<(u16, Part)>,
    since: VersionId,
}

pub(super) fn client() -> impl Strategy<Value = Client> {
    let (key, nth, at, length) = (0..KEYS.len(), 0usize..3, 0u64..1200, 1u64..1500);
    // Prefer the first upload, so that several operations affect the same one.
    let upload = || prop_oneof![5 => Just(0usize), 1 => 1usize..4];
    let number = prop_oneof![2 => 0usize..2, 1 => 0..NUMBERS.len()];
    let bytes = prop_oneof![
        1 => Just(Bytes::Inline),
        1 => Just(Bytes::Empty),
        3 => (1u16..4).prop_map(Bytes::Extents),
        2 => (1u32..4).prop_map(Bytes::Pages),
        2 => (key.clone(), nth.clone(), at.clone(), length.clone())
            .prop_map(|(from, nth, at, length)| Bytes::Range { from, nth, at, length }),
    ];
    let tags = prop::option::of(prop::collection::vec(("[ab]", "[cd]"), 0..3));
    let choice = prop_oneof![Just(Choice::Newest), Just(Choice::Null), (0usize..3).prop_map(Choice::Nth)];
    prop_oneof![
        3 => key.clone().prop_map(Client::Create),
        8 => (upload(), number, bytes)
            .prop_map(|(upload, number, bytes)| Client::Part { upload, number, bytes }),
        1 => upload().prop_map(Client::Abort),
        5 => (upload(), 1u8..32, 1usize..4, prop::bool::weighted(0.1))
            .prop_map(|(upload, numbers, per_page, stale)| Client::Choose { upload, numbers, per_page, stale }),
        5 => (upload(), condition()).prop_map(|(chosen, condition)| Client::Complete { chosen, condition }),
        1 => upload().prop_map(Client::Abandon),
        2 => (key.clone(), nth.clone(), at.clone(), length.clone(), key.clone())
            .prop_map(|(from, nth, at, length, to)| Client::CopyRange { from, nth, at, length, to }),
        2 => (key.clone(), nth, at, length, 50u64..700, key.clone())
            .prop_map(|(from, nth, at, length, step, to)| Client::CopyLong { from, nth, at, length, step, to }),
        2 => (key, choice, tags).prop_map(|(key, choice, tags)| Client::Tag { key, choice, tags }),
        1 => prop::option::of(0u8..3).prop_map(Client::Configure),
    ]
}

/// A byte-by-byte reference implementation of range slicing.
fn slice(ranges: &[ExtentRange], from: u64, length: u64) -> Vec<ExtentRange> {
    let mut found: Vec<ExtentRange> = Vec::new();
    let mut at = 0;
    for range in ranges {
        let mut piece: Option<ExtentRange> = None;
        for offset in range.offset..range.offset + range.length {
            if at >= from && at < from + length {
                piece.get_or_insert(ExtentRange { extent: range.extent, offset, length: 0 }).length += 1;
            }
            at += 1;
        }
        found.extend(piece);
    }
    found
}

impl Model {
    /// Selects an existing version and a range within it; `None` if it has no data.
    fn source(
        &self,
        from: usize,
        nth: usize,
        at: u64,
        length: u64,
    ) -> Option<(VersionId, ByteRange, Vec<ExtentRange>)> {
        let version = self.local_version(from, nth)?;
        let object = version.object.as_ref()?;
        let from = at % object.size().max(1);
        let length = length.min(object.size() - from);
        let range = ByteRange { from, length };
        (length > 0).then(|| (version.id, range, slice(&object.bytes, from, length)))
    }

    pub(super) fn local_version(&self, from: usize, nth: usize) -> Option<&super::Version> {
        let version = self.keys.get(&from)?.get(nth)?;
        version.object.as_ref().is_none_or(|object| !self.harness.may_be_remote(&object.bytes)).then_some(version)
    }

    pub(super) fn plan_parts(&mut self, client: &Client, ordinal: u16) -> (Vec<Operation>, Vec<Outcome>) {
        let index = LogIndex(self.harness.index.0 + 1);
        let id = |nth: usize| VersionId { index, ordinal: ordinal + nth as u16 };
        let bucket = self.bucket;
        match client {
            Client::Create(at) => {
                let upload = UploadId(id(0));
                self.uploads.open.insert(upload, Upload { key: *at, ..Default::default() });
                (vec![create_upload(bucket, KEYS[*at])], vec![Outcome::UploadCreated(upload)])
            }
            Client::Part { upload, number, bytes } => self.plan_part(*upload, NUMBERS[*number], bytes, ordinal),
            Client::Abort(nth) => {
                let Some((upload, state)) = self.nth_upload(*nth) else { return (vec![], vec![]) };
                self.uploads.open.remove(&upload);
                let abort = Operation::AbortUpload { bucket, key: key(KEYS[state.key]), upload };
                // The second abort finds no upload.
                (vec![abort.clone(), abort], vec![Outcome::Done, Outcome::Rejected(Rejection::NoSuchUpload)])
            }
            Client::Choose { upload, numbers, per_page, stale } => {
                self.plan_choice(*upload, *numbers, *per_page, *stale, id(0))
            }
            Client::Complete { chosen, condition } => {
                let Some(chosen) = self.uploads.chosen.get(*chosen).cloned() else { return (vec![], vec![]) };
                let complete =
                    complete(bucket, KEYS[chosen.key], chosen.upload, chosen.manifest, condition.conditions());
                (vec![complete], vec![self.completed(&chosen, *condition, id(0))])
            }
            Client::Abandon(nth) => {
                if *nth >= self.uploads.chosen.len() {
                    return (vec![], vec![]);
                }
                let manifest = self.uploads.chosen.remove(*nth).manifest;
                (vec![Operation::AbandonManifest { manifest, session: GATEWAY }], vec![Outcome::Done])
            }
            Client::CopyRange { from, nth, at, length: limit, to } => {
                let Some((version, range, bytes)) = self.source(*from, *nth, *at, *limit) else {
                    return (vec![], vec![]);
                };
                let shared =
                    NewContent::Shared { bucket, key: key(KEYS[*from]), version, range: Some(range), at: None };
                let put = put_with(bucket, KEYS[*to], range.length, shared, Conditions::default());
                let outcome = match bytes.len() {
                    0..=8 => self.put(*to, id(0), Object::of(bytes)),
                    _ => Outcome::Rejected(Rejection::TooLarge),
                };
                (vec![put], vec![outcome])
            }
            Client::CopyLong { from, nth, at, length: limit, step, to } => {
                match self.source(*from, *nth, *at, *limit) {
                    Some(source) => self.plan_long_copy(*from, source, *step, *to, id),
                    None => (vec![], vec![]),
                }
            }
            Client::Tag { key: at, choice, tags } => self.tag(*at, *choice, tags),
            Client::Configure(Some(tag)) => {
                let config = BucketConfig::Tags(vec![("t".into(), tag.to_string())]);
                self.uploads.config = Some(config.clone());
                (vec![Operation::PutBucketConfig { id: bucket, config }], vec![Outcome::Done])
            }
            Client::Configure(None) => {
                self.uploads.config = None;
                (vec![Operation::RemoveBucketConfig { id: bucket, kind: ConfigKind::Tags }], vec![Outcome::Done])
            }
        }
    }

    /// Builds a manifest from the parts whose bits are set in `numbers`.
    fn plan_choice(
        &mut self,
        upload: usize,
        numbers: u8,
        per_page: usize,
        stale: bool,
        since: VersionId,
    ) -> (Vec<Operation>, Vec<Outcome>) {
        let bucket = self.bucket;
        let Some((upload, state)) = self.nth_upload(upload) else { return (vec![], vec![]) };
        let manifest = ManifestId(self.harness.write(GATEWAY));
        let wanted = |number: &u16| numbers & 1 << NUMBERS.iter().position(|at| at == number).unwrap() != 0;
        let parts: Vec<(u16, Part)> = state.parts.into_iter().filter(|(number, _)| wanted(number)).collect();
        let mut operations: Vec<Operation> = (0..)
            .zip(parts.chunks(per_page))
            .map(|(page, parts)| {
                let choose = |(number, part): &(u16, Part)| CompletedPart { number: *number, version: part.version };
                let parts = parts.iter().map(choose).collect();
                Operation::AddPartsPage { manifest, page, bucket, key: key(KEYS[state.key]), upload, parts }
            })
            .collect();
        let mut expected_outcomes = vec![Outcome::Done; operations.len()];
        match operations.first_mut() {
            Some(Operation::AddPartsPage { parts, .. }) if stale => {
                parts[0].version.ordinal ^= 0x4000;
                expected_outcomes.fill(Outcome::Rejected(Rejection::DependencyRejected));
                expected_outcomes[0] = Outcome::Rejected(Rejection::PartChanged { number: parts[0].number });
            }
            Some(_) => self.uploads.chosen.push(Chosen { upload, key: state.key, manifest, parts, since }),
            None => {}
        }
        (operations, expected_outcomes)
    }

    /// Copies a range through a manifest with `step` bytes in each page. `id` gives the version id of the n-th operation.
    fn plan_long_copy(
        &mut self,
        from: usize,
        (version, whole, bytes): (VersionId, ByteRange, Vec<ExtentRange>),
        step: u64,
        to: usize,
        id: impl Fn(usize) -> VersionId,
    ) -> (Vec<Operation>, Vec<Outcome>) {
        let bucket = self.bucket;
        let manifest = ManifestId(self.harness.write(GATEWAY));
        let begins = (0..whole.length).step_by(step as usize);
        let mut operations: Vec<Operation> = (0..)
            .zip(begins)
            .map(|(page, begin)| {
                let range = ByteRange { from: whole.from + begin, length: step.min(whole.length - begin) };
                Operation::AddSharedPage { manifest, page, bucket, key: key(KEYS[from]), version, range, at: None }
            })
            .collect();
        let content = NewContent::Manifest(manifest);
        operations.push(put_with(bucket, KEYS[to], whole.length, content, Conditions::default()));
        let mut expected_outcomes = vec![Outcome::Done; operations.len() - 1];
        // Ranges are split at page boundaries.
        let pieces = (0..whole.length).step_by(step as usize).flat_map(|begin| slice(&bytes, begin, step));
        expected_outcomes.push(self.put(to, id(operations.len() - 1), Object::of(pieces.collect())));
        (operations, expected_outcomes)
    }

    fn nth_upload(&self, nth: usize) -> Option<(UploadId, Upload)> {
        let (id, upload) = self.uploads.open.iter().nth(nth)?;
        Some((*id, upload.clone()))
    }

    fn plan_part(&mut self, upload: usize, number: u16, bytes: &Bytes, ordinal: u16) -> (Vec<Operation>, Vec<Outcome>) {
        let Some((upload, state)) = self.nth_upload(upload) else { return (vec![], vec![]) };
        let (bucket, name) = (self.bucket, KEYS[state.key]);
        let stripe = StripeId(self.harness.write(GATEWAY));
        // The operations that precede `PutPart`, the part's content, and its expected ranges.
        let (mut before, content, bytes) = match bytes {
            Bytes::Empty => (vec![], NewContent::Extents(vec![]), vec![]),
            Bytes::Inline => {
                let extent = ExtentId { write: stripe.0, ordinal: 3 };
                let inline =
                    NewExtent { id: extent, length: 4, place: NewPlace::Inline(vec![9; 4].into()), frames: None };
                (vec![], NewContent::Extents(vec![inline]), vec![ExtentRange { extent, offset: 0, length: 4 }])
            }
            Bytes::Extents(count) => {
                let extents = (0..*count).map(|ordinal| in_stripe(stripe, ordinal)).collect();
                let bytes = (0..*count).map(|ordinal| whole(stripe, ordinal)).collect();
                (vec![create_stripe_on(stripe, &self.active()[..3])], NewContent::Extents(extents), bytes)
            }
            Bytes::Pages(pages) => {
                let manifest = ManifestId(self.harness.write(GATEWAY));
                let (pages, bytes) = pages_of(manifest, stripe, *pages);
                let make = create_stripe_on(stripe, &self.active()[..3]);
                ([vec![make], pages].concat(), NewContent::Manifest(manifest), bytes)
            }
            Bytes::Range { from, nth, at, length } => {
                let Some((version, range, bytes)) = self.source(*from, *nth, *at, *length) else {
                    return (vec![], vec![]);
                };
                let key = key(KEYS[*from]);
                (vec![], NewContent::Shared { bucket, key, version, range: Some(range), at: None }, bytes)
            }
        };
        let mut expected_outcomes = vec![Outcome::Done; before.len()];
        let version = VersionId { index: LogIndex(self.harness.index.0 + 1), ordinal: ordinal + before.len() as u16 };
        let is_range = matches!(content, NewContent::Shared { .. });
        if is_range && bytes.len() > 8 {
            expected_outcomes.push(Outcome::Rejected(Rejection::TooLarge));
        } else {
            let modified = WallTime(1_700_000_000_000 + version.index.0 * 1000);
            expected_outcomes.push(Outcome::PartPut { modified });
            let upload = self.uploads.open.get_mut(&upload).unwrap();
            if upload.parts.insert(number, Part { version, bytes: bytes.clone() }).is_some() {
                upload.replaced = Some(ReplacingPart { number, version });
            }
        }
        let creates_stripe = !before.is_empty();
        before.push(put_part(bucket, name, upload, number, length(&bytes), content));
        if creates_stripe {
            before.push(Operation::FinalizeStripe { id: stripe });
            expected_outcomes.push(Outcome::Done);
        }
        (before, expected_outcomes)
    }

    fn completed(&mut self, chosen: &Chosen, condition: Condition, id: VersionId) -> Outcome {
        let Some(upload) = self.uploads.open.get(&chosen.upload) else {
            return Outcome::Rejected(Rejection::NoSuchUpload);
        };
        if let Some(ReplacingPart { number, version }) = upload.replaced
            && version > chosen.since
        {
            return Outcome::Rejected(Rejection::PartChanged { number });
        }
        if let Some(rejection) = self.expected_rejection(chosen.key, condition) {
            return Outcome::Rejected(rejection);
        }
        for (number, part) in &chosen.parts {
            assert_eq!(upload.parts.get(number), Some(part), "a completion uses the current parts");
        }
        self.uploads.open.remove(&chosen.upload);
        self.uploads.chosen.retain(|other| other.manifest != chosen.manifest);
        let object = Object {
            bytes: chosen.parts.iter().flat_map(|(_, part)| part.bytes.clone()).collect(),
            parts: chosen.parts.iter().map(|(number, part)| (*number, length(&part.bytes))).collect(),
            tags: upload_tags(),
            upload: Some(chosen.upload),
        };
        self.put(chosen.key, id, object)
    }

    fn tag(&mut self, at: usize, choice: Choice, tags: &Tags) -> (Vec<Operation>, Vec<Outcome>) {
        let versions = self.keys.get_mut(&at);
        let (version, absent, which) = match choice {
            Choice::Newest => (VersionChoice::Newest, Rejection::NoSuchKey, Some(0)),
            Choice::Null => {
                let null = versions.as_ref().and_then(|versions| versions.iter().position(|version| version.null));
                (VersionChoice::Null, Rejection::NoSuchVersion, null)
            }
            Choice::Nth(nth) => {
                let missing = VersionId { index: LogIndex(1), ordinal: 77 };
                let id = versions.as_ref().and_then(|versions| versions.get(nth)).map_or(missing, |version| version.id);
                (VersionChoice::Exactly(id), Rejection::NoSuchVersion, Some(nth))
            }
        };
        let set = Operation::SetObjectTags { bucket: self.bucket, key: key(KEYS[at]), version, tags: tags.clone() };
        let found = versions.zip(which).and_then(|(versions, which)| versions.get_mut(which));
        let outcome = match found {
            None => Outcome::Rejected(absent),
            Some(Version { id, null, object: Some(object) }) => {
                object.tags.clone_from(tags);
                Outcome::AttributesUpdated { version: *id, null: *null, foreign_id: None }
            }
            Some(_) if matches!(choice, Choice::Newest) => Outcome::Rejected(Rejection::NoSuchKey),
            Some(_) => Outcome::Rejected(Rejection::IsDeleteMarker),
        };
        (vec![set], vec![outcome])
    }

    /// Asserts that the rows contain exactly the model's uploads and parts.
    pub(super) fn compare_uploads(&self) {
        let rows = &self.harness.rows;
        let open: BTreeMap<UploadId, ObjectKey> =
            all::<UploadRow>(rows).into_iter().map(|((_, key, upload), _)| (upload, key)).collect();
        let known = self.uploads.open.iter().map(|(id, upload)| (*id, key(KEYS[upload.key])));
        assert_eq!(open, known.collect());
        let mut actual: BTreeMap<UploadId, BTreeMap<u16, Part>> =
            open.keys().map(|id| (*id, BTreeMap::new())).collect();
        for ((upload, number), row) in all::<PartRow>(rows) {
            if let Some(parts) = actual.get_mut(&upload) {
                parts.insert(number, Part { version: row.version, bytes: self.bytes_of(&row.content) });
            }
        }
        assert_eq!(actual, self.uploads.open.iter().map(|(id, upload)| (*id, upload.parts.clone())).collect());
        for (id, upload) in &self.uploads.open {
            assert_eq!(self.harness.get::<UploadLedgerRow>(id).unwrap().replaced, upload.replaced);
        }
        let config = self.harness.get::<BucketConfigRow>(&(self.bucket, ConfigKind::Tags)).map(|row| row.config);
        assert_eq!(config, self.uploads.config);
    }

    /// Aborts all uploads, checking that they block bucket deletion.
    pub(super) fn end_uploads(&mut self) {
        for chosen in core::mem::take(&mut self.uploads.chosen) {
            let abandon = Operation::AbandonManifest { manifest: chosen.manifest, session: GATEWAY };
            assert_eq!(self.harness.one(GATEWAY, abandon), Outcome::Done);
        }
        for (upload, state) in core::mem::take(&mut self.uploads.open) {
            let remove = Operation::DeleteBucket { id: self.bucket };
            assert_eq!(self.harness.one(GATEWAY, remove), Outcome::Rejected(Rejection::BucketNotEmpty));
            let abort = Operation::AbortUpload { bucket: self.bucket, key: key(KEYS[state.key]), upload };
            assert_eq!(self.harness.one(GATEWAY, abort), Outcome::Done);
        }
    }
}

pub(super) fn pages_of(manifest: ManifestId, stripe: StripeId, pages: u32) -> (Vec<Operation>, Vec<ExtentRange>) {
    let of_page = |number: u32| (number as u16 * 4)..(number as u16 * 4 + 4);
    let operation = |number| {
        let extents = of_page(number).map(|ordinal| in_stripe(stripe, ordinal)).collect();
        page(manifest, number, extents)
    };
    let ranges = (0..pages).flat_map(of_page).map(|ordinal| whole(stripe, ordinal));
    ((0..pages).map(operation).collect(), ranges.collect())
}
