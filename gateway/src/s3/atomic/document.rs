//! Parses the JSON document of a commit, and translates each member into the equivalent S3 request.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use cairn_core::ObjectKey;
use cairn_state_machine::operation::{Conditions, EtagCondition};
use http::{HeaderMap, HeaderName, HeaderValue};
use s3s::dto::PutObjectInput;
use s3s::{S3Error, S3Result, s3_error};
use serde::{Deserialize, Serialize};

use crate::http::url_encoding;
use crate::protocol::{error_document, names};
use crate::s3::atomic::group;
use crate::s3::object::attributes::ObjectHeaders;
use crate::s3::object::preconditions;
use crate::s3::sse::request::{KEY_ID_HEADER, METHOD_HEADER};

const MEMBERS_MAX: usize = 100;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Document {
    pub token: Option<String>,
    pub members: Vec<RawMember>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Action {
    Put,
    Copy,
    Delete,
    Check,
}

/// One member of a commit, as the client sent it. Its serialized form shows whether a reused idempotency token is for the same
/// request.
#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct RawMember {
    op: Action,
    key: String,
    text: Option<String>,
    base64: Option<String>,
    source: Option<String>,
    source_bucket: Option<String>,
    source_version: Option<String>,
    source_if_match: Option<String>,
    storage_class: Option<String>,
    version: Option<String>,
    content_type: Option<String>,
    metadata: Option<BTreeMap<String, String>>,
    tags: Option<BTreeMap<String, String>>,
    acl: Option<String>,
    encryption: Option<String>,
    kms_key_id: Option<String>,
    if_match: Option<String>,
    if_none_match: Option<String>,
    if_revision: Option<String>,
}

#[derive(Debug)]
pub struct Member {
    pub action: Action,
    pub key: ObjectKey,
    pub version: Option<String>,
    /// The headers of the equivalent request.
    pub headers: HeaderMap,
    pub object_headers: ObjectHeaders,
    pub conditions: Conditions,
    pub body: Bytes,
    /// For a copy from the same bucket: the source key, and whether the member names a version of it.
    pub local_source: Option<(ObjectKey, bool)>,
}

/// Adds the position and the key of a member to its error.
pub fn member_error(position: usize, key: &str, error: impl Into<S3Error>) -> S3Error {
    let mut error = error.into();
    let (key, reason) = (&key[..key.floor_char_boundary(1024)], error_document::message(&error).unwrap_or_default());
    error.set_message(names::xml_text(format!("members[{position}], key {key:?}: {reason}")));
    error.set_headers(HeaderMap::from_iter([
        (HeaderName::from_static("x-cairn-member"), position.into()),
        (http::header::CONTENT_TYPE, HeaderValue::from_static("application/xml")),
    ]));
    error
}

impl Document {
    pub fn parse(body: &[u8]) -> S3Result<Self> {
        let document: Self = serde_json::from_slice(body).map_err(|error| {
            // Truncate the message, because it can quote a value of any length.
            let reason: String = error.to_string().chars().take(512).collect();
            s3_error!(InvalidRequest, "The commit is malformed: {}.", names::xml_text(reason))
        })?;
        if !(1..=MEMBERS_MAX).contains(&document.members.len()) {
            return Err(s3_error!(InvalidRequest, "A commit must have between 1 and {MEMBERS_MAX} members."));
        }
        Ok(document)
    }

    /// Validates the members of a commit to `bucket`.
    pub fn members(&self, bucket: &str) -> S3Result<Vec<Member>> {
        let mut keys = BTreeSet::new();
        let members = self.members.iter().enumerate().map(|(position, raw)| {
            let member = match keys.insert(&raw.key) {
                true => raw.validate(bucket),
                false => Err(s3_error!(InvalidRequest, "An earlier member has the same key.")),
            };
            member.map_err(|error| member_error(position, &raw.key, error))
        });
        members.collect()
    }
}

