//! A key with an inline prefix, for fast comparisons.
//!
//! A B-tree lookup makes about thirty comparisons. With heap-allocated keys each needs a call and a memory access; with
//! integers stored in the node it takes a few instructions. Extent and stripe keys fit in the prefix entirely.

use bytes::Bytes;

const WORDS: usize = 4;

/// The last inline byte holds the prefix length, so that a key sorts before itself followed by zeros.
const HEAD_BYTES: usize = 8 * WORDS - 1;

/// Sorts like the byte string.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct NearKey {
    head: [u64; WORDS],
    /// `None` if the key fits in the prefix.
    tail: Option<Box<[u8]>>,
}

impl NearKey {
    pub fn of(key: &[u8]) -> Self {
        let (head, tail) = key.split_at(key.len().min(HEAD_BYTES));
        let mut words = [[0; 8]; WORDS];
        let bytes = words.as_flattened_mut();
        bytes[..head.len()].copy_from_slice(head);
        bytes[HEAD_BYTES] = head.len() as u8;
        Self { head: words.map(u64::from_be_bytes), tail: (!tail.is_empty()).then(|| tail.into()) }
    }

    pub fn to_bytes(&self) -> Bytes {
        let words = self.head.map(u64::to_be_bytes);
        let bytes = words.as_flattened();
        [&bytes[..usize::from(bytes[HEAD_BYTES])], self.tail.as_deref().unwrap_or_default()].concat().into()
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    fn bytes(length_max: usize) -> impl Strategy<Value = Vec<u8>> {
        vec(select(&[0, 0, 1, HEAD_BYTES as u8, 255][..]), 0..=length_max)
    }

    proptest! {
        #[test]
        fn order_matches_byte_order(common in bytes(40), one in bytes(3), other in bytes(3)) {
            for length in 0..=common.len() {
                let [one, other] = [&one, &other].map(|end| [&common[..length], end].concat());
                prop_assert_eq!(NearKey::of(&one).cmp(&NearKey::of(&other)), one.cmp(&other));
                prop_assert_eq!(NearKey::of(&one).to_bytes(), one);
            }
        }
    }
}
