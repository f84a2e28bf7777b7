//! Applies the expirations in lifecycle rules.
//!
//! ```text
//! page through a bucket's versions and uploads -> expired by the quorum-confirmed time -> DeleteObject, AbortUpload
//! ```
//!
//! Expiry is decided on slightly stale rows, so the deletion of an object is conditional on its revision. It is rejected if the
//! version has been replaced, has become current or has had its tags changed in the meantime, or if it is locked.

use std::collections::BTreeMap;

use cairn_core::{BucketId, ObjectKey, VersionId, WallTime};
use cairn_jobs::{Context, JobError};
use cairn_metadata::query::{
    self, UploadsEntry, UploadsRequest, UploadsStart, VersionEntry, VersionRequest, VersionStart,
};
use cairn_metadata_jobs::{BucketVisitor, Due, Visited};
use cairn_repair::RewriteContext;
use cairn_state_machine::operation::{Conditions, VersionChoice};
use cairn_state_machine::rows::bucket::Versioning;
use cairn_state_machine::rows::lifecycle::{self, LifecycleRule, upload_expiration};
use cairn_state_machine::rows::migration::Volume;
use cairn_state_machine::rows::upload::UploadId;
use cairn_state_machine::{Operation, Outcome, RowError, RowSource};
use minicbor::{Decode, Encode};
use tokio::time::Instant;

use crate::policy::{self, Policy};
use crate::versions::{PAGE, Version, VersionCursor};

pub(crate) struct Expiration(pub RewriteContext);

impl BucketVisitor for Expiration {
    type Position = ExpirationCursor;

    async fn due(&mut self) -> Result<BTreeMap<BucketId, Due>, JobError> {
        Ok(policy::due(&self.0, |rule| expires_versions(rule) || aborts_uploads(rule))?)
    }

    async fn visit_page(
        &mut self,
        cx: &Context,
        bucket: BucketId,
        mut cursor: ExpirationCursor,
    ) -> Result<Visited<ExpirationCursor>, JobError> {
        let started = Instant::now();
        let Some((view, policy)) = Policy::open(&self.0, bucket).await? else {
            return Ok(Visited::Page { examined: Volume::default(), next: None, first_due: 0 });
        };
        let is_in_uploads = cursor.versions_ended;
        let ExpirationPage { operations, examined, expiries } =
            if is_in_uploads { cursor.uploads_page(&view, &policy)? } else { cursor.versions_page(&view, &policy)? };
        drop(view);
        if !operations.is_empty() {
            let outcomes = self.0.stripes.client.propose(operations).await?;
            cursor.deleted += outcomes.iter().filter(|outcome| !matches!(outcome, Outcome::Rejected(_))).count() as u64;
        }
        let has_ended = is_in_uploads && cursor.after_upload.is_none();
        if has_ended && cursor.deleted > 0 {
            tracing::info!(%bucket, gone = cursor.deleted, "applied lifecycle rules");
        }
        cx.yield_to_clients(started).await;
        Ok(Visited::Page { examined, next: (!has_ended).then_some(cursor), first_due: policy.first_day(expiries) })
    }
}

fn expires_versions(rule: &LifecycleRule) -> bool {
    rule.noncurrent.is_some() || rule.expiration.is_some_and(|it| it != lifecycle::Expiration::Never)
}

fn aborts_uploads(rule: &LifecycleRule) -> bool {
    rule.abort_uploads_days.is_some()
}

#[derive(Debug, Default)]
pub struct ExpirationPage {
    pub operations: Vec<Operation>,
    examined: Volume,
    /// The expiry times of the page's versions or uploads, which determine the day of the next walk. Those that `operations`
    /// deletes are included, so that a rejected deletion is retried the next day.
    expiries: Vec<WallTime>,
}

/// A position in a bucket: first all versions, then all uploads.
#[derive(Debug, Clone, Default, Encode, Decode)]
pub struct ExpirationCursor {
    #[n(0)]
    versions: VersionCursor,
    #[n(1)]
    versions_ended: bool,
    #[n(2)]
    after_upload: Option<(String, UploadId)>,
    #[n(3)]
    deleted: u64,
}

impl ExpirationCursor {
    pub fn versions_page(&mut self, rows: &impl RowSource, policy: &Policy) -> Result<ExpirationPage, RowError> {
        let page = std::mem::take(&mut self.versions).page(rows, policy, expires_versions)?;
        self.versions_ended = page.next.is_none();
        self.versions = page.next.unwrap_or_default();
        let mut found = ExpirationPage { examined: page.examined, ..ExpirationPage::default() };
        for version in page.versions {
            let Some(expiry) = version.expiry(policy) else { continue };
            if expiry <= policy.now {
                // `None` means a current delete marker that still hides older versions. Record no expiry for it, because it
                // cannot be removed until the bucket changes.
                let Some(operation) = deletion(rows, policy, version)? else { continue };
                found.operations.push(operation);
            }
            found.expiries.push(expiry);
        }
        Ok(found)
    }

    fn uploads_page(&mut self, rows: &impl RowSource, policy: &Policy) -> Result<ExpirationPage, RowError> {
        let bucket = policy.bucket;
        let start_after = self.after_upload.take().map(|(key, upload)| UploadsStart::Upload { key, upload });
        let mut found = ExpirationPage::default();
        let Some(prefix) = policy.prefix(aborts_uploads) else { return Ok(found) };
        let request = UploadsRequest { bucket, prefix, delimiter: None, start_after, limit: PAGE };
        let page = query::list_uploads(rows, &request)?;
        for entry in page.entries {
            let UploadsEntry::Upload { key, upload, row } = entry else { continue };
            let expiry = upload_expiration(
                &policy.rules,
                policy.day,
                key.as_str(),
                policy.clock.period_start(row.initiated, upload.0.index),
            );
            let Some((expiry, _)) = expiry else { continue };
            found.expiries.push(expiry);
            if expiry <= policy.now {
                found.operations.push(Operation::AbortUpload { bucket, key, upload });
            }
        }
        self.after_upload = page.next.map(|next| match next {
            UploadsStart::Upload { key, upload } => (key, upload),
            _ => unreachable!("a listing without a delimiter ends at an upload"),
        });
        Ok(found)
    }
}

/// How to delete a version that has expired.
fn deletion(rows: &impl RowSource, policy: &Policy, expired: Version) -> Result<Option<Operation>, RowError> {
    let Version { key, row, newer, .. } = expired;
    let is_current = newer.is_none();
    let version = match row.object() {
        None if is_current && !is_only_version(rows, policy.bucket, &key, row.version)? => return Ok(None),
        // In a versioned bucket this adds a delete marker, provided that the version is still current.
        Some(_) if is_current && policy.versioning != Versioning::Off => VersionChoice::Newest,
        _ => VersionChoice::Exactly(row.version),
    };
    // Require the revision only for an object, because a delete marker would always fail that condition.
    let conditions = Conditions { revision: row.object().map(|_| row.revision()), ..Conditions::default() };
    Ok(Some(Operation::DeleteObject { bucket: policy.bucket, key, version, conditions, bypass: None }))
}

fn is_only_version(
    rows: &impl RowSource,
    bucket: BucketId,
    key: &ObjectKey,
    version: VersionId,
) -> Result<bool, RowError> {
    let start_after = Some(VersionStart::Version { key: key.as_str().to_owned(), version });
    let request = VersionRequest { bucket, prefix: key.as_str(), delimiter: None, start_after, limit: 1 };
    let next = query::list_versions(rows, &request)?.entries.into_iter().next();
    Ok(!matches!(next, Some(VersionEntry::Version { key: next, .. }) if next == *key))
}
