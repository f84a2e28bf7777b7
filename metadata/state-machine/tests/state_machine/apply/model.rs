//! Compares the state machine with a simple S3 model that has no extents, stripes or ledgers.
//!
//! After every entry, the versions must match the model and all invariants must hold. After everything is deleted,
//! retired and collected, no rows may remain. Uploads, range copies, tags and configurations are in `model/uploads.rs`.

mod steps;
mod uploads;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use cairn_state_machine::operation::{EtagCondition, Guard, ObjectGuard, ProfileChange};
use cairn_state_machine::outcome::QuotaUnit;
use cairn_state_machine::rows::bucket::{BucketLedgerRow, Quota, Versioning};
use cairn_state_machine::rows::clock::{Shift, TimeChange};
use cairn_state_machine::rows::extent::{ExtentPlace, ExtentRow};
use cairn_state_machine::rows::manifest::{ManifestPageRow, ManifestPartsRow, ManifestRow, RetirementRow};
use cairn_state_machine::rows::object::{Content, ExtentRange, ObjectRow, OlderVersionRow};
use cairn_state_machine::rows::profile::{ProfileId, ProfileLedgerRow};
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::rows::topology::DriveRow;
use cairn_state_machine::rows::upload::{UploadId, UploadRetirementRow};
use proptest::prelude::*;

use self::steps::{Background, Client, Condition, Step, condition, step};
use super::*;

const KEYS: [&str; 4] = ["a", "a/b", "b", "\u{10FFFF}\0"];

/// The profile to which extents and versions move.
const COLD: ProfileId = ProfileId(1);

type Tags = Option<Vec<(String, String)>>;

#[derive(Debug, Clone, PartialEq)]
struct Version {
    id: VersionId,
    null: bool,
    /// None for a delete marker.
    object: Option<Object>,
}

#[derive(Debug, Clone, PartialEq, Default)]
struct Object {
    /// Its data as a flat list of extent ranges.
    bytes: Vec<ExtentRange>,
    /// The part numbers and sizes of a multipart object.
    parts: Vec<(u16, u64)>,
    tags: Tags,
    upload: Option<UploadId>,
}

impl Object {
    fn of(bytes: Vec<ExtentRange>) -> Self {
        Self { bytes, ..Self::default() }
    }

    fn size(&self) -> u64 {
        length(&self.bytes)
    }
}

fn length(ranges: &[ExtentRange]) -> u64 {
    ranges.iter().map(|range| u64::from(range.length)).sum()
}

fn whole(stripe: StripeId, ordinal: u16) -> ExtentRange {
    ExtentRange { extent: in_stripe(stripe, ordinal).id, offset: 0, length: LENGTH }
}

struct Model {
    harness: Harness,
    bucket: BucketId,
    versioning: Versioning,
    keys: BTreeMap<usize, Vec<Version>>,
    uploads: uploads::Uploads,
    transitioned: BTreeSet<VersionId>,
    renamed: BTreeSet<VersionId>,
    last: Option<(Proposal, Vec<Outcome>)>,
}

impl Model {
    fn new() -> Self {
        let (mut harness, bucket) = Harness::bootstrapped();
        limits::create(&mut harness, limits::ANN);
        limits::create(&mut harness, limits::BOB);
        assert_eq!(harness.one(GATEWAY, profiles::profile(COLD, "COLD", "2+1", None, false)), Outcome::Done);
        Self {
            harness,
            bucket,
            versioning: Versioning::Off,
            keys: BTreeMap::new(),
            uploads: Default::default(),
            transitioned: BTreeSet::new(),
            renamed: BTreeSet::new(),
            last: None,
        }
    }

    fn active(&self) -> Vec<u64> {
        let state = |drive: &u64| self.harness.get::<DriveRow>(&DriveId(*drive)).unwrap().state;
        (0..DRIVES).filter(|drive| state(drive) == DriveState::Active).collect()
    }

    fn newest(&self, key: usize) -> Option<&Version> {
        self.keys.get(&key)?.first()
    }

