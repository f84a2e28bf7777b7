//! How the bytes of a version are encrypted, and how those are to be that come without a word about it.
//!
//! ```text
//! bytes <- data key, drawn for one object or upload <- sealed with a master key, or with the customer's: this stands here
//! ```

use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};

/// The longest name of a master key.
pub const MASTER_KEY_NAME_BYTES_MAX: usize = 128;

/// More bytes than a sealed data key has.
const SEALED_KEY_BYTES_MAX: usize = 128;

/// The longest name of a key that a bucket's configuration may have: as clients write it, with whatever stands before it.
const KEY_ID_BYTES_MAX: usize = 2048;

/// Whose key seals the data key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum KeyHolder {
    /// The customer has it, and sends it with every request: SSE-C.
    #[n(0)]
    Customer,
    /// The server has it, and chose it: SSE-S3.
    #[n(1)]
    Server,
    /// The server has it, and whoever wrote the object could choose one by its name: SSE-KMS.
    #[n(2)]
    Named,
}

/// How the bytes of a version are encrypted.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Encryption {
    /// Whose key seals the data key.
    #[n(0)]
    pub holder: KeyHolder,
    /// The name of the master key; none where it is the customer's.
    #[n(1)]
    pub master: Option<String>,
    /// The data key, sealed.
    #[n(2)]
    pub sealed: ByteVec,
}

/// How the bytes of new objects of a bucket are encrypted, unless their writer says another way.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct DefaultEncryption {
    /// Whose key seals data keys; never the customer's.
    #[n(0)]
    pub holder: KeyHolder,
    /// The key that was named, as it was written.
    #[n(1)]
    pub key: Option<String>,
    /// `BucketKeyEnabled`. Only shown again: it saves calls to a key service, and there is none.
    #[n(2)]
    pub bucket_key: bool,
}

impl Encryption {
    /// About how many bytes it has when encoded.
    pub fn weight(&self) -> usize {
        12 + self.master.as_ref().map_or(0, String::len) + self.sealed.len()
    }

    /// Whether it is one that a version may have.
    pub fn is_sound(&self) -> bool {
        let named = self.master.as_ref().map_or(0, String::len);
        (self.holder == KeyHolder::Customer) == self.master.is_none()
            && named <= MASTER_KEY_NAME_BYTES_MAX
            && self.sealed.len() <= SEALED_KEY_BYTES_MAX
    }
}

impl DefaultEncryption {
    /// About how many bytes it has when encoded.
    pub fn weight(&self) -> usize {
        16 + self.key.as_ref().map_or(0, String::len)
    }

    /// Whether it is one that a bucket may have.
    pub fn is_sound(&self) -> bool {
        let named = self.key.as_ref().map_or(0, String::len);
        self.holder != KeyHolder::Customer && named <= KEY_ID_BYTES_MAX
    }
}
