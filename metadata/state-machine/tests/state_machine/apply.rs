//! The test harness: six drives and two sessions, with all invariants checked after every entry.

mod atomic;
mod background;
mod backup;
mod capacity;
mod cold_rows;
mod consumers;
mod foreign_ids;
mod guards;
mod history;
mod identity;
mod limits;
mod locks;
mod member;
mod migration;
mod model;
mod objects;
mod overflow;
mod packs;
mod profiles;
mod pruning;
mod quarantine;
mod quotas;
mod repair;
mod requests;
mod rewrap;
mod safety;
mod topology;
mod trail;
mod upload_limits;
mod uploads;
mod website_hosts;

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_core::{
    BucketId, BucketName, ClusterId, DriveId, ExtentId, Geometry, LogIndex, NodeId, ObjectKey, SessionId, StripeId,
    StripeShape, VersionId, WallTime, WriteId,
};
use cairn_invariants::{assert_safe_near_limits, check};
use cairn_state_machine::apply::{Applied, ApplyError, apply, measure_first_operation};
use cairn_state_machine::batch::{Batch, Proposal, RequestId, STATE_MACHINE_VERSION};
use cairn_state_machine::operation::{
    CompletedPart, NewContent, NewDrive, NewExtent, NewPlace, Operation, VersionChoice,
};
use cairn_state_machine::outcome::{Outcome, Rejection};
use cairn_state_machine::row::{Row, Table};
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::rows::manifest::ManifestId;
use cairn_state_machine::rows::object::{Attributes, ContentHeaders, Etag};
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::rows::session::SessionKind;
use cairn_state_machine::rows::stripe::PlacedChunk;
use cairn_state_machine::rows::topology::{DriveLedgerRow, DriveState};
use cairn_state_machine::rows::upload::{UploadId, UploadRow};
use cairn_state_machine::{Conditions, MapRows, RowError, RowSource, due_until};

pub(super) const NODE: NodeId = NodeId(0x0A);
pub(super) const VOTER: u64 = 1;
pub(super) const GATEWAY: SessionId = SessionId(0x6A);
pub(super) const REPAIR: SessionId = SessionId(0x4E);
pub(super) const DRIVES: u64 = 6;

/// In-memory rows and the current log index.
#[derive(Clone)]
pub(super) struct Harness {
    pub(super) rows: MapRows,
    pub(super) index: LogIndex,
    pub(super) numbers: BTreeMap<SessionId, u64>,
    pub(super) counter: u64,
    /// The state machine version with which entries are applied.
    pub(super) machine_version: u8,
}

impl Harness {
    pub(super) fn empty() -> Self {
        Self {
            rows: MapRows::default(),
            index: LogIndex(0),
            numbers: BTreeMap::new(),
            counter: 0,
            machine_version: STATE_MACHINE_VERSION,
        }
    }

    /// A cluster with six drives, two sessions and one bucket. The tests use 2+1 stripes.
    pub(super) fn bootstrapped() -> (Self, BucketId) {
        let mut lab = Self::empty();
        assert_eq!(lab.without_session(bootstrap()), Outcome::Done);
        for (id, kind) in [(GATEWAY, SessionKind::Gateway), (REPAIR, SessionKind::Repair)] {
            assert_eq!(lab.without_session(Operation::RegisterSession { id, kind, node: NODE }), Outcome::Done);
        }
        let bucket = lab.bucket("photos");
        (lab, bucket)
    }

    pub(super) fn bucket(&mut self, name: &str) -> BucketId {
        let name = BucketName::new(name).unwrap();
        match self.one(GATEWAY, Operation::CreateBucket { name, owner: "root".into(), lock: None, acl: None }) {
            Outcome::BucketCreated(id) => id,
            other => panic!("{other:?}"),
        }
    }

