//! Reads remote objects in ranges of bounded size. If the object changes after the first range, the later ones fail.

use std::ops::Range;

use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt};
use http::{Method, StatusCode};
use tokio_util::task::AbortOnDropHandle;

use crate::{ErrorKind, ObjectHead, ObjectRef, RemoteBucket, Request, S3Error};

/// The most that one request reads. A download buffers up to [`RANGES_AHEAD`] of these.
pub const RANGE_BYTES: u64 = 4 << 20;
const RANGES_AHEAD: usize = 2;

pub struct Download {
    pub head: ObjectHead,
    /// Yields exactly the bytes of the requested range that lie within the object, or an error.
    pub body: BoxStream<'static, Result<Bytes, S3Error>>,
}

cairn_core::opaque_debug!(Download, head);

impl RemoteBucket {
    /// A response to HEAD has no error document, so a missing bucket may look like a missing key, and wrong credentials
    /// like a refusal of this object. [`Self::check`] tells them apart.
    pub async fn head(&self, object: ObjectRef<'_>) -> Result<ObjectHead, S3Error> {
        ObjectHead::parse(self.client.send(self.read_request(Method::HEAD, object)).await?.into_parts().0.headers, None)
    }

    /// Like [`Self::head`], with the size of one part. Parts are numbered from 1.
    pub async fn head_part(&self, object: ObjectRef<'_>, part: u32) -> Result<ObjectHead, S3Error> {
        let request = self.read_request(Method::HEAD, object).query("partNumber", part);
        ObjectHead::parse(self.client.send(request).await?.into_parts().0.headers, None)
    }

    /// Reads the object, or as much of `range` as lies within it. A read of up to [`RANGE_BYTES`] takes one request.
    pub async fn get(&self, object: ObjectRef<'_>, range: Option<Range<u64>>) -> Result<Download, S3Error> {
        let Range { start, end } = range.unwrap_or(0..u64::MAX);
        let empty = |head| Download { head, body: stream::empty().boxed() };
        if start >= end {
            return self.head(object).await.map(empty);
        }
        let (head, first) = match self.get_range(object, start..end.min(start.saturating_add(RANGE_BYTES))).await {
            // An empty object returns 416 for every range, so check the size with a HEAD request.
            Err(error) if error.status == 416 => {
                let head = self.head(object).await?;
                let changed = || S3Error::new(ErrorKind::Changed, "the object changed while it was read");
                return if head.size <= start { Ok(empty(head)) } else { Err(changed()) };
            }
            result => result?,
        };
        let (end, size) = (end.min(head.size), head.size);
        // Make the later ranges conditional on the ETag, so that all come from the same object. Naming the version would need
        // another permission, so that is done only if the caller did.
        let (bucket, key, version) = (self.clone(), object.key.to_owned(), object.version.map(str::to_owned));
        let etag = head.etag.clone();
        let rest = stream::iter((start + first.len() as u64..end).step_by(RANGE_BYTES as usize)).map(move |start| {
            let (bucket, key, version, etag) = (bucket.clone(), key.clone(), version.clone(), etag.clone());
            // Fetch in a separate task, so that the download continues while the consumer is busy with the previous range.
            let task = AbortOnDropHandle::new(tokio::spawn(async move {
                let object = ObjectRef { key: &key, version: version.as_deref(), etag: Some(&etag) };
                match bucket.get_range(object, start..end.min(start.saturating_add(RANGE_BYTES))).await? {
                    (head, bytes) if head.size == size => Ok(bytes),
                    _ => Err(S3Error::new(ErrorKind::Changed, "the object's size changed while it was read")),
                }
            }));
            async move { task.await.map_err(|error| S3Error::new(ErrorKind::Transient, error))? }
        });
        Ok(Download { head, body: stream::iter([Ok(first)]).chain(rest.buffered(RANGES_AHEAD)).boxed() })
    }

    /// The tags, sorted by name.
    pub async fn tags(&self, object: ObjectRef<'_>) -> Result<Vec<(String, String)>, S3Error> {
        let request = self.read_request(Method::GET, ObjectRef { etag: None, ..object }).query("tagging", "");
        let document = self.client.document(request, "Tagging").await?;
        let tags = document.all("TagSet").flat_map(|set| set.all("Tag"));
        let tags = tags.map(|tag| Some((tag.text("Key")?.to_owned(), tag.text("Value")?.to_owned())));
        let mut tags: Vec<_> = tags.collect::<Option<_>>().ok_or_else(|| S3Error::malformed("tag"))?;
        tags.sort();
        Ok(tags)
    }

    fn read_request(&self, method: Method, object: ObjectRef<'_>) -> Request {
        let request = self.object_request(method, object.key).query_if("versionId", object.version);
        request.headers(object.etag.map(|etag| ("if-match", format!("\"{etag}\""))))
    }

    async fn get_range(&self, object: ObjectRef<'_>, range: Range<u64>) -> Result<(ObjectHead, Bytes), S3Error> {
        let header = ("range", format!("bytes={}-{}", range.start, range.end - 1));
        let request = self.read_request(Method::GET, object).download(range.end - range.start);
        let (response, body) = self.client.send(request.headers([header])).await?.into_parts();
        // The size of a response is not known in advance, so it is charged to the bandwidth limit afterwards.
        self.client.bandwidth.acquire(body.len() as u64).await;
        let content_range = || {
            let text = response.headers.get("content-range")?.to_str().ok()?.strip_prefix("bytes ")?;
            Some((text.split_once('-')?.0.parse().ok()?, text.split_once('/')?.1.parse().ok()?))
        };
        let received = if response.status == StatusCode::OK { Some((0, body.len() as u64)) } else { content_range() };
        let is_exact = |&(start, size): &(u64, u64)| {
            start == range.start && range.end.min(size).checked_sub(start) == Some(body.len() as u64)
        };
        let (_, size) = received.filter(is_exact).ok_or_else(|| S3Error::malformed("Content-Range"))?;
        let head = ObjectHead::parse(response.headers, Some(size))?;
        if object.etag.is_some_and(|etag| etag != head.etag) {
            return Err(S3Error::new(ErrorKind::Changed, "the object changed while it was read"));
        }
        Ok((head, body))
    }
}
