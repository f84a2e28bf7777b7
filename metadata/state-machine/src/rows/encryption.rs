//! Metadata for encryption at rest, and a bucket's default encryption.
//!
//! Each object or upload is encrypted with its own random data key. The row stores that key wrapped with a master key
//! or with the customer's key.

use cairn_core::BucketId;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};

use crate::row::Row;
use crate::rows::config::{BucketConfig, BucketConfigRow, ConfigKind};
use crate::source::{RowError, RowSource};

pub const MASTER_KEY_NAME_BYTES_MAX: usize = 128;

/// Large enough for the ciphertext of an external key service with a 4096-bit RSA key.
pub const WRAPPED_KEY_BYTES_MAX: usize = 1024;

/// The limit for a key id in a bucket configuration, including any prefix that the client sends.
const KEY_ID_BYTES_MAX: usize = 2048;

/// The source of the key that wraps the data key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum KeyHolder {
    /// SSE-C: the client sends the key with every request.
    #[n(0)]
    Customer,
    /// SSE-S3: the server chooses a master key.
    #[n(1)]
    Server,
    /// SSE-KMS: the client may choose a master key by name.
    #[n(2)]
    Named,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Encryption {
    #[n(0)]
    pub holder: KeyHolder,
    /// The name of the master key; `None` for SSE-C.
    #[n(1)]
    pub master: Option<String>,
    #[n(2)]
    pub wrapped_key: ByteVec,
}

/// A bucket's rule for the encryption of new objects.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct DefaultEncryption {
    /// Applies to requests that specify no encryption. Never [`KeyHolder::Customer`].
    #[n(0)]
    pub holder: Option<KeyHolder>,
    /// The key id as the client sent it.
    #[n(1)]
    pub key: Option<String>,
    /// `BucketKeyEnabled`. It has no effect and is only returned to clients: Cairn always shares key service requests between
    /// objects.
    #[n(2)]
    pub bucket_key: bool,
    /// Whether writes with SSE-C are refused. `None` if no client has set this. Requires state machine version 12.
    #[n(3)]
    pub blocks_customer_keys: Option<bool>,
}

impl Encryption {
    /// The estimated encoded size.
    pub fn weight(&self) -> usize {
        12 + self.master.as_ref().map_or(0, String::len) + self.wrapped_key.len()
    }

    pub fn is_valid(&self) -> bool {
        let name_bytes = self.master.as_ref().map_or(0, String::len);
        (self.holder == KeyHolder::Customer) == self.master.is_none()
            && name_bytes <= MASTER_KEY_NAME_BYTES_MAX
            && self.wrapped_key.len() <= WRAPPED_KEY_BYTES_MAX
    }
}

impl DefaultEncryption {
    /// The rule of a bucket. Without one, all its fields are unset.
    pub fn read<S: RowSource + ?Sized>(rows: &S, bucket: BucketId) -> Result<Self, RowError> {
        Ok(match BucketConfigRow::get(rows, &(bucket, ConfigKind::Encryption))? {
            Some(BucketConfigRow { config: BucketConfig::Encryption(encryption) }) => encryption,
            _ => Self::default(),
        })
    }

    /// The estimated encoded size.
    pub fn weight(&self) -> usize {
        16 + self.key.as_ref().map_or(0, String::len)
    }

    pub fn is_valid(&self) -> bool {
        let name_bytes = self.key.as_ref().map_or(0, String::len);
        let is_empty = self.holder.is_none() && self.blocks_customer_keys.is_none();
        self.holder != Some(KeyHolder::Customer) && !is_empty && name_bytes <= KEY_ID_BYTES_MAX
    }
}