    /// Applies an entry twice, once with no rows cached, to check determinism. Commits its effects and checks all invariants. The
    /// entry is also applied to a copy of the rows whose counters are close to overflow.
    pub(super) fn entry(&mut self, proposals: Vec<Proposal>) -> Vec<Vec<Outcome>> {
        self.index.0 += 1;
        let batch = Batch { machine_version: self.machine_version, time: self.time(), proposals, confirmed_time: None };
        assert_eq!(Batch::decode(&batch.encode()).unwrap(), batch);
        let applied = apply(&self.rows, self.index, &batch).unwrap();
        assert_eq!(applied, cold_rows::apply_cold(&self.rows, self.index, &batch).0, "apply must be deterministic");
        assert_safe_near_limits(&self.rows, &[(self.index, batch.clone())]).unwrap();
        self.rows.apply(applied.effects);
        let violations = check(&self.rows).unwrap();
        assert!(violations.is_empty(), "after {:?}:\n{}", batch.proposals, lines(&violations));
        let report = crate::audit::audit(&self.rows, 100);
        assert_eq!((report.mismatches, report.truncated), (vec![], false), "after {:?}", batch.proposals);
        applied.outcomes
    }

    fn time(&self) -> WallTime {
        WallTime(1_700_000_000_000 + self.index.0 * 1000)
    }

    /// Applies one operation without checking invariants. Returns its outcome, and the numbers of rows and bytes that it touched.
    pub(super) fn measured(&mut self, session: SessionId, operation: Operation) -> (Outcome, (usize, usize)) {
        let proposal = Proposal { request: Some(self.request(session)), operations: vec![operation], authors: None };
        self.index.0 += 1;
        let batch = Batch {
            machine_version: self.machine_version,
            time: self.time(),
            proposals: vec![proposal],
            confirmed_time: None,
        };
        let (mut applied, touched) = measure_first_operation(&self.rows, self.index, &batch).unwrap();
        self.rows.apply(applied.effects);
        (applied.outcomes.remove(0).remove(0), touched)
    }

    pub(super) fn check(&self) {
        let violations = check(&self.rows).unwrap();
        assert!(violations.is_empty(), "{}", lines(&violations));
    }

    pub(super) fn upload(&mut self, bucket: BucketId, name: &str) -> UploadId {
        match self.one(GATEWAY, create_upload(bucket, name)) {
            Outcome::UploadCreated(upload) => upload,
            other => panic!("{other:?}"),
        }
    }

    /// Puts a part of one extent in a stripe of its own, which must succeed.
    pub(super) fn part(&mut self, bucket: BucketId, name: &str, upload: UploadId, number: u16) -> CompletedPart {
        let stripe = StripeId(self.write(GATEWAY));
        let content = NewContent::Extents(vec![in_stripe(stripe, 0)]);
        let put = put_part(bucket, name, upload, number, u64::from(LENGTH), content);
        let outcomes = self.propose(GATEWAY, batched(stripe, vec![put]));
        assert!(matches!(outcomes[..], [Outcome::Done, Outcome::PartPut { .. }, Outcome::Done]), "{outcomes:?}");
        CompletedPart { number, version: VersionId { index: self.index, ordinal: 1 } }
    }

    pub(super) fn inline_part(
        &mut self,
        bucket: BucketId,
        name: &str,
        upload: UploadId,
        number: u16,
        length: u32,
    ) -> CompletedPart {
        let id = ExtentId { write: self.write(GATEWAY), ordinal: 0 };
        let place = NewPlace::Inline(vec![number as u8; length as usize].into());
        let content = NewContent::Extents(vec![NewExtent { id, length, place, frames: None }]);
        let put = put_part(bucket, name, upload, number, u64::from(length), content);
        assert!(matches!(self.one(GATEWAY, put), Outcome::PartPut { .. }));
        CompletedPart { number, version: VersionId { index: self.index, ordinal: 0 } }
    }

    pub(super) fn without_session(&mut self, operation: Operation) -> Outcome {
        self.entry(vec![Proposal { request: None, operations: vec![operation], authors: None }]).remove(0).remove(0)
    }

    pub(super) fn request(&mut self, session: SessionId) -> RequestId {
        let number = self.numbers.entry(session).or_default();
        *number += 1;
        RequestId { session, number: *number, lowest_pending: *number }
    }

    pub(super) fn propose(&mut self, session: SessionId, operations: Vec<Operation>) -> Vec<Outcome> {
        let request = Some(self.request(session));
        self.entry(vec![Proposal { request, operations, authors: None }]).remove(0)
    }

    pub(super) fn one(&mut self, session: SessionId, operation: Operation) -> Outcome {
        self.propose(session, vec![operation]).remove(0)
    }

    pub(super) fn write(&mut self, session: SessionId) -> WriteId {
        self.counter += 1;
        WriteId { session, counter: self.counter }
    }

