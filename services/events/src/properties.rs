//! Converts between the attributes of a stored object and the headers of a remote one.

use cairn_s3_client::{ErrorKind, METADATA_PREFIX, ObjectHead, RemoteRetention, S3Error, encode_query_value};
use cairn_state_machine::rows::lock::{Retention, RetentionMode, VersionLock};
use cairn_state_machine::rows::object::ContentHeaders;

/// What a write sets besides the data and the tags.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Properties {
    /// The content headers. Their `class` field holds the remote server's `x-amz-storage-class`.
    pub headers: ContentHeaders,
    /// Sorted by name, without `x-amz-meta-`.
    pub metadata: Vec<(String, String)>,
    /// A server reports the lock only to credentials that may read retention and legal holds.
    pub lock: VersionLock,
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
    pub fn of(head: &ObjectHead) -> Self {
        let mut properties = Self { metadata: head.metadata.clone(), ..Self::default() };
        for (name, value) in content_headers(&mut properties.headers) {
            *value = head.headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned());
        }
        properties.lock.retention = head.retention.map(from_remote);
        properties.lock.legal_hold = head.legal_hold;
        properties
    }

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
            let pairs: Vec<_> = tags
                .iter()
                .map(|(name, value)| format!("{}={}", encode_query_value(name), encode_query_value(value)))
                .collect();
            add("x-amz-tagging", &pairs.join("&"));
        }
        if let Some(retention) = self.lock.retention {
            let (mode, until) = to_remote(retention).format()?;
            add("x-amz-object-lock-mode", mode);
            add("x-amz-object-lock-retain-until-date", &until);
        }
        if let Some(is_on) = self.lock.legal_hold {
            add("x-amz-object-lock-legal-hold", if is_on { "ON" } else { "OFF" });
        }
        Ok(headers)
    }
}

pub(crate) fn to_remote(retention: Retention) -> RemoteRetention {
    RemoteRetention { is_governance: retention.mode == RetentionMode::Governance, until: retention.until }
}

fn from_remote(retention: RemoteRetention) -> Retention {
    let mode = if retention.is_governance { RetentionMode::Governance } else { RetentionMode::Compliance };
    Retention { mode, until: retention.until }
}
