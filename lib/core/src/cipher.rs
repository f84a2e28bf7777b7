//! What keeps the bytes of an object secret on drives: AES-256 in counter mode, with a key for each extent.
//!
//! ```text
//! data key (of an object, or of an upload), name of the extent -> key of the extent -> counter 0 at its first byte
//! ```
//! An extent never changes and its name is never used twice, so no two texts ever meet the same stream of bits. What is encrypted is as
//! long as what is not, and any range of it is decrypted by itself. That it is what was written is not said here: blocks have checksums.

use core::fmt;

use aes::Aes256;
use aes::cipher::{KeyIvInit, StreamCipher, StreamCipherSeek};
use ctr::Ctr128BE;
use zeroize::Zeroizing;

use crate::{Entropy, ExtentId};

/// How many bytes a data key has.
pub const DATA_KEY_BYTES: usize = 32;

/// What the extents of an object are encrypted with. It wipes itself, and Debug does not show it.
#[derive(Clone)]
pub struct DataKey(Zeroizing<[u8; DATA_KEY_BYTES]>);

impl DataKey {
    /// Draws one.
    pub fn draw(entropy: &dyn Entropy) -> Self {
        let mut key = Zeroizing::new([0u8; DATA_KEY_BYTES]);
        entropy.fill(&mut key[..]);
        Self(key)
    }

    /// One that was kept; none where it has another length.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Some(Self(Zeroizing::new(bytes.try_into().ok()?)))
    }

    /// As it is kept, which must be sealed.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0[..]
    }

    /// Encrypts bytes of an extent, or decrypts them, which is the same. `offset` says where in the extent they begin.
    pub fn apply(&self, extent: ExtentId, offset: u64, from: &[u8], to: &mut [u8]) {
        let key = Zeroizing::new(*blake3::keyed_hash(&self.0, &extent.to_bytes()).as_bytes());
        let mut stream = Ctr128BE::<Aes256>::new(key.as_slice().into(), &[0u8; 16].into());
        stream.seek(offset);
        stream.apply_keystream_b2b(from, to).expect("as many bytes go out as come in, and an extent is short");
    }
}

impl fmt::Debug for DataKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DataKey(..)")
    }
}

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
    fn what_lies_on_drives_is_read_for_ever() {
        // Made with other programs: keyed BLAKE3 of the name, then AES-256-CTR.
        let expected = "1ba12d5dc786bc46b80174a9f1bd6b7b720e4e52da271f0e6590522d9366d33b427f7f387229412b09";
        let bytes: Vec<u8> = (0..32).collect();
        let key = DataKey::from_bytes(&bytes).unwrap();
        assert_eq!(hex::encode(applied(&key, extent(9, 2), 0, PLAIN)), expected);
        assert_eq!(key.as_bytes(), bytes);
        assert!(DataKey::from_bytes(&bytes[1..]).is_none());
    }

    #[test]
    fn any_range_is_decrypted_by_itself() {
        let key = DataKey::draw(&*SeededEntropy::new(1));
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
        // Far behind the beginning, too, as in the longest extent.
        let far = (16 << 20) - 50;
        assert_eq!(applied(&key, extent(1, 0), far, &applied(&key, extent(1, 0), far, &text)), text);
    }

    #[test]
    fn no_two_extents_and_no_two_keys_share_a_stream() {
        let entropy = SeededEntropy::new(1);
        let (key, other) = (DataKey::draw(&*entropy), DataKey::draw(&*entropy));
        let streams = [(&key, extent(1, 0)), (&key, extent(1, 1)), (&key, extent(2, 0)), (&other, extent(1, 0))].map(
            |(key, name)| {
                let stream = applied(key, name, 0, &[0; 64]);
                assert_ne!(stream[..16], stream[16..32], "the counter counts");
                stream
            },
        );
        for (at, stream) in streams.iter().enumerate() {
            assert!(!streams[..at].contains(stream), "{at}");
        }
        assert_eq!(format!("{key:?}"), "DataKey(..)");
    }
}
