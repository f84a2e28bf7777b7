//! The S3 requests that the catalog makes to one bucket, and what their failures mean.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_core::units::{KIB, MIB};
use cairn_s3_client::xml::Element;
use cairn_s3_client::{encode_path, encode_query_value};
use http::{Method, Response};
use percent_encoding::percent_decode_str;
use serde_json::Value;

use crate::batch::{Batch, Expected};
use crate::error::{Error, Result};
use crate::transport::{S3Request, Transport, TransportError};

/// The size limit for an S3 error document. It allows for a document that quotes the longest key.
const ERROR_BYTES_MAX: u64 = 16 * KIB;

/// Upper bound on one entry of a listing: a percent-encoded key of 1,024 bytes and its attributes.
pub const LISTED_BYTES_MAX: u64 = 4 * KIB;

pub const PAGE_KEYS_MAX: usize = 1000;

#[derive(Clone, Copy)]
pub struct Store<'a> {
    pub transport: &'a dyn Transport,
    /// A bucket or an alias.
    pub bucket: &'a str,
}

/// What was read from a key.
#[derive(Debug, Clone)]
pub struct Stored<T> {
    /// The commit condition that the key is unchanged since this read.
    pub expected: Expected,
    /// `None` if there is no object. The error is [`Error::Damaged`].
    pub content: Option<Result<T>>,
}

impl<T> Stored<T> {
    pub fn valid(&self) -> Option<&T> {
        self.content.as_ref()?.as_ref().ok()
    }
}

#[derive(Debug, Clone)]
pub struct File {
    pub key: String,
    pub bytes: u64,
    pub etag: String,
    /// In RFC 3339 and UTC, so that the text sorts by time.
    pub modified: String,
    pub storage_class: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Depth {
    OneLevel,
    Recursive,
}

#[derive(Debug, Default)]
pub struct Listing {
    pub files: Vec<File>,
    pub prefixes: Vec<String>,
    pub next: Option<String>,
}

fn header<'r>(response: &'r Response<Bytes>, name: &str) -> Option<&'r str> {
    response.headers().get(name)?.to_str().ok()
}

fn error_field(response: &Response<Bytes>, name: &str) -> Option<String> {
    if response.status().is_success() {
        return None;
    }
    let document = Element::parse(response.body())?;
    document.text(name).map(str::to_owned)
}

fn malformed(what: &str) -> Error {
    Error::Unavailable(format!("The server's response has no valid {what}"))
}