    fn expected_rejection(&self, key: usize, condition: Condition) -> Option<Rejection> {
        let exists = self.newest(key).is_some_and(|version| version.object.is_some());
        match condition {
            Condition::Absent if exists => Some(Rejection::PreconditionFailed),
            Condition::Present if !exists => Some(Rejection::NoSuchKey),
            _ => None,
        }
    }

    fn add(&mut self, key: usize, version: Version) {
        let versions = self.keys.entry(key).or_default();
        if version.null {
            versions.retain(|version| !version.null);
        }
        versions.insert(0, version);
    }

    fn put(&mut self, key: usize, id: VersionId, object: Object) -> Outcome {
        let null = self.versioning != Versioning::Enabled;
        self.add(key, Version { id, null, object: Some(object) });
        Outcome::Put { version: id, null, modified: WallTime(1_700_000_000_000 + id.index.0 * 1000), foreign_id: None }
    }

    fn remove(&mut self, key: usize, which: Option<usize>, null_requested: bool) -> Outcome {
        let Some(which) = which else {
            return Outcome::Deleted { version: None, null: null_requested, marker: false, foreign_id: None };
        };
        let versions = self.keys.get_mut(&key).unwrap();
        let removed = versions.remove(which);
        if versions.is_empty() {
            self.keys.remove(&key);
        }
        let marker = removed.object.is_none();
        Outcome::Deleted { version: Some(removed.id), null: removed.null, marker, foreign_id: None }
    }