fn etag_condition(sent: &str) -> S3Result<EtagCondition> {
    if sent == "*" {
        return Ok(EtagCondition::Any);
    }
    let etag = preconditions::parse(sent.trim_matches('"'));
    Ok(EtagCondition::OneOf(vec![etag.ok_or_else(|| s3_error!(InvalidArgument, "A condition needs an ETag or *."))?]))
}

impl RawMember {
    fn validate(&self, bucket: &str) -> S3Result<Member> {
        self.validate_fields()?;
        if let Some(etag) = &self.source_if_match {
            preconditions::require_value("source_if_match", etag.as_bytes())?;
        }
        let revision = self.if_revision.as_deref().map(str::parse).transpose();
        let conditions = Conditions {
            if_match: self.if_match.as_deref().map(etag_condition).transpose()?,
            if_none_match: self.if_none_match.as_deref().map(etag_condition).transpose()?,
            revision: revision.map_err(|_| s3_error!(InvalidArgument, "if_revision is not a revision."))?,
            ..Conditions::default()
        };
        if self.op == Action::Check && conditions.is_empty() {
            return Err(s3_error!(InvalidRequest, "A check needs a condition."));
        }
        let body = match (&self.text, &self.base64) {
            (Some(text), None) => Bytes::from(text.clone()),
            (None, Some(encoded)) => {
                BASE64.decode(encoded).map_err(|_| s3_error!(InvalidArgument, "The body is not valid base64."))?.into()
            }
            (None, None) if self.op != Action::Put => Bytes::new(),
            _ => return Err(s3_error!(InvalidRequest, "A put needs either text or base64.")),
        };
        if self.op == Action::Copy && self.source.is_none() {
            return Err(s3_error!(InvalidRequest, "A copy needs a source."));
        }
        let source_bucket = self.source_bucket.as_deref().unwrap_or(bucket);
        if source_bucket.contains('/') || source_bucket.is_empty() {
            return Err(s3_error!(InvalidBucketName));
        }
        let source = self.source.clone().map(names::key).transpose()?.filter(|_| source_bucket == bucket);
        let object_headers = self.object_headers()?;
        Ok(Member {
            action: self.op,
            key: names::key(self.key.clone())?,
            version: self.version.clone(),
            headers: self.headers(source_bucket)?,
            object_headers,
            conditions,
            body,
            local_source: source.map(|source| (source, self.source_version.is_some())),
        })
    }

    /// Rejects the fields that the action would ignore.
    fn validate_fields(&self) -> S3Result<()> {
        use Action::{Copy, Delete, Put};
        let fields: [(&str, bool, &[Action]); 14] = [
            ("text", self.text.is_some(), &[Put]),
            ("base64", self.base64.is_some(), &[Put]),
            ("source", self.source.is_some(), &[Copy]),
            ("source_bucket", self.source_bucket.is_some(), &[Copy]),
            ("source_version", self.source_version.is_some(), &[Copy]),
            ("source_if_match", self.source_if_match.is_some(), &[Copy]),
            // A put cannot choose its class, because the bodies of all puts share one stripe, and so one profile.
            ("storage_class", self.storage_class.is_some(), &[Copy]),
            ("version", self.version.is_some(), &[Delete]),
            ("content_type", self.content_type.is_some(), &[Put, Copy]),
            ("metadata", self.metadata.is_some(), &[Put, Copy]),
            ("tags", self.tags.is_some(), &[Put, Copy]),
            ("acl", self.acl.is_some(), &[Put, Copy]),
            ("encryption", self.encryption.is_some(), &[Put, Copy]),
            ("kms_key_id", self.kms_key_id.is_some(), &[Put, Copy]),
        ];
        match fields.iter().find(|(_, is_set, actions)| *is_set && !actions.contains(&self.op)) {
            Some((name, ..)) => Err(s3_error!(InvalidRequest, "The field {name} does not apply to this op.")),
            None => Ok(()),
        }
    }

