//! Measures applying one entry: 64 small PUTs that share a stripe, 64 PUTs with a stripe each, and one of the 157 steps
//! that complete a 10,000-part upload. The rows are in a map, so storage costs are excluded.

use std::collections::BTreeMap;
use std::hint::black_box;

use cairn_core::{
    BucketId, BucketName, ClusterId, DriveId, ExtentId, Geometry, LogIndex, NodeId, ObjectKey, SessionId, StripeId,
    StripeShape, VersionId, WallTime, WriteId,
};
use cairn_dev_deps::criterion::{Criterion, Throughput, criterion_group, criterion_main};
use cairn_state_machine::operation::{CompletedPart, Conditions, NewContent, NewDrive, NewExtent, NewPlace};
use cairn_state_machine::rows::manifest::ManifestId;
use cairn_state_machine::rows::object::{Attributes, ContentHeaders, Etag};
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::rows::session::SessionKind;
use cairn_state_machine::rows::stripe::PlacedChunk;
use cairn_state_machine::rows::upload::UploadId;
use cairn_state_machine::{Batch, MapRows, Operation, Outcome, Proposal, RequestId, STATE_MACHINE_VERSION, apply};

const PUTS: u64 = 64;
const OBJECTS: u64 = 20_000;
const SESSION: SessionId = SessionId(0xA11CE);

struct Log {
    rows: MapRows,
    index: u64,
    number: u64,
}

impl Log {
    fn batch(&mut self, request: bool, operations: Vec<Operation>) -> Batch {
        self.number += u64::from(request);
        let number = self.number;
        let request = request.then_some(RequestId { session: SESSION, number, lowest_pending: number });
        Batch {
            machine_version: STATE_MACHINE_VERSION,
            time: WallTime(1),
            confirmed_time: None,
            proposals: vec![Proposal { request, operations, authors: None }],
        }
    }

    fn apply(&mut self, batch: &Batch) -> Vec<Outcome> {
        self.index += 1;
        let applied = apply(&self.rows, LogIndex(self.index), batch).expect("map rows are readable");
        self.rows.apply(applied.effects);
        applied.outcomes.into_iter().flatten().collect()
    }
}

fn bootstrapped() -> (Log, BucketId) {
    let mut log = Log { rows: MapRows(BTreeMap::new()), index: 0, number: 0 };
    let node = NodeId(1);
    let bootstrap = Operation::Bootstrap {
        cluster: ClusterId(1),
        node,
        zone: String::new(),
        drives: (0..6).map(|id| NewDrive { id: DriveId(id), weight: 1, label: String::new() }).collect(),
        standard: Geometry::standard_for(6),
        access_key: "root".into(),
        encrypted_secret: vec![1].into(),
        voter: 1,
    };
    let register = Operation::RegisterSession { id: SESSION, kind: SessionKind::Gateway, node };
    let batch = log.batch(false, vec![bootstrap, register]);
    log.apply(&batch);
    let name = BucketName::new("bench").expect("a bucket's name");
    let batch = log.batch(true, vec![Operation::CreateBucket { name, owner: "root".into(), lock: None, acl: None }]);
    let [Outcome::BucketCreated(bucket)] = log.apply(&batch)[..] else { panic!("no bucket") };
    for first in (0..OBJECTS).step_by(PUTS as usize) {
        let operations = shared(bucket, first, first + 1);
        let batch = log.batch(true, operations);
        assert!(!log.apply(&batch).iter().any(|outcome| matches!(outcome, Outcome::Rejected(_))));
    }
    (log, bucket)
}

fn create_stripe(stripe: StripeId) -> Operation {
    let shape = StripeShape { geometry: Geometry::standard_for(6), chunk_bytes: 1 << 16, block_bytes: 4096 };
    let positions = (0..6).map(|drive| PlacedChunk { drive: DriveId(drive), write: stripe.0 }).collect();
    Operation::CreateStripe { id: stripe, shape, positions }
}

fn put(bucket: BucketId, key: u64, stripe: StripeId, ordinal: u16) -> Operation {
    let place = NewPlace::Stripe { stripe, offset: u64::from(ordinal) * 4096 };
    let extent = NewExtent { id: ExtentId { write: stripe.0, ordinal }, length: 4096, place, frames: None };
    let attributes = Attributes {
        headers: ContentHeaders { content_type: Some("application/octet-stream".into()), ..Default::default() },
        ..Attributes::new(4096, Etag { md5: [7; 16], parts: None })
    };
    // Scatter the keys so that they are not inserted in order.
    let key = format!("photos/{:016x}.jpg", key.wrapping_mul(0x9E37_79B9_7F4A_7C15));
    Operation::PutObject {
        bucket,
        key: ObjectKey::new(key).expect("a short key"),
        attributes,
        content: NewContent::Extents(vec![extent]),
        conditions: Conditions::default(),
        session: SESSION,
    }
}

