//! The error type of the object store. Each variant tells the caller what it can do.

use std::error::Error;

use cairn_core::WallTime;
use cairn_erasure::{ReadStripeError, WriteStripeError};
use cairn_metadata::{ProposeError, ReadError};
use cairn_placement::PlaceError;
use cairn_state_machine::{Rejection, RowError};

use crate::budget::OutOfMemory;
use crate::checksum::ChecksumError;
use crate::encryption::EncryptionError;

pub type BoxError = Box<dyn Error + Send + Sync>;

#[derive(Debug, thiserror::Error)]
pub enum ObjectError {
    #[error("no such bucket")]
    NoSuchBucket,
    #[error("no such key")]
    NoSuchKey,
    #[error("no such version")]
    NoSuchVersion,
    #[error("the version is a delete marker")]
    DeleteMarker {
        version_id: String,
        /// The marker's modification time, if the caller selected it by its version id.
        named: Option<WallTime>,
    },
    #[error("precondition failed")]
    PreconditionFailed,
    /// A concurrent write interfered with a conditional write whose conditions may still hold. It can be retried.
    #[error("the object was replaced during the conditional write")]
    ConditionalConflict,
    /// The request conflicts with the state of the bucket, for example with an object lock or a quota.
    #[error("{0}")]
    Rejected(Rejection),
    /// The body is incomplete or too long.
    #[error(transparent)]
    Upload(#[from] UploadError),
    /// The body does not have the expected digest.
    #[error(transparent)]
    Checksum(#[from] ChecksumError),
    /// The encryption parameters are invalid for this object or this server.
    #[error(transparent)]
    Encryption(#[from] EncryptionError),
    /// The caller's [`Reauthorize`](cairn_objects::destination::Reauthorize) failed with this error.
    #[error("authorization failed: {0}")]
    Unauthorized(BoxError),
    /// The server is overloaded. Nothing was changed, and the request can be retried.
    #[error("the server is overloaded")]
    Busy,
    /// The operation may or may not have been committed.
    #[error("the outcome is unknown: {0}")]
    Unknown(String),
    #[error("metadata is not available: {0}")]
    Unavailable(String),
    /// The change is refused until an operator intervenes. The message is meant for the client.
    #[error("{0}")]
    NeedsOperator(String),
    /// Too few drives accept writes for the redundancy of the profile (invariant 9).
    #[error("too few drives accept writes")]
    TooFewDrives(#[source] Option<WriteStripeError>),
    #[error("drives are full")]
    Full,
    /// The drives are full only until garbage collection has caught up.
    #[error("drives are full until deleted data is freed")]
    FullOfGarbage,
    /// Stored data is unreadable, at least until a drive returns.
    #[error("object data cannot be read")]
    Unreadable(#[from] ReadStripeError),
    #[error("object data is lost")]
    Lost(#[source] ReadStripeError),
    /// This node lacks the master key that wraps the object's data key. No data is lost if the key is restored.
    #[error("master key {name:?} is missing, or a different key has that name")]
    NoMasterKey { name: String },
    #[error("metadata rows cannot be read")]
    Rows(#[source] RowError),
    /// The state machine rejected the operation. Unless the caller expects this rejection and retries, it is a bug.
    #[error("the state machine rejected the operation: {0}")]
    UnexpectedRejection(Rejection),
}

/// Why the body of an upload could not be received.
#[derive(Debug, thiserror::Error)]
pub enum UploadError {
    /// The body is shorter than its declared length.
    #[error("the body ended early")]
    Incomplete,
    #[error("the body is longer than declared")]
    Overlong,
    /// The declared length exceeds the limit for one upload.
    #[error("the body is too large")]
    TooLarge,
    #[error("{0}")]
    Stream(BoxError),
}

impl ObjectError {
    /// Whether the error is the server's, and should be logged for the operator.
    pub fn needs_operator(&self) -> bool {
        matches!(
            self,
            Self::TooFewDrives(_)
                | Self::Unreadable(_)
                | Self::Lost(_)
                | Self::NoMasterKey { .. }
                | Self::Encryption(EncryptionError::KeyService { .. })
                | Self::Rows(_)
                | Self::UnexpectedRejection(_)
                | Self::Unknown(_)
        )
    }
}

impl From<Rejection> for ObjectError {
    fn from(rejection: Rejection) -> Self {
        match rejection {
            Rejection::NoSuchBucket => Self::NoSuchBucket,
            Rejection::NoSuchKey => Self::NoSuchKey,
            Rejection::NoSuchVersion => Self::NoSuchVersion,
            Rejection::PreconditionFailed => Self::PreconditionFailed,
            Rejection::InsufficientCapacity => Self::Full,
            Rejection::IsDeleteMarker
            | Rejection::Locked
            | Rejection::ObjectLockNotEnabled
            | Rejection::RemoteDataNotLocked
            | Rejection::VersioningRequired
            | Rejection::QuotaExceeded { .. }
            | Rejection::EntityQuotaExceeded { .. }
            | Rejection::UsageLimitExceeded { .. }
            | Rejection::ForeignUpload
            | Rejection::NoHistory
            | Rejection::HistoryExpired { .. }
            | Rejection::HistoryFull { .. }
            | Rejection::HistoryQuotaExceeded { .. }
            | Rejection::AdministratorRequired { .. }
            | Rejection::JobRunning
            | Rejection::Migrating
            | Rejection::BucketFilling
            | Rejection::BucketInRound
            | Rejection::SwitchingSites
            | Rejection::NotPrimary(_)
            | Rejection::TokenReused
            | Rejection::TargetUnavailable { .. }
            | Rejection::TargetUnsuitable { .. }
            | Rejection::Superseded
            | Rejection::LimitExceeded { .. }
            | Rejection::TooManyBuckets { .. }
            | Rejection::NoSuchUpload
            | Rejection::BucketNotEmpty
            | Rejection::BucketExists { .. } => Self::Rejected(rejection),
            // The write's session has ended, or one of its drives no longer accepts chunks. A retry gets a new session and other
            // drives.
            Rejection::SessionEnded | Rejection::StaleWrite | Rejection::DriveNotActive { .. } => Self::Busy,
            other => Self::UnexpectedRejection(other),
        }
    }
}

impl From<OutOfMemory> for ObjectError {
    fn from(_: OutOfMemory) -> Self {
        Self::Busy
    }
}

impl From<ProposeError> for ObjectError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::Unavailable(reason) => Self::Unknown(reason),
            ProposeError::Overloaded | ProposeError::SessionEnded(_) => Self::Busy,
            ProposeError::Closed => Self::Unavailable(error.to_string()),
            ProposeError::UnsupportedVersion { .. } => Self::NeedsOperator(error.to_string()),
            ProposeError::ReadOnly(read_only) => Self::NeedsOperator(read_only.to_string()),
            ProposeError::Rejected(rejection) => rejection.into(),
            ProposeError::TooLarge { .. } => Self::UnexpectedRejection(Rejection::TooLarge),
        }
    }
}

impl From<PlaceError> for ObjectError {
    fn from(error: PlaceError) -> Self {
        match error {
            PlaceError::Busy => Self::Busy,
            PlaceError::TooFewDrives(cause) => Self::TooFewDrives(cause),
            PlaceError::Full => Self::Full,
            PlaceError::FullOfGarbage => Self::FullOfGarbage,
            PlaceError::Unreadable(error) => Self::Unreadable(error),
            PlaceError::Rows(error) => error.into(),
            PlaceError::Propose(error) => error.into(),
            PlaceError::Rejected(rejection) => rejection.into(),
        }
    }
}

impl From<RowError> for ObjectError {
    fn from(error: RowError) -> Self {
        match error {
            RowError::Busy(_) => Self::Busy,
            error => Self::Rows(error),
        }
    }
}

impl From<ReadError> for ObjectError {
    fn from(error: ReadError) -> Self {
        Self::Unavailable(error.to_string())
    }
}
