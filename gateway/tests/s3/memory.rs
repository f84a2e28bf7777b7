//! Memory that is reserved before it is used: many at once get by with little, and each has to.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::units::MIB;
use cairn_core::{BucketName, DriveId, ObjectKey};
use cairn_erasure::testing::{DriveFault, bytes_of};
use cairn_erasure::{CodingPool, StripeReader};
use cairn_gateway::GatewayConfig;
use cairn_metadata::authorship;
use cairn_metadata::query::{self, LocatedPlace};
use cairn_objects::budget::MemoryBudget;
use cairn_objects::{ObjectReader, ReadSource};
use cairn_state_machine::operation::VersionChoice;
use futures::future::join_all;
use futures::{FutureExt, StreamExt};
use http_body_util::{BodyExt, Full};

use crate::support::Server;

/// Each of them alone would take a third of the budget with its parity.
const OBJECT_BYTES: usize = 6 << 20;

#[tokio::test(flavor = "multi_thread")]
async fn many_uploads_and_downloads_at_once_get_by_with_32_mib() {
    let server = Server::with(6, GatewayConfig { memory_bytes_max: 32 * MIB, ..GatewayConfig::default() }).await;
    server.http.put("/bucket", "").await.ok();
    let bodies: Vec<Bytes> = (0..24).map(|seed| bytes_of(seed, OBJECT_BYTES)).collect();
    let puts = bodies.iter().zip(0..).map(|(body, number): (_, u64)| {
        let http = &server.http;
        async move { http.put(&format!("/bucket/{number}"), body.clone()).await.ok() }
    });
    join_all(puts).await;
    let gets = bodies.iter().zip(0..).map(|(body, number): (_, u64)| {
        let http = &server.http;
        async move { assert!(http.get(&format!("/bucket/{number}")).await.ok().body == *body, "object {number}") }
    });
    join_all(gets).await;
    server.check();
}

/// Three extents, of which none can be written: two come all the same, and no third takes memory.
#[tokio::test(flavor = "multi_thread")]
async fn the_next_extent_of_an_upload_arrives_while_one_is_written() {
    const DRIVES: u64 = 6;
    let server = Server::with(6, GatewayConfig { extent_bytes_max: MIB, ..GatewayConfig::default() }).await;
    server.http.put("/bucket", "").await.ok();
    let body = bytes_of(1, 3 << 20);
    server.fail(1..=DRIVES, DriveFault::Holding);
    let held = || (1..=DRIVES).map(|number| server.drives.drive(DriveId(number)).held()).sum::<usize>();
    let two_wait = async {
        while held() < 12 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    let looked = async {
        let waited = tokio::time::timeout(Duration::from_secs(30), two_wait).await;
        let held = held();
        server.fail(1..=DRIVES, None);
        (waited, held)
    };
    let (put, (waited, held)) = tokio::join!(server.http.put("/bucket/k", body.clone()), looked);
    waited.expect("the second extent comes before the first is written");
    assert_eq!(held, 12, "two extents, each on six drives");
    put.ok();
    assert!(server.http.get("/bucket/k").await.ok().body == body);
}

#[tokio::test]
async fn what_is_read_before_its_turn_counts_for_whoever_reads() {
    const TOTAL: u64 = 32 * MIB;
    let server = Server::with(6, GatewayConfig { extent_bytes_max: 2 * MIB, ..GatewayConfig::default() }).await;
    server.http.put("/bucket", "").await.ok();
    server.http.put("/bucket/k", bytes_of(1, 8 << 20)).await.ok();
    let view = server.metadata.read().await.unwrap();
    let (bucket, _) = query::bucket_by_name(&view, &BucketName::new("bucket").unwrap()).unwrap().unwrap();
    let row = query::version(&view, bucket, &ObjectKey::new("k").unwrap(), VersionChoice::Newest).unwrap().unwrap();
    let content = row.object().unwrap().1.clone();
    let place = query::locate(&view, &content, 0..1, 1).unwrap().remove(0).place;
    let LocatedPlace::Stripe { row, .. } = place else { panic!("it is too long to stand in its row") };
    // Nobody has noticed yet: the read does when it comes to the second chunk, in the background.
    server.fail([1, 2].map(|position: usize| row.positions[position].drive.0), DriveFault::Unavailable);

    let (budget, pool) = (MemoryBudget::new(TOTAL, Duration::from_secs(60)), CodingPool::inline());
    let stripes = StripeReader::new(Arc::clone(&server.drives.drives), pool.clone(), server.faults.clone());
    let reader = ObjectReader { client: server.metadata.clone(), stripes, pool, budget: budget.clone() };
    let held = || TOTAL - budget.free();
    let reading = async {
        authorship::sign("reader");
        let mut read = reader.read(ReadSource { view, content, cipher: None }, 0..8 * MIB).await.unwrap();
        let steps = held();
        while held() == steps {
            read.next().await.expect("it is noticed long before the end").unwrap();
        }
        let left = TOTAL / 4 * 3 - held();
        assert!(budget.reserve(left).now_or_never().is_some());
        assert!(budget.reserve(left + 1).now_or_never().is_none(), "no key has more than its share");
    };
    authorship::of_request(reading).await;
}

/// What a drive was given stays in memory until it answers, so it is given nothing more.
#[tokio::test(flavor = "multi_thread")]
async fn a_drive_that_hangs_holds_up_one_upload_and_is_left_out_of_the_next() {
    let server = Server::start().await;
    server.http.put("/bucket", "").await.ok();
    server.fail([2], DriveFault::Holding);
    for (number, length) in [200_000, 2 << 20, 200_000].into_iter().enumerate() {
        let (target, body) = (format!("/bucket/{number}"), bytes_of(number as u64, length));
        let put = tokio::time::timeout(Duration::from_secs(50), server.http.put(&target, body.clone()));
        put.await.expect("it goes on without that drive").ok();
        assert!(server.http.get(&target).await.ok().body == body);
    }
    assert_eq!((server.drives.drive(DriveId(2)).held(), server.stripes_of("3+2")), (1, 3));
    server.check();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_download_whose_client_vanishes_waits_for_no_drive() {
    let server = Server::start().await;
    server.http.put("/bucket", "").await.ok();
    // More than sockets hold.
    server.http.put("/bucket/k", bytes_of(1, 60 << 20)).await.ok();
    let (request, _) = server.http.ask("GET", "/bucket/k").signed();
    let answer = server.http.client.request(request.body(Full::default()).unwrap()).await.unwrap();
    server.fail(1..=6, DriveFault::HoldingReads);
    let client = tokio::spawn(answer.into_body().collect());
    let until_asked = async |asked: bool| {
        while server.drives.each.iter().any(|drive| drive.held() > 0) != asked {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), until_asked(true)).await.expect("it is read on");
    client.abort();
    tokio::time::timeout(Duration::from_secs(30), until_asked(false)).await.expect("the read ends with its client");
}
