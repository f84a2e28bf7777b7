//! Whether a bucket keeps versions: asked, switched on, suspended.

use cairn_state_machine::operation::Operation;
use cairn_state_machine::rows::bucket::Versioning;
use cairn_state_machine::{Outcome, Refusal};
use s3s::dto::{
    BucketVersioningStatus, GetBucketVersioningOutput, MFADelete, PutBucketVersioningInput, VersioningConfiguration,
};
use s3s::{S3Result, s3_error};

use crate::authz::authorized_write::AuthorizedWrite;
use crate::authz::decision::Decision;
use crate::protocol::error::{GatewayError, unexpected};

/// Switches versions on, or suspends them.
pub async fn put(mut authorized: AuthorizedWrite, input: PutBucketVersioningInput) -> Result<(), GatewayError> {
    let versioning = wanted(&input.versioning_configuration)?;
    match authorized.propose(|decision| Ok(Operation::SetVersioning { id: decision.bucket(), versioning })).await? {
        Outcome::Done => Ok(()),
        Outcome::Refused(Refusal::VersioningRequired) => Err(s3_error!(
            InvalidBucketState,
            "An Object Lock configuration is present on this bucket, so the versioning state cannot be changed."
        )
        .into()),
        Outcome::Refused(refusal) => Err(refusal.into()),
        other => Err(unexpected("versioning", &other)),
    }
}

/// Deleting with a second factor is refused aloud: who asks for it relies on it.
fn wanted(configuration: &VersioningConfiguration) -> S3Result<Versioning> {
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

/// Says whether versions are kept; says nothing where they never were.
pub fn get(decision: &Decision) -> Result<GetBucketVersioningOutput, GatewayError> {
    let row = &decision.target().row;
    let status = match row.versioning {
        Versioning::Off => None,
        Versioning::Enabled => Some(BucketVersioningStatus::ENABLED),
        Versioning::Suspended => Some(BucketVersioningStatus::SUSPENDED),
    };
    Ok(GetBucketVersioningOutput { status: status.map(BucketVersioningStatus::from_static), mfa_delete: None })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_built_can_be_switched_on() {
        let asked = |status: Option<&str>, mfa: Option<&str>| VersioningConfiguration {
            status: status.map(|status| BucketVersioningStatus::from(status.to_owned())),
            mfa_delete: mfa.map(|mfa| MFADelete::from(mfa.to_owned())),
        };
        assert_eq!(wanted(&asked(Some("Enabled"), None)).unwrap(), Versioning::Enabled);
        assert_eq!(wanted(&asked(Some("Suspended"), Some("Disabled"))).unwrap(), Versioning::Suspended);
        for (status, mfa, code) in [
            (Some("Enabled"), Some("Enabled"), "NotImplemented"),
            (Some("Off"), None, "MalformedXML"),
            (None, None, "IllegalVersioningConfigurationException"),
        ] {
            assert_eq!(wanted(&asked(status, mfa)).unwrap_err().code().as_str(), code);
        }
    }
}
