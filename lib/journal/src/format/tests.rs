//! Round-trip and corruption tests for every on-disk structure.

use bytes::Bytes;
use cairn_core::WallTime;
use proptest::prelude::*;

use super::*;
use crate::name::RecordName;
use crate::options::OwnerKind;

fn name() -> impl Strategy<Value = RecordName> {
    proptest::collection::vec(any::<u8>(), 1..=64).prop_map(|bytes| RecordName::new(&bytes))
}

fn key() -> impl Strategy<Value = SegmentKey> {
    (any::<u32>(), any::<[u8; 16]>()).prop_map(|(ordinal, nonce)| SegmentKey { ordinal, nonce })
}

/// Consecutive entries from an offset, with small ones sharing blocks.
fn entries(start: u64) -> impl Strategy<Value = Vec<Entry>> {
    let lengths = prop_oneof![(0u32..5000, 0u64..20_000), (0u32..200, 0u64..1000)];
    let gap = prop_oneof![3 => Just(0), 1 => 0u64..3];
    let one = (proptest::option::weighted(0.9, name()), any::<u64>(), lengths, gap);
    proptest::collection::vec(one, 0..120).prop_map(move |list| {
        let mut at = start;
        let entry = |(name, sequence, (header_bytes, body), gap): (Option<RecordName>, u64, (u32, u64), u64)| {
            let name_bytes = name.map_or(0, |name| name.as_bytes().len()) as u64;
            let length = ENVELOPE_BYTES as u64 + name_bytes + u64::from(header_bytes) + body;
            let kind = match sequence % 3 {
                _ if name.is_none() => EntryKind::Damaged,
                0 => EntryKind::Gone,
                1 => EntryKind::Damaged,
                _ => EntryKind::Record,
            };
            let offset = record_offset(at + gap * BLOCK_BYTES, length);
            at = offset + stored_bytes(length);
            Entry { sequence, offset, length, header_bytes, name, kind }
        };
        list.into_iter().map(entry).collect()
    })
}

const SEGMENT: u64 = 64 * 1024 * 1024;

