//! Memory budgets: concurrent transfers work within a small budget, and none exceeds its share.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::share::Share;
use cairn_core::units::MIB;
use cairn_core::{BucketName, DriveId, ObjectKey};
use cairn_erasure::{CodingPool, StripeReader};
use cairn_gateway::GatewayConfig;
use cairn_metadata::query::{self, LocatedPlace};
use cairn_objects::budget::MemoryBudget;
use cairn_objects::{ObjectReader, ReadSource, transfer};
use cairn_state_machine::operation::VersionChoice;
use cairn_test_support::memory_drives::{DriveFault, seeded_bytes};
use futures::future::join_all;
use futures::{FutureExt, StreamExt};
use http_body_util::{BodyExt, Full};

use crate::support::Server;

/// With its parity, one such object would take a third of the budget.
const OBJECT_BYTES: usize = 6 << 20;

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_transfers_fit_in_32_mib() {
    let server = Server::with_config(6, GatewayConfig { memory_bytes_max: 32 * MIB, ..GatewayConfig::default() })
        .await
        .with_bucket()
        .await;
    let bodies: Vec<Bytes> = (0..24).map(|seed| seeded_bytes(seed, OBJECT_BYTES)).collect();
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
    server.check_invariants();
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_uploads_wait_and_write_stripes_of_at_least_8_mib() {
    const UPLOADS: usize = 64;
    let mib_each = if std::env::var_os("CAIRN_LONG").is_some() { 24 } else { 8 };
    // The long timeout also keeps senders on a busy machine from counting as slow.
    let memory_timeout = Duration::from_secs(3600);
    // 85 MiB is what a node with the smallest `--memory` has for uploads.
    let config = GatewayConfig { memory_timeout, memory_bytes_max: 85 * MIB, ..GatewayConfig::default() };
    let server = Server::with_config(6, config).await;
    let (server, body) = (server.with_bucket().await, seeded_bytes(1, mib_each << 20));
    let put = async |number| {
        let request = server.http.request("PUT", &format!("/bucket/{number}")).body(body.clone());
        request.payload_hash("UNSIGNED-PAYLOAD").send().await.ok()
    };
    join_all((0..UPLOADS).map(put)).await;
    let stripes = server.count_stripes("4+2");
    assert!((UPLOADS..=UPLOADS * mib_each / 8).contains(&stripes), "{stripes} stripes");
}

/// While the drives block all writes, the gateway receives two of the object's three extents, and takes no memory for the third.
#[tokio::test(flavor = "multi_thread")]
async fn next_extent_is_received_while_previous_is_written() {
    const DRIVES: u64 = 6;
    let server = Server::with_config(6, GatewayConfig { extent_bytes_max: MIB, ..GatewayConfig::default() })
        .await
        .with_bucket()
        .await;
    let body = seeded_bytes(1, 3 << 20);
    server.set_drive_fault(1..=DRIVES, DriveFault::Holding);
    let held = || (1..=DRIVES).map(|number| server.drives.drive(DriveId(number)).held()).sum::<usize>();
    let two_extents_pending = async {
        while held() < 12 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    let observe = async {
        let waited = tokio::time::timeout(Duration::from_secs(30), two_extents_pending).await;
        let held = held();
        server.set_drive_fault(1..=DRIVES, None);
        (waited, held)
    };
    let (put, (waited, held)) = tokio::join!(server.http.put("/bucket/k", body.clone()), observe);
    waited.expect("the second extent arrives before the first is written");
    assert_eq!(held, 12, "two extents, each on six drives");
    put.ok();
    assert!(server.http.get("/bucket/k").await.ok().body == body);
}

#[tokio::test]
async fn read_ahead_is_charged_to_reader() {
    const TOTAL: u64 = 32 * MIB;
    let server = Server::with_config(6, GatewayConfig { extent_bytes_max: 2 * MIB, ..GatewayConfig::default() })
        .await
        .with_bucket()
        .await;
    server.http.put("/bucket/k", seeded_bytes(1, 8 << 20)).await.ok();
    let view = server.metadata.read().await.unwrap();
    let (bucket, _) = query::bucket_by_name(&view, &BucketName::new("bucket").unwrap()).unwrap().unwrap();
    let row = query::version(&view, bucket, &ObjectKey::new("k").unwrap(), VersionChoice::Newest).unwrap().unwrap();
    let content = row.object().unwrap().1.clone();
    let place = query::locate(&view, &content, 0..1, 1).unwrap().remove(0).place;
    let LocatedPlace::Stripe { row, .. } = place else { panic!("the object is too large to be inline") };
    // Fail the drives of the second and third chunks. The read begins without knowing that, and finds out when it reaches the
    // second chunk.
    server.set_drive_fault([1, 2].map(|position: usize| row.positions[position].drive.0), DriveFault::Unavailable);

    let (budget, pool) = (MemoryBudget::new(TOTAL, Duration::from_secs(60)), CodingPool::inline());
    let stripes = StripeReader::new(Arc::clone(&server.drives.drives), pool.clone(), server.faults.clone());
    let reader = ObjectReader {
        client: server.metadata.clone(),
        stripes,
        pool,
        budget: budget.clone(),
        packs: Default::default(),
    };
    let held = || TOTAL - budget.free();
    let reading = async {
        transfer::set_share(Share::new(1, 1));
        let mut read = reader.read(ReadSource { view, content, cipher: None }, 0..8 * MIB).await.unwrap();
        let steps = held();
        while held() == steps {
            read.next().await.expect("the failure is detected before the end").unwrap();
        }
        let left = TOTAL / 4 * 3 - held();
        assert!(budget.reserve(left).now_or_never().is_some());
        assert!(budget.reserve(left + 1).now_or_never().is_none(), "no user exceeds its share");
    };
    transfer::scope(Arc::default()).run(reading).await;
}

/// Data sent to a hung drive stays in memory until it responds, so the drive gets no further writes.
#[tokio::test(flavor = "multi_thread")]
async fn hung_drive_delays_one_upload_and_is_then_skipped() {
    let server = Server::start().await.with_bucket().await;
    server.set_drive_fault([2], DriveFault::Holding);
    for (number, length) in [200_000, 2 << 20, 200_000].into_iter().enumerate() {
        let (target, body) = (format!("/bucket/{number}"), seeded_bytes(number as u64, length));
        let put = tokio::time::timeout(Duration::from_secs(50), server.http.put(&target, body.clone()));
        put.await.expect("the upload completes without the hung drive").ok();
        assert!(server.http.get(&target).await.ok().body == body);
    }
    assert_eq!((server.drives.drive(DriveId(2)).held(), server.count_stripes("3+2")), (1, 3));
    server.check_invariants();
}

#[tokio::test(flavor = "multi_thread")]
async fn client_disconnect_cancels_pending_drive_reads() {
    let server = Server::start().await.with_bucket().await;
    // Larger than the socket buffers.
    server.http.put("/bucket/k", seeded_bytes(1, 60 << 20)).await.ok();
    let (request, _) = server.http.request("GET", "/bucket/k").signed();
    let response = server.http.client.request(request.body(Full::default()).unwrap()).await.unwrap();
    server.set_drive_fault(1..=6, DriveFault::HoldingReads);
    let client = tokio::spawn(response.into_body().collect());
    let until_pending = async |pending: bool| {
        while server.drives.each.iter().any(|drive| drive.held() > 0) != pending {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), until_pending(true)).await.expect("the read reaches the drives");
    client.abort();
    tokio::time::timeout(Duration::from_secs(30), until_pending(false))
        .await
        .expect("the read is cancelled with its client");
}
