//! References to remote objects, and their attributes as parsed from HTTP headers.

use std::time::UNIX_EPOCH;

use cairn_core::WallTime;
use http::HeaderMap;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::{ErrorKind, S3Error};

pub const METADATA_PREFIX: &str = "x-amz-meta-";

/// Selects an object to read: the current version of a key, unless `version` is given. If `etag` is given and does not match, the
/// request fails with [`ErrorKind::Changed`].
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

/// The Object Lock retention of a remote version.
#[derive(Debug, Clone, Copy)]
pub struct RemoteRetention {
    /// True for governance mode, false for compliance mode.
    pub is_governance: bool,
    pub until: WallTime,
}

/// The headers of a response to HEAD or GET.
#[derive(Debug, Clone)]
pub struct ObjectHead {
    /// The size of the whole object, except in the result of [`head_part`](super::RemoteBucket::head_part).
    pub size: u64,
    /// Without quotes.
    pub etag: String,
    /// In whole seconds. MinIO's listings are more precise.
    pub modified: WallTime,
    pub version: Option<String>,
    /// The number of parts, if a part was requested.
    pub parts: Option<u32>,
    /// `None` if there are no tags or, for HEAD, if the server does not report them.
    pub tag_count: Option<u32>,
    /// Sorted by name, without `x-amz-meta-`.
    pub metadata: Vec<(String, String)>,
    /// `None` also if the credentials may not read the retention. The same holds for `legal_hold`.
    pub retention: Option<RemoteRetention>,
    pub legal_hold: Option<bool>,
    pub headers: HeaderMap,
}

impl ObjectHead {
    /// Parses the headers of a response. If `size` is `None`, the object's size is taken from Content-Length.
    pub fn parse(headers: HeaderMap, size: Option<u64>) -> Result<Self, S3Error> {
        let text = |name: &str| headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned());
        let mut metadata = Vec::new();
        for name in headers.keys() {
            if let Some((name, value)) = name.as_str().strip_prefix(METADATA_PREFIX).zip(text(name.as_str())) {
                let decoded = s3s_rfc2047::decode(&value).map_or_else(|_| value.clone(), |it| it.into_owned());
                metadata.push((name.to_owned(), decoded));
            }
        }
        metadata.sort();
        let mode = text("x-amz-object-lock-mode").filter(|mode| !mode.is_empty());
        let until = text("x-amz-object-lock-retain-until-date").unwrap_or_default();
        let retention = mode.map(|mode| RemoteRetention::parse(&mode, &until)).transpose()?;
        let modified = text("last-modified").and_then(|date| parse_http_time(&date));
        Ok(Self {
            size: size.or_else(|| text("content-length")?.parse().ok()).ok_or_else(|| S3Error::malformed("size"))?,
            etag: text("etag").ok_or_else(|| S3Error::malformed("ETag"))?.trim_matches('"').to_owned(),
            modified: modified.ok_or_else(|| S3Error::malformed("Last-Modified"))?,
            version: text("x-amz-version-id"),
            parts: text("x-amz-mp-parts-count").and_then(|count| count.parse().ok()),
            tag_count: text("x-amz-tagging-count").and_then(|count| count.parse().ok()),
            metadata,
            retention,
            legal_hold: text("x-amz-object-lock-legal-hold").map(|status| status == "ON"),
            headers,
        })
    }
}

pub(crate) fn parse_http_time(text: &str) -> Option<WallTime> {
    Some(WallTime(httpdate::parse_http_date(text).ok()?.duration_since(UNIX_EPOCH).ok()?.as_secs() * 1000))
}

impl RemoteRetention {
    /// The mode and the retain-until date.
    pub fn format(self) -> Result<(&'static str, String), S3Error> {
        let until = OffsetDateTime::from(self.until.to_system()).format(&Rfc3339);
        let until = until.map_err(|error| S3Error::new(ErrorKind::Permanent, error))?;
        Ok((if self.is_governance { "GOVERNANCE" } else { "COMPLIANCE" }, until))
    }

    fn parse(mode: &str, until: &str) -> Result<Self, S3Error> {
        match (mode, parse_time(until)) {
            ("GOVERNANCE" | "COMPLIANCE", Some(until)) => Ok(Self { is_governance: mode == "GOVERNANCE", until }),
            _ => Err(S3Error::new(ErrorKind::Permanent, "the object's retention is malformed")),
        }
    }
}

pub(crate) fn parse_time(text: &str) -> Option<WallTime> {
    let nanoseconds = OffsetDateTime::parse(text, &Rfc3339).ok()?.unix_timestamp_nanos();
    Some(WallTime(u64::try_from(nanoseconds / 1_000_000).unwrap_or(0)))
}
