//! Checks the claims of a token whose signature is valid, and turns them into condition keys and session tags.

use cairn_core::WallTime;
use cairn_iam::condition_keys::{KeyValues, is_claim};
use cairn_iam::entity::Stored;
use cairn_state_machine::rows::identity::provider::OidcProvider;
use serde_json::Value;

use super::jwt::{Object, string};
use super::{SsoError, is_user_name};
use crate::sts::ExternalUser;

pub(super) const UNKNOWN_ISSUER: SsoError = SsoError::InvalidToken("the account has no provider for its issuer");

/// A token is accepted this long before its `nbf` time, in case the provider's clock is ahead. There is no such margin for `exp`.
const CLOCK_SKEW_SECONDS: f64 = 60.0;

/// The most values in all claims together.
const VALUES_MAX: usize = 1000;

/// Limits the total size of the claim names, because a name is copied into a condition key for each of its values.
const NAMES_BYTES_MAX: usize = 128 * 1024;

const TAGS_CLAIM: &str = "https://aws.amazon.com/tags";
const TAGS_MAX: usize = 50;

/// The session tags, and the keys of those that are transitive.
type SessionTags = (Vec<(String, String)>, Vec<String>);

#[derive(Debug)]
pub(super) struct Claims {
    pub subject: String,
    /// The first audience of the token that the provider's settings accept.
    pub audience: String,
    payload: Object,
}

impl Claims {
    pub fn check(payload: Object, settings: &OidcProvider, now: WallTime) -> Result<Self, SsoError> {
        let invalid = SsoError::InvalidToken;
        if string(&payload, "iss") != Some(settings.issuer.as_str()) {
            return Err(UNKNOWN_ISSUER);
        }
        let mut audiences = strings(payload.get("aud")).into_iter();
        let audience = audiences.find(|audience| settings.client_ids.iter().any(|id| id == audience));
        let audience = audience.ok_or(invalid("its audience is not a client id of the provider"))?.to_owned();
        let now = now.as_millis() as f64 / 1000.0;
        if payload.get("exp").and_then(Value::as_f64).ok_or(invalid("it has no expiry time"))? <= now {
            return Err(SsoError::ExpiredToken);
        }
        if payload.get("nbf").is_some_and(|time| time.as_f64().is_none_or(|time| time > now + CLOCK_SKEW_SECONDS)) {
            return Err(invalid("it is not valid yet"));
        }
        let count = |value: &Value| value.as_array().map_or(1, Vec::len);
        let names_bytes: usize = payload.iter().map(|(name, value)| name.len() * count(value)).sum();
        if payload.values().map(count).sum::<usize>() > VALUES_MAX || names_bytes > NAMES_BYTES_MAX {
            return Err(invalid("it has too many claims"));
        }
        let subject = string(&payload, "sub").filter(|subject| is_user_name(subject));
        let subject = subject.ok_or(invalid("its subject is missing, too long or not printable"))?.to_owned();
        Ok(Self { subject, audience, payload })
    }

    /// The values of a claim that is a string or a list of strings.
    pub fn values(&self, claim: &str) -> Vec<&str> {
        strings(self.payload.get(claim))
    }

    pub fn user(&self, provider: Stored) -> ExternalUser {
        let mut trust_keys = KeyValues::default();
        for (claim, value) in self.trusted_values() {
            let key = format!("{}:{claim}", provider.name);
            // An issuer named `aws` must not be able to set `aws:SourceIp`.
            if is_claim(&key) {
                trust_keys.add(key, value);
            }
        }
        let kept = ["aud", "email", "groups", "iss", "preferred_username", "sub"];
        let claims = self.trusted_values().filter(|(claim, _)| kept.contains(claim));
        let claims = claims.map(|(claim, value)| (format!("jwt:{claim}"), value.to_owned())).collect();
        ExternalUser { provider, name: self.subject.clone(), claims, trust_keys }
    }

    /// The names and values of the claims that policies may rely on.
    fn trusted_values(&self) -> impl Iterator<Item = (&str, &str)> {
        let checked = [("sub", self.subject.as_str()), ("aud", &self.audience), ("app_id", &self.audience)];
        let is_unverified = self.payload.get("email_verified").is_some_and(|value| *value != true && *value != "true");
        // Drop other spellings of the checked claims, and an unverified email address. Condition keys ignore case, so a claim
        // named `SUB` would otherwise add a second value to `sub`.
        let others = self.payload.iter().filter(move |(claim, _)| {
            let is = |name: &str| claim.eq_ignore_ascii_case(name);
            !(checked.iter().any(|(name, _)| is(name)) || (is_unverified && is("email")))
        });
        let others = others
            .flat_map(|(claim, value)| strings(Some(value)).into_iter().map(move |value| (claim.as_str(), value)));
        checked.into_iter().chain(others)
    }

    pub fn session_tags(&self) -> Result<SessionTags, SsoError> {
        const MALFORMED: SsoError = SsoError::InvalidToken("its session tags are malformed or too many");
        let claim = match self.payload.get(TAGS_CLAIM) {
            None => return Ok(SessionTags::default()),
            Some(Value::Array(list)) if list.len() == 1 => &list[0],
            Some(claim) => claim,
        };
        // Reject values that are not strings instead of skipping them: a missing tag could disable a `Deny`.
        let all_strings = |value: &Value| {
            let found = Vec::from_iter(strings(Some(value)).into_iter().map(str::to_owned));
            if found.len() == value.as_array().map_or(1, Vec::len) { Ok(found) } else { Err(MALFORMED) }
        };
        let (claim, mut tags) = (claim.as_object().ok_or(MALFORMED)?, Vec::new());
        if let Some(principal_tags) = claim.get("principal_tags") {
            for (key, values) in principal_tags.as_object().ok_or(MALFORMED)? {
                tags.extend(all_strings(values)?.into_iter().take(TAGS_MAX + 1).map(|value| (key.clone(), value)));
            }
        }
        let transitive = claim.get("transitive_tag_keys").map(all_strings).transpose()?.unwrap_or_default();
        if tags.len().max(transitive.len()) > TAGS_MAX { Err(MALFORMED) } else { Ok((tags, transitive)) }
    }
}

fn strings(value: Option<&Value>) -> Vec<&str> {
    match value {
        Some(Value::Array(list)) => list.iter().filter_map(Value::as_str).collect(),
        value => value.and_then(Value::as_str).into_iter().collect(),
    }
}
