//! Encryption at rest: generates the data key of an object, wraps it with a master key or a customer key, and unwraps it.
//!
//! ```text
//! encryption mode -> new data key -+-> wrapped, in the row of the version or upload
//!                                  +-> encrypts the extents
//! row -> unwrapped with the customer key or a master key -> decrypts the extents, after all integrity checks
//! ```
//! Drives, the log and repair see only ciphertext and wrapped keys.

pub mod digests;
pub mod keys;

use std::sync::Arc;

use cairn_core::{BucketId, DataKey, Entropy};
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow, ConfigKind};
use cairn_state_machine::rows::encryption::{DefaultEncryption, Encryption, KeyHolder};
use cairn_state_machine::{Row, RowError, RowSource};

use self::keys::{MasterKey, MasterKeys, WrappingKey};
use crate::error::ObjectError;

/// A data key, and how it is kept.
#[derive(Debug, Clone)]
pub struct WrappedDataKey {
    /// What extents are encrypted with.
    pub data: DataKey,
    /// What stands in the row.
    pub encryption: Encryption,
    /// What is answered.
    pub status: EncryptionStatus,
}

impl WrappedDataKey {
    /// What is to be done with it: by whom extents are written, by whom the row is, and in the answer. All three say nothing where there
    /// is none.
    pub fn parts(sealed: Option<Self>) -> (Option<DataKey>, Option<Encryption>, EncryptionStatus) {
        match sealed {
            None => (None, None, EncryptionStatus::default()),
            Some(Self { data, encryption, status }) => (Some(data), Some(encryption), status),
        }
    }
}

/// Seals data keys, and opens them.
#[derive(Debug)]
pub struct KeyManager {
    masters: MasterKeys,
    entropy: Arc<dyn Entropy>,
}

impl KeyManager {
    /// With these master keys.
    pub fn new(masters: MasterKeys, entropy: Arc<dyn Entropy>) -> Self {
        Self { masters, entropy }
    }

    /// A new data key, sealed as is wished.
    pub fn generate(&self, mode: &EncryptionMode) -> Result<WrappedDataKey, EncryptionError> {
        self.wrap(mode, DataKey::draw(&*self.entropy))
    }

    /// Seals a data key as is wished. One that is sealed in another way, too, encrypts the same extents for both.
    pub fn wrap(&self, mode: &EncryptionMode, data: DataKey) -> Result<WrappedDataKey, EncryptionError> {
        let (holder, master) = match mode {
            EncryptionMode::Customer(key) => {
                let sealed = key.wrapping.wrap(&data, &*self.entropy).into();
                let encryption = Encryption { holder: KeyHolder::Customer, master: None, sealed };
                let status = EncryptionStatus::new(Some(&encryption), Some(key));
                return Ok(WrappedDataKey { data, encryption, status });
            }
            EncryptionMode::Server => (KeyHolder::Server, self.first()?),
            EncryptionMode::Named(None) => (KeyHolder::Named, self.first()?),
            EncryptionMode::Named(Some(id)) => {
                self.first()?;
                let name = master_key_name(id);
                (
                    KeyHolder::Named,
                    self.masters.named(name).ok_or_else(|| EncryptionError::UnknownMasterKey(name.to_owned()))?,
                )
            }
        };
        let sealed = master.wrapping.wrap(&data, &*self.entropy).into();
        let encryption = Encryption { holder, master: Some(master.name.clone()), sealed };
        let status = EncryptionStatus::new(Some(&encryption), None);
        Ok(WrappedDataKey { data, encryption, status })
    }

    /// The master key that seals what names none. Without any, nothing can be encrypted but with customers' keys.
    pub fn first(&self) -> Result<&MasterKey, EncryptionError> {
        self.masters.first().ok_or(EncryptionError::NoMasterKeys)
    }

