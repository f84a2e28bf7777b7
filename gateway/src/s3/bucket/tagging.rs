//! GetBucketTagging and PutBucketTagging.

use cairn_state_machine::rows::config::{BucketConfig, ConfigKind};
use s3s::dto::{GetBucketTaggingOutput, PutBucketTaggingInput, Tagging};
use s3s::{S3Result, s3_error};

use crate::authz::authorized_write::AuthorizedWrite;
use crate::authz::decision::Decision;
use crate::protocol::error::GatewayError;
use crate::protocol::tags::{self, BUCKET_TAGS_MAX};

pub fn get(decision: &Decision) -> Result<GetBucketTaggingOutput, GatewayError> {
    match decision.config(ConfigKind::Tags)? {
        Some(BucketConfig::Tags(tags)) => Ok(GetBucketTaggingOutput { tag_set: tags::to_tag_set(tags) }),
        _ => Err(s3_error!(NoSuchTagSet, "The TagSet does not exist").into()),
    }
}

pub async fn put(mut authorized: AuthorizedWrite, input: PutBucketTaggingInput) -> Result<(), GatewayError> {
    let tags = tags::from_tag_set(input.tagging.tag_set, BUCKET_TAGS_MAX)?;
    if tags.is_empty() {
        return authorized.remove_config(ConfigKind::Tags).await;
    }
    authorized.put_config(BucketConfig::Tags(tags)).await
}

pub(super) fn normalize(sent: Tagging) -> S3Result<Tagging> {
    Ok(Tagging { tag_set: tags::to_tag_set(tags::from_tag_set(sent.tag_set, BUCKET_TAGS_MAX)?) })
}