proptest! {
    #[test]
    fn index_summary_round_trips(key in key(), entries in entries(BLOCK_BYTES), next_sequence: u64, flip: usize) {
        let summary = Summary { key, length: SEGMENT, next_sequence, punched_bytes: 8192, records: entries.len() as u32 };
        let frame = Frame::decode(Frame::summary(&summary, &entries).bytes().clone()).unwrap();
        let live: Vec<Entry> = entries.into_iter().filter(|entry| entry.kind == EntryKind::Record).collect();
        prop_assert_eq!(frame.content(), Some(FrameContent::Summary { summary, live_records: live.len() as u32 }));
        prop_assert_eq!(frame.entries(), Some(live));
        let mut bytes = frame.bytes().to_vec();
        let flip = flip % (8 * bytes.len());
        bytes[flip / 8] ^= 1 << (flip % 8);
        prop_assert_eq!(Frame::decode(Bytes::from(bytes)), None);
    }

    #[test]
    fn segment_header_round_trips(key in key(), owner: [u8; 8], segment_bytes: u64, created: u64, flip in 0usize..80 * 8) {
        let header = SegmentHeader { key, owner: OwnerKind(owner), segment_bytes, created: WallTime(created) };
        let mut block = header.encode();
        prop_assert_eq!(SegmentHeader::decode(&block, key.ordinal), Decoded::Valid(header));
        prop_assert_eq!(SegmentHeader::decode(&block, key.ordinal.wrapping_add(1)), Decoded::Invalid);
        block[flip / 8] ^= 1 << (flip % 8);
        prop_assert_eq!(SegmentHeader::decode(&block, key.ordinal), Decoded::Invalid);
    }

    #[test]
    fn group_header_round_trips(
        key in key(),
        first_sequence: u64,
        entries in entries(64 * BLOCK_BYTES),
        durable in 0u64..3,
        flip: proptest::sample::Index,
        cut: proptest::sample::Index,
    ) {
        let entries_bytes: usize = entries.iter().map(|entry| Entry::encoded_bytes(entry.name_bytes().len())).sum();
        let offset = 64 * BLOCK_BYTES - Group::header_bytes(entries_bytes);
        let shares = entries.iter().any(|entry| entry.offset % BLOCK_BYTES != 0);
        let durable = DurableEnd { segment: key.ordinal, offset: durable * BLOCK_BYTES };
        let group = Group { offset, first_sequence, durable, clean: entries.is_empty(), entries };
        let mut bytes = group.encode(&key);
        prop_assert_eq!(bytes[8], if shares { 2 } else { 1 }, "version 2 is used only when required");
        prop_assert_eq!(Group::peek(&bytes[..BLOCK_BYTES as usize], SEGMENT), Some(bytes.len() as u64));
        prop_assert_eq!(Group::peek(&bytes[..BLOCK_BYTES as usize], bytes.len() as u64 - 1), None);
        prop_assert_eq!(Group::decode(&bytes, key.ordinal, offset, SEGMENT), Decoded::Valid((key, group.clone())));
        prop_assert_eq!(Group::decode(&bytes, key.ordinal, offset + BLOCK_BYTES, SEGMENT), Decoded::Invalid, "misdirected");
        let used = 96 + entries_bytes;
        prop_assert_eq!(Group::decode(&bytes[..cut.index(used)], key.ordinal, offset, SEGMENT), Decoded::Invalid);
        if !group.entries.is_empty() {
            prop_assert_eq!(Group::decode(&bytes, key.ordinal, offset, group.end() - 1), Decoded::Invalid, "too long");
        }
        let flip = flip.index(used * 8);
        bytes[flip / 8] ^= 1 << (flip % 8);
        prop_assert_eq!(Group::decode(&bytes, key.ordinal, offset, SEGMENT), Decoded::Invalid);
    }

    #[test]
    fn envelope_round_trips(
        key in key(),
        name in name(),
        numbers: (u64, u64, u32),
        header in proptest::collection::vec(any::<u8>(), 0..6000),
        flip: proptest::sample::Index,
        cut: proptest::sample::Index,
    ) {
        let (sequence, written, body) = numbers;
        let body_bytes = body % (crate::record::BODY_BYTES_MAX as u32 + 1);
        let written = WallTime(written);
        let envelope =
            Envelope { name, offset: 8192, sequence, written, header_bytes: header.len() as u32, body_bytes };
        let mut bytes = envelope.encode(&key, &header).to_vec();
        prop_assert_eq!(Envelope::peek(&bytes[..ENVELOPE_BYTES]), Decoded::Valid(bytes.len()));
        prop_assert_eq!(Envelope::decode(&bytes, &key, 8192), Decoded::Valid(envelope));
        prop_assert_eq!(Envelope::decode(&bytes, &key, 4096), Decoded::Invalid, "misdirected");
        let other = SegmentKey { nonce: [0; 16], ..key };
        prop_assert!(other == key || Envelope::decode(&bytes, &other, 8192) == Decoded::Invalid, "of another segment");
        prop_assert_eq!(Envelope::decode(&bytes[..cut.index(bytes.len())], &key, 8192), Decoded::Invalid);
        let flip = flip.index(bytes.len() * 8);
        bytes[flip / 8] ^= 1 << (flip % 8);
        prop_assert_eq!(Envelope::decode(&bytes, &key, 8192), Decoded::Invalid);
    }

    #[test]
    fn footer_round_trips(
        key in key(),
        owner: [u8; 8],
        next_sequence: u64,
        entries in entries(BLOCK_BYTES),
        flip: proptest::sample::Index,
    ) {
        let end = entries.last().map_or(BLOCK_BYTES, Entry::end);
        let mut bytes = Footer::encode(key, OwnerKind(owner), end, next_sequence, &entries);
        let length = end + bytes.len() as u64;
        let last = |bytes: &[u8]| Footer::peek(&bytes[bytes.len() - BLOCK_BYTES as usize..], length);
        prop_assert_eq!(last(&bytes), Some(end));
        match Footer::decode(&bytes, key.ordinal, end) {
            Decoded::Valid(footer) => {
                prop_assert_eq!(&footer.entries, &entries);
                prop_assert_eq!(footer.trailer.next_sequence, next_sequence);
                prop_assert_eq!(footer.trailer.owner, OwnerKind(owner));
            }
            other => prop_assert!(false, "{:?}", other),
        }
        prop_assert_eq!(Footer::decode(&bytes, key.ordinal, end + BLOCK_BYTES), Decoded::Invalid);
        let entries_bytes: usize = entries.iter().map(|entry| Entry::encoded_bytes(entry.name_bytes().len())).sum();
        let flip = flip.index((entries_bytes + 96) * 8);
        let byte = if flip / 8 < entries_bytes { flip / 8 } else { bytes.len() - 96 + flip / 8 - entries_bytes };
        bytes[byte] ^= 1 << (flip % 8);
        prop_assert_eq!(Footer::decode(&bytes, key.ordinal, end), Decoded::Invalid);
    }

    #[test]
    fn random_bytes_are_invalid(bytes in proptest::collection::vec(any::<u8>(), 4096..=4096)) {
        let key = SegmentKey { ordinal: 1, nonce: [0; 16] };
        prop_assert_eq!(SegmentHeader::decode(&bytes, 1), Decoded::Invalid);
        prop_assert_eq!(Group::peek(&bytes, SEGMENT), None);
        prop_assert_eq!(Group::decode(&bytes, 1, 4096, SEGMENT), Decoded::Invalid);
        prop_assert_eq!(Envelope::decode(&bytes, &key, 4096), Decoded::Invalid);
        prop_assert_eq!(Footer::peek(&bytes, SEGMENT), None);
        prop_assert_eq!(Footer::decode(&bytes, 1, 4096), Decoded::Invalid);
    }
}

