//! Tests of the encoding and validation of groups.

use proptest::prelude::*;

use super::*;
use crate::record::{APPEND_ENTRIES_MAX, CONTROL_BYTES_MAX, LogRecord};

fn group_of(records: Vec<LogRecord>) -> (GroupHead, Bytes) {
    let mut heads = Vec::new();
    let mut body = Vec::new();
    for record in records {
        let (head, parts) = record.split().unwrap();
        heads.push(head);
        parts.iter().for_each(|part| body.extend_from_slice(part));
    }
    let head = GroupHead {
        replay_from: None,
        summary: None,
        epoch: EpochId(5),
        number: GroupNumber(12),
        acknowledged: GroupNumber(11),
        floor: GroupNumber(4),
        records: heads,
    };
    (head, body.into())
}

fn any_record() -> impl Strategy<Value = LogRecord> {
    let bytes = || proptest::collection::vec(any::<u8>(), 0..40).prop_map(Bytes::from);
    prop_oneof![
        (any::<u64>(), proptest::collection::vec(bytes(), 1..5))
            .prop_map(|(first_index, entries)| LogRecord::Append { first_index, entries }),
        any::<u64>().prop_map(|from_index| LogRecord::Truncate { from_index }),
        bytes().prop_map(|payload| LogRecord::Vote { payload }),
        bytes().prop_map(|payload| LogRecord::Committed { payload }),
        bytes().prop_map(|payload| LogRecord::Checkpoint { payload }),
        (any::<u64>(), bytes()).prop_map(|(up_to_index, payload)| LogRecord::Purge { up_to_index, payload }),
    ]
}

proptest! {
    #[test]
    fn group_round_trips(records in proptest::collection::vec(any_record(), 0..8)) {
        let (head, body) = group_of(records.clone());
        let encoded = head.encode();
        let bound: usize = 128 + head.records.iter().map(crate::record::RecordHead::head_bytes_max).sum::<usize>();
        prop_assert!(encoded.len() <= bound, "{} bytes, bound {bound}", encoded.len());
        let decoded = GroupHead::decode(&encoded).unwrap();
        prop_assert_eq!(&decoded, &head);
        prop_assert!(decoded.verify(&body));
        let mut at = 0;
        for (head, record) in decoded.records.iter().zip(&records) {
            let end = at + head.body_bytes() as usize;
            prop_assert_eq!(&head.join(&body.slice(at..end)), record);
            at = end;
        }
        for length in 0..encoded.len() {
            prop_assert!(GroupHead::decode(&encoded[..length]).is_err());
        }
    }

    #[test]
    fn modified_body_is_detected(at: prop::sample::Index, flip in 1_u8..) {
        let entries = vec![Bytes::from(vec![1; 30]), Bytes::from(vec![2; 30])];
        let (head, body) = group_of(vec![LogRecord::Append { first_index: 3, entries }]);
        let mut changed = body.to_vec();
        changed[at.index(60)] ^= flip;
        prop_assert!(!head.verify(&changed));
        prop_assert!(!head.verify(&body[..59]));
        prop_assert!(!head.verify(&[body.as_ref(), &[0]].concat()));
    }

    #[test]
    fn arbitrary_bytes_do_not_panic(bytes: Vec<u8>) {
        let _ = GroupHead::decode(&bytes);
        if let Some(name) = RecordName::from_slice(&bytes) {
            let _ = StoredName::decode(&name);
        }
    }
}

#[test]
fn newer_version_is_reported() {
    let mut bytes = group_of(Vec::new()).0.encode().to_vec();
    bytes[0] = GROUP_VERSION + 1;
    assert_eq!(GroupHead::decode(&bytes), Err(GroupDecodeError::Newer { found: GROUP_VERSION + 1 }));
}

#[test]
fn inconsistent_head_is_rejected() {
    let wrong: [fn(&mut GroupHead); 4] = [
        |head| head.acknowledged = head.number,
        |head| head.floor = GroupNumber(13),
        |head| head.floor = GroupNumber(0),
        |head| head.number = GroupNumber(u64::MAX),
    ];
    for (which, corrupt) in wrong.iter().enumerate() {
        let (mut head, _) = group_of(Vec::new());
        corrupt(&mut head);
        assert!(GroupHead::decode(&head.encode()).is_err(), "case {which}");
    }
    let (mut head, _) = group_of(Vec::new());
    let lengths = vec![u32::MAX; 2];
    head.records.push(crate::record::RecordHead::Append { first_index: 0, lengths, hash: [0; 16] });
    assert!(GroupHead::decode(&head.encode()).is_err(), "the body exceeds the limit");
    assert!(GroupHead::decode(&vec![1; GROUP_HEAD_BYTES_MAX + 1]).is_err());
}

#[test]
fn record_names_round_trip() {
    let group = StoredName::Group(GroupName { epoch: EpochId(0x1122), number: GroupNumber(0x33) });
    for name in [group, StoredName::Epoch(EpochId(4))] {
        assert_eq!(StoredName::decode(&name.encode()), Some(name));
    }
    for foreign in [b"x".as_slice(), b"e123", b"g12345678", b"g12345678123456789"] {
        assert_eq!(StoredName::decode(&RecordName::new(foreign)), None);
    }
}

#[test]
fn oversized_records_are_rejected() {
    let entries = vec![Bytes::new(); APPEND_ENTRIES_MAX + 1];
    assert!(LogRecord::Append { first_index: 0, entries }.split().is_err());
    let entries = vec![Bytes::from(vec![0; GROUP_BODY_BYTES_MAX + 1])];
    assert!(LogRecord::Append { first_index: 0, entries }.split().is_err());
    let payload = Bytes::from(vec![0; CONTROL_BYTES_MAX + 1]);
    assert!(LogRecord::Checkpoint { payload }.split().is_err());
}
