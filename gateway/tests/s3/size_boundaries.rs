//! Property test: any range of an object near a size boundary is readable with any two drives lost.

use cairn_core::units::{KIB, MIB};
use cairn_gateway::GatewayConfig;
use cairn_test_support::memory_drives::{DriveFault, seeded_bytes};
use proptest::prelude::*;
use proptest::sample::{select, subsequence};

use crate::support::Server;

const EXTENT: u64 = MIB;

/// Sizes at which behavior changes: the coding unit, a small block and a row of them, the inline limit, a row of large
/// blocks, a read step, the batching limit, two extents, and the most extents without a manifest.
const BOUNDARIES: &[u64] = &[0, 64, 4 * KIB, 16 * KIB, 64 * KIB, 256 * KIB, 512 * KIB, MIB, 2 * EXTENT, 8 * EXTENT];

/// A size near one of the `BOUNDARIES`. It varies by up to 300 bytes, because a stripe also holds a table of contents, which
/// shifts the exact boundary.
fn near_a_boundary() -> impl Strategy<Value = u64> {
    (select(BOUNDARIES), prop_oneof![-1..=1i64, -300..=300i64]).prop_map(|(at, off)| at.saturating_add_signed(off))
}

async fn check_round_trip(size: u64, ranges: &[(u64, u64)], lost: Vec<u64>, degraded_write: bool) {
    let server = Server::with_config(6, GatewayConfig { extent_bytes_max: EXTENT, ..GatewayConfig::default() })
        .await
        .with_bucket()
        .await;
    server.set_drive_fault([1, 2], degraded_write.then_some(DriveFault::Unavailable));
    let body = seeded_bytes(size, size as usize);
    server.http.put("/bucket/k", body.clone()).await.ok();
    server.set_drive_fault([1, 2], None);
    server.set_drive_fault(lost, DriveFault::Unavailable);
    assert!(server.http.get("/bucket/k").await.ok().body == body);
    for (one, other) in ranges.iter().filter(|_| size > 0).map(|(one, other)| (one % size, other % size)) {
        let (first, last) = (one.min(other), one.max(other));
        let got =
            server.http.request("GET", "/bucket/k").header("range", &format!("bytes={first}-{last}")).send().await;
        assert!(got.status == 206 && got.body == body[first as usize..=last as usize], "{first} to {last}");
    }
    server.check_invariants();
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn any_range_is_readable_with_two_drives_lost(
        size in near_a_boundary(),
        ranges in prop::collection::vec((near_a_boundary(), prop_oneof![near_a_boundary(), any::<u64>()]), 6),
        lost in subsequence(vec![1, 2, 3, 4, 5, 6], 0..=2),
        degraded_write in prop::bool::weighted(0.25),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(check_round_trip(size, &ranges, lost, degraded_write));
    }
}
