//! Sends one version to the target, in parts if it is large. No view is held while the target is waited for.

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use cairn_core::ObjectKey;
use cairn_core::units::{MIB, PARTS_MAX};
use cairn_metadata::query;
use cairn_objects::{ObjectError, ReadSource};
use cairn_s3_client::{ErrorKind, S3Error, Upload};
use cairn_state_machine::operation::VersionChoice;
use cairn_state_machine::rows::lock::VersionLock;
use cairn_state_machine::rows::object::{Attributes, ObjectRow};
use cairn_state_machine::rows::replication::Stamp;
use futures::{StreamExt, TryStreamExt, stream};

use super::Worker;
use super::error::AttemptError;
use crate::backoff::Backoff;
use crate::properties::Properties;
use crate::target::SLOTS;

/// The size of a part, unless the object needs larger ones. A slot of the target stands for this much memory.
pub(super) const PART_BYTES: u64 = 8 * MIB;

const PARTS_IN_FLIGHT: usize = 4;

/// A part is retried for about half a minute, so that a short outage does not restart a large upload.
const PART_ATTEMPTS_MAX: u32 = 9;

type Version<'a> = (&'a ObjectKey, &'a ObjectRow, &'a Attributes);

/// What the request that replaces or deletes a replica carries.
pub(super) struct Commit {
    pub stamp: Stamp,
    pub condition: Option<(String, String)>,
}

impl Commit {
    /// Repeats the request without its condition if the server does not implement that.
    pub(super) async fn send<F: Future<Output = Result<(), S3Error>>>(
        &self,
        request: impl Fn(Vec<(String, String)>) -> F,
    ) -> Result<(), S3Error> {
        let stamp = self.stamp.headers();
        match request(self.condition.iter().cloned().chain(stamp.clone()).collect()).await {
            Err(error) if error.status == 501 && self.condition.is_some() => request(stamp).await,
            result => result,
        }
    }
}

/// Aborts an upload that was not completed, also if its task is dropped.
struct AbortOnDrop(Option<Upload>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        let Some((upload, runtime)) = self.0.take().zip(tokio::runtime::Handle::try_current().ok()) else { return };
        runtime.spawn(async move {
            if let Err(error) = upload.abort().await {
                tracing::debug!(%error, "cannot abort a multipart upload on a replication target");
            }
        });
    }
}

impl Worker<'_> {
    /// Returns the number of bytes.
    pub(super) async fn upload(
        &self,
        version: Version<'_>,
        mut properties: Properties,
        commit: &Commit,
    ) -> Result<u64, AttemptError> {
        let attributes = version.2;
        if attributes.encryption.as_ref().is_some_and(|encryption| encryption.master.is_none()) {
            return Err(AttemptError::Permanent("the object is encrypted with a customer's key (SSE-C)".to_owned()));
        }
        loop {
            let mut headers = properties.to_headers(attributes.tags.as_deref().unwrap_or_default())?;
            if attributes.encryption.is_some() {
                headers.push(("x-amz-server-side-encryption".to_owned(), "AES256".to_owned()));
            }
            let result = match attributes.size {
                ..=PART_BYTES => self.put_whole(version, headers, commit).await,
                _ => self.put_parts(version, headers, commit).await,
            };
            match result {
                // A bucket without Object Lock refuses these headers.
                Err(AttemptError::Permanent(reason))
                    if properties.lock != VersionLock::default() && is_lock_missing(&reason) =>
                {
                    properties.lock = VersionLock::default();
                }
                result => return result.map(|()| attributes.size),
            }
        }
    }

    async fn put_whole(
        &self,
        version @ (key, _, attributes): Version<'_>,
        headers: Vec<(String, String)>,
        commit: &Commit,
    ) -> Result<(), AttemptError> {
        let _slot = self.slots(1).await;
        let body = self.read(version, 0..attributes.size).await?;
        let put = |more| self.remote.put(key.as_str(), [headers.clone(), more].concat(), body.clone());
        Ok(commit.send(put).await?)
    }

    async fn put_parts(
        &self,
        version @ (key, _, attributes): Version<'_>,
        headers: Vec<(String, String)>,
        commit: &Commit,
    ) -> Result<(), AttemptError> {
        let upload = self.remote.create_upload(key.as_str(), headers).await?;
        let mut guard = AbortOnDrop(Some(upload.clone()));
        let (size, part_bytes) = (attributes.size, attributes.size.div_ceil(PARTS_MAX.into()).max(PART_BYTES));
        let parts = (0..size.div_ceil(part_bytes)).map(|index| {
            self.put_part(version, &upload, index as usize + 1, index * part_bytes..size.min((index + 1) * part_bytes))
        });
        let etags: Vec<_> = stream::iter(parts).buffered(PARTS_IN_FLIGHT).boxed().try_collect().await?;
        self.announce_write().await?;
        commit.send(|headers| upload.complete(&etags, headers)).await?;
        guard.0 = None;
        Ok(())
    }

    async fn put_part(
        &self,
        version: Version<'_>,
        upload: &Upload,
        number: usize,
        range: Range<u64>,
    ) -> Result<String, AttemptError> {
        let _slots = self.slots((range.end - range.start).div_ceil(PART_BYTES).min(SLOTS as u64) as u32).await;
        let (body, mut backoff) = (self.read(version, range).await?, Backoff::new(self.deps.entropy.clone()));
        for _ in 1..PART_ATTEMPTS_MAX {
            match upload.put_part(number, body.clone()).await {
                Err(error) if error.kind == ErrorKind::Transient && error.code != "NoSuchUpload" => {
                    backoff.wait().await
                }
                result => return Ok(result?),
            }
        }
        Ok(upload.put_part(number, body).await?)
    }

    /// Copies the bytes, so that they hold none of the memory that is reserved for clients' reads.
    async fn read(&self, (key, row, _): Version<'_>, range: Range<u64>) -> Result<Bytes, AttemptError> {
        let view = self.deps.client.read().await.map_err(ObjectError::from)?;
        let row =
            query::version(&view, self.id.0, key, VersionChoice::Exactly(row.version)).map_err(ObjectError::from)?;
        let (attributes, content) = row.as_ref().and_then(ObjectRow::object).ok_or(AttemptError::Raced)?;
        let cipher = self.deps.objects.keys().unwrap_key(attributes.encryption.as_ref(), None).await?;
        let mut bytes = BytesMut::with_capacity((range.end - range.start) as usize);
        let mut body = self.deps.objects.read(ReadSource { view, content: content.clone(), cipher }, range).await?;
        while let Some(step) = body.try_next().await.map_err(|error| AttemptError::Suspect(error.to_string()))? {
            bytes.extend_from_slice(&step);
        }
        Ok(bytes.freeze())
    }
}

/// AWS, MinIO and Cairn share no error code for this, but the wording.
pub(super) fn is_lock_missing(reason: &str) -> bool {
    reason.replace(' ', "").contains("missingObjectLockConfiguration")
}
