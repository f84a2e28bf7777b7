//! The encoding of a backup file. It binds the contents to the file's name and to the cluster, so that a renamed or foreign
//! file is detected like a damaged one.
//!
//! ```text
//! magic (8) | version (1) | cluster id (16) | key id (8) | salt (24) | contents | tag (16)
//! ```
//!
//! With a key, the contents are encrypted with ChaCha20-Poly1305 under a key derived from the salt. Without one, the key id and
//! the salt are zero, and the tag is a BLAKE3 checksum.

use bytes::Bytes;
use cairn_core::{ClusterId, Entropy};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use zeroize::{Zeroize, ZeroizeOnDrop};

use crate::error::BackupError;

const MAGIC: [u8; 8] = *b"cairnbak";
const VERSION: u8 = 1;
const KEY_ID_AT: usize = 25;
const SALT_AT: usize = 33;
const HEADER_BYTES: usize = 57;
const TAG_BYTES: usize = 16;

/// The operator's key for an external backup.
#[derive(Clone, Zeroize, ZeroizeOnDrop)]
pub struct BackupKey([u8; 32]);

cairn_core::opaque_debug!(BackupKey);

impl BackupKey {
    pub fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// Parses the contents of a key file: 64 hexadecimal digits.
    pub fn from_hex(text: &str) -> Option<Self> {
        let mut key = Self([0; 32]);
        hex::decode_to_slice(text, &mut key.0).ok().map(|()| key)
    }

    pub fn to_hex(&self) -> String {
        hex::encode(self.0)
    }

    pub fn expose(&self) -> &[u8; 32] {
        &self.0
    }

    pub(crate) fn id(&self) -> [u8; 8] {
        *blake3::derive_key("cairn 2026 backup key id v1", &self.0).first_chunk().expect("a key has 32 bytes")
    }

