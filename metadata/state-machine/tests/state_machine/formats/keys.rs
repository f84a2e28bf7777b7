//! The key encoding preserves order.

use cairn_core::{BucketId, LogIndex, ObjectKey, VersionId};
use cairn_state_machine::row::{Row, prefix_end, read_terminated, write_terminated};
use cairn_state_machine::rows::object::{ObjectRow, OlderVersionRow};
use proptest::prelude::*;

proptest! {
    #[test]
    fn terminated_text_preserves_order_and_round_trips(a: Vec<u8>, b: Vec<u8>, rest: Vec<u8>) {
        let terminated = |text: &[u8]| {
            let mut out = Vec::new();
            write_terminated(text, &mut out);
            out
        };
        prop_assert_eq!(a.cmp(&b), terminated(&a).cmp(&terminated(&b)));
        let mut followed = terminated(&a);
        followed.extend_from_slice(&rest);
        prop_assert_eq!(read_terminated(&followed), Some((a, &rest[..])));
    }

    #[test]
    fn prefix_end_bounds_exactly_the_prefixed_keys(prefix: Vec<u8>, more: Vec<u8>, other: Vec<u8>) {
        let whole = [prefix.clone(), more].concat();
        match prefix_end(&prefix) {
            Some(end) => {
                prop_assert!(whole < end);
                prop_assert!(other < prefix || other.starts_with(&prefix) || other >= end);
            }
            None => prop_assert!(prefix.iter().all(|&byte| byte == 0xFF)),
        }
    }

    #[test]
    fn object_keys_sort_by_their_components(
        a in "\\PC{1,8}", b in "\\PC{1,8}", first: (u64, u16), second: (u64, u16), bucket: (u8, u8),
    ) {
        let version = |(index, ordinal)| VersionId { index: LogIndex(index), ordinal };
        let (one, two) = ((bucket.0, a, version(first)), (bucket.1, b, version(second)));
        let newest = |(bucket, key, _): &(u8, String, VersionId)| {
            ObjectRow::key(&(BucketId(u64::from(*bucket)), ObjectKey::new(key.clone()).unwrap()))
        };
        prop_assert_eq!(newest(&one).cmp(&newest(&two)), (one.0, &one.1).cmp(&(two.0, &two.1)));
        let older = |(bucket, key, version): &(u8, String, VersionId)| {
            let key = (BucketId(u64::from(*bucket)), ObjectKey::new(key.clone()).unwrap(), *version);
            assert_eq!(OlderVersionRow::parse_key(&OlderVersionRow::key(&key)).unwrap(), key);
            OlderVersionRow::key(&key)
        };
        // Newest first.
        let order = (one.0, &one.1, core::cmp::Reverse(one.2)).cmp(&(two.0, &two.1, core::cmp::Reverse(two.2)));
        prop_assert_eq!(older(&one).cmp(&older(&two)), order);
    }
}
