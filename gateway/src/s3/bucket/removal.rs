//! DeleteBucket. As in S3, incomplete multipart uploads do not prevent deletion: they are aborted in batches, and the
//! bucket is then deleted if it is still empty.

use cairn_metadata::query::{self, UploadsEntry, UploadsRequest};
use cairn_objects::ObjectError;
use cairn_state_machine::operation::Operation;
use cairn_state_machine::row::Row;
use cairn_state_machine::rows::bucket::{BucketLedgerRow, Versioning};
use cairn_state_machine::{Outcome, Rejection};
use s3s::s3_error;

use crate::authz::authorized_write::AuthorizedWrite;
use crate::authz::decision::Decision;
use crate::context::Context;
use crate::protocol::error::{GatewayError, unexpected};

/// How many uploads one proposal aborts. With the longest keys and guards, they take about 60% of a proposal's size limit.
const ABORT_BATCH_MAX: usize = 512;

/// The maximum number of batches per request. If uploads remain, the client gets BucketNotEmpty and can retry.
const ROUNDS_MAX: usize = 48;

pub async fn delete(context: &Context, mut authorized: AuthorizedWrite) -> Result<(), GatewayError> {
    for _ in 0..ROUNDS_MAX {
        match authorized.propose(|decision| Ok(Operation::DeleteBucket { id: decision.bucket() })).await? {
            Outcome::Done => return Ok(()),
            Outcome::Rejected(Rejection::BucketNotEmpty) => {}
            Outcome::Rejected(rejection) => return Err(rejection.into()),
            other => return Err(unexpected("DeleteBucket", &other)),
        }
        if !abort_batch(context, authorized.peek().await?).await? {
            break;
        }
    }
    match authorized.decide().await?.target().row.versioning {
        Versioning::Off => Err(s3_error!(BucketNotEmpty).into()),
        // Mention versions, because a bucket can list no objects and still hold versions and delete markers.
        Versioning::Enabled | Versioning::Suspended => Err(s3_error!(
            BucketNotEmpty,
            "The bucket you tried to delete is not empty. You must delete all versions in the bucket."
        )
        .into()),
    }
}

/// Aborts one batch of multipart uploads, if any remain. Returns `false` instead if the bucket has object versions.
async fn abort_batch(context: &Context, decision: &Decision) -> Result<bool, GatewayError> {
    let (view, bucket, guard) = (decision.view(), decision.bucket(), decision.guard()?);
    let versions = BucketLedgerRow::get(view, &bucket)?.ok_or(ObjectError::NoSuchBucket)?.versions;
    if versions > 0 {
        return Ok(false);
    }
    let request = UploadsRequest { bucket, prefix: "", delimiter: None, start_after: None, limit: ABORT_BATCH_MAX };
    let page = query::list_uploads(view, &request)?;
    let aborts: Vec<_> = page
        .entries
        .into_iter()
        .filter_map(|entry| match entry {
            UploadsEntry::Upload { key, upload, .. } => {
                Some(guard.clone().protect(Operation::AbortUpload { bucket, key, upload }))
            }
            UploadsEntry::CommonPrefix(_) => None,
        })
        .collect();
    for outcome in context.client.propose(aborts).await? {
        match outcome {
            // NoSuchUpload means that another request completed or aborted the upload.
            Outcome::Done | Outcome::Rejected(Rejection::NoSuchUpload | Rejection::AuthorizationChanged) => {}
            Outcome::Rejected(rejection) => return Err(rejection.into()),
            other => return Err(unexpected("AbortUpload", &other)),
        }
    }
    Ok(true)
}
