//! A stalled download does not hold back garbage collection.

use cairn_core::LogIndex;
use cairn_core::units::MIB;
use cairn_gateway::GatewayConfig;
use cairn_state_machine::Row;
use cairn_state_machine::rows::session::SessionRow;
use cairn_test_support::memory_drives::seeded_bytes;
use http_body_util::BodyExt;
use hyper::body::Incoming;

use super::hostile;
use super::{LARGE_BYTES, start, until, within};
use crate::support::Server;

/// Long enough for an object of 1 MiB extents to need a manifest.
const MANIFEST_BYTES: usize = 20 << 20;

/// Starts a server and downloads of `/open/large` and `/open/long`, which are not read.
async fn stalled_downloads() -> (Server, Vec<Incoming>) {
    let transfer_timeout = std::time::Duration::from_secs(3600);
    let server = start(GatewayConfig { extent_bytes_max: MIB, transfer_timeout, ..GatewayConfig::default() }).await;
    server.http.put("/open/long", seeded_bytes(1, MANIFEST_BYTES)).await.ok();
    let mut bodies = Vec::new();
    for target in ["/open/large", "/open/long"] {
        bodies.push(hostile::request(&server, 0, server.http.request("GET", target)).await.into_body());
    }
    (server, bodies)
}

/// Waits until the gateway has published that it holds no view from before `index`.
async fn wait_for_read_watermark(server: &Server, index: LogIndex) {
    let session = || SessionRow::get(&server.metadata.read_stale(), &server.metadata.session()).unwrap().unwrap();
    until("no old view is held", || session().read_watermark >= index).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_download_moves_to_fresh_view() {
    let (server, bodies) = stalled_downloads().await;
    server.metadata.set_reclaim_urgent(true);
    server.http.put("/honest/k", seeded_bytes(2, 1 << 20)).await.ok();
    server.http.delete("/honest/k").await.ok();
    wait_for_read_watermark(&server, server.metadata.applied_index()).await;
    for (body, length) in bodies.into_iter().zip([LARGE_BYTES, MANIFEST_BYTES]) {
        assert!(within("the download ends", body.collect()).await.unwrap().to_bytes() == seeded_bytes(1, length));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn download_of_deleted_object_is_aborted_when_space_is_low() {
    let (server, bodies) = stalled_downloads().await;
    server.http.delete("/open/long").await.ok();
    server.http.delete("/open/large").await.ok();
    server.metadata.set_reclaim_urgent(true);
    wait_for_read_watermark(&server, server.metadata.applied_index()).await;
    for body in bodies {
        assert!(within("the download ends", body.collect()).await.is_err());
    }
}
