//! Multipart uploads, and AbortMultipartUpload.
//!
//! ```text
//! create -> upload_part, upload_part_copy -+-> complete: validate the parts, fill a manifest, create the version
//!                                          +-> abort
//! ```
//!
//! Parts are written in the same way as objects ([`cairn_objects::write`]). All state of an upload is in the metadata,
//! so any gateway can serve any of its requests.

pub mod checksum;
pub mod complete;
pub mod create;
pub mod list_parts;
pub mod list_uploads;
pub mod upload_part;
pub mod upload_part_copy;

use cairn_metadata::query;
use cairn_objects::encryption::EncryptionError;
use cairn_objects::{ObjectError, UploadRef};
use cairn_state_machine::Rejection;
use cairn_state_machine::operation::Operation;
use cairn_state_machine::rows::upload::{UploadId, UploadRow};
use s3s::dto::{AbortMultipartUploadOutput, Initiator, Owner};
use s3s::s3_error;

use crate::authz::authorized_write::AuthorizedWrite;
use crate::authz::decision::Decision;
use crate::protocol::error::GatewayError;
use crate::protocol::grants;

#[derive(Debug)]
struct FoundUpload {
    upload_ref: UploadRef,
    row: UploadRow,
}

fn no_such_upload() -> GatewayError {
    GatewayError::from(Rejection::NoSuchUpload)
}

/// As on AWS, a wrong SSE-C key is InvalidRequest for a multipart upload, but AccessDenied for an object.
fn upload_key_error(error: ObjectError) -> GatewayError {
    match error {
        ObjectError::Encryption(EncryptionError::WrongCustomerKey) => {
            s3_error!(InvalidRequest, "The provided encryption parameters did not match the ones used originally.")
                .into()
        }
        other => other.into(),
    }
}

/// Parses an upload id. A malformed id means NoSuchUpload.
fn upload_id(sent: &str) -> Result<UploadId, GatewayError> {
    UploadId::from_client(sent).ok_or_else(no_such_upload)
}

/// Identifies the upload that the authorized request names. Does not check that the upload exists.
fn upload_ref(decision: &Decision) -> Result<UploadRef, GatewayError> {
    let target = decision.target();
    Ok(UploadRef { bucket: target.bucket, key: target.key()?, upload: upload_id(target.upload_id())? })
}

fn find(decision: &Decision) -> Result<FoundUpload, GatewayError> {
    let reference = upload_ref(decision)?;
    let row = query::upload(decision.view(), reference.bucket, &reference.key, reference.upload)?
        .ok_or_else(no_such_upload)?;
    Ok(FoundUpload { upload_ref: reference, row })
}

fn initiator(row: &UploadRow) -> Initiator {
    let Owner { id, display_name } = grants::owner_to_s3(&row.initiator);
    Initiator { id, display_name }
}

/// Aborts an upload. Its parts are garbage-collected later.
pub async fn abort(mut authorized: AuthorizedWrite) -> Result<AbortMultipartUploadOutput, GatewayError> {
    let abort = |decision: &Decision| {
        let UploadRef { bucket, key, upload } = find(decision)?.upload_ref;
        Ok(Operation::AbortUpload { bucket, key, upload })
    };
    authorized.commit(abort).await?;
    Ok(AbortMultipartUploadOutput::default())
}