    pub(super) fn renew(&mut self, session: SessionId, write_watermark: u64) {
        let renewal = Operation::RenewSession { id: session, write_watermark, read_watermark: self.index };
        assert_eq!(self.one(session, renewal), Outcome::Done);
    }

    /// Puts one object of one extent in a stripe of its own, which must succeed.
    pub(super) fn put(&mut self, bucket: BucketId, key: &str) -> (StripeId, ExtentId) {
        let stripe = StripeId(self.write(GATEWAY));
        let extent = ExtentId { write: stripe.0, ordinal: 0 };
        let outcomes = self.propose(GATEWAY, batched(stripe, vec![put_in(bucket, key, stripe, 0)]));
        assert!(matches!(outcomes[..], [Outcome::Done, Outcome::Put { .. }, Outcome::Done]), "{outcomes:?}");
        (stripe, extent)
    }

    pub(super) fn get<R: Row>(&self, key: &R::Key) -> Option<R> {
        R::get(&self.rows, key).unwrap()
    }

    pub(super) fn ledger(&self, drive: u64) -> DriveLedgerRow {
        self.get::<DriveLedgerRow>(&DriveId(drive)).unwrap()
    }

    pub(super) fn set_state(&mut self, drive: u64, from: DriveState, to: DriveState) -> Outcome {
        self.one(REPAIR, Operation::SetDriveState { drive: DriveId(drive), from, to })
    }

    pub(super) fn garbage(&self) -> Vec<cairn_state_machine::rows::garbage::GarbageKey> {
        let mut keys = Vec::new();
        cairn_state_machine::rows::garbage::GarbageRow::scan(&self.rows, &[Table::Garbage as u8], |key, _| {
            keys.push(key);
            core::ops::ControlFlow::Continue(())
        })
        .unwrap();
        keys
    }

    /// Advances all read watermarks and the voter's checkpoint, so that all garbage is due.
    pub(super) fn make_garbage_due(&mut self) {
        self.make_garbage_due_with(VOTER);
    }

    pub(super) fn make_garbage_due_with(&mut self, voter: u64) {
        let index = self.index;
        for session in [GATEWAY, REPAIR] {
            if self.get::<cairn_state_machine::rows::session::SessionRow>(&session).is_some() {
                let renewal = Operation::RenewSession { id: session, write_watermark: 0, read_watermark: index };
                self.one(session, renewal);
            }
        }
        assert_eq!(self.without_session(Operation::ReportCheckpoint { voter, index }), Outcome::Done);
    }
}

pub(super) fn lines(violations: &[cairn_invariants::Violation]) -> String {
    violations.iter().map(|violation| format!("{violation}\n")).collect()
}

pub(super) fn bootstrap() -> Operation {
    let drive = |id| NewDrive { id: DriveId(id), weight: 1, label: format!("drive-{id}") };
    Operation::Bootstrap {
        cluster: ClusterId(7),
        node: NODE,
        zone: String::new(),
        drives: (0..DRIVES).map(drive).collect(),
        standard: Geometry::standard_for(DRIVES as usize),
        access_key: "root".into(),
        encrypted_secret: vec![1, 2, 3].into(),
        voter: VOTER,
    }
}

pub(super) fn key(key: &str) -> ObjectKey {
    ObjectKey::new(key).unwrap()
}

pub(super) const LENGTH: u32 = 100;

pub(super) fn shape() -> StripeShape {
    StripeShape { geometry: Geometry::new(2, 1).unwrap(), chunk_bytes: 6400, block_bytes: 4096 }
}

/// Places a stripe on the first drives.
pub(super) fn create_stripe(stripe: StripeId) -> Operation {
    create_stripe_on(stripe, &[0, 1, 2])
}

pub(super) fn create_stripe_on(stripe: StripeId, drives: &[u64]) -> Operation {
    let positions = drives.iter().map(|&drive| PlacedChunk { drive: DriveId(drive), write: stripe.0 }).collect();
    Operation::CreateStripe { id: stripe, shape: shape(), positions }
}

pub(super) fn batched(stripe: StripeId, between: Vec<Operation>) -> Vec<Operation> {
    let mut operations = vec![create_stripe(stripe)];
    operations.extend(between);
    operations.push(Operation::FinalizeStripe { id: stripe });
    operations
}

