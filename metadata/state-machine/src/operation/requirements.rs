//! What an operation requires before it can be proposed: a session and a minimum state machine version.

use super::{Conditions, NewContent, Operation, ProfileChange};
use crate::batch::{HISTORY_VERSION, LOCAL_GROUPS_VERSION, TIERS_VERSION, ZONES_VERSION};
use crate::rows::config::{BucketConfig, ConfigKind};
use crate::rows::session::Lease;

impl Operation {
    /// The lowest state machine version that supports this operation. An upgrade requires its target version.
    pub fn min_version(&self) -> u8 {
        match self.unguarded() {
            Self::UpgradeStateMachine { to } => *to,
            Self::SetZone(..) => ZONES_VERSION,
            // Every stripe takes its geometry from a profile.
            Self::Profile(ProfileChange::Put { geometry, .. }) if geometry.local_groups() > 0 => LOCAL_GROUPS_VERSION,
            Self::Profile(
                ProfileChange::SetDriveClass { .. }
                | ProfileChange::SetDrives { .. }
                | ProfileChange::Transition { .. },
            ) => TIERS_VERSION,
            Self::PutBucketConfig { config: BucketConfig::Lifecycle(rules), .. }
                if rules.iter().any(|rule| rule.transitions.is_some()) =>
            {
                TIERS_VERSION
            }
            Self::History(..)
            | Self::SetDefaultHistory(_)
            | Self::Atomic(_)
            | Self::CheckObject(..)
            | Self::Migration(..)
            | Self::Import(..)
            | Self::ExpireCommitTokens(_)
            | Self::Target(..)
            | Self::Consumer(..)
            | Self::TakeLease { lease: Lease::Events, .. }
            | Self::PutBucketConfig { config: BucketConfig::Notification(_) | BucketConfig::Replication(_), .. }
            | Self::RemoveBucketConfig { kind: ConfigKind::Notification | ConfigKind::Replication, .. }
            | Self::PutObject { conditions: Conditions { replica: Some(_), .. }, .. }
            | Self::DeleteObject { conditions: Conditions { replica: Some(_), .. }, .. }
            | Self::CompleteUpload { conditions: Conditions { replica: Some(_), .. }, .. }
            | Self::PutObject { conditions: Conditions { revision: Some(_), .. }, .. }
            | Self::DeleteObject { conditions: Conditions { revision: Some(_), .. }, .. }
            | Self::CompleteUpload { conditions: Conditions { revision: Some(_), .. }, .. }
            | Self::PutObject { content: NewContent::Shared { at: Some(_), .. }, .. } => HISTORY_VERSION,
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
