//! What conditions of policies ask about a request.

use cairn_core::WallTime;
use cairn_iam::Identity;
use cairn_iam::condition_keys::{ConditionContext, ConditionValue, HEADER_KEYS, QUERY_KEYS, SERVICE_KEYS};
use cairn_state_machine::rows::object::Attributes;
use http::{HeaderMap, Uri};

use crate::http::peer::Peer;
use crate::http::query_string;
use crate::protocol::tags;

/// A request, as far as conditions may ask about it.
#[derive(Debug, Clone)]
pub struct RequestContext<'r> {
    /// The operation.
    pub operation: &'r str,
    /// Its address.
    pub uri: &'r Uri,
    /// Its headers.
    pub headers: &'r HeaderMap,
    /// Who asks.
    pub identity: &'r Identity,
    /// From where, where that is known.
    pub peer: Option<Peer>,
    /// When.
    pub now: WallTime,
    /// The tags of the object that is asked for.
    pub tags: Option<Vec<(String, String)>>,
    /// What is listed, where it is not the request that says so.
    pub listed: Option<String>,
    /// The version id that is being authorized. For a copy's source and for DeleteObjects it is not in the query.
    pub version: Option<String>,
    /// The tags that a copy takes over from its source, in place of `x-amz-tagging`.
    pub copied_tags: Option<tags::Tags>,
}

impl<'r> RequestContext<'r> {
    /// The facts that follow from the request alone.
    pub fn new(
        operation: &'r str,
        uri: &'r Uri,
        headers: &'r HeaderMap,
        identity: &'r Identity,
        peer: Option<Peer>,
        now: WallTime,
    ) -> Self {
        Self {
            operation,
            uri,
            headers,
            identity,
            peer,
            now,
            tags: None,
            listed: None,
            version: None,
            copied_tags: None,
        }
    }

    /// Adds the version id and the attributes of the object that is being authorized.
    pub fn for_object(&self, version: Option<&str>, attributes: Option<&Attributes>) -> Self {
        let tags = attributes.map(|attributes| attributes.tags.clone().unwrap_or_default());
        Self { tags, version: version.map(str::to_owned), ..self.clone() }
    }

    /// The same as if the request listed what begins with this key: what such a listing would show is no secret.
    pub fn for_listing(&self, key: &str) -> Self {
        Self { listed: Some(key.to_owned()), ..self.clone() }
    }

    fn header(&self, name: &str) -> ConditionValue {
        let text = |value: &http::HeaderValue| value.to_str().unwrap_or_default().to_owned();
        some(self.headers.get_all(name).iter().map(text).collect())
    }

    fn parameter(&self, name: &str) -> ConditionValue {
        let pairs = query_string::pairs(self.uri.query().unwrap_or_default()).unwrap_or_default();
        some(pairs.into_iter().filter(|pair| pair.name == name).map(|pair| pair.value.into_owned()).collect())
    }

    fn requested_tags(&self, values: impl FnOnce(tags::Tags) -> Vec<String>) -> ConditionValue {
        if self.operation == "PutObjectTagging" {
            return ConditionValue::Unknown;
        }
        if let Some(copied) = &self.copied_tags {
            return some(values(copied.clone()));
        }
        let Some(sent) = self.headers.get("x-amz-tagging") else { return ConditionValue::Absent };
        match sent.to_str().ok().and_then(|text| tags::from_header(text).ok()) {
            Some(tags) => some(values(tags)),
            None => ConditionValue::Unknown,
        }
    }
}

fn one(value: Option<String>) -> ConditionValue {
    some(value.into_iter().collect())
}

fn some(values: Vec<String>) -> ConditionValue {
    if values.is_empty() { ConditionValue::Absent } else { ConditionValue::Values(values) }
}

impl ConditionContext for RequestContext<'_> {
    fn get(&self, key: &str) -> ConditionValue {
        let Some((space, name)) = key.split_once(':') else { return ConditionValue::Unknown };
        let lower = name.to_ascii_lowercase();
        match (space.to_ascii_lowercase().as_str(), lower.as_str()) {
            ("aws", "sourceip") => one(self.peer.map(|peer| peer.address.to_canonical().to_string())),
            // Whoever ends TLS before us is not known: what comes from there is plain.
            ("aws", "securetransport") => one(Some(self.peer.is_some_and(|peer| peer.secure).to_string())),
            ("aws", "referer") => self.header("referer"),
            ("aws", "useragent") => self.header("user-agent"),
            ("aws", "currenttime" | "epochtime") => one(Some((self.now.as_millis() / 1000).to_string())),
            ("aws", "userid") => one(self.identity.id().map(str::to_owned)),
            ("aws", known) if SERVICE_KEYS.contains(&known) => ConditionValue::Absent,
            ("s3", "versionid") => one(self.version.clone()),
            ("s3", "requestobjecttagkeys") => {
                self.requested_tags(|tags| tags.into_iter().map(|(name, _)| name).collect())
            }
            ("s3", "prefix") if self.listed.is_some() => one(self.listed.clone()),
            ("s3", known) if QUERY_KEYS.contains(&known) => self.parameter(known),
            ("s3", known) if HEADER_KEYS.contains(&known) => self.header(known),
            // The names of tags have a case.
            ("s3", known) if known.starts_with("existingobjecttag/") => {
                let tag = &name["existingobjecttag/".len()..];
                let tags = self.tags.iter().flatten();
                one(tags.filter(|(name, _)| name == tag).map(|(_, value)| value.clone()).next())
            }
            ("s3", known) if known.starts_with("requestobjecttag/") => {
                let tag = &name["requestobjecttag/".len()..];
                self.requested_tags(|tags| {
                    tags.into_iter().filter(|(name, _)| name == tag).map(|(_, value)| value).collect()
                })
            }
            _ => ConditionValue::Unknown,
        }
    }

    fn parsed_bytes(&self) -> usize {
        self.uri.query().map_or(0, str::len) + self.headers.get("x-amz-tagging").map_or(0, |tags| tags.len())
    }
}

#[cfg(test)]
mod tests;