    /// Returns a client's operations and their expected outcomes. `ordinal` is the position of the first one in the
    /// entry.
    #[expect(clippy::too_many_lines, reason = "one arm per kind of request")]
    fn plan(&mut self, client: &Client, ordinal: u16) -> (Vec<Operation>, Vec<Outcome>) {
        let index = LogIndex(self.harness.index.0 + 1);
        let id = |nth: usize| VersionId { index, ordinal: ordinal + nth as u16 };
        let bucket = self.bucket;
        match client {
            Client::Pack(objects) => {
                let stripe = StripeId(self.harness.write(GATEWAY));
                let mut between = Vec::new();
                let mut expected_outcomes = vec![Outcome::Done];
                for (nth, &(key, condition)) in objects.iter().enumerate() {
                    let content = NewContent::Extents(vec![in_stripe(stripe, nth as u16)]);
                    let range = whole(stripe, nth as u16);
                    between.push(put_with(bucket, KEYS[key], u64::from(LENGTH), content, condition.conditions()));
                    expected_outcomes.push(match self.expected_rejection(key, condition) {
                        Some(rejection) => Outcome::Rejected(rejection),
                        None => self.put(key, id(nth + 1), Object::of(vec![range])),
                    });
                }
                expected_outcomes.push(Outcome::Done);
                let mut operations = batched(stripe, between);
                operations[0] = create_stripe_on(stripe, &self.active()[..3]);
                (operations, expected_outcomes)
            }
            Client::Inline(key) => {
                let extent = ExtentId { write: self.harness.write(GATEWAY), ordinal: 7 };
                let new = four_inline_bytes(extent, key % 2 == 1);
                let put = put_with(bucket, KEYS[*key], 4, NewContent::Extents(vec![new]), Conditions::default());
                let range = ExtentRange { extent, offset: 0, length: 4 };
                (vec![put], vec![self.put(*key, id(0), Object::of(vec![range]))])
            }
            Client::Empty(key) => {
                let put = put_with(bucket, KEYS[*key], 0, NewContent::Extents(vec![]), Conditions::default());
                (vec![put], vec![self.put(*key, id(0), Object::default())])
            }
            Client::Guarded(number) => {
                let object = Some(Box::new(ObjectGuard::new(key(KEYS[*number]), VersionChoice::Newest, true, None)));
                let guard = Guard {
                    decided_at: self.harness.index,
                    access_key: None,
                    bucket: Some(bucket),
                    object,
                    entities: Vec::new(),
                };
                let put = put_with(bucket, KEYS[*number], 0, NewContent::Extents(vec![]), Conditions::default());
                let outcome = match self.expected_rejection(*number, Condition::Absent) {
                    Some(_) => Outcome::Rejected(Rejection::AuthorizationChanged),
                    None => self.put(*number, id(0), Object::default()),
                };
                (vec![guard.protect(put)], vec![outcome])
            }
            Client::Long(key, pages) => {
                let (manifest, stripe) =
                    (ManifestId(self.harness.write(GATEWAY)), StripeId(self.harness.write(GATEWAY)));
                let (mut between, bytes) = uploads::pages_of(manifest, stripe, *pages);
                let content = NewContent::Manifest(manifest);
                between.push(put_with(bucket, KEYS[*key], length(&bytes), content, Conditions::default()));
                let mut operations = batched(stripe, between);
                operations[0] = create_stripe_on(stripe, &self.active()[..3]);
                let mut expected_outcomes = vec![Outcome::Done; operations.len()];
                let at = *pages as usize + 1;
                expected_outcomes[at] = self.put(*key, id(at), Object::of(bytes));
                (operations, expected_outcomes)
            }
            Client::Copy { from, nth, to } => {
                let Some(source) = self.local_version(*from, *nth).cloned() else {
                    return (vec![], vec![]);
                };
                let shared =
                    NewContent::Shared { bucket, key: key(KEYS[*from]), version: source.id, range: None, at: None };
                let size = source.object.as_ref().map_or(0, Object::size);
                let put = put_with(bucket, KEYS[*to], size, shared, Conditions::default());
                let outcome = match source.object {
                    Some(object) => self.put(*to, id(0), Object { tags: None, upload: None, ..object }),
                    None => marker_copy_rejection(),
                };
                (vec![put], vec![outcome])
            }
            Client::Delete(key) => {
                let outcome = match self.versioning {
                    Versioning::Off => {
                        let existing = self.keys.contains_key(key).then_some(0);
                        self.remove(*key, existing, false)
                    }
                    versioning => {
                        let (id, null) = (id(0), versioning == Versioning::Suspended);
                        self.add(*key, Version { id, null, object: None });
                        Outcome::Deleted { version: Some(id), null, marker: true, foreign_id: None }
                    }
                };
                (vec![delete(bucket, KEYS[*key])], vec![outcome])
            }
            Client::DeleteNull(key) => {
                let which = self.keys.get(key).and_then(|versions| versions.iter().position(|version| version.null));
                let operation = delete_version(bucket, KEYS[*key], VersionChoice::Null);
                (vec![operation], vec![self.remove(*key, which, true)])
            }
            Client::DeleteNth(key, nth) => {
                let Some(version) = self.keys.get(key).and_then(|versions| versions.get(*nth)) else {
                    return (vec![], vec![]);
                };
                let operation = delete_version(bucket, KEYS[*key], VersionChoice::Exactly(version.id));
                (vec![operation], vec![self.remove(*key, Some(*nth), false)])
            }
            Client::DeleteMissing(key) => {
                let missing = VersionId { index: LogIndex(1), ordinal: 77 };
                let operation = delete_version(bucket, KEYS[*key], VersionChoice::Exactly(missing));
                (vec![operation], vec![self.remove(*key, None, false)])
            }
            Client::Parts(client) => self.plan_parts(client, ordinal),
            Client::Versioning(enabled) => {
                self.versioning = if *enabled { Versioning::Enabled } else { Versioning::Suspended };
                (vec![Operation::SetVersioning { id: bucket, versioning: self.versioning }], vec![Outcome::Done])
            }
        }
    }

