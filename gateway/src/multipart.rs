//! Multipart uploads: an object that comes in parts, in any order and side by side, and is there once it is completed.
//!
//! ```text
//! create -> upload --part, part_copy--> parts, each content of its own
//!                    |
//!                    +-- complete -> the parts judged, a manifest of them filled, the version made: 200
//!                    +-- abort    -> nobody finds it any more
//! ```
//!
//! Parts take the same ways to the drives as objects ([`store`](crate::object::store)). What is known of an upload stands in
//! rows; nothing is kept here between two requests, so any gateway may serve any of them.
//!
//! - [`create`], [`part`], [`part_copy`], [`complete`], [`abort()`]: the life of an upload
//! - [`list`], [`list_parts`]: what is under way
//! - [`checksum`]: which checksums go together, and what they become. Pure

pub mod checksum;
pub mod complete;
pub mod create;
pub mod list;
pub mod list_parts;
pub mod part;
pub mod part_copy;

use cairn_core::{BucketId, ObjectKey};
use cairn_metadata::query;
use cairn_state_machine::Refusal;
use cairn_state_machine::operation::Operation;
use cairn_state_machine::rows::upload::{UploadId, UploadRow};
use s3s::dto::{AbortMultipartUploadOutput, Initiator, Owner};

use crate::authority::authorized::Authorized;
use crate::authority::decision::Decision;
use crate::authority::{is_user_id, lists};
use crate::fault::Fault;

/// The initiator of an upload that was started by an unsigned request.
pub const ANONYMOUS: &str = "anonymous";

/// The full name of an upload.
#[derive(Debug, Clone)]
pub struct Named {
    /// The bucket.
    pub bucket: BucketId,
    /// The key that the object will have.
    pub key: ObjectKey,
    /// The upload.
    pub upload: UploadId,
}

/// An upload that is under way, in one view of the rows.
#[derive(Debug)]
struct Found {
    named: Named,
    row: UploadRow,
}

fn no_such_upload() -> Fault {
    Fault::of_refusal(Refusal::NoSuchUpload)
}

/// The upload that a client names; what is no name of ours names none.
fn upload_id(sent: &str) -> Result<UploadId, Fault> {
    sent.parse().map(UploadId).map_err(|_| no_such_upload())
}

/// The upload that was authorized, which may not exist.
fn named(decision: &Decision) -> Result<Named, Fault> {
    let target = decision.target();
    Ok(Named { bucket: target.bucket, key: target.key()?, upload: upload_id(target.upload_id())? })
}

/// Finds the upload that was authorized.
fn find(decision: &Decision) -> Result<Found, Fault> {
    let named = named(decision)?;
    let row = query::upload(decision.view(), named.bucket, &named.key, named.upload)?.ok_or_else(no_such_upload)?;
    Ok(Found { named, row })
}

/// Who began an upload, of a bucket with this owner. What was written before there were users is the name of a key.
fn initiator(row: &UploadRow, owner: &Owner) -> Initiator {
    let id = row.initiator.clone();
    let display_name = match (is_user_id(&id), owner.id.as_ref() == Some(&id)) {
        (_, true) => owner.display_name.clone(),
        (true, false) => lists::shown_owner(&id, "").display_name,
        (false, false) => Some(id.clone()),
    };
    Initiator { id: Some(id), display_name }
}

/// Gives an upload up. What its parts hold goes a little later.
pub async fn abort(mut authorized: Authorized) -> Result<AbortMultipartUploadOutput, Fault> {
    let abort = |decision: &Decision| {
        let Named { bucket, key, upload } = find(decision)?.named;
        Ok(Operation::AbortUpload { bucket, key, upload })
    };
    authorized.commit(abort).await?;
    Ok(AbortMultipartUploadOutput::default())
}
