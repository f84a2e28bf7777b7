//! Why a standby command or the sync of a bucket has failed. The messages appear in `cairn standby status`.

use core::fmt::Display;

use cairn_metadata::{ProposeError, ReadError};
use cairn_objects::ObjectError;
use cairn_objects::budget::OutOfMemory;
use cairn_placement::PlaceError;
use cairn_state_machine::{Outcome, Rejection, RowError};

#[derive(Debug, thiserror::Error)]
pub enum StandbyError {
    /// An operator must change something.
    #[error("{0}")]
    Refused(String),
    /// Another attempt may succeed.
    #[error("{0}")]
    Unavailable(String),
}

pub type Result<T, E = StandbyError> = std::result::Result<T, E>;

pub(crate) fn refused(reason: impl Display) -> StandbyError {
    StandbyError::Refused(reason.to_string())
}

pub(crate) fn unavailable(reason: impl Display) -> StandbyError {
    StandbyError::Unavailable(reason.to_string())
}

pub(crate) fn invalid_response() -> StandbyError {
    refused("the other site has sent an invalid response")
}

pub(crate) fn primary_is_newer() -> StandbyError {
    refused("the primary has a newer release; upgrade the standby, and run `cairn upgrade finalize` there")
}

pub(crate) fn check(outcomes: Vec<Outcome>) -> Result<()> {
    outcomes.into_iter().try_for_each(|outcome| match outcome {
        Outcome::Rejected(Rejection::Locked) => Err(refused(
            "the primary has removed or weakened a compliance lock that has not ended by the standby's confirmed time. If the \
             standby has been switched off, run `cairn raft confirm-clock --was-off` there",
        )),
        Outcome::Rejected(rejection) => Err(refused(rejection)),
        _ => Ok(()),
    })
}

macro_rules! retryable {
    ($($source:ty),*) => {$(
        impl From<$source> for StandbyError {
            fn from(error: $source) -> Self {
                unavailable(cairn_jobs::error_chain(&error))
            }
        }
    )*};
}

retryable!(RowError, ReadError, ProposeError, PlaceError, ObjectError, OutOfMemory, tokio::task::JoinError);
