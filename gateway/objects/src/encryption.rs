//! Encryption at rest: generates the data key of an object, wraps it with a master key or a customer key, and unwraps it.
//!
//! ```text
//! encryption mode -> new data key -+-> wrapped, in the row of the version or upload
//!                                  +-> encrypts the extents
//! row -> unwrapped with the customer key or a master key -> decrypts the extents, after all integrity checks
//! ```
//! Drives, the log and repair see only ciphertext and wrapped keys.

pub mod digests;
pub mod key_service;
pub mod keys;
pub mod rewrap;

use std::sync::Arc;

use cairn_core::{BucketId, DataKey, Entropy};
use cairn_state_machine::rows::encryption::{DefaultEncryption, Encryption, KeyHolder};
use cairn_state_machine::{RowError, RowSource};

use self::key_service::{Envelope, KeyServiceError};
use self::keys::{MasterKeys, WrappingKey, is_valid_name};
use crate::error::ObjectError;

#[derive(Debug, Clone)]
pub struct WrappedDataKey {
    pub data: DataKey,
    pub encryption: Encryption,
    /// The values of the response headers.
    pub status: EncryptionStatus,
}

impl WrappedDataKey {
    /// Splits an optional key into its fields. All three are empty for an unencrypted object.
    pub fn split(wrapped: Option<Self>) -> (Option<DataKey>, Option<Encryption>, EncryptionStatus) {
        match wrapped {
            None => (None, None, EncryptionStatus::default()),
            Some(Self { data, encryption, status }) => (Some(data), Some(encryption), status),
        }
    }
}

/// Generates, wraps and unwraps data keys.
#[derive(Debug)]
pub struct KeyManager {
    master_keys: MasterKeys,
    entropy: Arc<dyn Entropy>,
}

impl KeyManager {
    pub fn new(master_keys: MasterKeys, entropy: Arc<dyn Entropy>) -> Self {
        Self { master_keys, entropy }
    }

    pub fn master_keys(&self) -> &MasterKeys {
        &self.master_keys
    }

    pub async fn generate(&self, mode: &EncryptionMode) -> Result<WrappedDataKey, EncryptionError> {
        self.wrap(mode, DataKey::generate(&*self.entropy)).await
    }

    /// Wraps an existing data key. Two objects can share extents by wrapping the same data key in different ways.
    pub async fn wrap(&self, mode: &EncryptionMode, data: DataKey) -> Result<WrappedDataKey, EncryptionError> {
        let (holder, name) = match mode {
            EncryptionMode::Customer(key) => {
                let wrapped = key.wrapping.wrap(&data, &*self.entropy).into();
                let encryption = Encryption { holder: KeyHolder::Customer, master: None, wrapped_key: wrapped };
                let status = EncryptionStatus::new(Some(&encryption), Some(key));
                return Ok(WrappedDataKey { data, encryption, status });
            }
            EncryptionMode::Server => (KeyHolder::Server, self.default_master_key()?),
            EncryptionMode::Named(None) => (KeyHolder::Named, self.default_master_key()?),
            EncryptionMode::Named(Some(id)) => {
                self.default_master_key()?;
                (KeyHolder::Named, master_key_name(id).to_owned())
            }
        };
        let encryption = self.wrap_with_master_key(holder, name, &data).await?;
        let status = EncryptionStatus::new(Some(&encryption), None);
        Ok(WrappedDataKey { data, encryption, status })
    }

    /// Uses the master key `name` from the key file or, if it is not there, from the external key service.
    async fn wrap_with_master_key(
        &self,
        holder: KeyHolder,
        name: String,
        data: &DataKey,
    ) -> Result<Encryption, EncryptionError> {
        let wrapped = match (self.master_keys.named(&name), &self.master_keys.external) {
            (Some(key), _) => key.wrap(data, &*self.entropy),
            (None, Some(external)) if is_valid_name(&name) => {
                let wrapped = Box::pin(external.wrap(&name, data, &*self.entropy)).await;
                wrapped.map_err(|source| EncryptionError::KeyService { name: name.clone(), source })?
            }
            (None, _) => return Err(EncryptionError::UnknownMasterKey(name)),
        };
        Ok(Encryption { holder, master: Some(name), wrapped_key: wrapped.into() })
    }

    /// The name of the default master key. Without master keys, only SSE-C is available.
    pub fn default_master_key(&self) -> Result<String, EncryptionError> {
        self.master_keys.default_name().ok_or(EncryptionError::NoMasterKeys)
    }

    /// Unwraps the data key of an object, given the request's customer key. Returns `None` for an unencrypted object.
    pub async fn unwrap_key(
        &self,
        encryption: Option<&Encryption>,
        customer_key: Option<&CustomerKey>,
    ) -> Result<Option<DataKey>, ObjectError> {
        match (encryption, customer_key) {
            (Some(Encryption { master: Some(name), wrapped_key, .. }), None) => {
                self.unwrap_with_master_key(name, wrapped_key).await.map(Some)
            }
            _ => Ok(unwrap_with_customer_key(encryption, customer_key)?),
        }
    }

