//! What is said of an object, as headers: the same for GET, HEAD and PUT, by way of s3s and past it.

use cairn_objects::checksum;
use cairn_objects::encryption::AES256;
use cairn_state_machine::rows::lock::VersionLock;
use cairn_state_machine::rows::object::{Attributes, Checksum, Etag};
use http::{HeaderMap, HeaderName, HeaderValue};
use s3s::dto::{Timestamp, TimestampFormat};
use s3s::{S3Error, S3Result, header};

use crate::protocol::names;
use crate::s3::object::lock;

/// What AWS says of an object whose type nobody said.
const CONTENT_TYPE_DEFAULT: HeaderValue = HeaderValue::from_static("binary/octet-stream");

/// As many headers as most answers have in the end.
const HEADERS_USUAL: usize = 12;

/// The headers of an answer in the making.
#[derive(Debug)]
pub struct ResponseHeaders(pub HeaderMap);

impl ResponseHeaders {
    /// What is always said: the tag.
    pub fn with_etag(etag: &Etag) -> S3Result<Self> {
        let mut said = Self(HeaderMap::with_capacity(HEADERS_USUAL));
        said.text(header::ETAG, Some(&["\"", &etag.to_string(), "\""].concat()))?;
        Ok(said)
    }

    /// What is said of so many bytes of a version, whoever reads them.
    pub fn for_object(attributes: &Attributes, length: u64) -> S3Result<Self> {
        let (mut said, kept) = (Self::with_etag(&attributes.etag)?, &attributes.headers);
        said.0.insert(header::ACCEPT_RANGES, const { HeaderValue::from_static("bytes") });
        said.0.insert(header::CONTENT_LENGTH, length.into());
        said.0.insert(header::CONTENT_TYPE, CONTENT_TYPE_DEFAULT);
        said.text(header::CACHE_CONTROL, kept.cache_control.as_deref())?;
        said.text(header::CONTENT_DISPOSITION, kept.content_disposition.as_deref())?;
        said.text(header::CONTENT_ENCODING, kept.content_encoding.as_deref())?;
        said.text(header::CONTENT_LANGUAGE, kept.content_language.as_deref())?;
        said.text(header::CONTENT_TYPE, kept.content_type.as_deref())?;
        said.text(header::EXPIRES, kept.expires.as_deref())?;
        said.text(header::X_AMZ_WEBSITE_REDIRECT_LOCATION, kept.website_redirect.as_deref())?;
        for (name, value) in &attributes.metadata {
            let value = s3s_rfc2047::encode(value).map_err(S3Error::internal_error)?;
            said.text(named("x-amz-meta-", name)?, Some(&value))?;
        }
        if let Some(tags) = attributes.tags.as_ref().filter(|tags| !tags.is_empty()) {
            said.0.insert(header::X_AMZ_TAGGING_COUNT, tags.len().into());
        }
        attributes.lock.map_or(Ok(()), |lock| said.lock(lock))?;
        Ok(said)
    }

    /// Says something, if there is anything, in the place of what was said under that name.
    #[inline]
    pub fn text(&mut self, name: HeaderName, text: Option<&str>) -> S3Result<()> {
        text.map_or(Ok(()), |text| self.say(name, text))
    }

    /// Apart, so that what is not said, which is most, costs no call.
    #[inline(never)]
    fn say(&mut self, name: HeaderName, text: &str) -> S3Result<()> {
        self.0.insert(name, HeaderValue::try_from(text).map_err(S3Error::internal_error)?);
        Ok(())
    }

    /// Says a checksum. `composite`: the object's own is one of its parts' checksums, which is said of a part too.
    pub fn checksum(&mut self, checksum: &Checksum, composite: bool) -> S3Result<()> {
        let name = named("x-amz-checksum-", checksum::name_and_length(checksum.kind).0)?;
        self.text(name, Some(&names::checksum(checksum)))?;
        self.text(header::X_AMZ_CHECKSUM_TYPE, Some(names::checksum_type(composite)))
    }

    /// Says how it is encrypted.
    pub fn encryption(&mut self, said: &cairn_objects::encryption::EncryptionStatus) -> S3Result<()> {
        self.text(header::X_AMZ_SERVER_SIDE_ENCRYPTION, said.method)?;
        self.text(header::X_AMZ_SERVER_SIDE_ENCRYPTION_AWS_KMS_KEY_ID, said.key.as_deref())?;
        self.text(header::X_AMZ_SERVER_SIDE_ENCRYPTION_CUSTOMER_ALGORITHM, said.customer.as_ref().map(|_| AES256))?;
        self.text(header::X_AMZ_SERVER_SIDE_ENCRYPTION_CUSTOMER_KEY_MD5, said.customer.as_deref())
    }

    fn lock(&mut self, kept: VersionLock) -> S3Result<()> {
        if let Some(held) = kept.legal_hold {
            self.text(header::X_AMZ_OBJECT_LOCK_LEGAL_HOLD, Some(lock::hold_to_s3(held).as_str()))?;
        }
        let Some(retention) = kept.retention else { return Ok(()) };
        self.text(header::X_AMZ_OBJECT_LOCK_MODE, Some(lock::mode_to_s3(retention.mode).as_str()))?;
        let until = format_timestamp(&names::timestamp(retention.until), TimestampFormat::DateTime)?;
        self.text(header::X_AMZ_OBJECT_LOCK_RETAIN_UNTIL_DATE, Some(&until))
    }
}

/// A moment that a client chose, which may be in any year.
pub fn format_timestamp(time: &Timestamp, format: TimestampFormat) -> S3Result<String> {
    let mut text = Vec::new();
    time.format(format, &mut text).map_err(S3Error::internal_error)?;
    String::from_utf8(text).map_err(S3Error::internal_error)
}

fn named(begin: &str, end: &str) -> S3Result<HeaderName> {
    HeaderName::try_from([begin, end].concat()).map_err(S3Error::internal_error)
}
