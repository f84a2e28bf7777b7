//! The SigV4 signing key, which is derived from a secret for one day and one region.

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use zeroize::Zeroizing;

use crate::authn::sigv4::{SERVICE, TERMINAL};

/// A signing key is worth caching: deriving it costs twice as much as a verification, and a client uses the same key all day.
#[derive(Clone)]
pub struct SigningKey(Hmac<Sha256>);

impl SigningKey {
    /// `day` has the format `yyyyMMdd`.
    pub fn derive(secret: &str, day: &str, region: &str) -> Self {
        let keyed = |key: &[u8]| Hmac::<Sha256>::new_from_slice(key).expect("HMAC accepts keys of any length");
        let first = keyed(Zeroizing::new(["AWS4", secret].concat()).as_bytes());
        let narrowed = |key: Hmac<Sha256>, to: &str| keyed(&key.chain_update(to).finalize().into_bytes());
        Self([day, region, SERVICE, TERMINAL].into_iter().fold(first, narrowed))
    }

    /// Verifies the signature of `text` in constant time.
    pub fn verify(&self, text: &[u8], signature: &[u8]) -> bool {
        self.0.clone().chain_update(text).verify_slice(signature).is_ok()
    }
}

cairn_core::opaque_debug!(SigningKey);
