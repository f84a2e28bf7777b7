//! The Block Public Access settings of a bucket, which override ACLs and policies.

use cairn_state_machine::rows::config::{BucketConfig, ConfigKind, PublicAccessBlock};
use s3s::dto::{GetPublicAccessBlockOutput, PublicAccessBlockConfiguration, PutPublicAccessBlockInput};
use s3s::{S3ErrorCode, S3Result};

use crate::authz::authorized_write::AuthorizedWrite;
use crate::authz::decision::Decision;
use crate::protocol::error::GatewayError;
use crate::s3::bucket::unsupported;

pub fn get(decision: &Decision) -> Result<GetPublicAccessBlockOutput, GatewayError> {
    match decision.config(ConfigKind::PublicAccess)? {
        Some(BucketConfig::PublicAccess(block)) => {
            Ok(GetPublicAccessBlockOutput { public_access_block_configuration: Some(to_s3(block)) })
        }
        _ => Err(unsupported::not_found(
            S3ErrorCode::Custom("NoSuchPublicAccessBlockConfiguration".into()),
            "The public access block configuration was not found",
        )
        .into()),
    }
}

pub async fn put(mut authorized: AuthorizedWrite, input: PutPublicAccessBlockInput) -> Result<(), GatewayError> {
    let block = from_s3(&input.public_access_block_configuration);
    authorized.put_config(BucketConfig::PublicAccess(block)).await
}

pub(super) fn normalize(sent: PublicAccessBlockConfiguration) -> S3Result<PublicAccessBlockConfiguration> {
    Ok(to_s3(from_s3(&sent)))
}

fn to_s3(block: PublicAccessBlock) -> PublicAccessBlockConfiguration {
    PublicAccessBlockConfiguration {
        block_public_acls: Some(block.block_acls),
        block_public_policy: Some(block.block_policy),
        ignore_public_acls: Some(block.ignore_acls),
        restrict_public_buckets: Some(block.restrict),
    }
}

fn from_s3(requested: &PublicAccessBlockConfiguration) -> PublicAccessBlock {
    PublicAccessBlock {
        block_acls: requested.block_public_acls.unwrap_or(false),
        ignore_acls: requested.ignore_public_acls.unwrap_or(false),
        block_policy: requested.block_public_policy.unwrap_or(false),
        restrict: requested.restrict_public_buckets.unwrap_or(false),
    }
}