    fn clients(&mut self, clients: &[Client]) {
        let (mut proposals, mut expected_outcomes, mut ordinal) = (Vec::new(), Vec::new(), 0);
        for client in clients {
            let (mut operations, expected) = self.plan(client, ordinal);
            // Two users and root take turns, so that the checkers verify the users' ledgers.
            if let Some(user) = [limits::ANN, limits::BOB].get((self.harness.index.0 as usize + proposals.len()) % 3) {
                for operation in operations.iter_mut().filter(|operation| limits::is_counted(operation)) {
                    *operation = limits::signed(&self.harness, *user, operation.clone());
                }
            }
            ordinal += operations.len() as u16;
            proposals.push(Proposal { request: Some(self.harness.request(GATEWAY)), operations, authors: None });
            expected_outcomes.push(expected);
        }
        // The requests of one entry are concurrent, so all of them are still pending.
        let lowest = proposals[0].request.unwrap().number;
        for request in proposals.iter_mut().filter_map(|proposal| proposal.request.as_mut()) {
            request.lowest_pending = lowest;
        }
        let outcomes = self.harness.entry(proposals.clone());
        assert_eq!(outcomes, expected_outcomes);
        self.last = proposals.pop().zip(outcomes.into_iter().next_back());
    }

    fn background(&mut self, background: &Background) {
        match background {
            Background::MakeGarbageDue => self.harness.make_garbage_due(),
            Background::Collect => {
                let until = due_until(&self.harness.rows).unwrap();
                let garbage: Vec<_> = self.harness.garbage().into_iter().filter(|key| key.index < until).collect();
                assert_eq!(self.harness.one(REPAIR, Operation::GarbageCollected { garbage }), Outcome::Done);
            }
            Background::Retire => {
                for (manifest, row) in all::<RetirementRow>(&self.harness.rows) {
                    let retire = Operation::RetirePage { manifest, page: row.next_page };
                    assert_eq!(self.harness.one(REPAIR, retire), Outcome::Done);
                }
                for (upload, _) in all::<UploadRetirementRow>(&self.harness.rows) {
                    assert_eq!(self.harness.one(REPAIR, Operation::RetireUpload { upload }), Outcome::Done);
                }
            }
            Background::Move { stripe, position, drive } => self.move_position(*stripe, *position, *drive),
            Background::Rewrite { extents } => self.rewrite_extents(extents),
            Background::State { drive, to } => {
                let DriveRow { state: from, since, .. } = self.harness.get::<DriveRow>(&DriveId(*drive)).unwrap();
                if *to == DriveState::Removed && drive % 2 == 0 {
                    self.harness.one(REPAIR, Operation::AbandonDrive(DriveId(*drive), since));
                } else if from != DriveState::Active || self.active().len() > 3 {
                    self.harness.set_state(*drive, from, *to);
                }
            }
            Background::Transition(at, nth, renames) => self.transition(*at, *nth, *renames),
            Background::Full(key) => {
                assert_eq!(self.harness.without_session(Operation::ReportFull(NODE, true)), Outcome::Done);
                let stripe = StripeId(self.harness.write(GATEWAY));
                let mut operations = batched(stripe, vec![put_in(self.bucket, KEYS[*key], stripe, 0)]);
                operations[0] = create_stripe_on(stripe, &self.active()[..3]);
                assert_eq!(
                    rejection(&self.harness.propose(GATEWAY, operations)[1]),
                    Some(&Rejection::InsufficientCapacity)
                );
                assert_eq!(self.harness.without_session(Operation::ReportFull(NODE, false)), Outcome::Done);
            }
            Background::HalfWritten => {
                let (manifest, stripe) =
                    (ManifestId(self.harness.write(GATEWAY)), StripeId(self.harness.write(GATEWAY)));
                let mut operations = batched(stripe, vec![page(manifest, 0, vec![in_stripe(stripe, 0)])]);
                operations[0] = create_stripe_on(stripe, &self.active()[..3]);
                self.harness.propose(GATEWAY, operations);
                let abandon = Operation::AbandonManifest { manifest, session: GATEWAY };
                assert_eq!(self.harness.one(GATEWAY, abandon), Outcome::Done);
            }
            Background::CorrectTime(step) => {
                let previous = self.harness.time();
                let shifts = vec![Shift { since: WallTime(previous.0 - 20_000), step: *step }];
                let change = TimeChange { previous, shifts, provisional: None, had_majority: true };
                assert_eq!(self.harness.one(REPAIR, Operation::CorrectTime(change)), Outcome::Done);
            }
            Background::Orphan { rolled_back } => {
                let (session, harness) = (SessionId(1000 + self.harness.index.0), &mut self.harness);
                if *rolled_back {
                    assert!(quarantine::is_quarantined(harness, session, 1));
                    assert_eq!(harness.one(REPAIR, Operation::SuspectRollback), Outcome::Done);
                    assert_eq!(quarantine::purge(harness, session, 1), Outcome::Done);
                } else {
                    quarantine::register(harness, session);
                    quarantine::expire(harness, session);
                }
                assert!(!quarantine::is_quarantined(harness, session, 1));
            }
            Background::Backup => backup::exercise(&self.harness, &self.active()[..3]),
            Background::Jobs => trail::exercise(&website_hosts::exercise(&background::exercise(&self.harness))),
            Background::Limits => self.try_limits(),
            Background::Repeat => self.repeat_last_proposal(),
        }
    }

