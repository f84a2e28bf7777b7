//! Builds the response headers that describe an object, for GET, HEAD and PUT.

use cairn_objects::checksum;
use cairn_objects::encryption::AES256;
use cairn_state_machine::rows::lock::VersionLock;
use cairn_state_machine::rows::object::{Attributes, Checksum, Etag};
use http::{HeaderMap, HeaderName, HeaderValue};
use s3s::dto::{Timestamp, TimestampFormat};
use s3s::{S3Error, S3Result, header};

use crate::protocol::names;
use crate::s3::object::lock;

/// AWS's default for objects stored without a content type.
const CONTENT_TYPE_DEFAULT: HeaderValue = HeaderValue::from_static("binary/octet-stream");

/// Enough for most responses.
const HEADERS_CAPACITY: usize = 12;

#[derive(Debug)]
pub struct ResponseHeaders(pub HeaderMap);

impl ResponseHeaders {
    /// Starts with the ETag, which every response has.
    pub fn with_etag(etag: &Etag) -> S3Result<Self> {
        let mut headers = Self(HeaderMap::with_capacity(HEADERS_CAPACITY));
        headers.0.insert(
            header::ETAG,
            HeaderValue::try_from(["\"", &etag.to_string(), "\""].concat()).map_err(S3Error::internal_error)?,
        );
        Ok(headers)
    }

    /// The headers for a read of `length` bytes of a version.
    pub fn for_object(attributes: &Attributes, length: u64) -> S3Result<Self> {
        let (mut headers, stored) = (Self::with_etag(&attributes.etag)?, &attributes.headers);
        headers.0.insert(header::ACCEPT_RANGES, const { HeaderValue::from_static("bytes") });
        headers.0.insert(header::CONTENT_LENGTH, length.into());
        headers.0.insert(header::CONTENT_TYPE, CONTENT_TYPE_DEFAULT);
        headers.text(header::CACHE_CONTROL, stored.cache_control.as_deref())?;
        headers.text(header::CONTENT_DISPOSITION, stored.content_disposition.as_deref())?;
        headers.text(header::CONTENT_ENCODING, stored.content_encoding.as_deref())?;
        headers.text(header::CONTENT_LANGUAGE, stored.content_language.as_deref())?;
        headers.text(header::CONTENT_TYPE, stored.content_type.as_deref())?;
        headers.text(header::EXPIRES, stored.expires.as_deref())?;
        headers.text(header::X_AMZ_WEBSITE_REDIRECT_LOCATION, stored.website_redirect.as_deref())?;
        for (name, value) in &attributes.metadata {
            let value = s3s_rfc2047::encode(value).map_err(S3Error::internal_error)?;
            headers.text(header_name("x-amz-meta-", name)?, Some(&value))?;
        }
        if let Some(tags) = attributes.tags.as_ref().filter(|tags| !tags.is_empty()) {
            headers.0.insert(header::X_AMZ_TAGGING_COUNT, tags.len().into());
        }
        attributes.lock.map_or(Ok(()), |lock| headers.lock(lock))?;
        Ok(headers)
    }

    /// Sets or replaces a header, unless `text` is `None`.
    #[inline]
    pub fn text(&mut self, name: HeaderName, text: Option<&str>) -> S3Result<()> {
        text.map_or(Ok(()), |text| self.insert(name, text))
    }

    /// Separate from [`Self::text`], so that the common `None` case costs no call.
    #[inline(never)]
    fn insert(&mut self, name: HeaderName, text: &str) -> S3Result<()> {
        self.0.insert(name, HeaderValue::from_bytes(text.as_bytes()).map_err(S3Error::internal_error)?);
        Ok(())
    }

    /// Sets the checksum headers. `composite` describes the object's checksum, even in the response for a part.
    pub fn checksum(&mut self, checksum: &Checksum, composite: bool) -> S3Result<()> {
        let name = header_name("x-amz-checksum-", checksum::name_and_length(checksum.kind).0)?;
        self.text(name, Some(&names::checksum(checksum)))?;
        self.text(header::X_AMZ_CHECKSUM_TYPE, Some(names::checksum_type(composite)))
    }

    pub fn encryption(&mut self, status: &cairn_objects::encryption::EncryptionStatus) -> S3Result<()> {
        self.text(header::X_AMZ_SERVER_SIDE_ENCRYPTION, status.method)?;
        self.text(header::X_AMZ_SERVER_SIDE_ENCRYPTION_AWS_KMS_KEY_ID, status.key.as_deref())?;
        self.text(header::X_AMZ_SERVER_SIDE_ENCRYPTION_CUSTOMER_ALGORITHM, status.customer.as_ref().map(|_| AES256))?;
        self.text(header::X_AMZ_SERVER_SIDE_ENCRYPTION_CUSTOMER_KEY_MD5, status.customer.as_deref())
    }

    fn lock(&mut self, stored: VersionLock) -> S3Result<()> {
        if let Some(held) = stored.legal_hold {
            self.text(header::X_AMZ_OBJECT_LOCK_LEGAL_HOLD, Some(lock::legal_hold_to_s3(held).as_str()))?;
        }
        let Some(retention) = stored.retention else { return Ok(()) };
        self.text(header::X_AMZ_OBJECT_LOCK_MODE, Some(lock::mode_to_s3(retention.mode).as_str()))?;
        let until = format_timestamp(&names::timestamp(retention.until), TimestampFormat::DateTime)?;
        self.text(header::X_AMZ_OBJECT_LOCK_RETAIN_UNTIL_DATE, Some(&until))
    }
}

/// Formats a client-supplied time, which may be in any year.
pub fn format_timestamp(time: &Timestamp, format: TimestampFormat) -> S3Result<String> {
    let mut text = Vec::new();
    time.format(format, &mut text).map_err(S3Error::internal_error)?;
    String::from_utf8(text).map_err(S3Error::internal_error)
}

fn header_name(begin: &str, end: &str) -> S3Result<HeaderName> {
    HeaderName::try_from([begin, end].concat()).map_err(S3Error::internal_error)
}
