//! The error codes and statuses of IAM and STS.

use cairn_iam::{CredentialError, Denial};
use cairn_state_machine::RowError;

use super::Service;
use super::xml::Xml;
use crate::IdentityError;
use crate::sso::SsoError;

#[derive(Debug, thiserror::Error)]
#[error("{code}: {message}")]
pub struct QueryError {
    pub status: u16,
    pub code: String,
    /// The text for the client.
    pub message: String,
    /// The complete reason of an `AccessDenied`, for the operator.
    pub denial: Option<Box<Denial>>,
}

impl QueryError {
    pub fn new(status: u16, code: &str, message: impl Into<String>) -> Self {
        Self { status, code: code.to_owned(), message: message.into(), denial: None }
    }

    pub fn document(&self, service: Service, request_id: &str) -> String {
        Xml::document("ErrorResponse", &service.namespace(), |xml| {
            xml.element("Error", |xml| {
                xml.text("Type", if self.status < 500 { "Sender" } else { "Receiver" });
                xml.text("Code", &self.code);
                xml.text("Message", &self.message);
            });
            xml.text("RequestId", request_id);
        })
    }
}

impl From<IdentityError> for QueryError {
    fn from(error: IdentityError) -> Self {
        let (status, code) = match error {
            IdentityError::Denied(denial) => {
                let Denial { caller, action, resource, disclose, .. } = &*denial;
                let message = match disclose {
                    true => denial.to_string(),
                    false => format!("{caller} is not authorized to perform {action} on {resource}"),
                };
                return Self { denial: Some(denial), ..Self::new(403, "AccessDenied", message) };
            }
            IdentityError::Rows(RowError::Busy(_))
            | IdentityError::Credential(CredentialError::Rows(RowError::Busy(_))) => {
                return Self::new(503, "ServiceUnavailable", "the server is overloaded; try again");
            }
            IdentityError::Rows(_)
            | IdentityError::Credential(CredentialError::Policy { .. } | CredentialError::Rows(_)) => {
                tracing::error!(%error, "an IAM or STS request failed");
                return Self::new(500, "ServiceFailure", "an internal error occurred; see the server's log");
            }
            // Hide the text of these errors, because it names nodes and the caller may be anonymous.
            IdentityError::Read(_) | IdentityError::Propose(_) => {
                tracing::debug!(%error, "an IAM or STS request failed");
                return Self::new(503, "ServiceUnavailable", "the metadata service is unavailable; try again");
            }
            IdentityError::Credential(CredentialError::TokenExpired) => (403, "ExpiredToken"),
            IdentityError::Credential(_) => (403, "InvalidClientTokenId"),
            IdentityError::NotFound(_) => (404, "NoSuchEntity"),
            IdentityError::AlreadyExists(_) => (409, "EntityAlreadyExists"),
            IdentityError::InUse(_) => (409, "DeleteConflict"),
            IdentityError::LimitExceeded(_) => (409, "LimitExceeded"),
            IdentityError::Busy => (409, "ConcurrentModification"),
            IdentityError::Invalid(_) => (400, "ValidationError"),
            IdentityError::MalformedPolicy(_) => (400, "MalformedPolicyDocument"),
            IdentityError::TokenTooLarge(_) => (400, "PackedPolicyTooLarge"),
            IdentityError::Full | IdentityError::SwitchingSites => (503, "ServiceUnavailable"),
        };
        Self::new(status, code, error.to_string())
    }
}

impl From<SsoError> for QueryError {
    fn from(error: SsoError) -> Self {
        match error {
            SsoError::Identity(error) => error.into(),
            error => Self::new(error.status(), error.code(), error.to_string()),
        }
    }
}
