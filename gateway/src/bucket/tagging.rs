//! Tags of a bucket.

use cairn_state_machine::rows::config::{BucketConfig, ConfigKind};
use s3s::dto::{GetBucketTaggingOutput, PutBucketTaggingInput};
use s3s::s3_error;

use crate::authority::authorized::Authorized;
use crate::authority::decision::Decision;
use crate::fault::Fault;
use crate::tags::{self, BUCKET_TAGS_MAX};

/// Says which tags a bucket has.
pub fn get(decision: &Decision) -> Result<GetBucketTaggingOutput, Fault> {
    match decision.config(ConfigKind::Tags)? {
        Some(BucketConfig::Tags(tags)) => Ok(GetBucketTaggingOutput { tag_set: tags::shown(tags) }),
        _ => Err(s3_error!(NoSuchTagSet, "The TagSet does not exist").into()),
    }
}

/// Gives a bucket these tags and no others.
pub async fn put(mut authorized: Authorized, input: PutBucketTaggingInput) -> Result<(), Fault> {
    let tags = tags::of_set(input.tagging.tag_set, BUCKET_TAGS_MAX)?;
    if tags.is_empty() {
        return authorized.remove_config(ConfigKind::Tags).await;
    }
    authorized.put_config(BucketConfig::Tags(tags)).await
}
