//! The Object Ownership setting of a bucket, which also determines whether ACLs are enabled.

use cairn_state_machine::operation::Operation;
use cairn_state_machine::rows::config::{BucketConfig, ConfigKind, Ownership};
use s3s::dto::{
    GetBucketOwnershipControlsOutput, ObjectOwnership, OwnershipControls, OwnershipControlsRule,
    PutBucketOwnershipControlsInput,
};
use s3s::{S3Result, s3_error};

use crate::authz::authorized_write::AuthorizedWrite;
use crate::authz::decision::Decision;
use crate::protocol::error::GatewayError;

pub fn parse(name: &str) -> S3Result<Ownership> {
    match name {
        ObjectOwnership::BUCKET_OWNER_ENFORCED => Ok(Ownership::OwnerEnforced),
        ObjectOwnership::BUCKET_OWNER_PREFERRED => Ok(Ownership::OwnerPreferred),
        ObjectOwnership::OBJECT_WRITER => Ok(Ownership::Writer),
        _ => Err(s3_error!(InvalidArgument, "Invalid x-amz-object-ownership header: {name}")),
    }
}

fn from_s3(sent: &OwnershipControls) -> S3Result<Ownership> {
    let [rule] = sent.rules.as_slice() else { return Err(s3_error!(MalformedXML)) };
    parse(rule.object_ownership.as_str()).map_err(|_| s3_error!(MalformedXML))
}

pub fn get(decision: &Decision) -> Result<GetBucketOwnershipControlsOutput, GatewayError> {
    let ownership = match decision.config(ConfigKind::Ownership)? {
        Some(BucketConfig::Ownership(ownership)) => ownership,
        _ => {
            let message = "The bucket ownership controls were not found";
            return Err(s3_error!(OwnershipControlsNotFoundError, "{message}").into());
        }
    };
    let object_ownership = ObjectOwnership::from_static(match ownership {
        Ownership::OwnerEnforced => ObjectOwnership::BUCKET_OWNER_ENFORCED,
        Ownership::OwnerPreferred => ObjectOwnership::BUCKET_OWNER_PREFERRED,
        Ownership::Writer => ObjectOwnership::OBJECT_WRITER,
    });
    let rules = vec![OwnershipControlsRule { object_ownership }];
    Ok(GetBucketOwnershipControlsOutput { ownership_controls: Some(OwnershipControls { rules }) })
}

pub async fn put(mut authorized: AuthorizedWrite, input: PutBucketOwnershipControlsInput) -> Result<(), GatewayError> {
    let ownership = from_s3(&input.ownership_controls)?;
    let change = |decision: &Decision| {
        let bucket_access = decision.bucket_access()?;
        let granted =
            bucket_access.acl().is_some_and(|acl| !acl.grants.iter().all(|grant| bucket_access.is_owner_grant(grant)));
        if ownership == Ownership::OwnerEnforced && granted {
            return Err(s3_error!(
                InvalidBucketAclWithObjectOwnership,
                "Bucket cannot have ACLs set with ObjectOwnership's BucketOwnerEnforced setting"
            )
            .into());
        }
        Ok(Operation::PutBucketConfig { id: decision.bucket(), config: BucketConfig::Ownership(ownership) })
    };
    authorized.change_bucket(change).await
}

pub(super) fn normalize(sent: OwnershipControls) -> S3Result<OwnershipControls> {
    from_s3(&sent).map(|_| sent)
}
