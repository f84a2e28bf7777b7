//! Tests of chunk header encoding and block verification.

use proptest::prelude::*;

use super::*;

fn name(position: u8, counter: u64) -> ChunkName {
    let write = WriteId { session: SessionId(7), counter };
    ChunkName { stripe: StripeId(write), position, write }
}

fn geometry() -> Geometry {
    Geometry::new(4, 2).unwrap()
}

fn header_for(name: ChunkName, body: &[u8]) -> ChunkHeader {
    ChunkHeader::compute(name, geometry(), 4096, WallTime(5), &[Bytes::copy_from_slice(body)])
}

proptest! {
    #[test]
    fn header_round_trips(length in 0usize..20_000, cut in 1usize..60) {
        let body = vec![3; length];
        let header = header_for(name(1, 2), &body);
        let bytes = header.encode();
        prop_assert_eq!(&ChunkHeader::decode(&bytes).unwrap(), &header);
        prop_assert!(ChunkHeader::decode(&bytes.slice(..bytes.len() - cut.min(bytes.len()))).is_err());
    }

    #[test]
    fn checksums_do_not_depend_on_part_boundaries(length in 1usize..20_000, at in 0usize..20_000) {
        let body: Vec<u8> = (0..length).map(|i| i as u8).collect();
        let at = at.min(length);
        let whole = header_for(name(0, 1), &body);
        let parts = [Bytes::copy_from_slice(&body[..at]), Bytes::copy_from_slice(&body[at..])];
        prop_assert_eq!(ChunkHeader::compute(name(0, 1), geometry(), 4096, WallTime(5), &parts), whole);
    }

    #[test]
    fn bit_flip_is_detected(length in 1usize..9_000, bit in 0usize..72_000) {
        let mut body = vec![0xA5; length];
        let header = header_for(name(0, 1), &body);
        prop_assert!(header.verify(0, &body).is_ok());
        let bit = bit % (length * 8);
        body[bit / 8] ^= 1 << (bit % 8);
        let bad = header.verify(0, &body).unwrap_err();
        prop_assert_eq!(bad.block as usize, bit / 8 / 4096);
    }
}

#[test]
fn misplaced_data_is_detected() {
    let body = vec![9; 8192];
    let right = header_for(name(0, 1), &body);
    for wrong in [name(1, 1), name(0, 2)] {
        assert_ne!(header_for(wrong, &body).hashes(), right.hashes(), "{wrong}");
    }
    // Identical blocks have different checksums, so a block written at its neighbor's offset is detected.
    assert_ne!(right.hashes()[..BLOCK_HASH_BYTES], right.hashes()[BLOCK_HASH_BYTES..]);
    let slice = ChunkSlice::new(Arc::new(right), 10..20, Bytes::from(body[..4096].to_vec()));
    assert_eq!(slice.clone().verify(&name(0, 1)).unwrap(), vec![9; 10]);
    assert!(slice.verify(&name(0, 2)).is_err(), "an intact chunk under the wrong name");
}

#[test]
fn corruption_of_cached_block_is_detected() {
    let (header, mut body) = (Arc::new(header_for(name(0, 9), &[7; 8192])), vec![7; 8192]);
    let read = |body: &[u8]| ChunkSlice::new(header.clone(), 0..8192, Bytes::copy_from_slice(body)).verify(&name(0, 9));
    for reading in 0..5 {
        assert_eq!(read(&body).unwrap(), body, "reading {reading}");
        body[5000] ^= 1;
        assert_eq!(read(&body).unwrap_err().block, 1, "reading {reading}");
        body[5000] ^= 1;
    }
}

#[test]
fn empty_range_verifies_at_any_offset() {
    let header = Arc::new(header_for(name(0, 1), &[9; 5000]));
    for at in [0, 1, 4096, 5000] {
        let slice = ChunkSlice::new(header.clone(), at..at, Bytes::new());
        assert!(slice.verify(&name(0, 1)).unwrap().is_empty());
    }
}

#[test]
fn local_groups_are_in_the_header_and_in_the_checksums() {
    let body = [Bytes::from_static(b"x")];
    let header = |geometry: &str| ChunkHeader::compute(name(0, 1), geometry.parse().unwrap(), 4096, WallTime(5), &body);
    let (plain, local) = (header("12+4"), header("12+2+2"));
    assert_ne!(plain.hashes(), local.hashes());
    for (header, start, groups) in [(plain, [1, 1, 12, 4], 0), (local, [2, 2, 12, 4], 2)] {
        let mut bytes = header.encode().to_vec();
        assert_eq!((&bytes[..4], bytes[53]), (&start[..], groups));
        assert_eq!(ChunkHeader::decode(&bytes.clone().into()), Ok(header));
        bytes[53] ^= 2;
        assert_eq!(ChunkHeader::decode(&bytes.into()), Err(InvalidHeader::Malformed("unknown code")));
    }
}

#[test]
fn newer_header_version_is_rejected() {
    let mut bytes = header_for(name(0, 1), b"x").encode().to_vec();
    bytes[0] = CHUNK_HEADER_VERSION + 1;
    assert_eq!(ChunkHeader::decode(&Bytes::from(bytes)), Err(InvalidHeader::Newer { found: CHUNK_HEADER_VERSION + 1 }));
}

#[test]
fn slice_in_any_parts_returns_its_range_and_detects_every_flipped_byte() {
    let body: Vec<u8> = (0..1600_u32).map(|at| (at % 251) as u8).collect();
    let geometry = Geometry::new(4, 2).unwrap();
    let header = Arc::new(ChunkHeader::compute(name(0, 1), geometry, 512, WallTime(1), &[body.clone().into()]));
    for part_bytes in [1, 100, 511, 512, 513, 1030, 1590, 1600] {
        for range in [0..1600, 600..1100, 1540..1541] {
            let aligned = header.aligned(range.clone());
            let read = |body: &[u8]| {
                let blocks = &body[aligned.start as usize..aligned.end as usize];
                let parts = blocks.chunks(part_bytes).flat_map(|part| [Bytes::copy_from_slice(part), Bytes::new()]);
                ChunkSlice::from_parts(header.clone(), range.clone(), parts.collect()).verify(&name(0, 1))
            };
            assert_eq!(read(&body).unwrap(), body[range.start as usize..range.end as usize]);
            for at in aligned.clone().step_by(37).chain([aligned.end - 1]) {
                let mut flipped = body.clone();
                flipped[at as usize] ^= 1;
                assert_eq!(read(&flipped).unwrap_err().block, at / 512, "{range:?} in parts of {part_bytes}");
            }
        }
    }
}