    fn move_position(&mut self, stripe: usize, position: u8, drive: u64) {
        let stripes = all::<StripeRow>(&self.harness.rows);
        let Some((id, row)) = stripes.get(stripe % stripes.len().max(1)) else { return };
        let to = PlacedChunk { drive: DriveId(drive), write: self.harness.write(REPAIR) };
        let from = row.positions[position as usize];
        let moved = self.harness.one(REPAIR, Operation::MovePosition { stripe: *id, position, from, to });
        let taken =
            row.positions.iter().enumerate().any(|(at, placed)| at != position as usize && placed.drive == to.drive);
        assert_eq!(moved == Outcome::Done, !taken && self.active().contains(&drive), "{moved:?}");
    }

    fn rewrite_extents(&mut self, extents: &[usize]) {
        let existing = all::<ExtentRow>(&self.harness.rows);
        if existing.is_empty() {
            return;
        }
        let stripe = StripeId(self.harness.write(REPAIR));
        let mut moves = BTreeMap::new();
        for (at, nth) in (0u64..).zip(extents) {
            let (extent, row) = &existing[nth % existing.len()];
            let from = match row.place {
                ExtentPlace::Inline { .. } | ExtentPlace::Remote => None,
                ExtentPlace::Stripe { stripe, .. } => Some(stripe),
            };
            let offset = at * u64::from(LENGTH);
            moves.insert(*extent, Operation::MoveExtent { extent: *extent, from, stripe, offset });
        }
        let cold = Operation::Profile(ProfileChange::SetForStripe { stripe, profile: COLD });
        let cold = extents.len().is_multiple_of(2).then_some(cold);
        let mut operations = batched(stripe, cold.into_iter().chain(moves.into_values()).collect());
        operations[0] = create_stripe_on(stripe, &self.active()[..3]);
        let outcomes = self.harness.propose(REPAIR, operations);
        assert!(outcomes.iter().all(|outcome| *outcome == Outcome::Done), "{outcomes:?}");
    }

    fn transition(&mut self, at: usize, nth: usize, renames: bool) {
        let found = self.keys.get(&at).and_then(|versions| versions.get(nth));
        let version = found.map_or(VersionId { index: LogIndex(1), ordinal: 77 }, |version| version.id);
        let expected = match found.map(|version| &version.object) {
            Some(Some(_)) => Outcome::Done,
            Some(None) => Outcome::Rejected(Rejection::IsDeleteMarker),
            None => Outcome::Rejected(Rejection::NoSuchVersion),
        };
        let (bucket, key) = (self.bucket, key(KEYS[at]));
        let change = if renames {
            self.renamed.insert(version);
            ProfileChange::RenameClass { bucket, key, version, class: "STANDARD_IA".into() }
        } else {
            self.renamed.remove(&version);
            self.transitioned.insert(version);
            ProfileChange::Transition { bucket, key, version, profile: COLD }
        };
        assert_eq!(self.harness.one(REPAIR, Operation::Profile(change)), expected);
    }

