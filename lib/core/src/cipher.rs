//! Encryption at rest: AES-256 in counter mode, with one key per extent.
//!
//! ```text
//! data key (of an object or upload), extent id -> extent key -> counter 0 at the extent's first byte
//! ```
//!
//! Extents are immutable and their ids are never reused, so no keystream is used twice. Encryption preserves length,
//! and any range can be decrypted independently. Integrity is provided by block checksums, not here.

use aes::Aes256;
use aes::cipher::{KeyIvInit, StreamCipher, StreamCipherSeek};
use ctr::Ctr128BE;
use zeroize::Zeroizing;

use crate::{Entropy, ExtentId};

pub const DATA_KEY_BYTES: usize = 32;

/// The key of an object's extents. It is zeroized on drop and hidden from `Debug`.
#[derive(Clone)]
pub struct DataKey(Zeroizing<[u8; DATA_KEY_BYTES]>);

impl DataKey {
    pub fn generate(entropy: &dyn Entropy) -> Self {
        let mut key = Zeroizing::new([0u8; DATA_KEY_BYTES]);
        entropy.fill(&mut key[..]);
        Self(key)
    }

    /// Returns `None` if the length is wrong.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Some(Self(Zeroizing::new(bytes.try_into().ok()?)))
    }

    /// The raw key. It must be wrapped before it is stored.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0[..]
    }

    /// Encrypts or decrypts bytes that start at `offset` in an extent.
    pub fn apply(&self, extent: ExtentId, offset: u64, from: &[u8], to: &mut [u8]) {
        let key = Zeroizing::new(*blake3::keyed_hash(&self.0, &extent.to_bytes()).as_bytes());
        let mut stream = Ctr128BE::<Aes256>::new((&*key).into(), &[0u8; 16].into());
        stream.seek(offset);
        stream
            .try_apply_keystream_b2b(from, to)
            .expect("input and output have equal length, and an extent cannot exhaust the counter");
    }
}

crate::opaque_debug!(DataKey);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entropy::SeededEntropy;
    use crate::{SessionId, WriteId};

    const PLAIN: &[u8] = b"pull out a few stones and it still stands";

    fn extent(counter: u64, ordinal: u16) -> ExtentId {
        ExtentId { write: WriteId { session: SessionId(0x0102_0304_0506_0708), counter }, ordinal }
    }

    fn applied(key: &DataKey, extent: ExtentId, offset: u64, from: &[u8]) -> Vec<u8> {
        let mut to = vec![0; from.len()];
        key.apply(extent, offset, from, &mut to);
        to
    }

    #[test]
    fn ciphertext_matches_known_vector() {
        // Computed with independent tools: keyed BLAKE3 of the extent id, then AES-256-CTR.
        let expected = "1ba12d5dc786bc46b80174a9f1bd6b7b720e4e52da271f0e6590522d9366d33b427f7f387229412b09";
        let bytes: Vec<u8> = (0..32).collect();
        let key = DataKey::from_bytes(&bytes).unwrap();
        assert_eq!(hex::encode(applied(&key, extent(9, 2), 0, PLAIN)), expected);
        assert_eq!(key.as_bytes(), bytes);
        assert!(DataKey::from_bytes(&bytes[1..]).is_none());
    }

    #[test]
    fn any_range_decrypts_independently() {
        let key = DataKey::generate(&*SeededEntropy::new(1));
        let text: Vec<u8> = (0..100).collect();
        let written = applied(&key, extent(1, 0), 0, &text);
        for from in 0..=text.len() {
            for to in from..=text.len() {
                assert_eq!(
                    applied(&key, extent(1, 0), from as u64, &written[from..to]),
                    text[from..to],
                    "{from}..{to}"
                );
            }
        }
        // An offset near the end of the largest extent.
        let far = (16 << 20) - 50;
        assert_eq!(applied(&key, extent(1, 0), far, &applied(&key, extent(1, 0), far, &text)), text);
    }

    #[test]
    fn keystream_differs_per_extent_and_key() {
        let entropy = SeededEntropy::new(1);
        let (key, other) = (DataKey::generate(&*entropy), DataKey::generate(&*entropy));
        let streams = [(&key, extent(1, 0)), (&key, extent(1, 1)), (&key, extent(2, 0)), (&other, extent(1, 0))].map(
            |(key, name)| {
                let stream = applied(key, name, 0, &[0; 64]);
                assert_ne!(stream[..16], stream[16..32], "the counter advances");
                stream
            },
        );
        for (at, stream) in streams.iter().enumerate() {
            assert!(!streams[..at].contains(stream), "{at}");
        }
        assert_eq!(format!("{key:?}"), "DataKey(..)");
    }
}
