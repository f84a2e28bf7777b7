//! Long downloads continue while repair moves their data, and delay garbage collection only for a bounded time.

use std::time::Duration;

use cairn_core::units::MIB;
use cairn_core::{ChunkName, DriveId, ObjectKey};
use cairn_erasure::CodingPool;
use cairn_metadata::query;
use cairn_objects::budget::MemoryBudget;
use cairn_objects::{ObjectBody, ObjectReader, ReadAborted, ReadSource};
use cairn_placement::BlockSize;
use cairn_repair::NodeLiveness;
use cairn_test_support::memory_drives::DriveFault;
use futures::TryStreamExt;
use tokio::time::{Instant, sleep, sleep_until};

use crate::cluster::{TestCluster, run};

const LENGTH: u64 = 4 * MIB;
const MINUTE: Duration = Duration::from_secs(60);

async fn download(cluster: &TestCluster) -> ObjectBody {
    let view = cluster.client.read().await.unwrap();
    let row = query::newest(&view, cluster.bucket, &ObjectKey::new("k").unwrap()).unwrap().unwrap();
    let reader = ObjectReader {
        client: cluster.client.clone(),
        stripes: cluster.stripes.reader.clone(),
        pool: CodingPool::inline(),
        budget: MemoryBudget::new(64 * MIB, MINUTE),
        packs: Default::default(),
    };
    reader.read(ReadSource { view, content: row.object().unwrap().1.clone(), cipher: None }, 0..LENGTH).await.unwrap()
}

async fn collect(body: ObjectBody) -> Result<Vec<u8>, ReadAborted> {
    Ok(body.try_collect::<Vec<_>>().await?.concat())
}

/// Waits until `chunk` is deleted from drive 1. Garbage is due after the next checkpoint, which takes ten minutes.
async fn until_collected(cluster: &TestCluster, chunk: ChunkName) {
    let started = Instant::now();
    while cluster.drives.drive(DriveId(1)).names().contains(&chunk) {
        assert!(started.elapsed() < 20 * MINUTE, "the download delays garbage collection");
        sleep(MINUTE / 6).await;
    }
}

#[test]
fn download_outlasts_re_encoding_and_an_hour() {
    run(async |cluster| {
        cluster.put(BlockSize::Large, &[("k", LENGTH)]).await;
        let (body, old) = (download(cluster).await, cluster.drives.drive(DriveId(1)).names());
        let started = Instant::now();
        let daemon = cluster.daemon().await;
        cluster.set_fault(&[5, 6], Some(DriveFault::Unavailable));
        cluster.set_liveness(&[5, 6], NodeLiveness::Dead);
        cluster.until(&daemon, "the stripe is re-encoded", |cluster, _| cluster.geometries().keys().eq(["2+2"])).await;
        until_collected(cluster, old[0]).await;
        daemon.daemon.stop().await;
        sleep_until(started + 61 * MINUTE).await;
        assert!(collect(body).await.unwrap() == cluster.objects["k"]);
    });
}

#[test]
fn overwritten_version_is_served_for_ten_minutes() {
    run(async |cluster| {
        cluster.put(BlockSize::Large, &[("k", LENGTH)]).await;
        let (early, late, expected) = (download(cluster).await, download(cluster).await, cluster.objects["k"].clone());
        let old = cluster.drives.drive(DriveId(1)).names();
        let _daemon = cluster.daemon().await;
        cluster.put(BlockSize::Large, &[("k", LENGTH)]).await;
        sleep(9 * MINUTE).await;
        assert!(collect(early).await.unwrap() == expected);
        until_collected(cluster, old[0]).await;
        assert!(matches!(collect(late).await, Err(ReadAborted::TooSlow)));
    });
}