pub(super) fn in_stripe(stripe: StripeId, ordinal: u16) -> NewExtent {
    let id = ExtentId { write: stripe.0, ordinal };
    let place = NewPlace::Stripe { stripe, offset: u64::from(ordinal) * u64::from(LENGTH) };
    NewExtent { id, length: LENGTH, place, frames: None }
}

pub(super) fn attributes(size: u64, tag: u8) -> Attributes {
    Attributes {
        headers: ContentHeaders { content_type: Some("text/plain".into()), ..Default::default() },
        metadata: vec![("a".into(), "b".into())],
        ..Attributes::new(size, Etag { md5: [tag; 16], parts: None })
    }
}

pub(super) fn four_inline_bytes(id: ExtentId, is_compressed: bool) -> NewExtent {
    let frames = is_compressed.then(|| cairn_core::frames::Frames { logical_length: 4, stored_lengths: vec![3] });
    let length = if is_compressed { 3 } else { 4 };
    NewExtent { id, length, place: NewPlace::Inline(vec![9; length as usize].into()), frames }
}

pub(super) fn put_with(
    bucket: BucketId,
    name: &str,
    size: u64,
    content: NewContent,
    conditions: Conditions,
) -> Operation {
    let tag = name.as_bytes()[0];
    Operation::PutObject {
        bucket,
        key: key(name),
        attributes: attributes(size, tag),
        content,
        conditions,
        session: GATEWAY,
    }
}

pub(super) fn put_in(bucket: BucketId, name: &str, stripe: StripeId, ordinal: u16) -> Operation {
    let content = NewContent::Extents(vec![in_stripe(stripe, ordinal)]);
    put_with(bucket, name, u64::from(LENGTH), content, Conditions::default())
}

pub(super) fn delete(bucket: BucketId, name: &str) -> Operation {
    delete_version(bucket, name, VersionChoice::Newest)
}

pub(super) fn delete_version(bucket: BucketId, name: &str, version: VersionChoice) -> Operation {
    Operation::DeleteObject { bucket, key: key(name), version, conditions: Conditions::default(), bypass: None }
}

pub(super) fn upload_tags() -> Option<Vec<(String, String)>> {
    Some(vec![("how".into(), "in parts".into())])
}

pub(super) fn create_upload(bucket: BucketId, name: &str) -> Operation {
    let Attributes { profile, headers, metadata, .. } = attributes(0, 0);
    let (initiator, tags) = ("root".into(), upload_tags());
    Operation::CreateUpload {
        bucket,
        key: key(name),
        initiator,
        profile,
        headers,
        metadata,
        tags,
        checksum: None,
        lock: None,
        acl: None,
        encryption: None,
    }
}

pub(super) fn put_part(
    bucket: BucketId,
    name: &str,
    upload: UploadId,
    number: u16,
    size: u64,
    content: NewContent,
) -> Operation {
    let (md5, session) = ([number as u8; 16], GATEWAY);
    Operation::PutPart { bucket, key: key(name), upload, number, size, md5, checksum: None, content, session }
}

pub(super) fn parts_page(
    bucket: BucketId,
    name: &str,
    upload: UploadId,
    manifest: ManifestId,
    page: u32,
    parts: &[CompletedPart],
) -> Operation {
    Operation::AddPartsPage { manifest, page, bucket, key: key(name), upload, parts: parts.to_vec() }
}

pub(super) fn complete(
    bucket: BucketId,
    name: &str,
    upload: UploadId,
    manifest: ManifestId,
    conditions: Conditions,
) -> Operation {
    let (etag, session) = (Etag { md5: [0xCC; 16], parts: Some(1) }, manifest.0.session);
    Operation::CompleteUpload { bucket, key: key(name), upload, manifest, etag, checksum: None, conditions, session }
}

pub(super) fn abort(bucket: BucketId, name: &str, upload: UploadId) -> Operation {
    Operation::AbortUpload { bucket, key: key(name), upload }
}

pub(super) fn page(manifest: ManifestId, page: u32, extents: Vec<NewExtent>) -> Operation {
    Operation::AddManifestPage { manifest, page, extents, profile: ProfileId::STANDARD }
}

pub(super) fn rejection(outcome: &Outcome) -> Option<&Rejection> {
    match outcome {
        Outcome::Rejected(rejection) => Some(rejection),
        _ => None,
    }
}

pub(super) fn is_malformed(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Rejected(Rejection::Malformed { .. }))
}
