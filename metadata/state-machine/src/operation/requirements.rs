//! What an operation requires before it can be proposed: a session and a minimum state machine version.

use super::Operation;
use crate::batch::ZONES_VERSION;

impl Operation {
    /// The lowest state machine version that supports this operation. An upgrade requires its target version.
    pub fn min_version(&self) -> u8 {
        match self.unguarded() {
            Self::UpgradeStateMachine { to } => *to,
            Self::SetZone(..) => ZONES_VERSION,
            _ => 1,
        }
    }

    /// Whether the operation is idempotent and may therefore be proposed without a session.
    pub fn needs_no_session(&self) -> bool {
        matches!(
            self,
            Self::Bootstrap { .. }
                | Self::BeginRecovery(_)
                | Self::PutRootKey { .. }
                | Self::RegisterSession { .. }
                | Self::EndSession { last_renewal: Some(_), .. }
                | Self::ReportCheckpoint { .. }
                | Self::ReportFull(..)
                | Self::RegisterNode { .. }
                | Self::PromoteToVoter { .. }
                | Self::UpgradeStateMachine { .. }
        )
    }
}