impl Store<'_> {
    fn request(&self, method: Method, key: &str) -> S3Request {
        S3Request {
            method,
            path: format!("/{}/{}", self.bucket, encode_path(key)),
            query: String::new(),
            headers: Vec::new(),
            body: Bytes::new(),
            response_bytes_max: ERROR_BYTES_MAX,
        }
    }

    async fn send(&self, request: S3Request) -> Result<Response<Bytes>> {
        self.transport.send(request).await.map_err(|error| Error::Unavailable(error.to_string()))
    }

    /// Maps an error response to an [`Error`]. Only [`Error::Unavailable`] means that the request may have taken effect.
    fn check(&self, key: &str, response: Response<Bytes>) -> Result<Response<Bytes>> {
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        let reason = error_field(&response, "Message").unwrap_or_else(|| status.to_string());
        let message = format!("s3://{}/{key}: {reason}", self.bucket);
        Err(match (status.as_u16(), error_field(&response, "Code").as_deref()) {
            (_, Some("ExpiredToken" | "InvalidToken" | "InvalidAccessKeyId" | "SignatureDoesNotMatch")) => {
                Error::Unauthenticated(reason)
            }
            (403, _) if reason.contains(key) => Error::Forbidden(reason),
            (403, _) => Error::Forbidden(message),
            (404 | 410, code) if code != Some("NoSuchKey") => {
                Error::NoSuchWarehouse(format!("{} cannot be used: {reason}", self.bucket))
            }
            (412, _) => Error::Stale,
            (400..500, _) => Error::Invalid(message),
            // A 503 with `Retry-After` comes from a rate limit, so the request was not executed.
            (503, Some("SlowDown") | None) if header(&response, "retry-after").is_some() => Error::Throttled(message),
            _ => Error::Unavailable(message),
        })
    }

    pub async fn get(&self, key: &str, bytes_max: u64) -> Result<Stored<Bytes>> {
        let unreadable =
            |reason| Stored { expected: Expected::Present, content: Some(Err(Error::damaged(key, reason))) };
        let request =
            S3Request { response_bytes_max: bytes_max.max(ERROR_BYTES_MAX), ..self.request(Method::GET, key) };
        let response = match self.transport.send(request).await {
            Err(TransportError::TooLarge) => return Ok(unreadable("it is too large".to_owned())),
            sent => sent.map_err(|error| Error::Unavailable(error.to_string()))?,
        };
        if error_field(&response, "Code").is_some_and(|code| code == "NoSuchKey") {
            return Ok(Stored { expected: Expected::Absent, content: None });
        }
        let response = match self.check(key, response) {
            // The object cannot be read, for example because it was encrypted with a customer key.
            Err(Error::Invalid(reason)) => return Ok(unreadable(reason)),
            checked => checked?,
        };
        let revision = header(&response, "x-cairn-revision").map(str::to_owned);
        let expected = revision.map_or(Expected::Remote, Expected::Revision);
        Ok(Stored { expected, content: Some(Ok(response.into_body())) })
    }

    /// Returns `None` if there is no such object.
    pub async fn size(&self, key: &str) -> Result<Option<u64>> {
        let response = self.send(self.request(Method::HEAD, key)).await?;
        match response.status().as_u16() {
            404 => Ok(None),
            400 => Err(Error::damaged(key, "it cannot be read")),
            _ => {
                let size = header(&self.check(key, response)?, "content-length").and_then(|it| it.parse().ok());
                size.map(Some).ok_or_else(|| malformed("length"))
            }
        }
    }

    pub async fn put(&self, key: &str, body: Bytes) -> Result<()> {
        let headers = vec![("content-type", "application/json".to_owned())];
        self.check(key, self.send(S3Request { headers, body, ..self.request(Method::PUT, key) }).await?).map(drop)
    }

    /// Deletes files that nothing refers to. A failure only leaves an orphan file, which query engines can remove.
    pub async fn discard(&self, keys: &[String]) {
        for key in keys {
            let response = self.send(self.request(Method::DELETE, key)).await;
            if let Err(error) = response.and_then(|response| self.check(key, response)) {
                tracing::debug!(%error, "cannot delete an unused metadata file");
            }
        }
    }

    /// Copies a file with CopyObject, which rewrites the data if necessary. An encrypted file stays encrypted.
    pub async fn copy_from(&self, source: &Self, file: &File) -> Result<()> {
        let head = source.request(Method::HEAD, &file.key);
        let mut headers = vec![("x-amz-copy-source", head.path.clone())];
        let head = source.check(&file.key, source.send(head).await?)?;
        for name in ["x-amz-server-side-encryption", "x-amz-server-side-encryption-aws-kms-key-id"] {
            headers.extend(header(&head, name).map(|value| (name, value.to_owned())));
        }
        let response = self.send(S3Request { headers, ..self.request(Method::PUT, &file.key) }).await?;
        let result = Element::parse(self.check(&file.key, response)?.body());
        result.filter(|it| it.name == "CopyObjectResult").map(drop).ok_or_else(|| malformed("result of a copy"))
    }

    /// Lists one page of keys. The page may have fewer than `keys_max` even if more pages follow.
    pub async fn list(&self, prefix: &str, depth: Depth, token: Option<&str>, keys_max: usize) -> Result<Listing> {
        let mut query =
            format!("list-type=2&encoding-type=url&max-keys={keys_max}&prefix={}", encode_query_value(prefix));
        query.extend((depth == Depth::OneLevel).then_some("&delimiter=%2F"));
        query.extend(token.map(|token| format!("&continuation-token={}", encode_query_value(token))));
        let response_bytes_max = ERROR_BYTES_MAX + keys_max as u64 * LISTED_BYTES_MAX;
        let response = self.send(S3Request { query, response_bytes_max, ..self.request(Method::GET, "") }).await?;
        parse_listing(self.check(prefix, response)?.body()).ok_or_else(|| malformed("listing"))
    }

    /// All pages. The result is not bounded, so this is only for the `cairn` command.
    pub async fn list_all(&self, prefix: &str, depth: Depth) -> Result<Listing> {
        let mut all = self.list(prefix, depth, None, PAGE_KEYS_MAX).await?;
        while let Some(token) = all.next {
            let page = self.list(prefix, depth, Some(&token), PAGE_KEYS_MAX).await?;
            all.files.extend(page.files);
            all.prefixes.extend(page.prefixes);
            all.next = page.next;
        }
        Ok(all)
    }

    /// Returns the revisions of the objects that it wrote. After any error but [`Error::OutcomeUnknown`], nothing was changed.
    pub async fn commit(&self, batch: &Batch) -> Result<BTreeMap<String, Expected>> {
        let request = S3Request {
            query: "cairn-commit=".to_owned(),
            body: batch.document()?.into(),
            response_bytes_max: MIB,
            ..self.request(Method::POST, "")
        };
        let response = self.send(request).await.and_then(|response| self.check("", response));
        match response.and_then(|response| parse_revisions(response.body()).ok_or_else(|| malformed("revisions"))) {
            Err(Error::Unavailable(reason)) => Err(Error::OutcomeUnknown(reason)),
            result => result,
        }
    }
}

fn parse_listing(body: &[u8]) -> Option<Listing> {
    let page = Element::parse(body).filter(|page| page.name == "ListBucketResult")?;
    let decode = |text: &str| Some(percent_decode_str(text).decode_utf8().ok()?.into_owned());
    let file = |entry: &Element| {
        Some(File {
            key: decode(entry.text("Key")?)?,
            bytes: entry.text("Size")?.parse().ok()?,
            etag: entry.text("ETag")?.to_owned(),
            modified: entry.text("LastModified")?.to_owned(),
            storage_class: entry.text("StorageClass")?.to_owned(),
        })
    };
    Some(Listing {
        files: page.all("Contents").map(file).collect::<Option<_>>()?,
        prefixes: page.all("CommonPrefixes").map(|entry| decode(entry.text("Prefix")?)).collect::<Option<_>>()?,
        next: page.text("NextContinuationToken").map(str::to_owned),
    })
}

fn parse_revisions(body: &[u8]) -> Option<BTreeMap<String, Expected>> {
    let response: Value = serde_json::from_slice(body).ok()?;
    let revision = |member: &Value| {
        Some((member["key"].as_str()?.to_owned(), Expected::Revision(member["revision"].as_str()?.to_owned())))
    };
    Some(response["members"].as_array()?.iter().filter_map(revision).collect())
}
