//! An order-independent digest of memtable entries. It is computed when entries are applied (in index order) and again
//! when they are flushed (in key order). If both match, the run contains exactly what was applied.

use bytes::Bytes;
use cairn_core::LogIndex;
use twox_hash::{XxHash3_64, XxHash3_128};

/// The number of entries and the sum of their hashes modulo 2^128.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct EntryDigest {
    pub count: u64,
    pub sum: u128,
}

impl EntryDigest {
    /// Adds one entry. The digest is never stored and guards only against corruption and bugs, so a non-cryptographic hash
    /// suffices.
    pub fn add(&mut self, key: &[u8], index: LogIndex, value: Option<&Bytes>) {
        let key_hash = XxHash3_64::oneshot_with_seed(index.0, key);
        let seed = if value.is_some() { key_hash } else { !key_hash };
        let hash = XxHash3_128::oneshot_with_seed(seed, value.map_or(&[], |value| value));
        self.sum = self.sum.wrapping_add(hash);
        self.count += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(entries: &[(&str, u64, Option<&str>)]) -> EntryDigest {
        let mut digest = EntryDigest::default();
        for (key, index, value) in entries {
            let value = value.map(|value| Bytes::copy_from_slice(value.as_bytes()));
            digest.add(key.as_bytes(), LogIndex(*index), value.as_ref());
        }
        digest
    }

    #[test]
    fn digest_depends_on_content_but_not_order() {
        let all = digest(&[("a", 1, Some("x")), ("b", 2, None)]);
        assert_eq!(all, digest(&[("b", 2, None), ("a", 1, Some("x"))]));
        for other in [
            digest(&[("a", 1, Some("x"))]),
            digest(&[("a", 2, Some("x")), ("b", 2, None)]),
            digest(&[("a", 1, Some("y")), ("b", 2, None)]),
            digest(&[("a", 1, Some("x")), ("b", 2, Some(""))]),
            digest(&[("ax", 1, Some("")), ("b", 2, None)]),
        ] {
            assert_ne!(all, other);
        }
    }
}
