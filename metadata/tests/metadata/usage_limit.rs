//! Until the upgrade is finalized, the proposer keeps the ledgers far from the overflow that stops release 0.1.0.

use cairn_core::units::{GIB, MIB, TIB};
use cairn_core::{BucketName, DriveId, ExtentId, Geometry, ObjectKey, StripeId, StripeShape, VersionId};
use cairn_metadata::{Client, ProposeError};
use cairn_state_machine::operation::{ByteRange, NewContent, NewExtent, NewPlace};
use cairn_state_machine::rows::bucket::USAGE_BYTES_MAX;
use cairn_state_machine::rows::manifest::ManifestId;
use cairn_state_machine::rows::object::{Attributes, Etag};
use cairn_state_machine::rows::stripe::PlacedChunk;
use cairn_state_machine::{Conditions, Operation, Outcome, Rejection};
use futures::TryFutureExt as _;
use futures::future::join_all;

use super::world::{World, gateway};

async fn put_version(client: &Client, operations: Vec<Operation>) -> VersionId {
    match client.propose(operations).await.unwrap().into_iter().find(|outcome| *outcome != Outcome::Done) {
        Some(Outcome::Put { version, .. }) => version,
        other => panic!("{other:?}"),
    }
}

#[test]
fn concurrent_copies_pass_the_limit_by_at_most_one_entry() {
    /// More than half of an entry.
    const COPIES: u64 = 2100;
    let mut world = World::new(104);
    world.config.version_max = 10;
    world.config.flush = cairn_metadata::FlushPolicy::default();
    world.segment_bytes = 4 << 20;
    world.run(async |world| {
        let node = world.start().await.unwrap();
        let client = gateway(&node).await;
        let name = BucketName::new("bucket").unwrap();
        let create = Operation::CreateBucket { name, owner: "root".into(), lock: None, acl: None };
        let Outcome::BucketCreated(bucket) = client.propose(vec![create]).await.unwrap()[0] else { panic!() };
        let put = |key: &str, size, content| Operation::PutObject {
            bucket,
            key: ObjectKey::new(key).unwrap(),
            attributes: Attributes::new(size, Etag { md5: [0; 16], parts: None }),
            content,
            conditions: Conditions::default(),
            session: client.session(),
        };
        let source = || ObjectKey::new("source").unwrap();

        let ticket = client.begin_write();
        let write = ticket.id();
        let stripe = StripeId(write);
        let mut size = 16 * MIB;
        let shape = StripeShape::for_data(size, Geometry::new(2, 2).unwrap(), 4096).unwrap();
        let positions = (0..4).map(|drive| PlacedChunk { drive: DriveId(drive), write }).collect();
        let place = NewPlace::Stripe { stripe, offset: 0 };
        let extent = NewExtent { id: ExtentId { write, ordinal: 0 }, length: size as u32, place, frames: None };
        let first = vec![
            Operation::CreateStripe { id: stripe, shape, positions },
            put("source", size, NewContent::Extents(vec![extent])),
            Operation::FinalizeStripe { id: stripe },
        ];
        let mut version = put_version(&client, first).await;
        for larger in [256 * MIB, 2 * GIB, 2 * TIB] {
            let ticket = client.begin_write();
            let manifest = ManifestId(ticket.id());
            let range = ByteRange { from: 0, length: size };
            let page =
                |page| Operation::AddSharedPage { manifest, page, bucket, key: source(), version, range, at: None };
            let mut operations: Vec<_> = (0..(larger / size) as u32).map(page).collect();
            operations.push(put("source", larger, NewContent::Manifest(manifest)));
            version = put_version(&client, operations).await;
            size = larger;
        }

        let shared = NewContent::Shared { bucket, key: source(), version, range: None, at: None };
        let copies = |number| (0..COPIES).map(|copy| put(&format!("{number}/{copy}"), size, shared.clone())).collect();
        let results = join_all((0..6).map(|number| client.propose(copies(number)).map_ok(drop))).await;
        let accepted = results.iter().filter(|result| result.is_ok()).count();
        assert_eq!(accepted as u64, USAGE_BYTES_MAX.div_ceil(COPIES * size), "{results:?}");
        assert_eq!(results[5], Err(ProposeError::Overloaded), "only the leader can refuse it");
        let exceeded = Rejection::UsageLimitExceeded { of: "bucket".into() };
        assert_eq!(client.propose(copies(5)).await, Err(ProposeError::Rejected(exceeded)));
        put_version(&client, vec![put("0/0", 0, NewContent::Extents(Vec::new()))]).await;
    });
}
