//! What an operation requires before it can be proposed: a session and a minimum state machine version.

use super::Operation;
use crate::batch::FUNCTION_OF_ZONES;

impl Operation {
    /// The lowest state machine version that supports this operation. An upgrade requires its target version.
    pub fn since(&self) -> u8 {
        match self.unguarded() {
            Self::RaiseFunction { to } => *to,
            Self::SetZone(..) => FUNCTION_OF_ZONES,
            _ => 1,
        }
    }

    /// Whether the operation is idempotent and may therefore be proposed without a session.
    pub fn needs_no_session(&self) -> bool {
        matches!(
            self,
            Self::Form { .. }
                | Self::PutAccessKey { .. }
                | Self::RegisterSession { .. }
                | Self::EndSession { last_renewal: Some(_), .. }
                | Self::ReportRun { .. }
                | Self::ReportFull(..)
                | Self::RegisterNode { .. }
                | Self::SeatVoter { .. }
                | Self::RaiseFunction { .. }
        )
    }
}
