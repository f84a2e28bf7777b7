//! Removing a bucket. One that has nothing but unfinished uploads goes, and they with it, as in S3: they are aborted in
//! steps, and then the bucket is removed if it is still empty.

use cairn_metadata::query::{self, UploadsEntry, UploadsRequest};
use cairn_objects::ObjectError;
use cairn_state_machine::operation::Operation;
use cairn_state_machine::row::Row;
use cairn_state_machine::rows::bucket::{BucketLedgerRow, Versioning};
use cairn_state_machine::{Outcome, Refusal};
use s3s::s3_error;

use crate::authz::authorized_write::AuthorizedWrite;
use crate::authz::decision::Decision;
use crate::context::Context;
use crate::protocol::error::{GatewayError, unexpected};

/// How many uploads are aborted at once. With the longest keys and guards they fill about 60 % of a proposal.
const ABORTED_AT_ONCE: usize = 512;

/// How often that is done for one request. Whoever has begun more uploads than that, or goes on beginning them, hears that
/// the bucket is not empty, and asks again.
const ROUNDS_MAX: usize = 48;

/// Removes a bucket without versions.
pub async fn delete(context: &Context, mut authorized: AuthorizedWrite) -> Result<(), GatewayError> {
    for _ in 0..ROUNDS_MAX {
        match authorized.propose(|decision| Ok(Operation::DeleteBucket { id: decision.bucket() })).await? {
            Outcome::Done => return Ok(()),
            Outcome::Refused(Refusal::BucketNotEmpty) => {}
            Outcome::Refused(refusal) => return Err(refusal.into()),
            other => return Err(unexpected("a bucket's end", &other)),
        }
        if !abort_some(context, authorized.peek().await?).await? {
            break;
        }
    }
    match authorized.decide().await?.target().row.versioning {
        Versioning::Off => Err(s3_error!(BucketNotEmpty).into()),
        // A bucket that lists no object may have versions and markers: people wonder.
        Versioning::Enabled | Versioning::Suspended => Err(s3_error!(
            BucketNotEmpty,
            "The bucket you tried to delete is not empty. You must delete all versions in the bucket."
        )
        .into()),
    }
}

/// Aborts some uploads of a bucket that has nothing else; false where it has, or where there are none.
async fn abort_some(context: &Context, decision: &Decision) -> Result<bool, GatewayError> {
    let (view, bucket, guard) = (decision.view(), decision.bucket(), decision.guard()?);
    let versions = BucketLedgerRow::get(view, &bucket)?.ok_or(ObjectError::NoSuchBucket)?.versions;
    if versions > 0 {
        return Ok(false);
    }
    let request = UploadsRequest { bucket, prefix: "", delimiter: None, start_after: None, limit: ABORTED_AT_ONCE };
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
    let any = !aborts.is_empty();
    for outcome in context.client.propose(aborts).await? {
        match outcome {
            // One that is gone by now was completed, or aborted by somebody else.
            Outcome::Done | Outcome::Refused(Refusal::NoSuchUpload | Refusal::AuthorizationChanged) => {}
            Outcome::Refused(refusal) => return Err(refusal.into()),
            other => return Err(unexpected("the end of an upload", &other)),
        }
    }
    Ok(any)
}
