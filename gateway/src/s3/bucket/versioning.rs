//! GetBucketVersioning and PutBucketVersioning.

use cairn_state_machine::operation::Operation;
use cairn_state_machine::rows::bucket::Versioning;
use cairn_state_machine::rows::config::{BucketConfig, ConfigKind};
use cairn_state_machine::{Outcome, Rejection};
use s3s::dto::{
    BucketVersioningStatus, GetBucketVersioningOutput, MFADelete, MFADeleteStatus, PutBucketVersioningInput,
    VersioningConfiguration,
};
use s3s::{S3Result, s3_error};

use crate::authz::authorized_write::AuthorizedWrite;
use crate::authz::decision::Decision;
use crate::protocol::error::{GatewayError, unexpected};

pub async fn put(mut authorized: AuthorizedWrite, input: PutBucketVersioningInput) -> Result<(), GatewayError> {
    let versioning = from_s3(&input.versioning_configuration)?;
    if input.versioning_configuration.mfa_delete.is_some() {
        authorized.put_config(BucketConfig::MfaDeleteDisabled).await?;
    }
    match authorized.propose(|decision| Ok(Operation::SetVersioning { id: decision.bucket(), versioning })).await? {
        Outcome::Done => Ok(()),
        Outcome::Rejected(Rejection::VersioningRequired) => Err(s3_error!(
            InvalidBucketState,
            "An Object Lock configuration is present on this bucket, so the versioning state cannot be changed."
        )
        .into()),
        Outcome::Rejected(rejection) => Err(rejection.into()),
        other => Err(unexpected("versioning", &other)),
    }
}

/// MFA delete is rejected and not ignored, because a client that enables it relies on the protection.
pub fn from_s3(configuration: &VersioningConfiguration) -> S3Result<Versioning> {
    if configuration.mfa_delete.as_ref().is_some_and(|mfa| mfa.as_str() != MFADelete::DISABLED) {
        return Err(s3_error!(NotImplemented, "MfaDelete is not implemented."));
    }
    match configuration.status.as_ref().map(BucketVersioningStatus::as_str) {
        Some(BucketVersioningStatus::ENABLED) => Ok(Versioning::Enabled),
        Some(BucketVersioningStatus::SUSPENDED) => Ok(Versioning::Suspended),
        Some(_) => Err(s3_error!(MalformedXML)),
        None => Err(s3_error!(IllegalVersioningConfigurationException, "The Versioning element must be specified")),
    }
}

/// The response omits `Status` if versioning was never enabled, and omits `MfaDelete` if no client has ever sent it.
pub fn get(decision: &Decision) -> Result<GetBucketVersioningOutput, GatewayError> {
    let row = &decision.target().row;
    let status = match row.versioning {
        Versioning::Off => None,
        Versioning::Enabled => Some(BucketVersioningStatus::ENABLED),
        Versioning::Suspended => Some(BucketVersioningStatus::SUSPENDED),
    };
    let mfa_delete = decision
        .config(ConfigKind::MfaDeleteDisabled)?
        .map(|_| MFADeleteStatus::from_static(MFADeleteStatus::DISABLED));
    Ok(GetBucketVersioningOutput { status: status.map(BucketVersioningStatus::from_static), mfa_delete })
}
