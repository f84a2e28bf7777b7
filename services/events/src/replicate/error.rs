//! Why an attempt to replicate a key failed, and so what happens next.

use cairn_objects::ObjectError;
use cairn_s3_client::{ErrorKind, S3Error};

use crate::error::WorkerError;

#[derive(Debug)]
pub(super) enum AttemptError {
    /// The target or this cluster is not working. All keys wait until it recovers.
    Unavailable(String),
    /// The cause may be this key or the target, for example a denied request.
    Suspect(String),
    Permanent(String),
    /// The request had a lock, and the replica's bucket has no Object Lock.
    NoObjectLock(String),
    /// The version was removed during the attempt.
    Raced,
    Worker(WorkerError),
}

impl From<S3Error> for AttemptError {
    fn from(error: S3Error) -> Self {
        match (error.kind, error.status) {
            _ if error.lacks_object_lock => Self::NoObjectLock(error.to_string()),
            // Worth a retry: a previous worker that is still running may have replaced a part.
            _ if error.code == "InvalidPart" => Self::Suspect(error.to_string()),
            (ErrorKind::Configuration, _) => Self::Unavailable(error.to_string()),
            (ErrorKind::Changed | ErrorKind::NotFound, _) | (_, 403 | 500) => Self::Suspect(error.to_string()),
            (ErrorKind::Transient, _) => Self::Unavailable(error.to_string()),
            (ErrorKind::Permanent, _) => Self::Permanent(error.to_string()),
        }
    }
}

impl From<ObjectError> for AttemptError {
    fn from(error: ObjectError) -> Self {
        match error {
            ObjectError::Unreadable(_) | ObjectError::Lost(_) | ObjectError::NoMasterKey { .. } => {
                Self::Suspect(error.to_string())
            }
            _ => Self::Unavailable(format!("cannot read an object: {error}")),
        }
    }
}

impl From<WorkerError> for AttemptError {
    fn from(error: WorkerError) -> Self {
        Self::Worker(error)
    }
}
