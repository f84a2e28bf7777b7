//! Supplies the values of condition keys for policy evaluation.

use cairn_core::WallTime;
use cairn_iam::Principal;
use cairn_iam::condition_keys::{ConditionContext, ConditionValue, HEADER_KEYS, KeyValues, QUERY_KEYS};
use cairn_state_machine::rows::lock::{Retention, VersionLock};
use cairn_state_machine::rows::object::Attributes;
use http::{HeaderMap, Uri};
use percent_encoding::percent_decode;
use s3s::dto::{Timestamp, TimestampFormat};

use crate::authn::sigv4::{ALGORITHM, SKEW_SECONDS_MAX, UNSIGNED};
use crate::http::headers::text;
use crate::http::peer::{Peer, Signature, SignaturePlace};
use crate::http::query_string;
use crate::operations::parameters;
use crate::protocol::names::retention_mode_name;
use crate::protocol::tags;

/// The condition keys that describe the connection and the signature, whatever the API.
pub const CONNECTION_KEYS: [&str; 10] = [
    "aws:CurrentTime",
    "aws:EpochTime",
    "aws:Referer",
    "aws:SecureTransport",
    "aws:SourceIp",
    "aws:UserAgent",
    "s3:TlsVersion",
    "s3:authType",
    "s3:signatureAge",
    "s3:signatureversion",
];

const DAY_MILLIS: u64 = 24 * 3600 * 1000;

/// The properties of a request that policy conditions can test.
#[derive(Debug, Clone)]
pub struct RequestContext<'r> {
    pub operation: &'r str,
    pub uri: &'r Uri,
    pub headers: &'r HeaderMap,
    pub principal: &'r Principal,
    pub peer: Option<Peer>,
    pub now: WallTime,
    pub tags: Option<Vec<(String, String)>>,
    /// Overrides `s3:prefix` for an implied listing check.
    pub list_prefix: Option<String>,
    /// The version id that is being authorized. For a copy's source and for DeleteObjects it is not in the query.
    pub version: Option<String>,
    /// The tags that a copy takes from its source, or those in the body of PutObjectTagging. If set, they replace
    /// `x-amz-tagging`.
    pub new_tags: Option<tags::Tags>,
    /// What the body of PutObjectRetention or PutObjectLegalHold sets, once it has arrived.
    pub new_lock: Option<VersionLock>,
    /// The equivalent names of a copy's source, once it is resolved. The first is the value of `s3:x-amz-copy-source`, but a
    /// `Deny` is tested against all of them.
    pub copy_sources: Vec<String>,
    /// For a hypothetical request, the values that replace those of the connection, the query and the headers.
    pub given: Option<&'r KeyValues>,
    /// The attributes of the target, if it is still at the source of a migration.
    pub remote: Option<&'r Attributes>,
    /// Set if the body, or the tags of the `remote` object, are not known yet. The check then asks only whether the request could
    /// be allowed.
    pub provisional: bool,
}

impl<'r> RequestContext<'r> {
    pub fn new(
        operation: &'r str,
        uri: &'r Uri,
        headers: &'r HeaderMap,
        principal: &'r Principal,
        peer: Option<Peer>,
        now: WallTime,
    ) -> Self {
        Self {
            operation,
            uri,
            headers,
            principal,
            peer,
            now,
            tags: None,
            list_prefix: None,
            version: None,
            new_tags: None,
            new_lock: None,
            copy_sources: Vec::new(),
            given: None,
            remote: None,
            provisional: false,
        }
    }

    /// Adds the version id and the attributes of the object that is being authorized.
    pub fn for_object(&self, version: Option<&str>, attributes: Option<&Attributes>) -> Self {
        let tags = attributes.map(|attributes| attributes.tags.clone().unwrap_or_default());
        Self { tags, version: version.map(str::to_owned), ..self.clone() }
    }

    /// The context for checking whether the caller could list the prefix `key`, and may therefore learn whether that key exists.
    pub fn for_listing(&self, key: &str) -> Self {
        Self { list_prefix: Some(key.to_owned()), ..self.clone() }
    }

    /// The value of a header, normalized as the operations read it, so that another spelling cannot bypass a condition. An empty
    /// header counts as absent, and the source of a copy is decoded and loses its leading slash.
    fn header(&self, name: &str) -> ConditionValue {
        let text = |value: &http::HeaderValue| {
            if name != "x-amz-copy-source" {
                return String::from_utf8_lossy(value.as_bytes()).into_owned();
            }
            let source = percent_decode(value.as_bytes()).decode_utf8_lossy();
            source.strip_prefix('/').unwrap_or(&source).to_owned()
        };
        self.headers.get_all(name).iter().filter(|value| !value.is_empty()).map(text).collect()
    }

