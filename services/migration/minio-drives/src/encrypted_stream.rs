//! The password-based encryption of MinIO's admin API and of its IAM files.
//!
//! ```text
//! body      = salt (32) | algorithm (1) | nonce prefix (8) | fragment...
//! fragment  = AEAD of up to 16 KiB; nonce = prefix | its number from 1 (u32, little-endian); associated data = flag | tag
//! flag      = 0x80 for the last fragment, otherwise 0
//! tag       = AEAD of nothing, with the number 0
//! ```

use std::num::NonZeroU32;

use argon2::Argon2;
use ring::aead::{AES_256_GCM, Aad, CHACHA20_POLY1305, LessSafeKey, MAX_TAG_LEN, Nonce, UnboundKey};
use ring::pbkdf2;
use zeroize::Zeroizing;

pub const ARGON2_AES: u8 = 0;
pub const ARGON2_CHACHA: u8 = 1;
/// Used by clients that are built for FIPS 140.
pub const PBKDF2_AES: u8 = 2;

const ARGON2_MEMORY_KIB: u32 = 64 * 1024;
const ARGON2_LANES: u32 = 4;
const PBKDF2_ROUNDS: NonZeroU32 = NonZeroU32::new(8192).expect("it is not zero");

pub const FRAGMENT_BYTES: usize = 16 * 1024;

/// The fields of a body.
#[derive(Debug)]
pub struct Encrypted<'a> {
    pub salt: [u8; 32],
    pub algorithm: u8,
    pub prefix: [u8; 8],
    pub fragments: &'a [u8],
}

impl<'a> Encrypted<'a> {
    pub fn parse(body: &'a [u8]) -> Option<Self> {
        let (salt, [algorithm @ ..=PBKDF2_AES, rest @ ..]) = body.split_first_chunk()? else { return None };
        let (prefix, fragments) = rest.split_first_chunk().filter(|(_, rest)| rest.len() >= MAX_TAG_LEN)?;
        Some(Self { salt: *salt, algorithm: *algorithm, prefix: *prefix, fragments })
    }
}

#[derive(Debug)]
pub struct Key {
    salt: [u8; 32],
    algorithm: u8,
    aead: LessSafeKey,
}

impl Key {
    pub fn derive(secret: &[u8], salt: [u8; 32], algorithm: u8) -> Result<Self, argon2::Error> {
        let mut key = Zeroizing::new([0; 32]);
        if algorithm == PBKDF2_AES {
            pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, PBKDF2_ROUNDS, &salt, secret, &mut *key);
        } else {
            let params = argon2::Params::new(ARGON2_MEMORY_KIB, 1, ARGON2_LANES, None)?;
            Argon2::new(argon2::Algorithm::Argon2id, argon2::Version::V0x13, params)
                .hash_password_into(secret, &salt, &mut *key)?;
        }
        Ok(Self::new(&key, salt, algorithm))
    }

    pub(crate) fn new(key: &[u8; 32], salt: [u8; 32], algorithm: u8) -> Self {
        let aead = if algorithm == ARGON2_CHACHA { &CHACHA20_POLY1305 } else { &AES_256_GCM };
        let aead = LessSafeKey::new(UnboundKey::new(aead, key).expect("both ciphers have keys of 32 bytes"));
        Self { salt, algorithm, aead }
    }

    /// `prefix` must be random, and `plaintext` must not be empty.
    pub fn encrypt(&self, prefix: [u8; 8], plaintext: &[u8]) -> Vec<u8> {
        let mut body = [&self.salt[..], &[self.algorithm], &prefix].concat();
        for (fragment, nonce, associated) in self.fragments(prefix, plaintext, FRAGMENT_BYTES) {
            body.extend(self.seal(nonce, &associated, fragment));
        }
        body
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

    pub fn open(&self, prefix: [u8; 8], fragments: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
        let mut plaintext = Zeroizing::new(Vec::with_capacity(fragments.len()));
        for (fragment, nonce, associated) in self.fragments(prefix, fragments, FRAGMENT_BYTES + MAX_TAG_LEN) {
            let mut buffer = Zeroizing::new(fragment.to_vec());
            plaintext.extend_from_slice(self.aead.open_in_place(nonce, Aad::from(associated), &mut buffer).ok()?);
        }
        Some(plaintext)
    }
}
