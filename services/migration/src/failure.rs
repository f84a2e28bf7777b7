//! Why a key was not imported, classified by what the job should do.

use cairn_metadata::{ProposeError, ReadError};
use cairn_objects::encryption::EncryptionError;
use cairn_objects::{ObjectError, UploadError};
use cairn_s3_client::{ErrorKind, S3Error};
use cairn_state_machine::{Rejection, RowError};

#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// The key has changed, here or at the source. Compare it again.
    #[error("the key keeps changing")]
    Changed,
    /// Either the source is down, or it cannot deliver this object.
    #[error("source: {0}")]
    Source(S3Error),
    /// No key can be stored until the cluster recovers or an operator intervenes.
    #[error("{0}")]
    Unavailable(String),
    /// This key cannot be stored.
    #[error("{0}")]
    Refused(String),
}

impl From<S3Error> for ImportError {
    fn from(error: S3Error) -> Self {
        if matches!(error.kind, ErrorKind::NotFound | ErrorKind::Changed) { Self::Changed } else { Self::Source(error) }
    }
}

impl From<ObjectError> for ImportError {
    fn from(error: ObjectError) -> Self {
        match error {
            ObjectError::Upload(UploadError::Stream(cause)) => match cause.downcast::<S3Error>() {
                Ok(error) => (*error).into(),
                Err(cause) => Self::Unavailable(cause.to_string()),
            },
            ObjectError::Upload(_) | ObjectError::Checksum(_) => Self::corrupt(),
            ObjectError::Rejected(Rejection::NoSuchUpload)
            | ObjectError::UnexpectedRejection(Rejection::Conflict | Rejection::PartChanged { .. }) => Self::Changed,
            ObjectError::Encryption(EncryptionError::NoMasterKeys) => {
                Self::Refused("the object must be stored encrypted, but no master key is configured".into())
            }
            ObjectError::Rejected(rejection @ (Rejection::Locked | Rejection::ObjectLockNotEnabled))
            | ObjectError::UnexpectedRejection(rejection @ (Rejection::Malformed { .. } | Rejection::TooLarge)) => {
                Self::Refused(rejection.to_string())
            }
            error => Self::Unavailable(error.to_string()),
        }
    }
}

impl ImportError {
    pub(crate) fn corrupt() -> Self {
        Self::Source(S3Error::new(ErrorKind::Transient, "the object's data does not match its ETag"))
    }
}

macro_rules! through_object_error {
    ($($error:ty),*) => {$(
        impl From<$error> for ImportError {
            fn from(error: $error) -> Self {
                ObjectError::from(error).into()
            }
        }
    )*};
}

through_object_error!(Rejection, RowError, ReadError, ProposeError, EncryptionError);
