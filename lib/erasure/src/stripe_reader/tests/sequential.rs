//! Tests of sequential reads with and without read-ahead.

use super::*;

/// Reads and checks a range in steps of at most `most` bytes.
fn read_sequentially(stripe: &Fixture, range: Range<u64>, most: u64, mut ahead: Option<ReadAhead>) {
    let mut at = range.start;
    while at < range.end {
        let read = stripe.reader.read_next(&stripe.places, at..range.end, most, ahead.as_mut());
        let read = block_on(read).unwrap().concat();
        assert!(!read.is_empty() && read.len() as u64 <= most, "{} bytes in a step of {most}", read.len());
        assert!(read == stripe.data[at as usize..at as usize + read.len()], "{} bytes from {at}", read.len());
        at += read.len() as u64;
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    #[test]
    fn sequential_read_survives_m_losses(
        geometry in prop_oneof![Just("1+1"), Just("2+2"), Just("4+2"), Just("8+4")],
        packed: bool,
        length in 1..2_000_000usize,
        order in proptest::collection::vec(any::<u32>(), 12),
        fault_kinds in proptest::collection::vec(any_fault_kind(), 4),
        (a, b) in (any::<u32>(), any::<u32>()),
        most in 10_000..700_000u64,
    ) {
        let block = if packed { PACKED_BLOCK_BYTES } else { LARGE_BLOCK_BYTES };
        let stripe = Fixture::new(geometry, block, &[length]);
        let mut positions: Vec<u8> = (0..stripe.places.positions.len() as u8).collect();
        positions.sort_by_key(|&position| order[position as usize]);
        positions.truncate(stripe.places.shape.geometry.m());
        for (&position, &fault_kind) in positions.iter().zip(&fault_kinds) {
            stripe.fail(position, fault_kind);
        }
        let (a, b) = (u64::from(a) % (length as u64 + 1), u64::from(b) % (length as u64 + 1));
        for range in [a.min(b)..a.max(b), 0..length as u64] {
            read_sequentially(&stripe, range.clone(), most, None);
            read_sequentially(&stripe, range, most, Some(ReadAhead::default()));
        }
    }
}

#[test]
fn read_ahead_reads_no_block_twice() {
    const LENGTH: u64 = 4_000_000;
    const STEP: u64 = 512 * 1024;
    let stripe = Fixture::new("4+2", LARGE_BLOCK_BYTES, &[LENGTH as usize]);
    let chunk = u64::from(stripe.places.shape.chunk_bytes);
    let read = || reads(&stripe).iter().map(|read| read.1).sum::<u64>();
    let ahead_bytes = || stripe.reader.read_ahead_bytes(&stripe.places, 0..LENGTH);

    read_sequentially(&stripe, 0..LENGTH, STEP, None);
    assert!(read() <= 4 * chunk, "steps end at block boundaries");

    stripe.fail(1, FaultKind::Unavailable);
    stripe.fail(3, FaultKind::Unavailable);
    assert_eq!(ahead_bytes(), None, "no read has failed yet");
    read_sequentially(&stripe, 0..LENGTH, STEP, None);
    assert!(read() > 8 * chunk, "without read-ahead, survivors are read repeatedly");
    assert_eq!(ahead_bytes(), Some(LENGTH - chunk));
    read_sequentially(&stripe, 0..LENGTH, STEP, Some(ReadAhead::default()));
    assert!(read() <= 4 * chunk);

    [1, 3].into_iter().for_each(|position| stripe.drive_of(position).set_fault(None));
    read_sequentially(&stripe, 0..LENGTH, STEP, None);
    assert_eq!(ahead_bytes(), None, "the drives are available again");
}