    fn repeat_last_proposal(&mut self) {
        let Some((proposal, previous_outcome)) = self.last.clone() else { return };
        let number = proposal.request.unwrap().number;
        if number + 1 < self.harness.numbers[&GATEWAY] {
            return;
        }
        // A retry within the window returns the stored outcomes and has no effect.
        let before = self.harness.rows.clone();
        let session = self.harness.get::<cairn_state_machine::rows::session::SessionRow>(&GATEWAY).unwrap();
        if session.completed_below <= number {
            assert_eq!(self.harness.entry(vec![proposal]), [previous_outcome]);
            assert_eq!(self.harness.rows, before);
        }
    }

    /// On a copy of the rows, checks that an object quota counts exactly the model's versions, delete markers, uploads and parts,
    /// and that it never rejects a delete.
    fn try_limits(&self) {
        let (mut harness, bucket) = (self.harness.clone(), self.bucket);
        let limit = (self.keys.values().map(Vec::len).sum::<usize>() + self.uploads.count_with_parts() + 1) as u64;
        let quota = Quota { bytes: None, objects: Some(limit) };
        assert_eq!(harness.one(GATEWAY, Operation::SetQuota(bucket, quota)), Outcome::Done);
        harness.upload(bucket, "last");
        let exceeded = Outcome::Rejected(Rejection::QuotaExceeded { limit, unit: QuotaUnit::Objects });
        assert_eq!(harness.one(GATEWAY, create_upload(bucket, "too many")), exceeded);
        for (at, name) in KEYS.iter().enumerate() {
            if self.newest(at).is_some_and(|version| version.object.is_some()) {
                assert!(matches!(harness.one(GATEWAY, delete(bucket, name)), Outcome::Deleted { .. }));
            }
        }
        assert_eq!(harness.one(GATEWAY, Operation::SetBucketLimit("root".into(), Some(1))), Outcome::Done);
        let name = BucketName::new("second").unwrap();
        let second =
            harness.one(GATEWAY, Operation::CreateBucket { name, owner: "root".into(), lock: None, acl: None });
        assert_eq!(second, Outcome::Rejected(Rejection::TooManyBuckets { limit: 1 }));
    }

    /// Asserts that the rows contain exactly the model's versions.
    fn compare(&self) {
        let mut actual: BTreeMap<usize, Vec<Version>> = BTreeMap::new();
        let to_version = |row: &ObjectRow| Version {
            id: row.version,
            null: row.null,
            object: row.object().map(|(attributes, content)| {
                let (tags, upload) = (attributes.tags.clone(), attributes.upload);
                let object = Object { bytes: self.bytes_of(content), parts: self.parts_of(content), tags, upload };
                assert_eq!(object.size(), attributes.size);
                assert_eq!(attributes.profile == COLD, self.transitioned.contains(&row.version));
                assert_eq!(attributes.headers.class.is_some(), self.renamed.contains(&row.version));
                object
            }),
        };
        let place = |key: &ObjectKey| KEYS.iter().position(|known| *known == key.as_str()).unwrap();
        for ((_, key), row) in all::<ObjectRow>(&self.harness.rows) {
            actual.entry(place(&key)).or_default().push(to_version(&row));
        }
        for ((_, key, _), row) in all::<OlderVersionRow>(&self.harness.rows) {
            actual.entry(place(&key)).or_default().push(to_version(&row.0));
        }
        assert_eq!(actual, self.keys);
        self.compare_uploads();
    }

    fn bytes_of(&self, content: &Content) -> Vec<ExtentRange> {
        let id = match content {
            Content::Ranges(ranges) => return ranges.clone(),
            Content::Manifest(id) => *id,
        };
        let head = self.harness.get::<ManifestRow>(&id).unwrap();
        let pages = (0..head.pages).map(|number| match head.parts {
            None => self.harness.get::<ManifestPageRow>(&(id, number)).unwrap().ranges,
            Some(_) => {
                let page = self.harness.get::<ManifestPartsRow>(&(id, number)).unwrap();
                page.parts.iter().flat_map(|part| self.bytes_of(&part.content)).collect()
            }
        });
        pages.collect::<Vec<_>>().concat()
    }

