//! The encryption of bodies with the caller's secret key.
//!
//! ```text
//! body      = salt (32) | algorithm (1) | nonce prefix (8) | fragment...
//! fragment  = AEAD of up to 16 KiB; nonce = prefix | its number from 1 (u32, little-endian); associated data = flag | tag
//! flag      = 0x80 for the last fragment, otherwise 0
//! tag       = AEAD of nothing, with the number 0
//! ```
//! The client chooses the salt, so each key costs 64 MiB and about 0.1 s of CPU and cannot be cached. A node derives one at a time.

use std::num::NonZeroU32;
use std::sync::Arc;

use argon2::Argon2;
use cairn_core::Entropy;
use cairn_core::share::{FairSemaphore, Share};
use cairn_gateway::SecretKey;
use ring::aead::{AES_256_GCM, Aad, CHACHA20_POLY1305, LessSafeKey, MAX_TAG_LEN, Nonce, UnboundKey};
use ring::pbkdf2;
use zeroize::Zeroizing;

use crate::admin::error::{Result, invalid, unavailable};

const ARGON2_AES: u8 = 0;
const ARGON2_CHACHA: u8 = 1;
/// Used by clients that are built for FIPS 140.
const PBKDF2_AES: u8 = 2;

const ARGON2_MEMORY_KIB: u32 = 64 * 1024;
const ARGON2_LANES: u32 = 4;
const PBKDF2_ROUNDS: NonZeroU32 = NonZeroU32::new(8192).expect("it is not zero");

const FRAGMENT_BYTES: usize = 16 * 1024;

/// Encrypted requests consist of a few names and secrets.
const REQUEST_BYTES_MAX: usize = 64 * 1024;

/// The most requests that wait to derive a key. Beyond that, those of the largest user get 503, which clients retry.
const QUEUE_MAX: usize = 16;

#[derive(Debug)]
pub(super) struct Cipher {
    running: FairSemaphore,
    entropy: Arc<dyn Entropy>,
}

pub(super) struct Key {
    salt: [u8; 32],
    algorithm: u8,
    aead: LessSafeKey,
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
        let Some((salt, [algorithm @ ..=PBKDF2_AES, rest @ ..])) = body.split_first_chunk() else {
            return Err(undecryptable());
        };
        let (prefix, fragments) =
            rest.split_first_chunk().filter(|(_, rest)| rest.len() >= MAX_TAG_LEN).ok_or_else(undecryptable)?;
        let key = self.derive(share, secret, *salt, *algorithm).await?;
        let plaintext = key.open(*prefix, fragments).ok_or_else(undecryptable)?;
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
        let mut body = [&key.salt[..], &[key.algorithm], &prefix].concat();
        for (fragment, nonce, associated) in key.fragments(prefix, plaintext, FRAGMENT_BYTES) {
            body.extend(key.seal(nonce, &associated, fragment));
        }
        body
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

impl Key {
    fn derive(secret: &[u8], salt: [u8; 32], algorithm: u8) -> Result<Self, argon2::Error> {
        let mut key = Zeroizing::new([0; 32]);
        if algorithm == PBKDF2_AES {
            pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, PBKDF2_ROUNDS, &salt, secret, &mut *key);
        } else {
            let params = argon2::Params::new(ARGON2_MEMORY_KIB, 1, ARGON2_LANES, None)?;
            Argon2::new(argon2::Algorithm::Argon2id, argon2::Version::V0x13, params)
                .hash_password_into(secret, &salt, &mut *key)?;
        }
        let aead = if algorithm == ARGON2_CHACHA { &CHACHA20_POLY1305 } else { &AES_256_GCM };
        let aead = LessSafeKey::new(UnboundKey::new(aead, &*key).expect("both ciphers have keys of 32 bytes"));
        Ok(Self { salt, algorithm, aead })
    }

    /// Splits `bytes` into fragments, each with its nonce and its associated data.
    fn fragments<'b>(
        &self,
        prefix: [u8; 8],
        bytes: &'b [u8],
        length: usize,
    ) -> impl Iterator<Item = (&'b [u8], Nonce, Vec<u8>)> {
        let nonce = move |number: u32| {
            Nonce::try_assume_unique_for_key(&[&prefix[..], &number.to_le_bytes()].concat()).expect("it has 12 bytes")
        };
        let (tag, count) = (self.seal(nonce(0), &[], &[]), bytes.len().div_ceil(length));
        bytes.chunks(length).zip(1..).map(move |(fragment, number)| {
            let flag = if number as usize == count { 0x80 } else { 0 };
            (fragment, nonce(number), [&[flag][..], &tag].concat())
        })
    }

    fn seal(&self, nonce: Nonce, associated: &[u8], plaintext: &[u8]) -> Vec<u8> {
        let mut sealed = plaintext.to_vec();
        self.aead.seal_in_place_append_tag(nonce, Aad::from(associated), &mut sealed).expect("a fragment is short");
        sealed
    }

    fn open(&self, prefix: [u8; 8], fragments: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
        let mut plaintext = Zeroizing::new(Vec::with_capacity(fragments.len()));
        for (fragment, nonce, associated) in self.fragments(prefix, fragments, FRAGMENT_BYTES + MAX_TAG_LEN) {
            let mut buffer = Zeroizing::new(fragment.to_vec());
            plaintext.extend_from_slice(self.aead.open_in_place(nonce, Aad::from(associated), &mut buffer).ok()?);
        }
        Some(plaintext)
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::entropy::SeededEntropy;

    use super::*;

    const HEADER_BYTES: usize = 41;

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
        for length in [0, 32, HEADER_BYTES, HEADER_BYTES + FRAGMENT_BYTES + MAX_TAG_LEN, body.len() - 1] {
            assert!(cipher.decrypt(Share::SERVER, &secret, &body[..length]).await.is_err(), "{length}");
        }
        assert!(cipher.decrypt(Share::SERVER, &"other".into(), &body).await.is_err());
    }
}
