//! What an operation needs before it can be proposed: a session, a version that all members know.

use super::Operation;
use crate::batch::{
    FUNCTION_NEVER_RAISED, FUNCTION_OF_CLASSES, FUNCTION_OF_ENCRYPTION, FUNCTION_OF_KEPT_VOTES, FUNCTION_OF_LIFECYCLES,
    FUNCTION_OF_NEVER, FUNCTION_OF_PROFILES, FUNCTION_OF_REPAIR_ORDERS, FUNCTION_OF_SURE_TIME, FUNCTION_OF_ZONES,
};
use crate::rows::config::{BucketConfig, ConfigKind};
use crate::rows::lifecycle::Expiration;
use crate::rows::object::{Attributes, Checksum, ChecksumKind};

impl Operation {
    /// The first version of the function that knows it, as far as a cluster can be of an earlier one: entries are of
    /// [`FUNCTION_NEVER_RAISED`] at least. What raises is of the version that it raises to.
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

    /// Whether it may come without a request of a session: once more of the same changes nothing more.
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
    /// The first version of the function that knows all of them.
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
    /// The first version of the function that knows it.
    pub fn since(self) -> u8 {
        if self.was_always_known() { FUNCTION_NEVER_RAISED } else { FUNCTION_OF_LIFECYCLES }
    }
}