    fn parts_of(&self, content: &Content) -> Vec<(u16, u64)> {
        let Content::Manifest(id) = content else { return vec![] };
        let head = self.harness.get::<ManifestRow>(id).unwrap();
        let Some(summary) = head.parts else { return vec![] };
        let pages = (0..head.pages).map(|number| self.harness.get::<ManifestPartsRow>(&(*id, number)).unwrap());
        let parts: Vec<_> = pages.flat_map(|page| page.parts).map(|part| (part.number, part.size)).collect();
        assert_eq!(parts.len(), usize::from(summary.count));
        parts
    }

    /// Deletes everything and asserts that no rows remain.
    fn delete_all(mut self) {
        for (at, versions) in self.keys.clone() {
            for version in versions {
                let choice = VersionChoice::Exactly(version.id);
                self.harness.one(GATEWAY, delete_version(self.bucket, KEYS[at], choice));
            }
        }
        self.end_uploads();
        let waiting = |rows: &MapRows| all::<RetirementRow>(rows).len() + all::<UploadRetirementRow>(rows).len();
        while waiting(&self.harness.rows) > 0 {
            self.background(&Background::Retire);
        }
        packs::remove_all(&mut self.harness);
        self.harness.make_garbage_due();
        self.background(&Background::Collect);
        assert_eq!(self.harness.get::<BucketLedgerRow>(&self.bucket), Some(BucketLedgerRow::default()));
        for drive in 0..DRIVES {
            // The ledger of an abandoned drive keeps that mark for good.
            let counts = DriveLedgerRow { abandoned: None, ..self.harness.ledger(drive) };
            assert_eq!(counts, DriveLedgerRow::default(), "drive {drive}");
        }
        assert_eq!(self.harness.get::<ProfileLedgerRow>(&COLD), Some(ProfileLedgerRow::default()));
        let counter = self.harness.counter + 1;
        self.harness.renew(GATEWAY, counter);
        self.harness.renew(REPAIR, counter);
        assert_eq!(self.harness.one(GATEWAY, Operation::DeleteBucket { id: self.bucket }), Outcome::Done);
        let left: Vec<u8> = self.harness.rows.0.keys().map(|key| key[0]).filter(|&table| table >= 0x0A).collect();
        let permanent = [
            Table::Backup,
            Table::Clock,
            Table::CopyLedger,
            Table::DriveLedger,
            Table::NodeDrive,
            Table::EndedSession,
            Table::EndedSessionSlot,
            Table::Quarantine,
            Table::Entity,
            Table::EntityName,
            Table::Link,
            Table::ProfileLedger,
        ]
        .map(|table| table as u8);
        assert!(left.iter().all(|table| permanent.contains(table)), "rows remain in tables {left:?}");
    }
}

fn marker_copy_rejection() -> Outcome {
    Outcome::Rejected(Rejection::Malformed { reason: "a delete marker has no bytes".into() })
}

pub(super) fn all<R: Row>(rows: &MapRows) -> Vec<(R::Key, R)> {
    let mut all = Vec::new();
    R::scan(rows, &[R::TABLE as u8], |key, row| {
        all.push((key, row));
        ControlFlow::Continue(())
    })
    .unwrap();
    all
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn state_machine_matches_s3_model(steps in prop::collection::vec(step(), 1..40), copies_data: bool) {
        let mut model = Model::new();
        if copies_data {
            model.harness.set_copies_data(true);
        }
        for step in &steps {
            match step {
                Step::Clients(clients) => model.clients(clients),
                Step::Background(background) => model.background(background),
                Step::Packs((action, bits)) => packs::exercise(&mut model.harness, *action, *bits),
            }
            model.compare();
        }
        model.delete_all();
    }
}
