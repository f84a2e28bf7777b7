//! Tests of which chunks a rebuild or a degraded read fetches from a stripe with a local reconstruction code.

use std::time::Duration;

use super::*;

async fn stripe(geometry: &str) -> Fixture {
    Fixture::with_pool(geometry, SMALL_BLOCK_BYTES, &[180_000], CodingPool::inline()).await
}

async fn rebuild(stripe: &Fixture, position: u8) -> Result<Vec<u8>, ReadStripeError> {
    let write = stripe.memory.next_write_id();
    let rebuilt = stripe.reader.rebuild_chunk(&stripe.places, position, ChunkSource::Decode, write, WallTime(0));
    Ok(rebuilt.await?.body.concat())
}

fn positions_read(stripe: &Fixture) -> Vec<u8> {
    (0..).zip(reads(stripe)).filter(|(_, (count, _))| *count > 0).map(|(position, _)| position).collect()
}

/// Adds up the bytes read to rebuild each position, because a lost drive holds every position equally often. The bound must also
/// hold on busy drives, where every read takes longer than the hedge delay.
#[tokio::test(start_paused = true)]
async fn rebuilding_a_drive_reads_at_most_six_tenths_of_reed_solomon() {
    let bytes_read = async |geometry: &str, latency: Option<Duration>| {
        let (stripe, mut bytes) = (stripe(geometry).await, 0);
        let chunks: Vec<Bytes> = (0..16).map(|position| chunk_bytes(&stripe, position)).collect();
        reads(&stripe);
        (0..16).for_each(|position| stripe.drive_of(position).set_fault(latency.map(DriveFault::Slow)));
        for (position, chunk) in (0..).zip(chunks) {
            assert!(rebuild(&stripe, position).await.unwrap() == chunk, "{position} of {geometry}");
            bytes += reads(&stripe).iter().map(|(_, bytes)| bytes).sum::<u64>();
        }
        bytes as f64
    };
    let reed_solomon = bytes_read("12+4", None).await;
    let idle = bytes_read("12+2+2", None).await / reed_solomon;
    let busy = bytes_read("12+2+2", Some(Duration::from_secs(1))).await / reed_solomon;
    println!("12+2+2 reads {idle} of the bytes of 12+4, and {busy} on busy drives");
    assert!(idle == 0.5625 && busy <= 0.6, "{idle} and {busy}");
}

#[tokio::test(start_paused = true)]
async fn degraded_read_leaves_its_group_only_if_a_member_fails_or_hangs() {
    let stripe = stripe("12+2+2").await;
    let chunk = chunk_bytes(&stripe, 0);
    let read = async || assert!(stripe.reader.read(&stripe.places, 0..100).await.unwrap().concat() == chunk[..100]);
    stripe.memory.drives.remove(stripe.places.positions[0].drive);
    read().await;
    assert_eq!(positions_read(&stripe), [0, 1, 2, 3, 4, 5, 12], "position 0 was read before its loss");
    for fault in [DriveFault::Unavailable, DriveFault::HoldingReads] {
        stripe.drive_of(1).set_fault(fault);
        read().await;
        assert!(positions_read(&stripe).ends_with(&[10, 11, 12, 14]), "{fault:?}");
        assert!(rebuild(&stripe, 0).await.unwrap() == chunk, "{fault:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn four_losses_are_data_loss_only_within_one_group() {
    for (lost, is_readable) in
        [([0, 1, 6, 7], true), ([0, 6, 14, 15], true), ([0, 1, 2, 12], false), ([0, 1, 14, 15], false)]
    {
        let stripe = stripe("12+2+2").await;
        lost.into_iter().for_each(|position| stripe.fail(position, FaultKind::Missing));
        match stripe.reader.read(&stripe.places, 0..180_000).await {
            Ok(read) => assert!(is_readable && read.concat() == stripe.data, "{lost:?}"),
            Err(error) => assert!(!is_readable && error.is_data_loss(|_| false), "{lost:?}: {error}"),
        }
    }
}