#[test]
fn zeros_are_distinguished_from_corruption() {
    let zeros = Bytes::from(vec![0; BLOCK_BYTES as usize]);
    let key = SegmentKey { ordinal: 1, nonce: [0; 16] };
    assert_eq!(SegmentHeader::decode(&zeros, 1), Decoded::Zero);
    assert_eq!(Envelope::decode(&zeros, &key, 4096), Decoded::Zero);
    assert_eq!(Envelope::decode(&zeros[..ENVELOPE_BYTES - 1], &key, 4096), Decoded::Invalid);
}

/// If this fails, existing journals can no longer be read. Add a new version and keep the old layout readable.
#[test]
fn version_1_is_frozen() {
    let key = SegmentKey { ordinal: 7, nonce: *b"0123456789abcdef" };
    let owner = OwnerKind(*b"chunks\0\0");
    let header = SegmentHeader { key, owner, segment_bytes: 1 << 20, created: WallTime(99) };
    let envelope = Envelope {
        name: RecordName::new(b"name"),
        offset: 8192,
        sequence: 5,
        written: WallTime(100),
        header_bytes: 4,
        body_bytes: 9,
    };
    let durable = DurableEnd { segment: 7, offset: 4096 };
    let group = Group { offset: 4096, first_sequence: 5, durable, clean: false, entries: vec![envelope.entry()] };
    let footer = Footer::encode(key, owner, 12288, 6, &group.entries);
    let all = [&header.encode()[..], &envelope.encode(&key, b"head"), &group.encode(&key), &footer].concat();
    assert_eq!(
        blake3::hash(&all).to_hex().as_str(),
        "87db2bdc9addecbb62dfbfd56236382460c28e59c70512a6ba3f2d2f4649fd19"
    );
}

/// A group of three records in one block, which requires version 2.
fn shared_block_group() -> (SegmentKey, Group) {
    let key = SegmentKey { ordinal: 7, nonce: *b"0123456789abcdef" };
    let entry = |(sequence, offset)| Entry {
        sequence,
        offset,
        length: 120,
        header_bytes: 4,
        name: Some(RecordName::new(b"name")),
        kind: EntryKind::Record,
    };
    let entries = (5..).zip([8192, 8320, 12_160]).map(entry).collect();
    let durable = DurableEnd { segment: 7, offset: 4096 };
    (key, Group { offset: 4096, first_sequence: 5, durable, clean: false, entries })
}