    /// The format of `wrapped` shows whether the key file or the key service wrapped it. `name` may exist in both.
    async fn unwrap_with_master_key(&self, name: &str, wrapped: &[u8]) -> Result<DataKey, ObjectError> {
        let data = match (Envelope::parse(wrapped), &self.master_keys.external) {
            (None, _) => self.master_keys.named(name).and_then(|key| key.unwrap_key(wrapped)),
            (Some(_), None) => None,
            (Some(envelope), Some(external)) => match Box::pin(external.unwrap_key(name, &envelope)).await {
                Ok(data) => Some(data),
                Err(KeyServiceError::NoKey(_)) => None,
                Err(source) => return Err(EncryptionError::KeyService { name: name.to_owned(), source }.into()),
            },
        };
        data.ok_or_else(|| ObjectError::NoMasterKey { name: name.to_owned() })
    }

    /// Checks that a request may read an object's metadata. For SSE-C, that requires the right customer key. For SSE-S3 and
    /// SSE-KMS, it succeeds even if the master key is unavailable.
    pub fn check_access(
        &self,
        encryption: Option<&Encryption>,
        customer_key: Option<&CustomerKey>,
    ) -> Result<(), ObjectError> {
        match (encryption, customer_key) {
            (Some(Encryption { master: Some(_), .. }), None) => Ok(()),
            _ => Ok(unwrap_with_customer_key(encryption, customer_key).map(drop)?),
        }
    }
}

/// Unwraps the data key of an SSE-C object. A customer key for any other object is an error.
fn unwrap_with_customer_key(
    encryption: Option<&Encryption>,
    customer_key: Option<&CustomerKey>,
) -> Result<Option<DataKey>, EncryptionError> {
    match (encryption, customer_key) {
        (None, None) => Ok(None),
        (Some(_), None) => Err(EncryptionError::CustomerKeyRequired),
        (Some(Encryption { master: None, wrapped_key, .. }), Some(key)) => {
            key.wrapping.unwrap_key(wrapped_key).map(Some).ok_or(EncryptionError::WrongCustomerKey)
        }
        (_, Some(_)) => Err(EncryptionError::CustomerKeyNotApplicable),
    }
}

/// The algorithm name of SSE-C and the method name of SSE-S3.
pub const AES256: &str = "AES256";

/// The method name of SSE-KMS.
pub const KMS: &str = "aws:kms";

/// An SSE-C key from a request. It is never stored.
#[derive(Debug, Clone)]
pub struct CustomerKey {
    /// The wrapping key derived from it.
    pub wrapping: WrappingKey,
    pub md5: String,
}

#[derive(Debug, Clone)]
pub enum EncryptionMode {
    /// SSE-C: with the customer's key.
    Customer(CustomerKey),
    /// SSE-S3: with the default master key.
    Server,
    /// SSE-KMS: with the named master key, or the default one.
    Named(Option<String>),
}

/// Extracts the master key name from a KMS key id, which may be a name, an alias or an ARN. MinIO's ARNs have no slash.
pub fn master_key_name(id: &str) -> &str {
    id.rsplit_once('/').map_or(id.trim_start_matches("arn:aws:kms:"), |(_, name)| name)
}

impl EncryptionMode {
    /// The bucket's default encryption, which applies to requests that specify none.
    pub fn bucket_default<S: RowSource + ?Sized>(rows: &S, bucket: BucketId) -> Result<Option<Self>, RowError> {
        let DefaultEncryption { holder, key, .. } = DefaultEncryption::read(rows, bucket)?;
        Ok(match holder {
            Some(KeyHolder::Server) => Some(Self::Server),
            Some(KeyHolder::Named) => Some(Self::Named(key)),
            Some(KeyHolder::Customer) | None => None,
        })
    }
}

/// The encryption response headers of an object or upload. Empty if it is not encrypted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EncryptionStatus {
    /// `x-amz-server-side-encryption`.
    pub method: Option<&'static str>,
    /// The master key name, for SSE-KMS.
    pub key: Option<String>,
    /// The MD5 of the customer's key.
    pub customer: Option<String>,
}

impl EncryptionStatus {
    /// Builds the headers for a request with this customer key, if any.
    pub fn new(encryption: Option<&Encryption>, customer_key: Option<&CustomerKey>) -> Self {
        let Some(encryption) = encryption else { return Self::default() };
        match encryption.holder {
            KeyHolder::Customer => Self { customer: customer_key.map(|key| key.md5.clone()), ..Self::default() },
            KeyHolder::Server => Self { method: Some(AES256), ..Self::default() },
            KeyHolder::Named => Self { method: Some(KMS), key: encryption.master.clone(), ..Self::default() },
        }
    }
}

/// Why the encryption parameters of a request cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EncryptionError {
    #[error("no master key is configured")]
    NoMasterKeys,
    #[error("master key {0:?} is not configured")]
    UnknownMasterKey(String),
    #[error("master key {name:?}: {source}")]
    KeyService { name: String, source: KeyServiceError },
    #[error("the object requires a customer key")]
    CustomerKeyRequired,
    #[error("the customer key does not match")]
    WrongCustomerKey,
    #[error("the object is not encrypted with a customer key")]
    CustomerKeyNotApplicable,
}
