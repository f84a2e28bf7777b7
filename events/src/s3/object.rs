//! What describes a remote object, and its representation in HTTP headers.

use std::time::UNIX_EPOCH;

use cairn_core::WallTime;
use cairn_state_machine::rows::lock::{Retention, RetentionMode, VersionLock};
use cairn_state_machine::rows::object::ContentHeaders;
use http::HeaderMap;
use percent_encoding::utf8_percent_encode;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::{ErrorKind, QUERY_ESCAPED, S3Error};

const METADATA_PREFIX: &str = "x-amz-meta-";

/// The current object of a key, unless a version is given. With an ETag, any other object yields [`ErrorKind::Changed`].
#[derive(Debug, Clone, Copy)]
pub struct ObjectRef<'a> {
    pub key: &'a str,
    pub version: Option<&'a str>,
    pub etag: Option<&'a str>,
}

impl<'a> ObjectRef<'a> {
    pub fn current(key: &'a str) -> Self {
        Self { key, version: None, etag: None }
    }
}

/// What a write sets besides the data and the tags.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Properties {
    /// `class` is the server's `x-amz-storage-class`.
    pub headers: ContentHeaders,
    /// Sorted by name, without `x-amz-meta-`.
    pub metadata: Vec<(String, String)>,
    /// A server reports it only to credentials that may read retention and legal holds.
    pub lock: VersionLock,
}

/// The headers of a response to HEAD or GET.
#[derive(Debug, Clone)]
pub struct ObjectHead {
    /// The size of the whole object, except in the result of [`head_part`](super::RemoteBucket::head_part).
    pub size: u64,
    /// Without quotes.
    pub etag: String,
    /// In whole seconds. Listings are more precise.
    pub modified: WallTime,
    pub version: Option<String>,
    /// The number of parts, if a part was requested.
    pub parts: Option<u32>,
    /// `None` if there are no tags or, for HEAD, if the server does not report them.
    pub tag_count: Option<u32>,
    pub properties: Properties,
    pub headers: HeaderMap,
}

fn content_headers(headers: &mut ContentHeaders) -> [(&'static str, &mut Option<String>); 8] {
    [
        ("content-type", &mut headers.content_type),
        ("content-encoding", &mut headers.content_encoding),
        ("content-disposition", &mut headers.content_disposition),
        ("content-language", &mut headers.content_language),
        ("cache-control", &mut headers.cache_control),
        ("expires", &mut headers.expires),
        ("x-amz-website-redirect-location", &mut headers.website_redirect),
        ("x-amz-storage-class", &mut headers.class),
    ]
}

impl Properties {
    /// The headers of a PutObject or CreateMultipartUpload request.
    pub fn to_headers(&self, tags: &[(String, String)]) -> Result<Vec<(String, String)>, S3Error> {
        let invalid = |error: &dyn std::fmt::Display| S3Error::new(ErrorKind::Permanent, error);
        let mut content = self.headers.clone();
        let content = content_headers(&mut content).into_iter();
        let mut headers: Vec<_> = content.filter_map(|(name, value)| Some((name.to_owned(), value.take()?))).collect();
        for (name, value) in &self.metadata {
            let value = s3s_rfc2047::encode(value).map_err(|error| invalid(&error))?;
            headers.push((format!("{METADATA_PREFIX}{name}"), value.into_owned()));
        }
        let mut add = |name: &str, value: &str| headers.push((name.to_owned(), value.to_owned()));
        if !tags.is_empty() {
            let escape = |text| utf8_percent_encode(text, QUERY_ESCAPED);
            let pairs: Vec<_> =
                tags.iter().map(|(name, value)| format!("{}={}", escape(name), escape(value))).collect();
            add("x-amz-tagging", &pairs.join("&"));
        }
        if let Some(retention) = self.lock.retention {
            let (mode, until) = format_retention(retention)?;
            add("x-amz-object-lock-mode", mode);
            add("x-amz-object-lock-retain-until-date", &until);
        }
        if let Some(is_on) = self.lock.legal_hold {
            add("x-amz-object-lock-legal-hold", if is_on { "ON" } else { "OFF" });
        }
        Ok(headers)
    }
}

impl ObjectHead {
    pub(super) fn parse(headers: HeaderMap, size: Option<u64>) -> Result<Self, S3Error> {
        let text = |name: &str| headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned());
        let mut properties = Properties::default();
        for (name, value) in content_headers(&mut properties.headers) {
            *value = text(name);
        }
        for name in headers.keys() {
            if let Some((name, value)) = name.as_str().strip_prefix(METADATA_PREFIX).zip(text(name.as_str())) {
                let decoded = s3s_rfc2047::decode(&value).map_or_else(|_| value.clone(), |it| it.into_owned());
                properties.metadata.push((name.to_owned(), decoded));
            }
        }
        properties.metadata.sort();
        properties.lock.legal_hold = text("x-amz-object-lock-legal-hold").map(|status| status == "ON");
        if let Some(mode) = text("x-amz-object-lock-mode").filter(|mode| !mode.is_empty()) {
            let retention = parse_retention(&mode, &text("x-amz-object-lock-retain-until-date").unwrap_or_default());
            properties.lock.retention = Some(retention?);
        }
        let modified = text("last-modified").and_then(|date| httpdate::parse_http_date(&date).ok());
        let modified = modified.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        Ok(Self {
            size: size.or_else(|| text("content-length")?.parse().ok()).ok_or_else(|| S3Error::malformed("size"))?,
            etag: text("etag").ok_or_else(|| S3Error::malformed("ETag"))?.trim_matches('"').to_owned(),
            modified: WallTime(modified.ok_or_else(|| S3Error::malformed("Last-Modified"))?.as_secs() * 1000),
            version: text("x-amz-version-id"),
            parts: text("x-amz-mp-parts-count").and_then(|count| count.parse().ok()),
            tag_count: text("x-amz-tagging-count").and_then(|count| count.parse().ok()),
            properties,
            headers,
        })
    }
}

/// The mode and the retain-until date.
pub(super) fn format_retention(Retention { mode, until }: Retention) -> Result<(&'static str, String), S3Error> {
    let until = OffsetDateTime::from(until.to_system()).format(&Rfc3339);
    let until = until.map_err(|error| S3Error::new(ErrorKind::Permanent, error))?;
    Ok((if mode == RetentionMode::Governance { "GOVERNANCE" } else { "COMPLIANCE" }, until))
}

fn parse_retention(mode: &str, until: &str) -> Result<Retention, S3Error> {
    match (mode, parse_time(until)) {
        ("GOVERNANCE", Some(until)) => Ok(Retention { mode: RetentionMode::Governance, until }),
        ("COMPLIANCE", Some(until)) => Ok(Retention { mode: RetentionMode::Compliance, until }),
        _ => Err(S3Error::new(ErrorKind::Permanent, "the object's retention is malformed")),
    }
}

pub(super) fn parse_time(text: &str) -> Option<WallTime> {
    let nanoseconds = OffsetDateTime::parse(text, &Rfc3339).ok()?.unix_timestamp_nanos();
    Some(WallTime(u64::try_from(nanoseconds / 1_000_000).unwrap_or(0)))
}
