//! Multipart uploads: an object that comes in parts, in any order and side by side, and is there once it is completed.
//!
//! ```text
//! create -> upload --part, part_copy--> parts, each content of its own
//!                    |
//!                    +-- complete -> the parts judged, a manifest of them filled, the version made: 200
//!                    +-- abort    -> nobody finds it any more
//! ```
//!
//! Parts take the same ways to the drives as objects ([`store`](cairn_objects::write)). What is known of an upload stands in
//! rows; nothing is kept here between two requests, so any gateway may serve any of them.
//!
//! - [`create`], [`part`], [`part_copy`], [`complete`], [`abort()`]: the life of an upload
//! - [`list`], [`list_parts`]: what is under way
//! - [`checksum`]: which checksums go together, and what they become. Pure

pub mod checksum;
pub mod complete;
pub mod create;
pub mod list_parts;
pub mod list_uploads;
pub mod upload_part;
pub mod upload_part_copy;

use cairn_iam::is_user_id;
use cairn_metadata::query;
use cairn_objects::UploadRef;
use cairn_state_machine::Refusal;
use cairn_state_machine::operation::Operation;
use cairn_state_machine::rows::upload::{UploadId, UploadRow};
use s3s::dto::{AbortMultipartUploadOutput, Initiator, Owner};

use crate::authz::authorized_write::AuthorizedWrite;
use crate::authz::decision::Decision;
use crate::protocol::error::GatewayError;
use crate::protocol::grants;

/// An upload that is under way, in one view of the rows.
#[derive(Debug)]
struct Found {
    named: UploadRef,
    row: UploadRow,
}

fn no_such_upload() -> GatewayError {
    GatewayError::from(Refusal::NoSuchUpload)
}

/// The upload that a client names; what is no name of ours names none.
fn upload_id(sent: &str) -> Result<UploadId, GatewayError> {
    sent.parse().map(UploadId).map_err(|_| no_such_upload())
}

/// The upload that was authorized, which may not exist.
fn named(decision: &Decision) -> Result<UploadRef, GatewayError> {
    let target = decision.target();
    Ok(UploadRef { bucket: target.bucket, key: target.key()?, upload: upload_id(target.upload_id())? })
}

/// Finds the upload that was authorized.
fn find(decision: &Decision) -> Result<Found, GatewayError> {
    let named = named(decision)?;
    let row = query::upload(decision.view(), named.bucket, &named.key, named.upload)?.ok_or_else(no_such_upload)?;
    Ok(Found { named, row })
}

/// Who began an upload, of a bucket with this owner. What was written before there were users is the name of a key.
fn initiator(row: &UploadRow, owner: &Owner) -> Initiator {
    let id = row.initiator.clone();
    let display_name = match (is_user_id(&id), owner.id.as_ref() == Some(&id)) {
        (_, true) => owner.display_name.clone(),
        (true, false) => grants::owner_to_s3(&id, "").display_name,
        (false, false) => Some(id.clone()),
    };
    Initiator { id: Some(id), display_name }
}

/// Gives an upload up. What its parts hold goes a little later.
pub async fn abort(mut authorized: AuthorizedWrite) -> Result<AbortMultipartUploadOutput, GatewayError> {
    let abort = |decision: &Decision| {
        let UploadRef { bucket, key, upload } = find(decision)?.named;
        Ok(Operation::AbortUpload { bucket, key, upload })
    };
    authorized.commit(abort).await?;
    Ok(AbortMultipartUploadOutput::default())
}