    /// Whether an `s3:` condition key is unknown until a copy's source has been imported, or until each object of a rename or an
    /// atomic commit is authorized.
    fn depends_on_import(&self, name: &str) -> bool {
        self.provisional
            && matches!(self.operation, "CopyObject" | "UploadPartCopy" | "RenameObject" | "Commit")
            && (HEADER_KEYS.contains(&name)
                || name.starts_with("requestobjecttag")
                || matches!(name, "if-match" | "if-none-match" | "objectcreationoperation"))
    }

    /// The query as policies see it. It is empty if the operation ignores unknown parameters, which must not affect
    /// authorization.
    fn query(&self) -> &str {
        self.uri.query().filter(|_| !parameters::ignores_unknown(self.operation)).unwrap_or_default()
    }

    /// The value of `s3:authType`, `s3:signatureAge` or `s3:signatureversion`.
    fn signature(&self, name: &str) -> ConditionValue {
        let Some(Signature { is_version_2, place, signed_at }) = self.peer.and_then(|peer| peer.signature) else {
            return ConditionValue::Absent;
        };
        let latest = self.now.as_millis() + u64::from(SKEW_SECONDS_MAX) * 1000;
        let value = match (name, place, signed_at) {
            ("signatureversion", ..) => if is_version_2 { "AWS" } else { ALGORITHM }.to_owned(),
            ("authtype", SignaturePlace::Header, _) => "REST-HEADER".to_owned(),
            ("authtype", SignaturePlace::Query, _) => "REST-QUERY-STRING".to_owned(),
            ("authtype", SignaturePlace::Form, _) => "POST".to_owned(),
            // As on AWS, `s3:signatureAge` exists only for presigned URLs and POST forms, which are signed in advance.
            (_, SignaturePlace::Header, _) => return ConditionValue::Absent,
            (_, _, Some(signed_at)) if signed_at.as_millis() <= latest => {
                self.now.as_millis().saturating_sub(signed_at.as_millis()).to_string()
            }
            // The age of a SigV2 URL, or of a form with a future date, is unknown, so it must not satisfy an age limit.
            _ => return ConditionValue::Unknown,
        };
        Some(value).into()
    }

    fn is_presigned(&self) -> bool {
        self.peer.and_then(|peer| peer.signature).is_some_and(|signature| signature.place == SignaturePlace::Query)
    }

    /// The value of `s3:object-lock-NAME`, from the body of a request that changes a lock, and otherwise from the headers.
    fn requested_lock(&self, name: &str) -> ConditionValue {
        let until = match (self.new_lock, name) {
            (None, _) if matches!(self.operation, "PutObjectRetention" | "PutObjectLegalHold") => {
                return ConditionValue::Unknown;
            }
            (None, "mode" | "legal-hold") => return self.header(&format!("x-amz-object-lock-{name}")),
            (None, _) => match text(self.headers, "x-amz-object-lock-retain-until-date").map(parse_retain_until) {
                Some(None) => return ConditionValue::Unknown,
                until => until.flatten(),
            },
            (Some(lock), "mode") => return lock.retention.map(|it| retention_mode_name(it.mode).to_owned()).into(),
            (Some(lock), "legal-hold") => {
                return lock.legal_hold.map(|is_held| if is_held { "ON" } else { "OFF" }.to_owned()).into();
            }
            (Some(lock), _) => lock.retention.map(|Retention { until, .. }| until.as_millis()),
        };
        let value = |until: u64| match name {
            "retain-until-date" => until / 1000,
            _ => until.saturating_sub(self.now.as_millis()).div_ceil(DAY_MILLIS),
        };
        until.map(|until| value(until).to_string()).into()
    }

    fn parameter(&self, name: &str) -> ConditionValue {
        let pairs = query_string::pairs(self.query()).unwrap_or_default();
        pairs.into_iter().filter(|pair| pair.name == name).map(|pair| pair.value.into_owned()).collect()
    }

    fn requested_tags(&self, values: impl FnOnce(tags::Tags) -> Vec<String>) -> ConditionValue {
        if let Some(tags) = &self.new_tags {
            return ConditionValue::from_iter(values(tags.clone()));
        }
        if self.operation == "PutObjectTagging" {
            return ConditionValue::Unknown;
        }
        let Some(sent) = self.headers.get("x-amz-tagging") else { return ConditionValue::Absent };
        match sent.to_str().ok().and_then(|text| tags::from_header(text).ok()) {
            Some(tags) => ConditionValue::from_iter(values(tags)),
            None => ConditionValue::Unknown,
        }
    }
}

/// Parses the date of a header as s3s does, into milliseconds since 1970.
fn parse_retain_until(text: &str) -> Option<u64> {
    let time = time::OffsetDateTime::from(Timestamp::parse(TimestampFormat::DateTime, text).ok()?);
    u64::try_from(time.unix_timestamp_nanos() / 1_000_000).ok()
}

