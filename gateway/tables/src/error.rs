//! The errors of the catalog, and their form in the REST protocol.

use serde_json::{Value, json};

use crate::names::Kind;

pub type Result<T, E = Error> = core::result::Result<T, E>;

/// Messages are truncated to this length, because they can quote a value of any length from a request or a stored document.
const MESSAGE_BYTES_MAX: usize = 2048;

/// Iceberg's test suites and some clients depend on how the messages begin.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    Unauthenticated(String),
    #[error("{0}")]
    Forbidden(String),
    #[error("The warehouse {0}")]
    NoSuchWarehouse(String),
    #[error("Namespace does not exist: {0}")]
    NoSuchNamespace(String),
    #[error("{0:?} does not exist: {1}")]
    NoSuchEntry(Kind, String),
    #[error("{0}")]
    Unsupported(String),
    #[error("{0}")]
    AlreadyExists(String),
    #[error("Namespace {namespace} is not empty. It contains {key}")]
    NamespaceNotEmpty { namespace: String, key: String },
    /// A requirement does not hold. The client may load the table and try again.
    #[error("{0}")]
    Conflict(String),
    /// A condition of an atomic commit does not hold, so nothing was changed.
    #[error("The catalog was changed concurrently; try again")]
    Stale,
    #[error("The property {0} is both updated and removed")]
    ConflictingProperty(String),
    #[error("Invalid view version: Cannot add multiple queries for dialect {0}")]
    RepeatedDialect(String),
    #[error("The object {key} is damaged: {reason}. For an earlier state, see `cairn tables restore --help`")]
    Damaged { key: String, reason: String },
    #[error("{0}")]
    Throttled(String),
    #[error("{0}")]
    Unavailable(String),
    #[error("The change may or may not have been committed: {0}")]
    OutcomeUnknown(String),
}

impl Error {
    pub fn invalid(message: impl ToString) -> Self {
        Self::Invalid(message.to_string())
    }

    pub(crate) fn damaged(key: &str, reason: impl ToString) -> Self {
        Self::Damaged { key: format!("{key:.1024}"), reason: format!("{:.512}", reason.to_string()) }
    }

    pub fn status(&self) -> u16 {
        self.status_and_type().0
    }

    fn status_and_type(&self) -> (u16, &'static str) {
        match self {
            Self::Invalid(_) | Self::Damaged { .. } => (400, "BadRequestException"),
            Self::RepeatedDialect(_) => (400, "IllegalArgumentException"),
            Self::Unauthenticated(_) => (401, "NotAuthorizedException"),
            Self::Forbidden(_) => (403, "ForbiddenException"),
            Self::NoSuchWarehouse(_) => (404, "NoSuchWarehouseException"),
            Self::NoSuchNamespace(_) => (404, "NoSuchNamespaceException"),
            Self::NoSuchEntry(Kind::Table, _) => (404, "NoSuchTableException"),
            Self::NoSuchEntry(Kind::View, _) => (404, "NoSuchViewException"),
            Self::Unsupported(_) => (406, "UnsupportedOperationException"),
            Self::AlreadyExists(_) => (409, "AlreadyExistsException"),
            Self::NamespaceNotEmpty { .. } => (409, "NamespaceNotEmptyException"),
            Self::Conflict(_) | Self::Stale => (409, "CommitFailedException"),
            Self::ConflictingProperty(_) => (422, "UnprocessableEntityException"),
            Self::Throttled(_) => (429, "TooManyRequestsException"),
            Self::OutcomeUnknown(_) => (500, "CommitStateUnknownException"),
            Self::Unavailable(_) => (503, "ServiceUnavailableException"),
        }
    }

    /// The body of the response.
    pub fn document(&self) -> Value {
        let (code, name) = self.status_and_type();
        let mut message = self.to_string();
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        json!({ "error": { "message": message, "type": name, "code": code } })
    }
}
