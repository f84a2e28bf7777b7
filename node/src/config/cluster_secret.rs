//! The cluster secret: 32 random bytes that encrypt access keys and authenticate nodes. It is stored in the cluster file and
//! never on a data drive.

use cairn_core::Entropy;
use zeroize::{Zeroize, ZeroizeOnDrop};

pub const SECRET_BYTES: usize = 32;

/// The cluster secret. It cannot be printed, and is zeroed when dropped.
#[derive(Clone, Zeroize, ZeroizeOnDrop)]
pub struct ClusterSecret([u8; SECRET_BYTES]);

impl ClusterSecret {
    pub fn generate(entropy: &dyn Entropy) -> Self {
        let mut bytes = [0; SECRET_BYTES];
        entropy.fill(&mut bytes);
        Self(bytes)
    }

    pub fn from_bytes(bytes: [u8; SECRET_BYTES]) -> Self {
        Self(bytes)
    }

    /// The raw bytes, for key derivation. Never print them.
    pub fn expose(&self) -> &[u8; SECRET_BYTES] {
        &self.0
    }
}

impl PartialEq for ClusterSecret {
    /// Compares in constant time.
    fn eq(&self, other: &Self) -> bool {
        blake3::Hash::from_bytes(self.0) == blake3::Hash::from_bytes(other.0)
    }
}

impl Eq for ClusterSecret {}

cairn_core::opaque_debug!(ClusterSecret);

#[cfg(test)]
mod tests {
    use cairn_core::entropy::SeededEntropy;

    use super::*;

    #[test]
    fn secrets_differ_and_are_never_printed() {
        let secret = ClusterSecret::generate(&*SeededEntropy::new(1));
        assert_ne!(ClusterSecret::generate(&*SeededEntropy::new(2)), secret);
        assert_eq!(format!("{secret:?}"), "ClusterSecret(..)");
    }
}
