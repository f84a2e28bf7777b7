//! Creates, lists and cleans up the bucket of a run.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use cairn_s3_client::{encode_query_value, xml};
use http::Method;
use md5::Md5;
use sha2::{Digest, Sha256};

use crate::client::{Failure, S3Client, S3Request};
use crate::payload::RingBody;

/// The S3 limit for ListObjectsV2 and DeleteObjects.
const PAGE_KEYS: usize = 1000;

#[derive(Debug, Clone)]
pub struct Bucket {
    bucket: String,
    /// The key prefix, unique to this run.
    prefix: String,
    created: bool,
}

#[derive(Debug)]
pub struct Page {
    pub keys: Vec<String>,
    /// The continuation token, or `None` on the last page.
    pub next: Option<String>,
}

impl Bucket {
    /// Opens the named bucket, creating it if necessary. Without a name, creates a new bucket.
    pub async fn open(client: &mut S3Client, named: Option<&str>, region: &str, run: u64) -> Result<Self, Failure> {
        let bucket = named.map_or_else(|| format!("cairn-bench-{run:016x}"), str::to_owned);
        let path = format!("/{bucket}");
        let exists = match named {
            None => false,
            Some(_) => match client.send_buffered(S3Request::new(Method::HEAD, &path, "")).await {
                Ok(_) => true,
                Err(Failure::Rejected { status: 404, .. }) => false,
                Err(failure) => return Err(failure),
            },
        };
        if !exists {
            // S3 rejects `us-east-1` as a location constraint.
            let body = match region {
                "us-east-1" => Bytes::new(),
                region => Bytes::from(format!(
                    "<CreateBucketConfiguration xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">\
                     <LocationConstraint>{}</LocationConstraint></CreateBucketConfiguration>",
                    xml::escape(region)
                )),
            };
            let sha256 = hex::encode(Sha256::digest(&body));
            let request =
                S3Request { body: RingBody::of(body), sha256: &sha256, ..S3Request::new(Method::PUT, &path, "") };
            client.send_buffered(request).await?;
        }
        Ok(Self { bucket, prefix: format!("run-{run:016x}"), created: !exists })
    }

    pub fn name(&self) -> &str {
        &self.bucket
    }

    pub fn path(&self, object: u64) -> String {
        format!("/{}/{}/{object:08}", self.bucket, self.prefix)
    }

    pub async fn list(&self, client: &mut S3Client, after: Option<&str>) -> Result<Page, Failure> {
        let token =
            after.map_or_else(String::new, |token| format!("continuation-token={}&", encode_query_value(token)));
        let query = format!("{token}list-type=2&max-keys={PAGE_KEYS}&prefix={}%2F", self.prefix);
        let text = client.send_buffered(S3Request::new(Method::GET, &format!("/{}", self.bucket), &query)).await?;
        let keys: Vec<String> = xml::texts(&text, "Key").collect();
        let truncated = match xml::text(&text, "IsTruncated").as_deref() {
            Some("true") => true,
            Some("false") => false,
            _ => return Err(Failure::MalformedResponse("listing without IsTruncated")),
        };
        let next = xml::text(&text, "NextContinuationToken").filter(|_| truncated);
        if truncated && next.is_none() {
            return Err(Failure::MalformedResponse("truncated listing without a continuation token"));
        }
        Ok(Page { keys, next })
    }

    /// Deletes the run's objects, and the bucket if the run created it. Returns the number of objects deleted.
    pub async fn clear(&self, client: &mut S3Client) -> Result<u64, Failure> {
        let (mut removed, mut after) = (0, None);
        loop {
            let page = self.list(client, after.as_deref()).await?;
            if !page.keys.is_empty() {
                self.delete(client, &page.keys).await?;
                removed += page.keys.len() as u64;
            }
            match page.next {
                Some(next) => after = Some(next),
                None => break,
            }
        }
        if self.created {
            client.send_buffered(S3Request::new(Method::DELETE, &format!("/{}", self.bucket), "")).await?;
        }
        Ok(removed)
    }

    async fn delete(&self, client: &mut S3Client, keys: &[String]) -> Result<(), Failure> {
        let objects: String =
            keys.iter().map(|key| format!("<Object><Key>{}</Key></Object>", xml::escape(key))).collect();
        let body = Bytes::from(format!("<Delete><Quiet>true</Quiet>{objects}</Delete>"));
        let (sha256, md5) = (hex::encode(Sha256::digest(&body)), BASE64.encode(Md5::digest(&body)));
        let path = format!("/{}", self.bucket);
        let request = S3Request {
            body: RingBody::of(body),
            sha256: &sha256,
            md5: Some(&md5),
            ..S3Request::new(Method::POST, &path, "delete=")
        };
        let text = client.send_buffered(request).await?;
        match xml::text(&text, "Error") {
            None => Ok(()),
            Some(error) => Err(Failure::Rejected {
                status: 200,
                code: xml::text(&error, "Code").unwrap_or_default(),
                message: xml::text(&error, "Message").unwrap_or_default(),
            }),
        }
    }
}
