//! Round-trip and validation tests for the run format.

use proptest::prelude::*;

use super::*;

fn header() -> Header {
    Header { id: RunId(7), after: LogIndex(3), index: LogIndex(9) }
}

fn index() -> Vec<u8> {
    let mut builder = IndexBuilder::new(64);
    for separator in ["", "c", "mm"] {
        builder.add_block(&[1; 100], separator.as_bytes());
    }
    builder.finish().to_vec()
}

#[test]
fn header_and_trailer_round_trip() {
    assert_eq!(Header::decode(&header().encode()).unwrap(), header());
    let trailer = Trailer { footer_at: 500, footer_bytes: 100, hash: RunHash([3; 32]) };
    assert_eq!(Trailer::decode(&trailer.encode(), 664).unwrap(), trailer);
    assert!(matches!(Trailer::decode(&trailer.encode(), 663), Err(RunFileError::Damaged(_))));
}

#[test]
fn foreign_newer_and_corrupt_headers_are_distinguished() {
    let mut foreign = header().encode();
    foreign[0] = b'X';
    assert!(matches!(Header::decode(&foreign), Err(RunFileError::NotARun(_))));

    let mut newer = header().encode();
    newer[9] = 3;
    let error = Header::decode(&newer).unwrap_err();
    assert!(matches!(error, RunFileError::Newer { found: 3 }));
    assert!(error.to_string().contains("version 3") && error.to_string().contains("up to 2"), "{error}");

    for bit in 80..HEADER_BYTES * 8 {
        let mut flipped = header().encode();
        flipped[bit / 8] ^= 1 << (bit % 8);
        assert!(matches!(Header::decode(&flipped), Err(RunFileError::Damaged(_))), "bit {bit}");
    }
}

#[test]
fn index_finds_blocks_by_separator() {
    let index = BlockIndex::decode(index().into()).unwrap();
    assert_eq!(index.blocks(), 3);
    for (key, block) in [("a", 0), ("bzz", 0), ("c", 1), ("m", 1), ("mm", 2), ("z", 2)] {
        assert_eq!(index.find(key.as_bytes(), 3), block, "{key}");
    }
    assert_eq!(index.find(b"z", 2), 1);
    let (checksum, hash) = (block_checksum(&[1; 100]), block_hash(&[1; 100]));
    assert_eq!(index.handle(2), BlockHandle { offset: 264, bytes: 100, checksum, hash });
}

#[test]
fn truncated_or_extended_index_is_rejected() {
    let bytes = index();
    for length in 0..bytes.len() {
        // An index that is truncated between two entries still decodes. Readers detect that case by its wrong number of blocks.
        let decoded = BlockIndex::decode(Bytes::copy_from_slice(&bytes[..length]));
        assert!(decoded.is_err() || [8, 38, 69].contains(&length), "{length}");
    }
    assert!(BlockIndex::decode([bytes, vec![0; 64]].concat().into()).is_err());
}

proptest! {
    #[test]
    fn damaged_indexes_never_panic(at in 0usize..300, byte: u8) {
        let mut bytes = index();
        let at = at % bytes.len();
        bytes[at] = byte;
        if let Ok(index) = BlockIndex::decode(Bytes::from(bytes)) {
            index.handle(index.find(b"d", index.blocks())).end();
        }
    }

    #[test]
    fn separator_is_between_adjacent_keys(a: Vec<u8>, b: Vec<u8>) {
        prop_assume!(a != b);
        let (before, first) = if a < b { (&a, &b) } else { (&b, &a) };
        let between = separator(before, first);
        prop_assert!(before.as_slice() < between && between <= first.as_slice());
    }
}
