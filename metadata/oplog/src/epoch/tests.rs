//! Tests of the encoding and validation of epoch records.

use proptest::prelude::*;

use super::*;

pub(crate) fn identity() -> LogIdentity {
    LogIdentity { cluster: ClusterId(7), node: NodeId(8), voter: VoterId(9) }
}

fn record(ancestors: Vec<Ancestor>) -> EpochRecord {
    let drive_set: Vec<DriveId> = (1..=6).map(DriveId).collect();
    EpochRecord {
        id: EpochId(3),
        identity: identity(),
        ancestors,
        kept: GroupNumber(50),
        floor: GroupNumber(20),
        quorum: Quorum { epoch: EpochId(3), copies: 3, drive_set: drive_set.clone() },
        prior_quorums: vec![Quorum { epoch: EpochId(2), copies: 2, drive_set }],
        forced: false,
    }
}

fn full() -> EpochRecord {
    record(vec![
        Ancestor { epoch: EpochId(1), first: GroupNumber(1), last: GroupNumber(30), forced: false },
        Ancestor::void(EpochId(9), true),
        Ancestor { epoch: EpochId(2), first: GroupNumber(31), last: GroupNumber(50), forced: false },
    ])
}

#[test]
fn round_trips_and_rejects_wrong_length() {
    let bytes = full().encode();
    assert_eq!(EpochRecord::decode(&bytes).unwrap(), full());
    for length in 0..bytes.len() {
        assert!(EpochRecord::decode(&bytes[..length]).is_err(), "truncated to {length} bytes");
    }
    let mut longer = bytes.clone();
    longer.push(0);
    assert!(EpochRecord::decode(&longer).is_err());
    assert!(EpochRecord::decode(b"{\"format\": 1}").is_err());
}

#[test]
fn newer_version_is_reported() {
    let mut bytes = full().encode();
    bytes[0] = EPOCH_VERSION + 1;
    let error = EpochRecord::decode(&bytes).unwrap_err();
    assert_eq!(error, EpochDecodeError::Newer { found: EPOCH_VERSION + 1 });
    assert!(error.to_string().contains('2') && error.to_string().contains('1'), "{error}");
    bytes[0] = 0;
    assert!(matches!(EpochRecord::decode(&bytes), Err(EpochDecodeError::Malformed(_))));
}

#[test]
fn inconsistent_record_is_rejected() {
    let wrong: [fn(&mut EpochRecord); 7] = [
        |epoch| epoch.quorum.copies = 7,
        |epoch| epoch.quorum.drive_set.reverse(),
        |epoch| epoch.ancestors.push(Ancestor::void(EpochId(3), false)),
        |epoch| epoch.ancestors[0].last = GroupNumber(51),
        |epoch| epoch.floor = GroupNumber(52),
        |epoch| epoch.kept = GroupNumber(u64::MAX),
        |epoch| epoch.prior_quorums[0].copies = 0,
    ];
    for (which, corrupt) in wrong.iter().enumerate() {
        let mut epoch = full();
        corrupt(&mut epoch);
        let mut bytes = vec![EPOCH_VERSION];
        minicbor::encode(&epoch, &mut bytes).unwrap();
        assert!(EpochRecord::decode(&bytes).is_err(), "case {which}");
    }
}

#[test]
fn history_includes_only_valid_group_ranges() {
    let epoch = full();
    let counts = |id, number| epoch.includes(GroupName { epoch: EpochId(id), number: GroupNumber(number) });
    assert!(counts(1, 1) && counts(1, 30) && !counts(1, 31));
    assert!(!counts(2, 30) && counts(2, 31) && counts(2, 50) && !counts(2, 51));
    assert!(!counts(3, 50) && counts(3, 51));
    assert!(!counts(9, 0) && !counts(9, 1) && !counts(4, 40));
}

proptest! {
    #[test]
    fn arbitrary_bytes_do_not_panic(bytes: Vec<u8>) {
        let _ = EpochRecord::decode(&bytes);
    }

    #[test]
    fn corrupted_record_does_not_panic(at in 0_usize..150, to: u8) {
        let mut bytes = full().encode();
        let at = at % bytes.len();
        bytes[at] = to;
        let _ = EpochRecord::decode(&bytes);
    }
}
