//! Writing and deleting remote objects.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use cairn_core::units::PARTS_MAX;
use cairn_md5::Md5;
use http::Method;
use tokio_util::task::AbortOnDropHandle;

use crate::xml::{Element, escape};
use crate::{ErrorKind, RemoteBucket, RemoteRetention, Request, S3Error};

/// Hashing yields to other tasks after this many bytes, which take about half a millisecond.
const HASH_STEP_BYTES: usize = 256 << 10;

const ETAG_BYTES_MAX: usize = 128;

/// The limit for one ListParts response. It is this large because MinIO lists all 10,000 parts in one page.
const PARTS_PAGE_BYTES_MAX: u64 = 4 << 20;

/// Adds Content-MD5, which protects the body and which buckets with Object Lock require.
pub(crate) async fn with_digest(request: Request) -> Result<Request, S3Error> {
    if request.signs_body || (request.body.is_empty() && request.method != Method::PUT) {
        return Ok(request);
    }
    let body = request.body.clone();
    let hash = async move { md5_of(&body).await };
    // Hash a large body in its own task. Otherwise the concurrent uploads of one caller would share a core.
    let digest = match request.body.len() > HASH_STEP_BYTES {
        true => AbortOnDropHandle::new(tokio::spawn(hash))
            .await
            .map_err(|error| S3Error::new(ErrorKind::Transient, error))?,
        false => hash.await,
    };
    Ok(request.headers([("content-md5", STANDARD.encode(digest))]))
}

async fn md5_of(body: &[u8]) -> [u8; 16] {
    let mut md5 = Md5::default();
    for step in body.chunks(HASH_STEP_BYTES) {
        md5.update(step);
        tokio::task::yield_now().await;
    }
    md5.finish()
}

/// A multipart upload. Dropping it leaves its parts on the server.
#[derive(Debug, Clone)]
pub struct Upload {
    bucket: RemoteBucket,
    key: String,
    id: String,
}

/// Whether `etag` is the MD5 of `body`. Always false for a server whose ETags are not MD5 digests.
pub async fn is_etag_of(etag: &str, body: &[u8]) -> bool {
    u128::from_str_radix(etag.trim_matches('"'), 16) == Ok(u128::from_be_bytes(md5_of(body).await))
}

impl RemoteBucket {
    /// `headers` describe the object, and hold any conditions.
    pub async fn put(&self, key: &str, headers: Vec<(String, String)>, body: Bytes) -> Result<(), S3Error> {
        let response = self.client.send(self.object_request(Method::PUT, key).headers(headers).body(body)).await?;
        // Require an ETag, because a web server that is not S3 may also respond with 200.
        response.headers().get("etag").map(drop).ok_or_else(|| S3Error::malformed("ETag"))
    }

    /// Deletes a key. A missing key is not an error, unless `headers` include `If-Match`.
    pub async fn delete(&self, key: &str, headers: Vec<(String, String)>) -> Result<(), S3Error> {
        let is_conditional = headers.iter().any(|(name, _)| name == "if-match");
        match self.client.send(self.object_request(Method::DELETE, key).headers(headers)).await {
            Err(error) if is_conditional || error.kind != ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    pub async fn put_retention(&self, key: &str, version: &str, retention: RemoteRetention) -> Result<(), S3Error> {
        let (mode, until) = retention.format()?;
        let body = format!("<Retention><Mode>{mode}</Mode><RetainUntilDate>{until}</RetainUntilDate></Retention>");
        let request = self.object_request(Method::PUT, key).query("retention", "").query("versionId", version);
        self.client.send(request.body(body)).await.map(drop)
    }

    pub async fn create_upload(&self, key: &str, headers: Vec<(String, String)>) -> Result<Upload, S3Error> {
        let request = self.object_request(Method::POST, key).query("uploads", "").headers(headers);
        let document = self.client.document(request, "InitiateMultipartUploadResult").await?;
        let id = document.text("UploadId").ok_or_else(|| S3Error::malformed("UploadId"))?;
        Ok(self.upload(key, id))
    }

    /// An upload that was created earlier.
    pub fn upload(&self, key: &str, id: &str) -> Upload {
        Upload { bucket: self.clone(), key: key.to_owned(), id: id.to_owned() }
    }
}

impl Upload {
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The ETags of the parts that the server has, by number.
    pub async fn parts(&self) -> Result<BTreeMap<usize, String>, S3Error> {
        let parse = |part: &Element| {
            let number = part.text("PartNumber")?.parse().ok().filter(|number| *number <= usize::from(PARTS_MAX))?;
            let etag = part.text("ETag").filter(|etag| etag.len() <= ETAG_BYTES_MAX)?.to_owned();
            Some((number, etag))
        };
        let mut parts = BTreeMap::<usize, _>::new();
        loop {
            let known = parts.len();
            let request = self.request(Method::GET).query_if("part-number-marker", parts.keys().next_back());
            let page = self.bucket.client.document(request.download(PARTS_PAGE_BYTES_MAX), "ListPartsResult").await?;
            parts.extend(
                page.all("Part").map(parse).collect::<Option<Vec<_>>>().ok_or_else(|| S3Error::malformed("part"))?,
            );
            if page.text("IsTruncated") != Some("true") || parts.len() == known {
                return Ok(parts);
            }
        }
    }

    /// Returns the part's ETag. Parts are numbered from 1.
    pub async fn put_part(&self, number: usize, body: Bytes) -> Result<String, S3Error> {
        let response =
            self.bucket.client.send(self.request(Method::PUT).query("partNumber", number).body(body)).await?;
        let etag = response
            .headers()
            .get("etag")
            .and_then(|etag| etag.to_str().ok())
            .filter(|etag| etag.len() <= ETAG_BYTES_MAX);
        etag.map(str::to_owned).ok_or_else(|| S3Error::malformed("ETag"))
    }

    pub async fn complete(&self, etags: &[String], headers: Vec<(String, String)>) -> Result<(), S3Error> {
        let part = |(n, etag): (usize, &String)| {
            format!("<Part><PartNumber>{n}</PartNumber><ETag>{}</ETag></Part>", escape(etag))
        };
        let parts: String = (1..).zip(etags).map(part).collect();
        let body = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
        let request = self.request(Method::POST).headers(headers).body(body);
        self.bucket.client.document(request, "CompleteMultipartUploadResult").await.map(drop)
    }

    pub async fn abort(&self) -> Result<(), S3Error> {
        self.bucket.client.send(self.request(Method::DELETE)).await.map(drop)
    }

    fn request(&self, method: Method) -> Request {
        self.bucket.object_request(method, &self.key).query("uploadId", &self.id)
    }
}
