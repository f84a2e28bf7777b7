//! The errors of identity operations. Each front end maps them to its own codes.

use cairn_iam::policy::PolicyError;
use cairn_iam::session::TokenTooLarge;
use cairn_iam::{CredentialError, Denial};
use cairn_metadata::{ProposeError, ReadError};
use cairn_state_machine::{Rejection, RowError};

pub type Result<T, E = IdentityError> = core::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error(transparent)]
    Denied(#[from] Box<Denial>),
    /// The caller's own credential is no longer valid.
    #[error(transparent)]
    Credential(#[from] CredentialError),
    #[error("{0} does not exist")]
    NotFound(String),
    #[error("{0} already exists")]
    AlreadyExists(String),
    /// Something that is still needed cannot be deleted or disabled.
    #[error("{0}")]
    InUse(String),
    #[error("{0}")]
    LimitExceeded(String),
    #[error("{0}")]
    Invalid(String),
    #[error("invalid policy: {0}")]
    MalformedPolicy(#[from] PolicyError),
    #[error(transparent)]
    TokenTooLarge(#[from] TokenTooLarge),
    #[error("the request conflicted with too many concurrent changes; try again")]
    Busy,
    #[error("the metadata drives of a node are full")]
    Full,
    #[error("{}; try again", Rejection::SwitchingSites)]
    SwitchingSites,
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The change may have been applied.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error(transparent)]
    Rows(#[from] RowError),
}

pub(crate) fn invalid(message: impl Into<String>) -> IdentityError {
    IdentityError::Invalid(message.into())
}

impl From<Rejection> for IdentityError {
    fn from(rejection: Rejection) -> Self {
        match rejection {
            Rejection::NameTaken => Self::AlreadyExists("an entity with this name".to_owned()),
            Rejection::Unknown { what } => Self::NotFound(format!("the {what}")),
            Rejection::EntityInUse { .. } | Rejection::LastRootKey => Self::InUse(rejection.to_string()),
            Rejection::LimitExceeded { .. } | Rejection::TooLarge => Self::LimitExceeded(rejection.to_string()),
            Rejection::NotPrimary(_) => Self::Invalid(rejection.to_string()),
            Rejection::SwitchingSites => Self::SwitchingSites,
            Rejection::InsufficientCapacity => Self::Full,
            Rejection::Malformed { reason } => Self::Invalid(reason),
            _ => Self::Busy,
        }
    }
}
