//! GetObjectTagging, PutObjectTagging and DeleteObjectTagging.

use cairn_state_machine::Outcome;
use cairn_state_machine::operation::Operation;
use s3s::dto::{DeleteObjectTaggingOutput, GetObjectTaggingOutput, PutObjectTaggingInput, PutObjectTaggingOutput};

use crate::authz::authorized_write::AuthorizedWrite;
use crate::authz::decision::Decision;
use crate::protocol::error::{GatewayError, unexpected};
use crate::protocol::tags::{self, OBJECT_TAGS_MAX, Tags};

pub fn get(decision: &Decision) -> Result<GetObjectTaggingOutput, GatewayError> {
    let found = decision.object()?;
    let tag_set = tags::to_tag_set(found.attributes.tags.unwrap_or_default());
    Ok(GetObjectTaggingOutput { tag_set, version_id: found.version_id })
}

pub async fn put(
    mut authorized: AuthorizedWrite,
    input: PutObjectTaggingInput,
) -> Result<PutObjectTaggingOutput, GatewayError> {
    let tags = tags::from_tag_set(input.tagging.tag_set, OBJECT_TAGS_MAX)?;
    authorized.body_tags = Some(tags.clone());
    let version_id = set(authorized, tags).await?;
    Ok(PutObjectTaggingOutput { version_id })
}

pub async fn delete(authorized: AuthorizedWrite) -> Result<DeleteObjectTaggingOutput, GatewayError> {
    let version_id = set(authorized, Tags::new()).await?;
    Ok(DeleteObjectTaggingOutput { version_id })
}

async fn set(mut authorized: AuthorizedWrite, tags: Tags) -> Result<Option<String>, GatewayError> {
    let decision = authorized.peek().await?;
    let target = decision.target().clone();
    let (bucket, key, version) = (target.bucket, target.key()?, decision.version()?);
    let operation = Operation::SetObjectTags { bucket, key, version, tags: (!tags.is_empty()).then_some(tags) };
    match authorized.commit(|_| Ok(operation.clone())).await? {
        // The null version's id is returned only if the request named it.
        outcome @ Outcome::AttributesUpdated { null: false, .. } => Ok(outcome.version_id()),
        Outcome::AttributesUpdated { null: true, .. } => Ok(target.version_id().map(str::to_owned)),
        other => Err(unexpected("SetObjectTags", &other)),
    }
}