    /// The data key of what is encrypted like this, for a request that sends this key of a customer's.
    pub fn unwrap_key(
        &self,
        encryption: Option<&Encryption>,
        sent: Option<&CustomerKey>,
    ) -> Result<Option<DataKey>, ObjectError> {
        let Some(encryption) = encryption else {
            return if sent.is_none() { Ok(None) } else { Err(EncryptionError::CustomerKeyNotApplicable.into()) };
        };
        let data = match (&encryption.master, sent) {
            (None, None) => return Err(EncryptionError::CustomerKeyRequired.into()),
            (None, Some(key)) => {
                key.wrapping.unwrap_key(&encryption.sealed).ok_or(EncryptionError::WrongCustomerKey)?
            }
            (Some(_), Some(_)) => return Err(EncryptionError::CustomerKeyNotApplicable.into()),
            (Some(name), None) => {
                let opened = self.masters.named(name).and_then(|master| master.wrapping.unwrap_key(&encryption.sealed));
                opened.ok_or_else(|| ObjectError::NoMasterKey { name: name.clone() })?
            }
        };
        Ok(Some(data))
    }

    /// Whether a request with this key of a customer's may hear of what is encrypted like this. Where the server has the key, everyone
    /// may who may hear of the object, and the key is not asked for.
    pub fn check_access(&self, encryption: Option<&Encryption>, sent: Option<&CustomerKey>) -> Result<(), ObjectError> {
        match (encryption, sent) {
            (Some(Encryption { master: Some(_), .. }), None) => Ok(()),
            _ => self.unwrap_key(encryption, sent).map(|_| ()),
        }
    }
}

/// The only algorithm of customers' keys, and the method of keys that the server chooses.
pub const AES256: &str = "AES256";

/// The method of keys that have a name.
pub const KMS: &str = "aws:kms";

/// A key that a customer sends with a request. It is kept nowhere.
#[derive(Debug, Clone)]
pub struct CustomerKey {
    /// What seals data keys with it.
    pub wrapping: WrappingKey,
    /// Its MD5, as it is answered.
    pub md5: String,
}

/// How something new is to be encrypted.
#[derive(Debug, Clone)]
pub enum EncryptionMode {
    /// With a key that only the customer has.
    Customer(CustomerKey),
    /// With the server's.
    Server,
    /// With the master key of this name, or the first one.
    Named(Option<String>),
}

/// The name of a master key, from what clients call it: the name itself, or with what AWS puts before it.
pub fn master_key_name(id: &str) -> &str {
    id.rsplit_once('/').map_or(id, |(_, name)| name)
}

impl EncryptionMode {
    /// What a bucket asks for in the place of requests that say nothing.
    pub fn bucket_default<S: RowSource + ?Sized>(rows: &S, bucket: BucketId) -> Result<Option<Self>, RowError> {
        let row = BucketConfigRow::get(rows, &(bucket, ConfigKind::Encryption))?;
        let Some(BucketConfig::Encryption(DefaultEncryption { holder, key, .. })) = row.map(|row| row.config) else {
            return Ok(None);
        };
        Ok(match holder {
            KeyHolder::Server => Some(Self::Server),
            KeyHolder::Named => Some(Self::Named(key)),
            KeyHolder::Customer => None,
        })
    }
}

/// What is said of the encryption of one object or upload; nothing of one that lies in plain.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EncryptionStatus {
    /// `x-amz-server-side-encryption`.
    pub method: Option<&'static str>,
    /// The name of the master key, where it could be chosen.
    pub key: Option<String>,
    /// The MD5 of the customer's key.
    pub customer: Option<String>,
}

impl EncryptionStatus {
    /// What is said to a request that sent this key of a customer's.
    pub fn new(encryption: Option<&Encryption>, sent: Option<&CustomerKey>) -> Self {
        let Some(encryption) = encryption else { return Self::default() };
        match encryption.holder {
            KeyHolder::Customer => Self { customer: sent.map(|key| key.md5.clone()), ..Self::default() },
            KeyHolder::Server => Self { method: Some(AES256), ..Self::default() },
            KeyHolder::Named => Self { method: Some(KMS), key: encryption.master.clone(), ..Self::default() },
        }
    }
}

/// Why the encryption parameters of a request cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EncryptionError {
    /// Server-managed encryption was requested, and no master key is configured.
    #[error("no master key is configured")]
    NoMasterKeys,
    /// The request names a master key that is not configured.
    #[error("master key {0:?} is not configured")]
    UnknownMasterKey(String),
    /// The object is encrypted with a customer key, and none was provided.
    #[error("the object requires a customer key")]
    CustomerKeyRequired,
    /// The object is encrypted with a different customer key.
    #[error("the customer key does not match")]
    WrongCustomerKey,
    /// A customer key was provided for an object that is not encrypted with one.
    #[error("the object is not encrypted with a customer key")]
    CustomerKeyNotApplicable,
}
