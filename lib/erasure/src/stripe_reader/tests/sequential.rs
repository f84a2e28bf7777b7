//! Tests of degraded reads by columns (the same offsets of all data chunks at once), and of how a rebuild verifies its sources.

use cairn_core::ChunkStore;

use super::*;

/// Reads and checks a range by columns. Returns false if the reader does not suggest any.
fn read_by_columns(stripe: &Fixture, range: Range<u64>) -> bool {
    let Some(columns) = stripe.reader.degraded_columns(&stripe.places, range.clone()) else { return false };
    let mut parts = Vec::new();
    for column in columns {
        let runs = column.iter().flat_map(|range| stripe.places.shape.chunk_ranges(range.clone())).collect();
        let read = block_on(stripe.reader.read_queued(&stripe.places, runs, None)).unwrap();
        parts.extend(
            column.into_iter().map(|range| range.start).zip(read.into_iter().map(|parts| Bytes::from(parts.concat()))),
        );
    }
    assert_eq!(parts[0].0, range.start, "the first byte is read first");
    parts.sort();
    let read: Vec<Bytes> = parts.into_iter().map(|(_, bytes)| bytes).collect();
    assert!(read.concat() == stripe.data[range.start as usize..range.end as usize], "{range:?}");
    true
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    #[test]
    fn sequential_read_survives_m_losses(
        geometry in prop_oneof![Just("1+1"), Just("2+2"), Just("4+2"), Just("8+4")],
        is_shared: bool,
        length in 1..2_000_000usize,
        order in proptest::collection::vec(any::<u32>(), 12),
        fault_kinds in proptest::collection::vec(any_fault_kind(), 4),
        (a, b) in (any::<u32>(), any::<u32>()),
    ) {
        let block = if is_shared { SMALL_BLOCK_BYTES } else { LARGE_BLOCK_BYTES };
        let stripe = Fixture::new(geometry, block, &[length]);
        let mut positions: Vec<u8> = (0..stripe.places.positions.len() as u8).collect();
        positions.sort_by_key(|&position| order[position as usize]);
        positions.truncate(stripe.places.shape.geometry.tolerance());
        for (&position, &fault_kind) in positions.iter().zip(&fault_kinds) {
            stripe.fail(position, fault_kind);
        }
        let (a, b) = (u64::from(a) % (length as u64 + 1), u64::from(b) % (length as u64 + 1));
        for range in [a.min(b)..a.max(b), 0..length as u64] {
            prop_assert!(stripe.read(range.clone()).unwrap() == stripe.data[range.start as usize..range.end as usize]);
            read_by_columns(&stripe, range);
        }
    }
}

#[test]
fn read_ahead_reads_no_block_twice() {
    const LENGTH: u64 = 4_000_000;
    let stripe = Fixture::new("4+2", LARGE_BLOCK_BYTES, &[LENGTH as usize]);
    let read = || reads(&stripe).iter().map(|read| read.1).sum::<u64>();
    stripe.fail(1, FaultKind::Unavailable);
    stripe.fail(3, FaultKind::Unavailable);
    assert!(!read_by_columns(&stripe, 0..LENGTH), "no read has failed yet");
    stripe.read(0..LENGTH).unwrap();
    read();
    assert!(read_by_columns(&stripe, 0..LENGTH));
    assert!(read() <= 4 * u64::from(stripe.places.shape.chunk_bytes));
    assert!(read_by_columns(&stripe, 700_001..LENGTH - 5));

    [1, 3].into_iter().for_each(|position| stripe.drive_of(position).set_fault(None));
    stripe.read(0..LENGTH).unwrap();
    assert!(!read_by_columns(&stripe, 0..LENGTH), "the drives are available again");
}

#[test]
fn rebuild_rejects_corrupt_block_with_matching_fingerprint() {
    // No other test uses this length, so no other test shares this stripe's entries in the process-wide verified-block cache.
    let stripe = Fixture::new("4+2", LARGE_BLOCK_BYTES, &[40_000]);
    let (intact, whole) = ([0, 1].map(|at| chunk_bytes(&stripe, at)), 0..stripe.places.shape.chunk_bytes);
    stripe.damage(1, 0);
    let corrupt = block_on(stripe.drive_of(1).get(stripe.places.chunk(1), whole.clone())).unwrap();
    let deceives_client_reads = || {
        corrupt.forge_fingerprints();
        block_on(stripe.reader.fetch(&stripe.places, 1, whole.clone())).is_ok()
    };
    // Try several times, because a concurrent test can evict the forged entry from the cache.
    assert!((0..10).any(|_| deceives_client_reads()));
    for (position, source) in [(0, ChunkSource::Decode), (1, ChunkSource::CopyOrDecode)] {
        let write = stripe.memory.next_write_id();
        let rebuilt = block_on(stripe.reader.rebuild_chunk(&stripe.places, position, source, write, WallTime(0)));
        assert!(rebuilt.unwrap().body.concat() == intact[usize::from(position)], "{source:?}");
        assert_eq!(stripe.reported(), [1]);
    }
}
