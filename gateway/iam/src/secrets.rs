//! Encryption of the secrets that are stored in rows: those of access keys, and the data keys of objects. The keys that
//! decrypt them are stored on no data drive.
//!
//! Those of access keys are sealed with a key that is derived from the cluster's secret and used for nothing else; the id of
//! the access key is bound in, so that a sealed secret cannot be put under another id. What seals the data keys of objects
//! stands in `cairn-objects`. The layout is in `docs/formats/sealed-secret.md`.

use core::fmt;
use core::ops::ControlFlow;

use cairn_core::Entropy;
use cairn_state_machine::rows::access_key::AccessKeyRow;
use cairn_state_machine::{Row, RowError, RowSource, Table};
use chacha20poly1305::aead::{Aead, Payload};
use chacha20poly1305::{KeyInit, XChaCha20Poly1305, XNonce};
use zeroize::Zeroizing;

/// The version of the layout that is written.
const VERSION: u8 = 1;

/// XChaCha20's nonce is long enough to be drawn at random for ever.
const NONCE_BYTES: usize = 24;

/// The longest secret, in bytes.
pub const SECRET_BYTES_MAX: usize = 256;

/// Seals and opens the secrets of one cluster's access keys.
#[derive(Clone)]
pub struct SecretCipher {
    key: Zeroizing<[u8; 32]>,
}

/// A sealed secret that cannot be opened.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecryptSecretError {
    /// Written by a later release: start that release.
    #[error("sealed secret of version {found}, this release knows up to {VERSION}")]
    Newer {
        /// The version that stands there.
        found: u8,
    },
    /// Cut off, damaged, sealed for another id or by another cluster: give the key a new secret.
    #[error("the sealed secret of {id} does not open with this cluster's secret")]
    Invalid {
        /// Whose secret.
        id: String,
    },
}

/// Why something sealed does not open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DecryptError {
    /// A later release has written it, in this version of the layout.
    Newer(u8),
    /// Cut off, damaged, or sealed with another key or for something else.
    Invalid,
}

/// Seals a text with a key that is there for such texts alone. What it belongs to is bound in.
pub fn encrypt(key: &[u8; 32], of: &[u8], text: &[u8], entropy: &dyn Entropy) -> Vec<u8> {
    let mut nonce = [0; NONCE_BYTES];
    entropy.fill(&mut nonce);
    let sealed = cipher(key)
        .encrypt(XNonce::from_slice(&nonce), Payload { msg: text, aad: of })
        .expect("encryption fails only for texts of more than 256 GiB");
    [&[VERSION][..], &nonce, &sealed].concat()
}

/// The inverse of [`encrypt`]. What it returns wipes itself.
pub fn decrypt(key: &[u8; 32], of: &[u8], sealed: &[u8]) -> Result<Zeroizing<Vec<u8>>, DecryptError> {
    let (&version, rest) = sealed.split_first().ok_or(DecryptError::Invalid)?;
    if version > VERSION {
        return Err(DecryptError::Newer(version));
    }
    let (nonce, text) =
        rest.split_at_checked(NONCE_BYTES).filter(|_| version == VERSION).ok_or(DecryptError::Invalid)?;
    let opened = cipher(key).decrypt(XNonce::from_slice(nonce), Payload { msg: text, aad: of });
    opened.map(Zeroizing::new).map_err(|_| DecryptError::Invalid)
}

fn cipher(key: &[u8; 32]) -> XChaCha20Poly1305 {
    XChaCha20Poly1305::new(key.as_slice().into())
}

/// A secret that is longer than any: choose a shorter one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a secret has at most {SECRET_BYTES_MAX} bytes")]
pub struct SecretTooLong;

impl SecretCipher {
    /// Derives the sealing key from the cluster's secret.
    pub fn new(cluster_secret: &[u8; 32]) -> Self {
        Self { key: Zeroizing::new(blake3::derive_key("cairn 2026 access key secrets v1", cluster_secret)) }
    }

    /// Seals a secret for the access key with this id.
    pub fn encrypt(&self, id: &str, secret: &str, entropy: &dyn Entropy) -> Result<Vec<u8>, SecretTooLong> {
        if secret.len() > SECRET_BYTES_MAX {
            return Err(SecretTooLong);
        }
        Ok(encrypt(&self.key, id.as_bytes(), secret.as_bytes(), entropy))
    }

    /// The inverse of [`Self::encrypt`]. What it returns wipes itself.
    pub fn decrypt(&self, id: &str, sealed: &[u8]) -> Result<Zeroizing<String>, DecryptSecretError> {
        let unfit = || DecryptSecretError::Invalid { id: id.chars().take(128).collect() };
        let secret = decrypt(&self.key, id.as_bytes(), sealed).map_err(|unopened| match unopened {
            DecryptError::Newer(found) => DecryptSecretError::Newer { found },
            DecryptError::Invalid => unfit(),
        })?;
        let text = core::str::from_utf8(&secret).map_err(|_| unfit())?;
        Ok(Zeroizing::new(text.to_owned()))
    }

    /// Counts the access keys that cannot be decrypted with this cluster secret.
    pub fn count_undecryptable(&self, rows: &impl RowSource) -> Result<u64, RowError> {
        let mut count = 0;
        AccessKeyRow::scan(rows, &[Table::AccessKey as u8], |id, row| {
            count += u64::from(self.decrypt(&id, &row.sealed_secret).is_err());
            ControlFlow::Continue(())
        })?;
        Ok(count)
    }
}

impl fmt::Debug for SecretCipher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretSealer(..)")
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::entropy::SeededEntropy;

    use super::*;

    #[test]
    fn a_secret_opens_only_for_its_id_and_cluster() {
        let (sealer, entropy) = (SecretCipher::new(&[7; 32]), SeededEntropy::new(1));
        let sealed = sealer.encrypt("AKID", "hunter2!", &*entropy).unwrap();
        assert_eq!(sealer.decrypt("AKID", &sealed).unwrap().as_str(), "hunter2!");
        assert!(matches!(sealer.decrypt("OTHER", &sealed), Err(DecryptSecretError::Invalid { .. })));
        assert!(SecretCipher::new(&[8; 32]).decrypt("AKID", &sealed).is_err());
        assert_ne!(sealer.encrypt("AKID", "hunter2!", &*entropy).unwrap(), sealed, "a nonce is drawn each time");
        assert!(!format!("{sealer:?}").contains('7'));
    }

    #[test]
    fn damaged_truncated_and_newer_bytes_are_refused() {
        let sealer = SecretCipher::new(&[7; 32]);
        let sealed = sealer.encrypt("AKID", "hunter2!", &*SeededEntropy::new(1)).unwrap();
        for length in 0..sealed.len() {
            assert!(sealer.decrypt("AKID", &sealed[..length]).is_err(), "{length} bytes");
        }
        for at in 0..sealed.len() {
            let mut flipped = sealed.clone();
            flipped[at] ^= 4;
            assert!(sealer.decrypt("AKID", &flipped).is_err(), "byte {at}");
        }
        let mut newer = sealed;
        newer[0] = 2;
        assert_eq!(sealer.decrypt("AKID", &newer), Err(DecryptSecretError::Newer { found: 2 }));
        assert_eq!(sealer.encrypt("AKID", &"x".repeat(257), &*SeededEntropy::new(1)), Err(SecretTooLong));
    }
}