/// The values of [`CONNECTION_KEYS`].
pub fn connection_keys(headers: &HeaderMap, peer: Option<Peer>, now: WallTime) -> KeyValues {
    let (uri, principal, mut keys) = (Uri::default(), Principal::ANONYMOUS, KeyValues::default());
    let context = RequestContext::new("", &uri, headers, &principal, peer, now);
    for key in CONNECTION_KEYS {
        if let ConditionValue::Values(values) = context.get(key) {
            values.into_iter().for_each(|value| keys.add(key, value));
        }
    }
    keys
}

impl ConditionContext for RequestContext<'_> {
    fn get(&self, key: &str) -> ConditionValue {
        let Some((space, name)) = key.split_once(':') else { return ConditionValue::Unknown };
        let lower = name.to_ascii_lowercase();
        if let Some(given) = self.given.filter(|_| !lower.starts_with("existingobjecttag/")) {
            return given.get(key);
        }
        match (space.to_ascii_lowercase().as_str(), lower.as_str()) {
            ("aws", "sourceip") => ConditionValue::from(self.peer.map(|peer| peer.address.to_canonical().to_string())),
            // Behind a proxy that terminates TLS, this is false unless the proxy is configured as trusted.
            ("aws", "securetransport") => {
                ConditionValue::from(Some(self.peer.is_some_and(|peer| peer.secure).to_string()))
            }
            ("aws", "referer") => self.header("referer"),
            ("aws", "useragent") => self.header("user-agent"),
            ("aws", "currenttime" | "epochtime") => {
                ConditionValue::from(Some((self.now.as_millis() / 1000).to_string()))
            }
            ("s3", "tlsversion") => self.peer.and_then(|peer| peer.tls_version).map(str::to_owned).into(),
            ("s3", known @ ("authtype" | "signatureage" | "signatureversion")) => self.signature(known),
            // A presigned URL's signature does not cover the body, so ignore any payload hash header that the client adds.
            ("s3", "x-amz-content-sha256") if self.is_presigned() => Some(UNSIGNED.to_owned()).into(),
            ("s3", "versionid") => ConditionValue::from(self.version.clone()),
            ("s3", known) if self.depends_on_import(known) => ConditionValue::Unknown,
            ("s3", "if-match") => self.header("if-match"),
            // Only `*` sets this key. Policies test it to prevent overwrites, and the ETags that Cairn also accepts here do not
            // prevent one.
            ("s3", "if-none-match") => {
                text(self.headers, "if-none-match").filter(|it| *it == "*").map(str::to_owned).into()
            }
            ("s3", "objectcreationoperation") => match self.operation {
                "PutObject" | "CopyObject" | "CompleteMultipartUpload" => Some("true".to_owned()).into(),
                "CreateMultipartUpload" | "UploadPart" | "UploadPartCopy" => Some("false".to_owned()).into(),
                _ => ConditionValue::Absent,
            },
            ("s3", known) if known.starts_with("object-lock-") => self.requested_lock(&known["object-lock-".len()..]),
            ("s3", "x-amz-copy-source") if !self.copy_sources.is_empty() => self.copy_sources.first().cloned().into(),
            ("s3", "requestobjecttagkeys") => {
                self.requested_tags(|tags| tags.into_iter().map(|(name, _)| name).collect())
            }
            ("s3", "prefix") if self.list_prefix.is_some() => ConditionValue::from(self.list_prefix.clone()),
            ("s3", known) if QUERY_KEYS.contains(&known) => self.parameter(known),
            ("s3", known) if HEADER_KEYS.contains(&known) => self.header(known),
            ("s3", known) if known.starts_with("existingobjecttag/") && self.provisional && self.remote.is_some() => {
                ConditionValue::Unknown
            }
            // Take the tag key from `name`, not from its lower-case form, because tag keys are case-sensitive.
            ("s3", known) if known.starts_with("existingobjecttag/") => {
                let tag = &name["existingobjecttag/".len()..];
                let tags = self.tags.iter().flatten();
                ConditionValue::from(tags.filter(|(name, _)| name == tag).map(|(_, value)| value.clone()).next())
            }
            ("s3", known) if known.starts_with("requestobjecttag/") => {
                let tag = &name["requestobjecttag/".len()..];
                self.requested_tags(|tags| {
                    tags.into_iter().filter(|(name, _)| name == tag).map(|(_, value)| value).collect()
                })
            }
            // The other supported keys do not apply to S3 requests, or describe the principal and never get here.
            _ => ConditionValue::Absent,
        }
    }

    fn parsed_bytes(&self) -> usize {
        self.query().len() + self.headers.get("x-amz-tagging").map_or(0, |tags| tags.len())
    }

    fn is_provisional(&self) -> bool {
        self.provisional
    }
}
