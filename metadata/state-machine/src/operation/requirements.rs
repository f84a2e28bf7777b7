//! What an operation requires before it can be proposed: a session and a minimum state machine version.

use super::{IdentityChange, Operation, ProfileChange, Received};
use crate::batch::{RELEASE_0_3_VERSION, RELEASE_0_4_VERSION, RELEASE_0_5_VERSION};

impl Operation {
    /// The lowest state machine version that supports this operation. An upgrade requires its target version.
    ///
    /// The match has no wildcard, so that a new operation does not compile until it has a version.
    #[deny(clippy::wildcard_enum_match_arm)]
    #[expect(clippy::too_many_lines, reason = "a table of all operations")]
    pub fn min_version(&self) -> u8 {
        match self.unguarded() {
            Self::UpgradeStateMachine { to } => *to,
            Self::Profile(ProfileChange::Put { domain: Some(_), .. }) => RELEASE_0_5_VERSION,
            Self::AddWebsiteHost(..)
            | Self::RemoveWebsiteHost(..)
            | Self::ReplaceCredentialSalt(_)
            | Self::History(_, super::HistoryChange::RestoreKey(_))
            | Self::RecordRequest(..) => RELEASE_0_4_VERSION,
            Self::Identity(changes) if changes.iter().any(IdentityChange::restricts_key) => RELEASE_0_4_VERSION,
            Self::Receive(_, Received::Setting(operation)) => operation.min_version(),
            Self::Receive(_, Received::Permissions(..) | Received::MissedEvents(_)) => RELEASE_0_4_VERSION,
            Self::Standby(change) if change.is_new_in_version_13() => RELEASE_0_4_VERSION,
            Self::PutBucketConfig { config, .. } => config.kind().min_version(),
            Self::RemoveBucketConfig { kind, .. } => kind.min_version(),
            Self::Bootstrap { .. }
            | Self::PutRootKey { .. }
            | Self::RegisterSession { .. }
            | Self::RenewSession { .. }
            | Self::EndSession { .. }
            | Self::TakeLease { .. }
            | Self::RegisterDrives { .. }
            | Self::SetDriveState { .. }
            | Self::ReportCheckpoint { .. }
            | Self::CreateBucket { .. }
            | Self::DeleteBucket { .. }
            | Self::SetVersioning { .. }
            | Self::CreateStripe { .. }
            | Self::FinalizeStripe { .. }
            | Self::PutObject { .. }
            | Self::DeleteObject { .. }
            | Self::AddManifestPage { .. }
            | Self::AbandonManifest { .. }
            | Self::RetirePage { .. }
            | Self::MovePosition { .. }
            | Self::MoveExtent { .. }
            | Self::Condemn { .. }
            | Self::GarbageCollected { .. }
            | Self::CreateUpload { .. }
            | Self::PutPart { .. }
            | Self::AbortUpload { .. }
            | Self::AddPartsPage { .. }
            | Self::CompleteUpload { .. }
            | Self::RetireUpload { .. }
            | Self::AddSharedPage { .. }
            | Self::SetObjectTags { .. }
            | Self::RegisterNode { .. }
            | Self::AddMember { .. }
            | Self::PromoteToVoter { .. }
            | Self::RemoveMember { .. }
            | Self::LockBucket { .. }
            | Self::SetRetention { .. }
            | Self::SetLegalHold { .. }
            | Self::SetObjectAcl { .. }
            | Self::Guarded(..)
            | Self::ControlRepair(..)
            | Self::Profile(..)
            | Self::SetQuota(..)
            | Self::RemoveNode(..)
            | Self::MoveDrive(..)
            | Self::SetVoterEligibility(..)
            | Self::SetLocation(..)
            | Self::ReportFull(..)
            | Self::SuspectRollback
            | Self::PurgeQuarantine(..)
            | Self::SetBucketLimit(..)
            | Self::Identity(..)
            | Self::SetLimits(..)
            | Self::RewrapKey(..)
            | Self::BeginRecovery(..)
            | Self::FinishRecovery(..)
            | Self::SetZone(..)
            | Self::Consumer(..)
            | Self::Backup(..)
            | Self::CorrectTime(..)
            | Self::PauseJob(..)
            | Self::SaveJobCursor(..)
            | Self::PutReplicaMarker(..)
            | Self::RecordTakeover(..)
            | Self::SetLeaderZone(..)
            | Self::History(..)
            | Self::SetDefaultHistory(..)
            | Self::Atomic(..)
            | Self::CheckObject(..)
            | Self::Migration(..)
            | Self::Import(..)
            | Self::ExpireCommitTokens(..)
            | Self::Target(..)
            | Self::AbandonDrive(..)
            | Self::SetAlerts(_)
            | Self::Standby(_)
            | Self::Receive(..) => RELEASE_0_3_VERSION,
        }
    }

    /// Whether the operation is idempotent and may therefore be proposed without a session.
    pub fn needs_no_session(&self) -> bool {
        matches!(
            self,
            Self::Bootstrap { .. }
                | Self::BeginRecovery(_)
                | Self::CorrectTime(_)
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
