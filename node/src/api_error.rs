//! The error of an admin request, and the one place where the engine's errors are given API error codes.

use core::fmt::Display;

use cairn_admin_api::api::node::FindNodeError;
use cairn_admin_api::{ApiError, ErrorCode};
use cairn_iam::CredentialError;
use cairn_identity::IdentityError;
use cairn_metadata::{Client, LogReadError, MembershipError, ProposeError, ReadError, UpgradeError, View};
use cairn_repair::error::RepairError;
use cairn_state_machine::rows::recovery::{DRILL_REFUSAL, RecoveryRow};
use cairn_state_machine::{Operation, Outcome, Rejection, RowError};
use serde::{Deserialize, Serialize};

use crate::drives::names::FindDriveError;

#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
#[error(transparent)]
pub struct AdminError(pub ApiError);

pub type Result<T, E = AdminError> = core::result::Result<T, E>;

pub fn invalid(message: impl Display) -> AdminError {
    AdminError(ApiError::invalid(message))
}

pub fn not_found(message: impl Display) -> AdminError {
    AdminError(ApiError::not_found(message))
}

pub fn conflict(message: impl Display) -> AdminError {
    AdminError(ApiError::conflict(message))
}

pub fn unavailable(message: impl Display) -> AdminError {
    AdminError(ApiError::unavailable(message))
}

macro_rules! convert {
    ($($source:ty => $constructor:ident,)*) => {$(
        impl From<$source> for AdminError {
            fn from(error: $source) -> Self {
                $constructor(error)
            }
        }
    )*};
}

convert! {
    FindNodeError => not_found,
    Rejection => conflict,
    LogReadError => unavailable,
    ProposeError => unavailable,
    ReadError => unavailable,
    RepairError => unavailable,
    RowError => unavailable,
    tokio::task::JoinError => unavailable,
}

impl From<FindDriveError> for AdminError {
    fn from(error: FindDriveError) -> Self {
        match error {
            FindDriveError::Unknown(_) => not_found(error),
            FindDriveError::Ambiguous { .. } => invalid(error),
        }
    }
}

impl From<cairn_standby::StandbyError> for AdminError {
    fn from(error: cairn_standby::StandbyError) -> Self {
        if matches!(error, cairn_standby::StandbyError::Refused(_)) { conflict(error) } else { unavailable(error) }
    }
}

impl From<MembershipError> for AdminError {
    fn from(error: MembershipError) -> Self {
        if matches!(error, MembershipError::Rejected(_)) { conflict(error) } else { unavailable(error) }
    }
}

impl From<UpgradeError> for AdminError {
    fn from(error: UpgradeError) -> Self {
        if matches!(error, UpgradeError::NotSupported { .. }) { conflict(error) } else { unavailable(error) }
    }
}

impl From<IdentityError> for AdminError {
    fn from(error: IdentityError) -> Self {
        use IdentityError as E;
        match &error {
            E::Denied(denial) => cairn_gateway::note_policy_denial(denial),
            E::Credential(_) => cairn_gateway::note_denial(&error),
            _ => {}
        }
        let code = match &error {
            E::Denied(denial) if !denial.disclose => {
                return Self(ApiError::new(ErrorCode::AccessDenied, "access denied"));
            }
            E::Credential(CredentialError::Rows(RowError::Busy(_))) => ErrorCode::Unavailable,
            E::Credential(CredentialError::Policy { .. } | CredentialError::Rows(_)) => ErrorCode::Internal,
            E::Denied(_) | E::Credential(_) => ErrorCode::AccessDenied,
            E::NotFound(_) => ErrorCode::NotFound,
            E::AlreadyExists(_) | E::InUse(_) | E::LimitExceeded(_) => ErrorCode::Conflict,
            E::Invalid(_) | E::MalformedPolicy(_) | E::TokenTooLarge(_) => ErrorCode::InvalidRequest,
            E::Full => ErrorCode::InsufficientStorage,
            E::Busy | E::SwitchingSites | E::Read(_) | E::Propose(_) | E::Rows(_) => ErrorCode::Unavailable,
        };
        Self(ApiError::new(code, error))
    }
}

/// Proposes operations. If the state machine refuses any, the first refusal becomes a conflict error.
pub async fn commit(client: &Client, operations: Vec<Operation>) -> Result<()> {
    for outcome in client.propose(operations).await? {
        if let Outcome::Rejected(rejection) = outcome {
            return Err(rejection.into());
        }
    }
    Ok(())
}

pub fn refuse_in_drill(view: &View) -> Result<()> {
    if RecoveryRow::is_drill(view)? { Err(conflict(DRILL_REFUSAL)) } else { Ok(()) }
}