#[test]
fn version_2_is_frozen() {
    let (key, group) = shared_block_group();
    let footer = Footer::encode(key, OwnerKind(*b"chunks\0\0"), 12_288, 8, &group.entries);
    assert_eq!((group.encode(&key)[8], footer[footer.len() - 96 + 8]), (2, 2));
    assert_eq!(
        blake3::hash(&[group.encode(&key), footer].concat()).to_hex().as_str(),
        "191ded6159726958aca283b3ee17361e96c3b3ae08f61b32a593aef79ecfe6b2"
    );
}

#[test]
fn version_1_rejects_mid_block_offsets() {
    let (key, group) = shared_block_group();
    let mut bytes = group.encode(&key);
    assert_eq!(Group::decode(&bytes, 7, 4096, SEGMENT), Decoded::Valid((key, group)));
    let used = 96 + 3 * (22 + 4);
    let mut resum = |version| {
        bytes[8] = version;
        let sum = checksum("cairn 2026 journal group header v1", &[&bytes[..80], &bytes[96..used]]);
        bytes[80..96].copy_from_slice(&sum);
        Group::decode(&bytes, 7, 4096, SEGMENT)
    };
    assert_eq!(resum(1), Decoded::Invalid);
    assert_eq!(resum(0), Decoded::Invalid);
    assert!(matches!(resum(2), Decoded::Valid(_)));
    assert_eq!(resum(3), Decoded::Newer(Newer { found: 3, known: 2 }));
}

/// No writer produces these lists, but a damaged one might contain them.
#[test]
fn overlapping_and_block_crossing_records_are_rejected() {
    let (key, group) = shared_block_group();
    let read = |change: fn(&mut [Entry])| {
        let mut changed = group.clone();
        change(&mut changed.entries);
        Group::decode(&changed.encode(&key), 7, 4096, SEGMENT)
    };
    assert!(matches!(read(|_| ()), Decoded::Valid(_)));
    assert_eq!(read(|list| list[0].length = 129), Decoded::Invalid, "it overlaps the next");
    assert_eq!(read(|list| list.swap(0, 1)), Decoded::Invalid, "out of order");
    let mut bytes = Vec::new();
    group.entries[2].encode(&mut bytes);
    bytes[12..16].copy_from_slice(&129u32.to_be_bytes());
    assert_eq!(Entry::decode_list(&bytes, 1, BLOCK_BYTES..SEGMENT, 2), None, "it would end in the next block");
}

#[test]
fn segment_file_names_are_parsed_strictly() {
    assert_eq!(segment_file_name(7), "0000000007.segment");
    assert_eq!(segment_ordinal("0000000007.segment"), Some(7));
    assert_eq!(segment_ordinal("4294967295.segment"), Some(u32::MAX));
    for foreign in ["7.segment", "4294967296.segment", "+000000007.segment", "0000000007.segment~", "0000000007", ""] {
        assert_eq!(segment_ordinal(foreign), None, "{foreign}");
    }
}

#[test]
fn index_file_has_documented_layout() {
    let frame = Frame::deletes(7, &[0x2040], 0x1000);
    assert_eq!(frame.bytes()[..21], *b"\0\0\0\x25\0\0\0\x07\x02\0\0\0\0\0\0\x10\0\0\0\x20\x40");
    let header = IndexHeader { end: 0x1025, chain: Chain::default().then(&frame), changed: vec![9] };
    let mut block: [u8; 4096] = header.encode()[..].try_into().unwrap();
    assert_eq!(block[..24], *b"CAIRNIDX\x01\0\0\0\0\0\0\x01\0\0\0\0\0\0\x10\x25");
    assert_eq!(block[40..44], [0, 0, 0, 9]);
    assert_eq!(IndexHeader::decode(&block), Some(header));
    block[8] = 2;
    let sum = checksum("cairn 2026 journal index header v1", &[&block[..4080]]);
    block[4080..].copy_from_slice(&sum);
    assert_eq!(IndexHeader::decode(&block), None, "a newer file is discarded");
}
