//! The encryption of bodies with the caller's secret key, in the format of [`cairn_minio_drives::encrypted_stream`].
//!
//! The client chooses the salt, so each key costs 64 MiB and about 0.1 s of CPU and cannot be cached. A node derives one at a time.

use std::sync::Arc;

use cairn_core::Entropy;
use cairn_core::share::{FairSemaphore, Share};
use cairn_gateway::SecretKey;
use cairn_minio_drives::encrypted_stream::{ARGON2_AES, Encrypted, Key};
use zeroize::Zeroizing;

use crate::api_error::{Result, invalid, unavailable};

/// Encrypted requests consist of a few names and secrets.
const REQUEST_BYTES_MAX: usize = 64 * 1024;

/// The most requests that wait to derive a key. Beyond that, the user with the most waiting requests gets 503, which clients
/// retry.
const QUEUE_MAX: usize = 16;

#[derive(Debug)]
pub(super) struct Cipher {
    running: FairSemaphore,
    entropy: Arc<dyn Entropy>,
}

impl Cipher {
    pub fn new(entropy: Arc<dyn Entropy>) -> Self {
        Self { running: FairSemaphore::new(1).with_queue(QUEUE_MAX), entropy }
    }

    /// Returns the key of a body, and its plaintext.
    pub async fn decrypt(&self, share: Share, secret: &SecretKey, body: &[u8]) -> Result<(Key, Zeroizing<Vec<u8>>)> {
        let undecryptable = || invalid("the body is not encrypted with the secret key that signed the request");
        if body.len() > REQUEST_BYTES_MAX {
            return Err(invalid(format_args!("an encrypted body has at most {REQUEST_BYTES_MAX} bytes")));
        }
        let body = Encrypted::parse(body).ok_or_else(undecryptable)?;
        let key = self.derive(share, secret, body.salt, body.algorithm).await?;
        let plaintext = key.open(body.prefix, body.fragments).ok_or_else(undecryptable)?;
        Ok((key, plaintext))
    }

    pub async fn new_key(&self, share: Share, secret: &SecretKey) -> Result<Key> {
        let mut salt = [0; 32];
        self.entropy.fill(&mut salt);
        self.derive(share, secret, salt, ARGON2_AES).await
    }

    /// `plaintext` must not be empty.
    pub fn encrypt(&self, key: &Key, plaintext: &[u8]) -> Vec<u8> {
        let mut prefix = [0; 8];
        self.entropy.fill(&mut prefix);
        key.encrypt(prefix, plaintext)
    }

    async fn derive(&self, share: Share, secret: &SecretKey, salt: [u8; 32], algorithm: u8) -> Result<Key> {
        let running = self.running.acquire_bounded(share, 1).await.ok_or_else(|| {
            unavailable(format_args!(
                "the node's fixed limit of {QUEUE_MAX} waiting encrypted requests is reached; try again"
            ))
        })?;
        let secret = secret.clone();
        // The task holds the permit, because it continues if the client disconnects.
        tokio::task::spawn_blocking(move || {
            let _running = running;
            Key::derive(secret.expose().as_bytes(), salt, algorithm).map_err(unavailable)
        })
        .await?
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::entropy::SeededEntropy;
    use cairn_minio_drives::encrypted_stream::{FRAGMENT_BYTES, PBKDF2_AES};

    use super::*;

    const HEADER_BYTES: usize = 41;
    const TAG_BYTES: usize = 16;

    fn setup() -> (Cipher, SecretKey, Key) {
        (Cipher::new(SeededEntropy::new(1)), "secret".into(), Key::derive(b"secret", [7; 32], PBKDF2_AES).unwrap())
    }

    #[tokio::test]
    async fn bodies_round_trip_across_fragment_boundaries() {
        let (cipher, secret, key) = setup();
        for length in [1, FRAGMENT_BYTES, FRAGMENT_BYTES + 1, 2 * FRAGMENT_BYTES] {
            let plaintext = vec![b'x'; length];
            assert_eq!(
                *cipher.decrypt(Share::SERVER, &secret, &cipher.encrypt(&key, &plaintext)).await.unwrap().1,
                plaintext
            );
        }
    }

    #[tokio::test]
    async fn truncated_body_and_wrong_secret_are_rejected() {
        let (cipher, secret, key) = setup();
        let body = cipher.encrypt(&key, &[0; FRAGMENT_BYTES + 1]);
        for length in [0, 32, HEADER_BYTES, HEADER_BYTES + FRAGMENT_BYTES + TAG_BYTES, body.len() - 1] {
            assert!(cipher.decrypt(Share::SERVER, &secret, &body[..length]).await.is_err(), "{length}");
        }
        assert!(cipher.decrypt(Share::SERVER, &"other".into(), &body).await.is_err());
    }
}
