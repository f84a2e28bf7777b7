//! Sends one version to the target, in parts if it is large. No metadata view stays open while waiting for the target.

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use cairn_core::ObjectKey;
use cairn_core::share::FairPermit;
use cairn_core::units::{MIB, PARTS_MAX};
use cairn_metadata::query;
use cairn_objects::{ObjectError, ReadSource};
use cairn_s3_client::{ErrorKind, ObjectHead, S3Error, is_etag_of};
use cairn_state_machine::operation::VersionChoice;
use cairn_state_machine::rows::lock::VersionLock;
use cairn_state_machine::rows::object::{Attributes, ObjectRow};
use cairn_state_machine::rows::replication::SOURCE_HEADER;
use futures::{StreamExt, TryStreamExt, stream};

use super::Worker;
use super::error::AttemptError;
use super::resume::OpenUpload;
use super::state::Source;
use crate::backoff::Backoff;
use crate::properties::Properties;
use crate::target::UPLOAD_BYTES;
use crate::window::permits;

/// The size of a part, unless the object needs larger ones.
pub(super) const PART_BYTES: u64 = 8 * MIB;

const PARTS_IN_FLIGHT: usize = 4;

/// Only uploads of at least this size are recorded for resuming. The parts of a smaller object are all sent at once, so resuming
/// would not be worth the two proposals that recording costs.
const RESUMABLE_BYTES_MIN: u64 = PARTS_IN_FLIGHT as u64 * PART_BYTES + 1;

/// A part is retried for about half a minute, so that a short outage does not restart a large upload.
const PART_ATTEMPTS_MAX: u32 = 9;

pub(super) type Version<'a> = (&'a ObjectKey, &'a ObjectRow, &'a Attributes);

/// The header by which a write or delete requires the replica to be as it was observed.
pub(super) struct Condition((String, String));

impl Condition {
    pub(super) fn of(remote: Option<&ObjectHead>) -> Self {
        Self(match remote {
            Some(remote) => ("if-match".to_owned(), format!("\"{}\"", remote.etag)),
            None => ("if-none-match".to_owned(), "*".to_owned()),
        })
    }

    /// Sends a request with this condition and `source_mark`. Retries without the condition if the server does not implement it.
    pub(super) async fn send<F: Future<Output = Result<(), S3Error>>>(
        &self,
        request: impl Fn(Vec<(String, String)>) -> F,
    ) -> Result<(), S3Error> {
        match request(vec![self.0.clone(), source_mark()]).await {
            Err(error) if error.status == 501 => request(vec![source_mark()]).await,
            result => result,
        }
    }
}

impl Worker<'_> {
    /// Sends a version to the target, and returns its size.
    pub(super) async fn upload(
        &self,
        version: Version<'_>,
        mut properties: Properties,
        condition: &Condition,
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
                ..=PART_BYTES => self.put_whole(version, headers, condition).await,
                _ => self.put_parts(version, headers, condition).await,
            };
            match result {
                Err(AttemptError::NoObjectLock(_)) if properties.lock != VersionLock::default() => {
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
        condition: &Condition,
    ) -> Result<(), AttemptError> {
        let _memory = self.reserve(attributes.size).await;
        let body = self.read(version, 0..attributes.size).await?;
        let put = |more| self.remote.put(key.as_str(), [headers.clone(), more].concat(), body.clone());
        Ok(condition.send(put).await?)
    }

    async fn put_parts(
        &self,
        version @ (key, row, attributes): Version<'_>,
        headers: Vec<(String, String)>,
        condition: &Condition,
    ) -> Result<(), AttemptError> {
        let (size, part_bytes) = (attributes.size, attributes.size.div_ceil(PARTS_MAX.into()).max(PART_BYTES));
        let source = Source::new(self.deps.cluster, key, row);
        let fingerprint = (size >= RESUMABLE_BYTES_MIN).then(|| fingerprint(&source, part_bytes, &headers));
        // Send the replication source header when creating the upload too, so that a target that refuses replicas does so before
        // the parts are transferred.
        let open = self.open_upload(key, [headers, vec![source_mark()]].concat(), fingerprint).await?;
        let parts = (0..size.div_ceil(part_bytes)).map(|index| {
            self.put_part(version, &open, index as usize + 1, index * part_bytes..size.min((index + 1) * part_bytes))
        });
        let etags: Vec<_> = stream::iter(parts).buffered(PARTS_IN_FLIGHT).boxed().try_collect().await?;
        condition.send(|headers| open.upload.complete(&etags, headers)).await?;
        Ok(open.completed(key).await?)
    }

    async fn put_part(
        &self,
        version: Version<'_>,
        OpenUpload { upload, parts, .. }: &OpenUpload<'_>,
        number: usize,
        range: Range<u64>,
    ) -> Result<String, AttemptError> {
        let _memory = self.reserve(range.end - range.start).await;
        let (body, mut backoff) = (self.read(version, range).await?, Backoff::new(self.deps.entropy.clone()));
        // Reuse an uploaded part only if its ETag matches, because any writer to the target may have replaced it.
        if let Some(etag) = parts.get(&number)
            && is_etag_of(etag, &body).await
        {
            return Ok(etag.clone());
        }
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

    /// Whether sending the version would give its replica this MD5 digest as its ETag.
    pub(super) async fn has_digest(
        &self,
        version @ (_, _, attributes): Version<'_>,
        etag: &str,
    ) -> Result<bool, AttemptError> {
        if attributes.size > PART_BYTES {
            // A large object is too expensive to hash. If it was uploaded here in parts, assume that it matches. Otherwise its
            // own ETag is its MD5, which the caller has already found to differ.
            return Ok(attributes.etag.parts.is_some());
        }
        let _memory = self.reserve(attributes.size).await;
        Ok(is_etag_of(etag, &self.read(version, 0..attributes.size).await?).await)
    }

    async fn reserve(&self, bytes: u64) -> FairPermit {
        self.target.uploads.acquire(self.share, permits(bytes.min(UPLOAD_BYTES))).await
    }

    /// Reads a range of the version into a new buffer, so that a slow target holds none of the memory reserved for clients'
    /// reads.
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

fn source_mark() -> (String, String) {
    (SOURCE_HEADER.to_owned(), "true".to_owned())
}

/// Uploads of a key with equal fingerprints have the same parts, and yield the same object.
fn fingerprint(source: &Source, part_bytes: u64, headers: &[(String, String)]) -> [u8; 32] {
    let encoded =
        serde_json::to_vec(&(source.to_string(), part_bytes, headers)).expect("these are strings and a number");
    blake3::hash(&encoded).into()
}
