//! What an operation requires before it can be proposed: a session and a minimum state machine version.

use super::Operation;
use crate::batch::{
    FUNCTION_NEVER_RAISED, FUNCTION_OF_CLASSES, FUNCTION_OF_ENCRYPTION, FUNCTION_OF_KEPT_VOTES, FUNCTION_OF_LIFECYCLES,
    FUNCTION_OF_NEVER, FUNCTION_OF_PROFILES, FUNCTION_OF_REPAIR_ORDERS, FUNCTION_OF_SURE_TIME, FUNCTION_OF_ZONES,
};
use crate::rows::config::{BucketConfig, ConfigKind};
use crate::rows::lifecycle::Expiration;
use crate::rows::object::{Attributes, Checksum, ChecksumKind};

impl Operation {
    /// The lowest state machine version that supports this operation; at least [`BASELINE_VERSION`]. An upgrade
    /// requires its target version.
    pub fn since(&self) -> u8 {
        match self {
            Self::RaiseFunction { to } => (*to).max(FUNCTION_OF_SURE_TIME),
            Self::OrderRepair(_) | Self::SetQuota(..) | Self::RemoveNode(_) | Self::MoveDrive(_) => {
                FUNCTION_OF_REPAIR_ORDERS
            }
            Self::Guarded(_, operation) => operation.since(),
            Self::SetZone(..) => FUNCTION_OF_ZONES,
            Self::LetVote(..) => FUNCTION_OF_KEPT_VOTES,
            Self::Profile(_) | Self::PutBucketConfig { config: BucketConfig::Profile(_), .. } => FUNCTION_OF_PROFILES,
            Self::PutBucketConfig { config: BucketConfig::Lifecycle(rules), .. }
                if rules.iter().any(|rule| rule.expiration == Some(Expiration::Never)) =>
            {
                FUNCTION_OF_NEVER
            }
            Self::PutBucketConfig { config: BucketConfig::Lifecycle(_) | BucketConfig::Website(_), .. }
            | Self::RemoveBucketConfig { kind: ConfigKind::Lifecycle | ConfigKind::Website, .. } => {
                FUNCTION_OF_LIFECYCLES
            }
            Self::PutBucketConfig { config: BucketConfig::Encryption(_), .. }
            | Self::RemoveBucketConfig { kind: ConfigKind::Encryption, .. }
            | Self::CreateUpload { encryption: Some(_), .. } => FUNCTION_OF_ENCRYPTION,
            Self::CreateUpload { headers, .. } if headers.class.is_some() => FUNCTION_OF_CLASSES,
            Self::CreateUpload { checksum: Some(asked), .. } => asked.kind.since(),
            Self::PutObject { attributes, .. } => attributes.since(),
            Self::PutPart { checksum: Some(checksum), .. } | Self::CompleteUpload { checksum: Some(checksum), .. } => {
                checksum.kind.since()
            }
            _ => FUNCTION_NEVER_RAISED,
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

impl Attributes {
    /// The lowest state machine version that supports all of these attributes.
    pub fn since(&self) -> u8 {
        match self {
            Self { encryption: Some(_), .. } => FUNCTION_OF_ENCRYPTION,
            Self { headers, .. } if headers.class.is_some() => FUNCTION_OF_CLASSES,
            Self { checksum: Some(Checksum { kind, .. }), .. } => kind.since(),
            _ => FUNCTION_NEVER_RAISED,
        }
    }
}

impl ChecksumKind {
    /// The lowest state machine version that supports this algorithm.
    pub fn since(self) -> u8 {
        if self.was_always_known() { FUNCTION_NEVER_RAISED } else { FUNCTION_OF_LIFECYCLES }
    }
}
