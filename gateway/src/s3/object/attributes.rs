//! Parses the attributes of a new object from its request: content headers, metadata, tags, storage class and lock.

use std::collections::HashMap;

use cairn_state_machine::rows::lock::VersionLock;
use cairn_state_machine::rows::object::{Attributes, Checksum, ContentHeaders, Etag};
use cairn_state_machine::rows::profile::ProfileId;
use s3s::dto::{
    CopyObjectInput, CreateMultipartUploadInput, ObjectLockLegalHoldStatus, ObjectLockMode, PutObjectInput,
    StorageClass, Timestamp,
};
use s3s::{S3Error, s3_error};

use crate::protocol::error::custom_error;
use crate::protocol::tags::{self, Tags};
use crate::s3::object::lock;

/// The S3 limit on user metadata, counting names and values.
const METADATA_BYTES_MAX: usize = 2 * 1024;

/// Limit on the stored content headers. It equals S3's limit on all request headers.
const CONTENT_HEADERS_BYTES_MAX: usize = 8 * 1024;

/// The validated attributes from a request, available before the body is read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ObjectHeaders {
    pub headers: ContentHeaders,
    /// `x-amz-meta-*`, sorted.
    pub metadata: Vec<(String, String)>,
    /// `x-amz-tagging`.
    pub tags: Option<Tags>,
    /// `x-amz-storage-class`, if present. See [`storage_class::choose`](crate::s3::object::storage_class::choose).
    pub class: Option<StorageClass>,
    /// `x-amz-object-lock-*`.
    pub lock: Option<VersionLock>,
}

/// The attributes of [`ObjectHeaders`] before validation.
#[derive(Debug)]
pub struct RawObjectHeaders {
    headers: ContentHeaders,
    pub metadata: Option<HashMap<String, String>>,
    pub tagging: Option<String>,
    class: Option<StorageClass>,
    mode: Option<ObjectLockMode>,
    until: Option<Timestamp>,
    hold: Option<ObjectLockLegalHoldStatus>,
}

/// An s3s input that describes a new object. These types have the same field names but share no trait.
pub trait HasObjectHeaders {
    fn take(&mut self) -> RawObjectHeaders;

    /// The field for a content header, given its lower-case name.
    fn content_header_mut(&mut self, header: &str) -> Option<&mut Option<String>>;
}

macro_rules! impl_has_object_headers {
    ($($input:ty),*) => { $(
        impl HasObjectHeaders for $input {
            fn take(&mut self) -> RawObjectHeaders {
                let headers = ContentHeaders {
                    content_type: self.content_type.take(),
                    content_encoding: self.content_encoding.take(),
                    content_disposition: self.content_disposition.take(),
                    content_language: self.content_language.take(),
                    cache_control: self.cache_control.take(),
                    expires: self.expires.take(),
                    website_redirect: self.website_redirect_location.take(),
                    class: None,
                };
                let (metadata, tagging, class) = (self.metadata.take(), self.tagging.take(), self.storage_class.take());
                let (mode, hold) = (self.object_lock_mode.take(), self.object_lock_legal_hold_status.take());
                let until = self.object_lock_retain_until_date.take();
                RawObjectHeaders { headers, metadata, tagging, class, mode, until, hold }
            }

            fn content_header_mut(&mut self, header: &str) -> Option<&mut Option<String>> {
                match header {
                    "cache-control" => Some(&mut self.cache_control),
                    "content-disposition" => Some(&mut self.content_disposition),
                    "content-encoding" => Some(&mut self.content_encoding),
                    "content-language" => Some(&mut self.content_language),
                    "content-type" => Some(&mut self.content_type),
                    "expires" => Some(&mut self.expires),
                    _ => None,
                }
            }
        }
    )* };
}

impl_has_object_headers!(PutObjectInput, CopyObjectInput, CreateMultipartUploadInput);

impl ObjectHeaders {
    pub fn take(input: &mut impl HasObjectHeaders) -> Result<Self, S3Error> {
        let RawObjectHeaders { mut headers, metadata, tagging, class, mode, until, hold } = input.take();
        headers.content_encoding = headers.content_encoding.and_then(|value| without_aws_chunked(&value));
        validate_redirect(headers.website_redirect.as_deref())?;
        let tags = tagging.map(|text| tags::from_header(&text)).transpose()?.filter(|tags| !tags.is_empty());
        let (mode, hold) =
            (mode.as_ref().map(ObjectLockMode::as_str), hold.as_ref().map(ObjectLockLegalHoldStatus::as_str));
        let lock = lock::from_headers(mode, until, hold)?;
        let object_headers = Self { headers, metadata: sorted(metadata.unwrap_or_default()), tags, class, lock };
        if bytes_of(&object_headers.metadata) > METADATA_BYTES_MAX {
            return Err(s3_error!(MetadataTooLarge));
        }
        if object_headers.headers.weight() > CONTENT_HEADERS_BYTES_MAX {
            return Err(s3_error!(InvalidRequest, "Your request header section exceeds the maximum allowed size."));
        }
        Ok(object_headers)
    }

    /// The approximate size that these attributes add to a log entry.
    pub fn weight(&self) -> usize {
        let pairs = |pairs: &[(String, String)]| bytes_of(pairs) + 8 * pairs.len();
        pairs(&self.metadata) + self.headers.weight() + self.tags.as_deref().map_or(0, pairs)
    }

    /// Completes the attributes once the data has been written.
    pub fn attributes(self, profile: ProfileId, size: u64, etag: Etag, checksum: Option<Checksum>) -> Attributes {
        let Self { headers, metadata, tags, class: _, lock } = self;
        Attributes {
            size,
            etag,
            profile,
            headers,
            metadata,
            checksum,
            tags,
            upload: None,
            lock,
            acl: None,
            encryption: None,
        }
    }
}

fn validate_redirect(location: Option<&str>) -> Result<(), S3Error> {
    if location.is_none_or(|to| ["/", "http://", "https://"].iter().any(|begin| to.starts_with(begin))) {
        return Ok(());
    }
    let message = "The website redirect location must have a prefix of 'http://' or 'https://' or '/'.";
    Err(custom_error(http::StatusCode::BAD_REQUEST, "InvalidRedirectLocation", message.into()))
}

fn bytes_of(pairs: &[(String, String)]) -> usize {
    pairs.iter().map(|(name, value)| name.len() + value.len()).sum()
}

fn sorted(metadata: HashMap<String, String>) -> Vec<(String, String)> {
    let mut metadata: Vec<_> = metadata.into_iter().collect();
    metadata.sort();
    metadata
}

/// Removes `aws-chunked`, which describes the transfer and not the object.
pub fn without_aws_chunked(value: &str) -> Option<String> {
    let kept: Vec<_> = value
        .split(',')
        .map(str::trim)
        .filter(|coding| !coding.is_empty() && !coding.eq_ignore_ascii_case("aws-chunked"))
        .collect();
    (!kept.is_empty()).then(|| kept.join(", "))
}
