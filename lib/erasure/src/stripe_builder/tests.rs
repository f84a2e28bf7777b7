//! Tests of stripe layout.

use cairn_core::stripe::{LARGE_BLOCK_BYTES, SMALL_BLOCK_BYTES};
use cairn_core::{LogIndex, SessionId};
use proptest::prelude::*;

use super::*;
use crate::toc::read_toc;
use cairn_test_support::memory_drives::seeded_bytes;

const MIB: usize = 1024 * 1024;

fn write(counter: u64) -> WriteId {
    WriteId { session: SessionId(3), counter }
}

fn builder(k: u8, m: u8, block_bytes: u32) -> StripeBuilder {
    StripeBuilder::new(StripeId(write(1)), Geometry::new(k, m).unwrap(), block_bytes, WallTime(5))
}

fn extent(ordinal: u16, data: Vec<Bytes>) -> StripeExtent {
    StripeExtent {
        id: ExtentId { write: write(1), ordinal },
        bucket: BucketId(77),
        key: ObjectKey::new(format!("key/{ordinal}")).unwrap(),
        version: (ordinal % 2 == 1).then_some(VersionId { index: LogIndex(9), ordinal }),
        part: None,
        object_offset: 4096 * u64::from(ordinal),
        origin: ordinal.is_multiple_of(2).then_some(Origin::whole(true)),
        data,
    }
}

fn data_of(encoded: &EncodedStripe) -> Vec<u8> {
    let chunks = &encoded.chunks[..encoded.shape.geometry.k()];
    chunks.iter().flat_map(|chunk| chunk.body.concat()).collect()
}

