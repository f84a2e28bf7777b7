//! Copies one object with its headers, metadata, tags, storage class and encryption.
//!
//! An object that is too large for CopyObject is copied as a multipart upload. Each request from the browser copies one part, and
//! the last request completes the upload.

use cairn_s3_client::ESCAPED;
use http::Method;
use percent_encoding::utf8_percent_encode;

use super::target::{Head, Target};
use super::{tags, upload};
use crate::context::{Context, S3Request, alias, with_retries};
use crate::error::{Error, Result};
use crate::url::Url;

/// S3's limits: the largest object that CopyObject copies, and the most parts of an upload.
pub const COPY_BYTES_MAX: u64 = 5 << 30;
const PARTS_MAX: u64 = 10_000;

/// The part size of a copy, unless that would need too many parts. It is no larger because the gateway reads each part to compute
/// its ETag, which must finish within one request from the browser.
const PART_BYTES_MIN: u64 = 256 << 20;

pub const STORAGE_CLASS: &str = "x-amz-storage-class";

/// The headers that CopyObject copies from its source, besides the user metadata and the tags.
const CONTENT_HEADERS: [&str; 6] =
    ["cache-control", "content-disposition", "content-encoding", "content-language", "content-type", "expires"];

/// The headers that CopyObject never takes from its source.
const EXPLICIT_HEADERS: [&str; 2] = [STORAGE_CLASS, "x-amz-website-redirect-location"];

/// Unless a copy sends these headers, the bucket's default encryption overrides the encryption of the source.
const ENCRYPTION_HEADERS: [&str; 2] = ["x-amz-server-side-encryption", "x-amz-server-side-encryption-aws-kms-key-id"];

/// The value of `x-amz-copy-source` for `source`. The caller passes the key separately, so that it can choose the encoding.
pub fn copy_source(source: Target<'_>, key: impl core::fmt::Display) -> String {
    let version = source.version.map(|version| format!("?versionId={}", utf8_percent_encode(version, ESCAPED)));
    format!("{}/{key}{}", alias(source.bucket, source.at), version.unwrap_or_default())
}

/// How far a copy in parts has come. It is carried in the URL of the next request.
#[derive(Debug, Clone)]
pub struct Parts {
    upload: String,
    /// The source's ETag at the start of the copy. Each part requires it, so the copy fails if the source is replaced meanwhile.
    etag: String,
    pub size: u64,
    pub copied: u64,
}

impl Parts {
    pub fn of(cx: &Context<'_>) -> Result<Option<Self>> {
        let Some(upload) = cx.optional("upload") else { return Ok(None) };
        Ok(Some(Self {
            upload: upload.to_owned(),
            etag: cx.required("etag")?.to_owned(),
            size: cx.required("size")?.parse().map_err(Error::invalid)?,
            copied: cx.parse("copied")?.unwrap_or_default(),
        }))
    }

    pub fn add_to(&self, url: Url) -> Url {
        url.with("upload", &self.upload).with("etag", &self.etag).with("size", self.size).with("copied", self.copied)
    }

    pub fn fraction(&self) -> f64 {
        self.copied as f64 / self.size.max(1) as f64
    }
}

#[derive(Debug, Clone, Copy)]
pub struct ObjectCopy<'a> {
    pub source: Target<'a>,
    pub destination: Target<'a>,
    /// Whether to overwrite an existing destination. If false, such a copy fails with status 412.
    pub replaces: bool,
}