    fn tagging(&self) -> Option<String> {
        let pair = |(name, value): (&String, &String)| [name, value].map(|it| url_encoding::encode(it)).join("=");
        self.tags.as_ref().filter(|tags| !tags.is_empty()).map(|tags| Vec::from_iter(tags.iter().map(pair)).join("&"))
    }

    fn object_headers(&self) -> S3Result<ObjectHeaders> {
        let lowercase = |(name, value): (&String, &String)| (name.to_ascii_lowercase(), value.clone());
        let object_headers = ObjectHeaders::take(&mut PutObjectInput {
            content_type: self.content_type.clone(),
            metadata: Some(self.metadata.iter().flatten().map(lowercase).collect()),
            tagging: self.tagging(),
            storage_class: self.storage_class.clone().map(Into::into),
            ..PutObjectInput::default()
        })?;
        let is_header = |(name, value): &(String, String)| {
            HeaderName::try_from(name).is_ok() && HeaderValue::from_bytes(value.as_bytes()).is_ok()
        };
        if !object_headers.metadata.iter().all(is_header) {
            return Err(s3_error!(InvalidArgument, "Metadata must be valid as HTTP headers."));
        }
        Ok(object_headers)
    }

    fn headers(&self, source_bucket: &str) -> S3Result<HeaderMap> {
        let source = self.source.as_ref();
        let source = source.map(|key| group::copy_source(source_bucket, key, self.source_version.as_deref()));
        let replace = |is_set: bool| (is_set && self.op == Action::Copy).then_some("REPLACE");
        // Every condition reveals something about the existing object, except `If-None-Match: *` on a put or a copy. For the
        // others, set `x-cairn-if-revision`, which makes authorization also require permission to read the object.
        let reveals = self.if_match.is_some()
            || self.if_revision.is_some()
            || self.if_none_match.as_ref().is_some_and(|tag| tag != "*" || self.op == Action::Delete);
        group::headers([
            ("content-type", self.content_type.as_deref()),
            ("if-match", self.if_match.as_deref()),
            ("if-none-match", self.if_none_match.as_deref()),
            ("x-cairn-if-revision", reveals.then_some("*")),
            ("x-amz-acl", self.acl.as_deref()),
            ("x-amz-copy-source", source.as_deref()),
            ("x-amz-copy-source-if-match", self.source_if_match.as_deref()),
            ("x-amz-metadata-directive", replace(self.content_type.is_some() || self.metadata.is_some())),
            ("x-amz-storage-class", self.storage_class.as_deref()),
            ("x-amz-tagging", self.tagging().as_deref()),
            ("x-amz-tagging-directive", replace(self.tags.is_some())),
            (METHOD_HEADER, self.encryption.as_deref()),
            (KEY_ID_HEADER, self.kms_key_id.as_deref()),
        ])
    }
}

/// The positions of the members in the order in which they are applied. Each copy precedes the member that changes its source,
/// so that it gets the source as it was before the commit. The object store adds the puts with a body at the end.
pub fn order(members: &[Member]) -> S3Result<Vec<usize>> {
    let (mut copies, mut others): (Vec<usize>, Vec<usize>) =
        (0..members.len()).partition(|&position| members[position].action == Action::Copy);
    let mut order = Vec::with_capacity(members.len());
    while let Some(&first) = copies.first() {
        let reads = |reader: usize, writer: usize| {
            reader != writer && members[reader].local_source.as_ref().is_some_and(|it| it.0 == members[writer].key)
        };
        let Some(next) = copies.iter().position(|&writer| !copies.iter().any(|&reader| reads(reader, writer))) else {
            let error =
                s3_error!(InvalidRequest, "The copies form a cycle. Copy one of them to a temporary key first.");
            return Err(member_error(first, members[first].key.as_str(), error));
        };
        order.push(copies.remove(next));
    }
    others.sort_by_key(|&position| !members[position].body.is_empty());
    order.extend(others);
    Ok(order)
}
