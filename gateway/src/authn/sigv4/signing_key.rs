//! What signatures of version 4 are made with: a secret, narrowed to one day and one region.

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use zeroize::Zeroizing;

use crate::authn::sigv4::{SERVICE, TERMINAL};

/// Deriving one costs twice as much as verifying a request with it, and a client uses the same one all day.
#[derive(Clone)]
pub struct SigningKey(Hmac<Sha256>);

impl SigningKey {
    /// The key of a day, written as `yyyyMMdd`, and a region.
    pub fn derive(secret: &str, day: &str, region: &str) -> Self {
        let keyed = |key: &[u8]| Hmac::<Sha256>::new_from_slice(key).expect("an HMAC takes a key of any length");
        let first = keyed(Zeroizing::new(["AWS4", secret].concat()).as_bytes());
        let narrowed = |key: Hmac<Sha256>, to: &str| keyed(&key.chain_update(to).finalize().into_bytes());
        Self([day, region, SERVICE, TERMINAL].into_iter().fold(first, narrowed))
    }

    /// Whether this is its signature of a text. Takes the same time for every wrong one.
    pub fn verify(&self, text: &[u8], signature: &[u8]) -> bool {
        self.0.clone().chain_update(text).verify_slice(signature).is_ok()
    }
}

impl core::fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str("SigningKey(..)")
    }
}
