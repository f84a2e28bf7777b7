//! Encryption of the secrets that are stored in metadata: secret access keys and the data keys of objects. The keys
//! that decrypt them are never stored on a data drive.
//!
//! Secret access keys are encrypted with a dedicated key derived from the cluster secret. The access key id is
//! authenticated as associated data, so a ciphertext cannot be moved to another id. The keys that wrap data keys are in
//! `cairn-objects`. The format is described in `docs/formats/encrypted-secrets.md`.

use core::ops::ControlFlow;

use cairn_core::Entropy;
use cairn_state_machine::rows::access_key::AccessKeyRow;
use cairn_state_machine::{Row, RowError, RowSource, Table};
use chacha20poly1305::aead::{Aead, Payload};
use chacha20poly1305::{KeyInit, XChaCha20Poly1305, XNonce};
use zeroize::Zeroizing;

const VERSION: u8 = 1;

/// XChaCha20 nonces are long enough to be chosen at random without risk of collision.
const NONCE_BYTES: usize = 24;

pub const SECRET_BYTES_MAX: usize = 256;

#[derive(Clone)]
pub struct SecretCipher {
    key: Zeroizing<[u8; 32]>,
}

/// Why a secret access key cannot be decrypted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecryptSecretError {
    /// A newer release wrote it.
    #[error(
        "the encrypted secret has format version {found}, but this release supports only up to {VERSION}; \
     upgrade this node"
    )]
    Newer { found: u8 },
    /// The ciphertext is truncated or corrupt, or belongs to another id or cluster. The key needs a new secret.
    #[error("the secret of access key {id} cannot be decrypted with this cluster secret")]
    Invalid { id: String },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DecryptError {
    /// A newer release wrote it, with this format version.
    Newer(u8),
    /// It is truncated or corrupt, or the key or the associated data differs.
    Invalid,
}

/// Encrypts `plaintext` and authenticates `associated_data`. `key` must not be used for any other purpose.
pub fn encrypt(key: &[u8; 32], associated_data: &[u8], plaintext: &[u8], entropy: &dyn Entropy) -> Vec<u8> {
    let mut nonce = [0; NONCE_BYTES];
    entropy.fill(&mut nonce);
    let encrypted = cipher(key)
        .encrypt(&XNonce::from(nonce), Payload { msg: plaintext, aad: associated_data })
        .expect("encryption fails only for inputs above 256 GiB");
    [&[VERSION][..], &nonce, &encrypted].concat()
}

/// The inverse of [`encrypt`]. The plaintext is zeroized on drop.
pub fn decrypt(key: &[u8; 32], associated_data: &[u8], encrypted: &[u8]) -> Result<Zeroizing<Vec<u8>>, DecryptError> {
    let (&version, rest) = encrypted.split_first().ok_or(DecryptError::Invalid)?;
    if version > VERSION {
        return Err(DecryptError::Newer(version));
    }
    let (nonce, ciphertext) =
        rest.split_first_chunk::<NONCE_BYTES>().filter(|_| version == VERSION).ok_or(DecryptError::Invalid)?;
    let plaintext = cipher(key).decrypt(&XNonce::from(*nonce), Payload { msg: ciphertext, aad: associated_data });
    plaintext.map(Zeroizing::new).map_err(|_| DecryptError::Invalid)
}

fn cipher(key: &[u8; 32]) -> XChaCha20Poly1305 {
    XChaCha20Poly1305::new(key.into())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a secret must not be longer than {SECRET_BYTES_MAX} bytes")]
pub struct SecretTooLong;

impl SecretCipher {
    pub fn new(cluster_secret: &[u8; 32]) -> Self {
        Self { key: Zeroizing::new(blake3::derive_key("cairn 2026 access key secrets v1", cluster_secret)) }
    }

    pub fn encrypt(&self, id: &str, secret: &str, entropy: &dyn Entropy) -> Result<Vec<u8>, SecretTooLong> {
        if secret.len() > SECRET_BYTES_MAX {
            return Err(SecretTooLong);
        }
        Ok(encrypt(&self.key, id.as_bytes(), secret.as_bytes(), entropy))
    }

    /// The inverse of [`Self::encrypt`]. The plaintext is zeroized on drop.
    pub fn decrypt(&self, id: &str, encrypted: &[u8]) -> Result<Zeroizing<String>, DecryptSecretError> {
        let invalid = || DecryptSecretError::Invalid { id: id.chars().take(128).collect() };
        let secret = decrypt(&self.key, id.as_bytes(), encrypted).map_err(|error| match error {
            DecryptError::Newer(found) => DecryptSecretError::Newer { found },
            DecryptError::Invalid => invalid(),
        })?;
        let utf8 = core::str::from_utf8(&secret).map_err(|_| invalid())?;
        Ok(Zeroizing::new(utf8.to_owned()))
    }

    /// Counts the access keys that cannot be decrypted with this cluster secret.
    pub fn count_undecryptable(&self, rows: &impl RowSource) -> Result<u64, RowError> {
        let mut count = 0;
        AccessKeyRow::scan(rows, &[Table::AccessKey as u8], |id, row| {
            count += u64::from(!row.retired && self.decrypt(&id, &row.encrypted_secret).is_err());
            ControlFlow::Continue(())
        })?;
        Ok(count)
    }
}

cairn_core::opaque_debug!(SecretCipher);

#[cfg(test)]
mod tests {
    use cairn_core::entropy::SeededEntropy;

    use super::*;

    #[test]
    fn secret_decrypts_only_with_same_id_and_cluster() {
        let (cipher, entropy) = (SecretCipher::new(&[7; 32]), SeededEntropy::new(1));
        let encrypted = cipher.encrypt("AKID", "hunter2!", &*entropy).unwrap();
        assert_eq!(cipher.decrypt("AKID", &encrypted).unwrap().as_str(), "hunter2!");
        assert!(matches!(cipher.decrypt("OTHER", &encrypted), Err(DecryptSecretError::Invalid { .. })));
        assert!(SecretCipher::new(&[8; 32]).decrypt("AKID", &encrypted).is_err());
        assert_ne!(
            cipher.encrypt("AKID", "hunter2!", &*entropy).unwrap(),
            encrypted,
            "each encryption uses a new nonce"
        );
        assert!(!format!("{cipher:?}").contains('7'));
    }

    #[test]
    fn corrupt_truncated_and_newer_ciphertexts_are_rejected() {
        let cipher = SecretCipher::new(&[7; 32]);
        let encrypted = cipher.encrypt("AKID", "hunter2!", &*SeededEntropy::new(1)).unwrap();
        for length in 0..encrypted.len() {
            assert!(cipher.decrypt("AKID", &encrypted[..length]).is_err(), "{length} bytes");
        }
        for at in 0..encrypted.len() {
            let mut flipped = encrypted.clone();
            flipped[at] ^= 4;
            assert!(cipher.decrypt("AKID", &flipped).is_err(), "byte {at}");
        }
        let mut newer = encrypted;
        newer[0] = 2;
        assert_eq!(cipher.decrypt("AKID", &newer), Err(DecryptSecretError::Newer { found: 2 }));
        assert_eq!(cipher.encrypt("AKID", &"x".repeat(257), &*SeededEntropy::new(1)), Err(SecretTooLong));
    }
}