fn check(encoded: &EncodedStripe, extents: &[StripeExtent]) {
    let shape = encoded.shape;
    assert_eq!(encoded.chunks.len(), shape.geometry.positions());
    for (position, chunk) in encoded.chunks.iter().enumerate() {
        let name = ChunkName { stripe: encoded.id, position: position as u8, write: encoded.id.0 };
        assert_eq!(chunk.header.name(), &name);
        assert_eq!((chunk.header.length(), chunk.header.block_bytes()), (shape.chunk_bytes, shape.block_bytes));
        assert_eq!(chunk.header.geometry(), shape.geometry);
        chunk.header.verify(0, &chunk.body.concat()).unwrap();
    }
    let data = data_of(encoded);
    assert_eq!(data.len() as u64, shape.data_bytes());
    let toc = read_toc(encoded.id, &data).unwrap();
    assert_eq!((toc.len(), encoded.extents.len()), (extents.len(), extents.len()));
    let mut end = 0;
    for ((extent, place), entry) in extents.iter().zip(&encoded.extents).zip(&toc) {
        assert_eq!(place.offset, end, "extents follow one another");
        end = place.offset + place.length;
        assert!(data[place.offset as usize..end as usize] == extent.data.concat());
        assert_eq!((place.id, place.length), (extent.id, extent.length()));
        let expected = TocEntry {
            extent: extent.id,
            bucket: extent.bucket,
            key: extent.key.clone(),
            version: extent.version,
            part: extent.part,
            object_offset: extent.object_offset,
            offset: place.offset,
            length: place.length,
            origin: extent.origin,
        };
        assert_eq!(entry, &expected);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    #[test]
    fn extents_are_at_reported_offsets(
        k in 1u8..9,
        m in 0u8..4,
        is_shared: bool,
        lengths in proptest::collection::vec(prop_oneof![1..200usize, 4000..5000usize, 60_000..140_000usize], 1..20),
        pieces in 1..5usize,
    ) {
        let mut builder = builder(k, m, if is_shared { SMALL_BLOCK_BYTES } else { LARGE_BLOCK_BYTES });
        let extents: Vec<StripeExtent> = lengths.iter().enumerate().map(|(ordinal, &length)| {
            let bytes = seeded_bytes(ordinal as u64, length);
            let parts = (0..pieces).map(|at| bytes.slice(at * length / pieces..(at + 1) * length / pieces)).collect();
            extent(ordinal as u16, parts)
        }).collect();
        for extent in &extents {
            prop_assert!(builder.can_fit(extent));
            builder.push(extent.clone());
        }
        check(&builder.build(), &extents);
    }
}

#[test]
fn large_extent_is_not_copied() {
    let whole = seeded_bytes(1, 16 * MIB);
    for k in [1, 2, 4, 8] {
        let large = extent(0, vec![whole.clone()]);
        let mut builder = builder(k, 2, LARGE_BLOCK_BYTES);
        builder.push(large.clone());
        let encoded = builder.build();
        check(&encoded, &[large]);
        let chunk_bytes = encoded.shape.chunk_bytes as usize;
        for (position, chunk) in encoded.chunks[..k as usize].iter().enumerate() {
            assert_eq!(chunk.body[0].as_ptr(), whole[position * chunk_bytes..].as_ptr());
            assert_eq!(chunk.body.len(), 1 + usize::from(position == k as usize - 1), "only the last has a tail");
        }
        assert!(encoded.shape.data_bytes() - (16 * MIB as u64) < 1024, "padding is small");
    }
}

#[test]
fn block_sized_extents_are_block_aligned() {
    let extents: Vec<StripeExtent> = (0..64).map(|at| extent(at, vec![seeded_bytes(at.into(), 4096)])).collect();
    let mut builder = builder(4, 2, SMALL_BLOCK_BYTES);
    extents.iter().for_each(|extent| builder.push(extent.clone()));
    let encoded = builder.build();
    check(&encoded, &extents);
    for place in &encoded.extents {
        let runs: Vec<_> = encoded.shape.chunk_ranges(place.offset..place.offset + place.length).collect();
        assert_eq!(runs.len(), 1, "a small read touches one drive");
        assert_eq!(runs[0].range.start % SMALL_BLOCK_BYTES, 0, "a small read touches one block");
    }
    assert!(encoded.chunks.iter().all(|chunk| chunk.body.len() == 1), "small slices are coalesced");
}

#[test]
fn builder_enforces_capacity_limits() {
    let small = |ordinal: u16| extent(ordinal, vec![Bytes::from_static(b"x")]);
    let mut full = builder(2, 1, SMALL_BLOCK_BYTES);
    for ordinal in 0..STRIPE_EXTENTS_MAX as u16 {
        assert!(full.can_fit(&small(ordinal)));
        full.push(small(ordinal));
    }
    assert!(!full.can_fit(&small(2000)), "the extent count is limited");
    assert_eq!((full.len(), full.extent_bytes()), (STRIPE_EXTENTS_MAX, STRIPE_EXTENTS_MAX as u64));
    full.build();

    let large = extent(0, vec![seeded_bytes(1, 16 * MIB)]);
    let mut narrow = builder(1, 1, LARGE_BLOCK_BYTES);
    assert!(narrow.can_fit(&large), "the largest extent fits every geometry");
    narrow.push(large);
    let half = extent(1, vec![seeded_bytes(2, 8 * MIB)]);
    assert!(!narrow.can_fit(&half), "the chunk length is limited");
    narrow.build();
}

#[test]
fn new_attempt_has_same_data_and_new_checksums() {
    let mut builder = builder(2, 1, SMALL_BLOCK_BYTES);
    builder.push(extent(0, vec![seeded_bytes(1, 10_000)]));
    let encoded = builder.build();
    let again = encoded.chunk_for_attempt(2, write(99));
    assert_eq!(again.header.name().write, write(99));
    assert_eq!(again.body, encoded.chunks[2].body);
    assert_ne!(again.header.hashes(), encoded.chunks[2].header.hashes());
    again.header.verify(0, &again.body.concat()).unwrap();
}

#[test]
#[should_panic(expected = "at least one extent")]
fn building_empty_stripe_panics() {
    builder(2, 1, SMALL_BLOCK_BYTES).build();
}
