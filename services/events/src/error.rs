//! Errors of targets and of workers.

use cairn_http_client::explain_tls_error;
use cairn_metadata::{ProposeError, ReadError};
use cairn_objects::ObjectError;
use cairn_state_machine::{Rejection, RowError};

/// The messages are shown to administrators, and hold no credentials.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TargetError {
    /// The settings cannot be used.
    #[error("{0}")]
    Invalid(String),
    /// The same request may succeed later.
    #[error("{0}")]
    Unavailable(String),
    /// The target works, but will never accept this request.
    #[error("{0}")]
    Refused(String),
}

impl TargetError {
    pub fn invalid(reason: impl ToString) -> Self {
        Self::Invalid(reason.to_string())
    }

    pub fn unavailable(reason: impl ToString) -> Self {
        Self::Unavailable(explain_tls_error(&reason.to_string()))
    }
}

/// Why a worker stopped. Its supervisor starts it again.
#[derive(Debug, thiserror::Error)]
pub enum WorkerError {
    #[error(transparent)]
    Rows(#[from] RowError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error(transparent)]
    Rejected(#[from] Rejection),
    #[error(transparent)]
    Target(#[from] TargetError),
    #[error(transparent)]
    Object(#[from] ObjectError),
}