impl ObjectCopy<'_> {
    /// Copies a small object whole, or starts a multipart copy of a large one. `head` describes the source.
    pub async fn start(&self, cx: &Context<'_>, head: &Head) -> Result<Option<Parts>> {
        if head.size() <= COPY_BYTES_MAX {
            return self.copy_whole(cx, head).await.map(|()| None);
        }
        let upload = with_retries(|| self.create_upload(cx, head)).await?;
        Ok(Some(Parts { upload, etag: head.etag().to_owned(), size: head.size(), copied: 0 }))
    }

    pub async fn copy_whole(&self, cx: &Context<'_>, head: &Head) -> Result<()> {
        let request = || {
            let request = self.with_condition(with_headers(self.request(cx, head.etag()), head, &EXPLICIT_HEADERS));
            if self.is_restore() { request } else { with_headers(request, head, &ENCRYPTION_HEADERS) }
        };
        with_retries(|| request().xml()).await.map(drop)
    }

    /// Copies the next part, or completes the copy and returns `None`. A failure aborts the upload.
    pub async fn advance(&self, cx: &Context<'_>, parts: &Parts) -> Result<Option<Parts>> {
        let result = with_retries(|| self.next_part(cx, parts)).await;
        if result.is_err()
            && let Err(error) = upload::abort_upload(cx, self.destination, &parts.upload).await
        {
            tracing::warn!(%error, "cannot abort the upload of a failed copy");
        }
        result
    }

    fn is_restore(&self) -> bool {
        self.source.bucket == self.destination.bucket && self.source.key == self.destination.key
    }

    fn request<'c>(&self, cx: &'c Context<'_>, etag: &str) -> S3Request<'c> {
        self.destination
            .request(cx, Method::PUT)
            .header("x-amz-copy-source", copy_source(self.source, utf8_percent_encode(self.source.key, ESCAPED)))
            .header("x-amz-copy-source-if-match", format!("\"{etag}\""))
    }

    fn with_condition<'c>(&self, request: S3Request<'c>) -> S3Request<'c> {
        if self.replaces { request } else { request.header("if-none-match", "*") }
    }

    async fn create_upload(&self, cx: &Context<'_>, head: &Head) -> Result<String> {
        let names = [&CONTENT_HEADERS[..], &EXPLICIT_HEADERS[..], &ENCRYPTION_HEADERS[..]].concat();
        let mut request = with_headers(self.destination.request(cx, Method::POST), head, &names);
        for (name, value) in head.all() {
            if name.starts_with("x-amz-meta-") {
                request = request.header(name, value);
            }
        }
        // A missing tag count means that the object has no tags, or that the user may not read them. A copy or move reads the
        // tags anyway, so that it fails instead of dropping them. Only a restore proceeds without them.
        if head.get("x-amz-tagging-count").is_some() || !self.is_restore() {
            let tags = tags::read(cx, self.source).await?;
            let encoded = form_urlencoded::Serializer::new(String::new()).extend_pairs(tags).finish();
            if !encoded.is_empty() {
                request = request.header("x-amz-tagging", encoded.replace('+', "%20"));
            }
        }
        upload::create_upload(request).await
    }

    async fn next_part(&self, cx: &Context<'_>, parts: &Parts) -> Result<Option<Parts>> {
        let Parts { size, copied, .. } = *parts;
        let part_bytes = size.div_ceil(PARTS_MAX).max(PART_BYTES_MIN);
        if copied < size {
            let end = size.min(copied.saturating_add(part_bytes));
            self.request(cx, &parts.etag)
                .query("uploadId", &parts.upload)
                .query("partNumber", &(copied / part_bytes + 1).to_string())
                .header("x-amz-copy-source-range", format!("bytes={copied}-{}", end - 1))
                .xml()
                .await?;
            return Ok(Some(Parts { copied: end, ..parts.clone() }));
        }
        let mut etags = Vec::new();
        while (etags.len() as u64) < size.div_ceil(part_bytes) {
            let request = self.destination.request(cx, Method::GET).query("uploadId", &parts.upload);
            let page = request.query("part-number-marker", &etags.len().to_string()).xml().await?;
            if page.get("Part/ETag").is_none() {
                return Err(Error::invalid("a part of the copy is missing"));
            }
            etags.extend(page.all("Part").filter_map(|part| part.text("ETag")).map(str::to_owned));
        }
        let etags = etags.iter().map(String::as_str).collect();
        let request = self.with_condition(self.destination.request(cx, Method::POST));
        upload::complete_upload(request, &parts.upload, etags).await.map(|()| None)
    }
}

fn with_headers<'a>(mut request: S3Request<'a>, head: &Head, names: &[&'static str]) -> S3Request<'a> {
    for name in names {
        if let Some(value) = head.get(name) {
            request = request.header(name, value);
        }
    }
    request
}
