//! What is kept from the public, whatever lists and policies say.

use cairn_state_machine::rows::config::{BucketConfig, ConfigKind, PublicAccessBlock};
use s3s::S3ErrorCode;
use s3s::dto::{GetPublicAccessBlockOutput, PublicAccessBlockConfiguration, PutPublicAccessBlockInput};

use crate::authz::authorized_write::AuthorizedWrite;
use crate::authz::decision::Decision;
use crate::protocol::error::GatewayError;
use crate::s3::bucket::unsupported;

/// Says what is kept.
pub fn get(decision: &Decision) -> Result<GetPublicAccessBlockOutput, GatewayError> {
    match decision.config(ConfigKind::PublicAccess)? {
        Some(BucketConfig::PublicAccess(block)) => Ok(GetPublicAccessBlockOutput {
            public_access_block_configuration: Some(PublicAccessBlockConfiguration {
                block_public_acls: Some(block.block_acls),
                block_public_policy: Some(block.block_policy),
                ignore_public_acls: Some(block.ignore_acls),
                restrict_public_buckets: Some(block.restrict),
            }),
        }),
        _ => Err(unsupported::not_found(
            S3ErrorCode::Custom("NoSuchPublicAccessBlockConfiguration".into()),
            "The public access block configuration was not found",
        )
        .into()),
    }
}

/// Keeps this from the public from now on.
pub async fn put(mut authorized: AuthorizedWrite, input: PutPublicAccessBlockInput) -> Result<(), GatewayError> {
    let asked = input.public_access_block_configuration;
    let block = PublicAccessBlock {
        block_acls: asked.block_public_acls.unwrap_or(false),
        ignore_acls: asked.ignore_public_acls.unwrap_or(false),
        block_policy: asked.block_public_policy.unwrap_or(false),
        restrict: asked.restrict_public_buckets.unwrap_or(false),
    };
    authorized.put_config(BucketConfig::PublicAccess(block)).await
}