    /// The header has a random salt, so each derived key encrypts one file and the nonce can be constant.
    fn cipher(&self, header: &[u8]) -> (LessSafeKey, Nonce) {
        let mut hasher = blake3::Hasher::new_derive_key("cairn 2026 backup file key v1");
        let key = hasher.update(&self.0).update(header).finalize();
        let key = UnboundKey::new(&CHACHA20_POLY1305, key.as_bytes()).expect("a hash has the length of a key");
        (LessSafeKey::new(key), Nonce::assume_unique_for_key([0; 12]))
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Envelope {
    pub cluster: ClusterId,
    pub key: Option<BackupKey>,
}

impl Envelope {
    pub(crate) fn encode(&self, name: &str, contents: &[u8], entropy: &dyn Entropy) -> Bytes {
        let mut file = Vec::with_capacity(HEADER_BYTES + contents.len() + TAG_BYTES);
        file.extend(MAGIC.into_iter().chain([VERSION]).chain(self.cluster.to_bytes()).chain(self.key_id()));
        file.resize(HEADER_BYTES, 0);
        file.extend_from_slice(contents);
        match &self.key {
            Some(key) => {
                let (header, contents) = file.split_at_mut(HEADER_BYTES);
                entropy.fill(&mut header[SALT_AT..]);
                let (cipher, nonce) = key.cipher(header);
                let tag = cipher.seal_in_place_separate_tag(nonce, Aad::from(name), contents);
                file.extend_from_slice(tag.expect("a file is far below the cipher's limit").as_ref());
            }
            None => file.extend(checksum(name, &file)),
        }
        file.into()
    }

    pub(crate) fn decode(&self, name: &str, file: Bytes) -> Result<Bytes, BackupError> {
        if file.len() < HEADER_BYTES + TAG_BYTES || file[..MAGIC.len()] != MAGIC {
            return Err(BackupError::damaged(name, "it has no valid header"));
        }
        if file[MAGIC.len()] > VERSION {
            return Err(BackupError::Newer { name: name.to_owned(), found: file[MAGIC.len()] });
        }
        let found = ClusterId::from_bytes(*file[..KEY_ID_AT].last_chunk().expect("the header is complete"));
        if found != self.cluster {
            return Err(BackupError::Foreign { found, expected: self.cluster });
        }
        // This also refuses an unencrypted file where a key is expected: anyone could have written it.
        if file[KEY_ID_AT..SALT_AT] != self.key_id() {
            return Err(BackupError::WrongKey);
        }
        let end = file.len() - TAG_BYTES;
        let Some(key) = &self.key else {
            let is_intact = file[end..] == checksum(name, &file[..end]);
            return is_intact
                .then(|| file.slice(HEADER_BYTES..end))
                .ok_or_else(|| BackupError::damaged(name, "wrong checksum"));
        };
        let mut file = Vec::from(file);
        let (header, rest) = file.split_at_mut(HEADER_BYTES);
        let (cipher, nonce) = key.cipher(header);
        match cipher.open_in_place(nonce, Aad::from(name), rest) {
            Ok(_) => Ok(Bytes::from(file).slice(HEADER_BYTES..end)),
            Err(_) => Err(BackupError::damaged(name, "it fails authentication")),
        }
    }

    /// The cluster that a header names. It is not authenticated.
    pub(crate) fn cluster_of(file: &[u8]) -> Option<ClusterId> {
        Some(ClusterId::from_bytes(*file.get(..KEY_ID_AT)?.last_chunk()?))
    }

    fn key_id(&self) -> [u8; 8] {
        self.key.as_ref().map_or([0; 8], BackupKey::id)
    }
}

fn checksum(name: &str, bytes: &[u8]) -> [u8; TAG_BYTES] {
    let mut hasher = blake3::Hasher::new_derive_key("cairn 2026 backup file checksum v1");
    let hash = hasher.update(blake3::hash(name.as_bytes()).as_bytes()).update(bytes).finalize();
    *hash.as_bytes().first_chunk().expect("a hash has 32 bytes")
}

#[cfg(test)]
mod tests {
    use cairn_core::entropy::SeededEntropy;

    use super::*;

    const CONTENTS: &[u8] = b"the name of an object";

    fn envelope(cluster: u128, key: Option<u8>) -> Envelope {
        Envelope { cluster: ClusterId(cluster), key: key.map(|byte| BackupKey([byte; 32])) }
    }

    fn file(envelope: &Envelope) -> Bytes {
        envelope.encode("name", CONTENTS, &*SeededEntropy::new(1))
    }

    #[test]
    fn any_bit_flip_truncation_or_renaming_is_detected() {
        for envelope in [envelope(1, None), envelope(1, Some(7))] {
            let file = file(&envelope);
            assert_eq!(envelope.decode("name", file.clone()).unwrap(), CONTENTS);
            assert!(envelope.decode("other", file.clone()).is_err());
            for bit in 0..file.len() * 8 {
                let mut flipped = file.to_vec();
                flipped[bit / 8] ^= 1 << (bit % 8);
                assert!(envelope.decode("name", flipped.into()).is_err(), "bit {bit}");
                assert!(envelope.decode("name", file.slice(..bit / 8)).is_err(), "{} bytes", bit / 8);
            }
        }
    }

    #[test]
    fn key_hides_the_contents() {
        let is_visible = |key| file(&envelope(1, key)).windows(CONTENTS.len()).any(|bytes| bytes == CONTENTS);
        assert!(is_visible(None) && !is_visible(Some(7)));
    }

    #[test]
    fn wrong_key_missing_encryption_and_foreign_cluster_are_refused() {
        let decode = |written| envelope(1, Some(7)).decode("name", file(&written));
        assert!(matches!(decode(envelope(1, Some(8))), Err(BackupError::WrongKey)));
        assert!(matches!(decode(envelope(1, None)), Err(BackupError::WrongKey)));
        assert!(matches!(decode(envelope(2, Some(7))), Err(BackupError::Foreign { .. })));
    }
}
