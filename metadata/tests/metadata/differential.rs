//! Applying the log to an in-memory map gives the same rows as the LSM store, across flushes, compactions and crashes.

use std::ops::ControlFlow;

use bytes::Bytes;
use cairn_core::{BucketId, BucketName, DriveId, ExtentId, Geometry, LogIndex, ObjectKey, StripeId, StripeShape};
use cairn_metadata::{Client, LogContent, MetadataNode, RetentionPolicy};
use cairn_state_machine::operation::{Conditions, EtagCondition, NewContent, NewExtent, NewPlace, VersionChoice};
use cairn_state_machine::rows::bucket::Versioning;
use cairn_state_machine::rows::object::{Attributes, Etag};
use cairn_state_machine::rows::stripe::PlacedChunk;
use cairn_state_machine::{MapRows, Operation, Outcome, RowSource, apply};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::world::{World, gateway, write};

struct Workload {
    random: StdRng,
    buckets: Vec<BucketId>,
    creates: u64,
}

impl Workload {
    fn key(&mut self) -> ObjectKey {
        ObjectKey::new(format!("k{}", self.random.random_range(0..12))).unwrap()
    }

    fn bucket(&mut self) -> BucketId {
        // Until a bucket exists, use an unknown id.
        match self.buckets.len() {
            0 => BucketId(77),
            count => self.buckets[self.random.random_range(0..count)],
        }
    }

    fn conditions(&mut self) -> Conditions {
        let etag = match self.random.random_range(0..8) {
            0 => Some(EtagCondition::Any),
            1 => Some(EtagCondition::OneOf(vec![Etag { md5: [1; 16], parts: None }])),
            _ => None,
        };
        match self.random.random_bool(0.5) {
            true => Conditions { if_match: etag, ..Conditions::default() },
            false => Conditions { if_none_match: etag, ..Conditions::default() },
        }
    }

    fn put(&mut self, client: &Client, extent: NewExtent) -> Operation {
        let attributes =
            Attributes::new(u64::from(extent.length), Etag { md5: [self.random.random_range(0..3); 16], parts: None });
        Operation::PutObject {
            bucket: self.bucket(),
            key: self.key(),
            attributes,
            content: NewContent::Extents(vec![extent]),
            conditions: self.conditions(),
            session: client.session(),
        }
    }

    fn request(&mut self, client: &Client) -> Vec<Operation> {
        let ticket = client.begin_write();
        let length = self.random.random_range(1..3000);
        match self.random.random_range(0..20) {
            0 => {
                self.creates += 1;
                let name = BucketName::new(format!("bucket-{}", self.random.random_range(0..4))).unwrap();
                vec![Operation::CreateBucket { name, owner: "o".into(), lock: None, acl: None }]
            }
            1 => vec![Operation::DeleteBucket { id: self.bucket() }],
            2 => {
                let versioning = [Versioning::Enabled, Versioning::Suspended][self.random.random_range(0..2)];
                vec![Operation::SetVersioning { id: self.bucket(), versioning }]
            }
            3..9 => {
                let place = NewPlace::Inline(vec![7; length as usize].into());
                let id = ExtentId { write: ticket.id(), ordinal: 0 };
                vec![self.put(client, NewExtent { id, length, place, frames: None })]
            }
            9..13 => {
                let stripe = StripeId(ticket.id());
                let geometry = Geometry::new(2, 2).unwrap();
                let count = self.random.random_range(1..5);
                let shape = StripeShape::for_data(3000 * u64::from(count), geometry, 4096).unwrap();
                let positions = (0..4).map(|n| PlacedChunk { drive: DriveId(n), write: ticket.next_id() }).collect();
                let mut operations = vec![Operation::CreateStripe { id: stripe, shape, positions }];
                for ordinal in 0..count {
                    let place = NewPlace::Stripe { stripe, offset: u64::from(ordinal) * 3000 };
                    let id = ExtentId { write: stripe.0, ordinal };
                    operations.push(self.put(client, NewExtent { id, length, place, frames: None }));
                }
                operations.push(Operation::FinalizeStripe { id: stripe });
                operations
            }
            13..18 => {
                let (bucket, key, conditions) = (self.bucket(), self.key(), self.conditions());
                let version = [VersionChoice::Newest, VersionChoice::Null][self.random.random_range(0..2)];
                vec![Operation::DeleteObject { bucket, key, version, conditions, bypass: None }]
            }
            _ => vec![write(&format!("r{}", self.random.random_range(0..5)), u64::from(length))],
        }
    }

    async fn run(&mut self, client: &Client, requests: usize) {
        for _ in 0..requests {
            let operations = self.request(client);
            for outcome in client.propose(operations).await.unwrap() {
                if let Outcome::BucketCreated(bucket) = outcome {
                    self.buckets.push(bucket);
                }
            }
        }
    }
}

async fn replay(node: &MetadataNode, rows: &mut MapRows, next: &mut LogIndex) {
    loop {
        let page = node.read_log(*next).await.unwrap();
        *next = page.next;
        for entry in &page.entries {
            if let LogContent::Batch(batch) = &entry.content {
                rows.apply(apply(rows, entry.index, batch).unwrap().effects);
            }
        }
        if page.entries.is_empty() {
            return;
        }
    }
}

fn hash(rows: &impl RowSource) -> (u64, blake3::Hash) {
    let (mut count, mut hasher) = (0, blake3::Hasher::new());
    let mut add = |bytes: &[u8]| {
        hasher.update(&(bytes.len() as u64).to_be_bytes()).update(bytes);
    };
    rows.scan(&[], None, &mut |key: &[u8], value: &Bytes| {
        count += 1;
        add(key);
        add(value);
        ControlFlow::Continue(())
    })
    .unwrap();
    (count, hasher.finalize())
}

#[test]
fn map_and_lsm_store_have_same_rows() {
    for seed in 80..84 {
        let mut world = World::new(seed);
        // Retain the whole log for replay. Flushes and compactions still happen.
        world.config.retention = RetentionPolicy { bytes: u64::MAX, ..RetentionPolicy::default() };
        let mut work = Workload { random: StdRng::seed_from_u64(seed), buckets: Vec::new(), creates: 0 };
        let (mut map, mut next) = (MapRows::default(), LogIndex(0));
        for incarnation in 0..3 {
            world.run_and_crash(async |world| {
                let node = world.start().await.unwrap();
                let client = gateway(&node).await;
                for round in 0..6 {
                    work.run(&client, 40).await;
                    let view = client.read().await.unwrap();
                    replay(&node, &mut map, &mut next).await;
                    // A session renewal may have been applied after the view was taken.
                    let view = if next.0 == view.index().0 + 1 { view } else { client.read_stale() };
                    assert_eq!(next.0, view.index().0 + 1, "seed {seed}");
                    let (expected, actual) = (hash(&map), hash(&view));
                    assert_eq!(expected, actual, "seed {seed}, start {incarnation}, round {round}");
                }
                assert!(node.status().run_index.0 > 0, "seed {seed}: no flush happened");
            });
        }
        assert!(map.0.len() > 50 && work.creates > 1, "seed {seed}: too little happened");
    }
}
