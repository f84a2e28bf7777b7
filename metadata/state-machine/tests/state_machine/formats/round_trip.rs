//! Every example decodes to itself, and no damaged encoding is accepted.

use super::*;

#[test]
fn rows_round_trip_and_corruption_is_rejected() {
    struct RoundTrip;
    impl Examples for RoundTrip {
        fn row<R: Row + PartialEq + Debug>(&mut self, name: &str, key: &R::Key, row: R)
        where
            R::Key: PartialEq + Debug,
        {
            let (key_bytes, value) = (R::key(key), row.encode());
            assert_eq!(R::parse_key(&key_bytes).unwrap(), *key, "{name}");
            assert_eq!(R::decode(&key_bytes, &value).unwrap(), row, "{name}");
            assert!(value.len() <= row.weight(), "{name} has {} bytes and weighs {}", value.len(), row.weight());
            let corrupt = |value: &[u8]| matches!(R::decode(&key_bytes, value), Err(RowError::Corrupt { .. }));
            for length in 0..value.len() {
                assert!(corrupt(&value[..length]), "{name} truncated to {length}");
            }
            let with = |change: &dyn Fn(&mut Vec<u8>)| {
                let mut value = value.to_vec();
                change(&mut value);
                value
            };
            assert!(corrupt(&with(&|value| value.push(0))), "{name} with a trailing byte");
            assert!(corrupt(&with(&|value| value[0] = 0)), "{name} of version 0");
            let newer = R::decode(&key_bytes, &with(&|value| value[0] = R::VERSION + 1)).unwrap_err().to_string();
            assert!(newer.contains(&format!("version {}", R::VERSION + 1)), "{newer}");
            assert!(newer.contains(&format!("up to {}", R::VERSION)), "{newer}");
            assert!(corrupt(b"\x01foreign bytes"), "{name}");
            let mut foreign = key_bytes.to_vec();
            foreign[0] ^= 0x80;
            assert!(R::parse_key(&foreign).is_err(), "{name}");
            assert!(R::parse_key(&[]).is_err(), "{name}");
        }
    }
    every_row(&mut RoundTrip);
}

#[test]
fn operations_round_trip_and_corruption_is_rejected() {
    for (name, operation) in every_operation() {
        let batch = batch_of(vec![operation]);
        let bytes = batch.encode();
        assert_eq!(Batch::decode(&bytes).unwrap(), batch, "{name}");
        for length in 0..bytes.len() {
            assert!(
                matches!(Batch::decode(&bytes[..length]), Err(InvalidBatch::Malformed(_))),
                "{name} truncated to {length}"
            );
        }
        let mut longer = bytes.to_vec();
        longer.push(0);
        assert!(matches!(Batch::decode(&longer), Err(InvalidBatch::Malformed(_))), "{name}");
    }
    // A newer version is reported before the operations are decoded.
    let mut unknown = batch_of(vec![]).encode().to_vec();
    unknown[1] = STATE_MACHINE_VERSION + 1;
    unknown.truncate(4);
    assert_eq!(Batch::decode(&unknown), Err(InvalidBatch::UnsupportedVersion { found: STATE_MACHINE_VERSION + 1 }));
    // An oversized length prefix must not cause an allocation.
    let hostile = [0x83, 0x01, 0x00, 0x9B, 0x7F, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF];
    assert!(matches!(Batch::decode(&hostile), Err(InvalidBatch::Malformed(_))));
}