fn stripe(counter: u64) -> StripeId {
    StripeId(WriteId { session: SESSION, counter })
}

fn shared(bucket: BucketId, first: u64, counter: u64) -> Vec<Operation> {
    let stripe = stripe(counter);
    let mut operations = vec![create_stripe(stripe)];
    operations.extend((0..PUTS).map(|at| put(bucket, first + at, stripe, at as u16)));
    operations.push(Operation::FinalizeStripe { id: stripe });
    operations
}

fn separate(bucket: BucketId, first: u64, counter: u64) -> Vec<Vec<Operation>> {
    let one = |at| {
        let stripe = stripe(counter + at);
        vec![create_stripe(stripe), put(bucket, first + at, stripe, 0), Operation::FinalizeStripe { id: stripe }]
    };
    (0..PUTS).map(one).collect()
}

/// Creates an upload of 64 parts with eight extents each, and returns the operation that lists them on a page.
fn page_of_parts(log: &mut Log, bucket: BucketId) -> Operation {
    let key = ObjectKey::new("long").expect("a short key");
    let begin = Operation::CreateUpload {
        bucket,
        key: key.clone(),
        initiator: "root".into(),
        profile: ProfileId::STANDARD,
        headers: ContentHeaders::default(),
        metadata: vec![],
        tags: None,
        checksum: None,
        lock: None,
        acl: None,
        encryption: None,
    };
    let batch = log.batch(true, vec![begin]);
    let [Outcome::UploadCreated(upload)] = log.apply(&batch)[..] else { panic!("no upload") };
    let number = |at: u64| u16::try_from(at + 1).expect("64 parts");
    let parts = (0..PUTS).map(|at| CompletedPart { number: number(at), version: part(log, bucket, &key, upload, at) });
    let (parts, manifest) = (parts.collect(), ManifestId(stripe(1 << 29).0));
    Operation::AddPartsPage { manifest, page: 0, bucket, key, upload, parts }
}

fn part(log: &mut Log, bucket: BucketId, key: &ObjectKey, upload: UploadId, at: u64) -> VersionId {
    let stripe = stripe((1 << 28) + at);
    let extent = |ordinal: u16| NewExtent {
        id: ExtentId { write: stripe.0, ordinal },
        length: 4096,
        place: NewPlace::Stripe { stripe, offset: u64::from(ordinal) * 4096 },
        frames: None,
    };
    let put = Operation::PutPart {
        bucket,
        key: key.clone(),
        upload,
        number: u16::try_from(at + 1).expect("64 parts"),
        size: 8 * 4096,
        md5: [7; 16],
        checksum: None,
        content: NewContent::Extents((0..8).map(extent).collect()),
        session: SESSION,
    };
    let batch = log.batch(true, vec![create_stripe(stripe), put, Operation::FinalizeStripe { id: stripe }]);
    let [_, Outcome::PartPut { .. }, _] = log.apply(&batch)[..] else { panic!("no part") };
    VersionId { index: LogIndex(log.index), ordinal: 1 }
}

fn measure(c: &mut Criterion) {
    let (mut log, bucket) = bootstrapped();
    let parts = page_of_parts(&mut log, bucket);
    let mut group = c.benchmark_group("apply");
    group.throughput(Throughput::Elements(PUTS));
    let index = LogIndex(log.index + 1);
    let mut case = |name: &str, batch: Batch| {
        let applied = apply(&log.rows, index, &batch).expect("map rows are readable");
        let rejected = applied.outcomes.iter().flatten().find(|outcome| matches!(outcome, Outcome::Rejected(_)));
        assert_eq!(rejected, None, "the benchmark must not measure rejections");
        group.bench_function(name, |b| b.iter(|| apply(black_box(&log.rows), index, black_box(&batch))));
        let bytes = batch.encode();
        group.bench_function(format!("{name}, decoding"), |b| b.iter(|| Batch::decode(black_box(&bytes))));
    };
    let number = |number| Some(RequestId { session: SESSION, number, lowest_pending: 400 });
    let entry = |proposals: Vec<Vec<Operation>>| Batch {
        machine_version: STATE_MACHINE_VERSION,
        time: WallTime(1),
        confirmed_time: None,
        proposals: (400..)
            .zip(proposals)
            .map(|(n, operations)| Proposal { request: number(n), operations, authors: None })
            .collect(),
    };
    case("64 new keys, one stripe", entry(vec![shared(bucket, OBJECTS, 1 << 30)]));
    case("64 keys overwritten, one stripe", entry(vec![shared(bucket, 640, 1 << 30)]));
    case("64 new keys, a stripe and a proposal each", entry(separate(bucket, OBJECTS, 1 << 30)));
    case("64 parts of eight extents on a page", entry(vec![vec![parts]]));
    group.finish();
    log.index += 1;
}

criterion_group!(benches, measure);
criterion_main!(benches);
