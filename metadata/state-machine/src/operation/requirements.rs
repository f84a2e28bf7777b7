//! What an operation requires before it can be proposed: a session and a minimum state machine version.

use super::{Conditions, IdentityChange, MigrationChange, NewContent, Operation, ProfileChange, TargetChange};
use crate::batch::{
    HISTORY_VERSION, LOCAL_GROUPS_VERSION, RELEASE_0_2_VERSION, RELEASE_0_3_VERSION, TIERS_VERSION, ZONES_VERSION,
};
use crate::rows::config::BucketConfig;
use crate::rows::identity::Detail;
use crate::rows::identity::provider::Provider;
use crate::rows::migration::Finding;
use crate::rows::session::Lease;
use crate::rows::target::TargetKind;

fn records_who_named_an_issuer(change: &IdentityChange) -> bool {
    let (IdentityChange::Create(_, entity, _) | IdentityChange::Update(_, entity)) = change else { return false };
    let Detail::Provider(provider) = &entity.detail else { return false };
    matches!(&**provider, Provider::Oidc(settings) if settings.named_by_administrator.is_some())
}

impl Operation {
    /// The lowest state machine version that supports this operation. An upgrade requires its target version.
    ///
    /// The match has no wildcard, so that a new operation does not compile until it has a version.
    #[deny(clippy::wildcard_enum_match_arm)]
    #[expect(clippy::too_many_lines, reason = "a table of all operations")]
    pub fn min_version(&self) -> u8 {
        match self.unguarded() {
            Self::UpgradeStateMachine { to } => *to,
            Self::SetZone(..) => ZONES_VERSION,
            Self::Consumer(_, _, change) => change.min_version(),
            Self::Backup(change) => change.min_version(),
            Self::Profile(ProfileChange::RenameClass { .. }) => RELEASE_0_3_VERSION,
            Self::CorrectTime(_)
            | Self::Profile(ProfileChange::AddRemote { .. })
            | Self::PauseJob(..)
            | Self::SaveJobCursor(..)
            | Self::PutReplicaMarker(..)
            | Self::RecordTakeover(_)
            | Self::Migration(_, MigrationChange::Prune(_))
            | Self::SetLeaderZone(_) => RELEASE_0_2_VERSION,
            Self::Migration(_, MigrationChange::Start(settings)) if settings.files.is_some() => RELEASE_0_2_VERSION,
            Self::Migration(_, MigrationChange::Advance { progress, report, .. })
                if progress.clock_lag.or(progress.verification.compared).is_some()
                    || report.iter().flat_map(|report| &report.findings).any(|it| it.1 == Finding::AssumedOlder) =>
            {
                RELEASE_0_2_VERSION
            }
            Self::Target(_, TargetChange::Add(row) | TargetChange::Replace(_, row))
                if row.kind == TargetKind::Files =>
            {
                RELEASE_0_2_VERSION
            }
            Self::PutObject { content: NewContent::Extents(extents), .. }
            | Self::PutPart { content: NewContent::Extents(extents), .. }
            | Self::AddManifestPage { extents, .. }
                if extents.iter().any(|extent| extent.frames.is_some()) =>
            {
                RELEASE_0_2_VERSION
            }
            Self::Import(import, _) if import.foreign_id.is_some() => RELEASE_0_2_VERSION,
            Self::Identity(changes) if changes.iter().any(records_who_named_an_issuer) => RELEASE_0_2_VERSION,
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
            Self::PutBucketConfig { config, .. } => config.min_version(),
            Self::RemoveBucketConfig { kind, .. } => kind.min_version(),
            Self::PutObject { conditions, .. }
            | Self::DeleteObject { conditions, .. }
            | Self::CompleteUpload { conditions, .. }
                if conditions.replica.is_some_and(|stamp| stamp.amended.is_some()) =>
            {
                RELEASE_0_2_VERSION
            }
            Self::History(..)
            | Self::SetDefaultHistory(_)
            | Self::Atomic(_)
            | Self::CheckObject(..)
            | Self::Migration(..)
            | Self::Import(..)
            | Self::ExpireCommitTokens(_)
            | Self::Target(..)
            | Self::TakeLease { lease: Lease::Events, .. }
            | Self::PutObject { conditions: Conditions { replica: Some(_), .. }, .. }
            | Self::DeleteObject { conditions: Conditions { replica: Some(_), .. }, .. }
            | Self::CompleteUpload { conditions: Conditions { replica: Some(_), .. }, .. }
            | Self::PutObject { conditions: Conditions { revision: Some(_), .. }, .. }
            | Self::DeleteObject { conditions: Conditions { revision: Some(_), .. }, .. }
            | Self::CompleteUpload { conditions: Conditions { revision: Some(_), .. }, .. }
            | Self::PutObject { content: NewContent::Shared { at: Some(_), .. }, .. } => HISTORY_VERSION,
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
            | Self::FinishRecovery(..) => 1,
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
