//! The condition keys that policies may use, and the interface through which a request provides their values.

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConditionValue {
    Absent,
    /// The value is in a request body that has not been read yet. `Allow` statements do not match it, and `Deny`
    /// statements do.
    Unknown,
    Values(Vec<String>),
}

impl ConditionValue {
    /// The values of all pairs with this key, ignoring case.
    pub fn find(pairs: &[(String, String)], key: &str) -> Self {
        pairs.iter().filter(|(name, _)| name.eq_ignore_ascii_case(key)).map(|(_, value)| value.clone()).collect()
    }
}

impl FromIterator<String> for ConditionValue {
    fn from_iter<I: IntoIterator<Item = String>>(values: I) -> Self {
        let values = Vec::from_iter(values);
        if values.is_empty() { Self::Absent } else { Self::Values(values) }
    }
}

impl From<Option<String>> for ConditionValue {
    fn from(value: Option<String>) -> Self {
        value.into_iter().collect()
    }
}

/// Whether an identity provider asserts the value of this key, which is in lower case.
pub(crate) fn is_session_claim(key: &str) -> bool {
    key.starts_with("jwt:") || key.starts_with("ldap:")
}

/// Request headers that are available as `s3:<name>`.
pub const HEADER_KEYS: &[&str] = &[
    "x-amz-acl",
    "x-amz-content-sha256",
    "x-amz-copy-source",
    "x-amz-grant-full-control",
    "x-amz-grant-read",
    "x-amz-grant-read-acp",
    "x-amz-grant-write",
    "x-amz-grant-write-acp",
    "x-amz-metadata-directive",
    "x-amz-server-side-encryption",
    "x-amz-server-side-encryption-aws-kms-key-id",
    "x-amz-server-side-encryption-customer-algorithm",
    "x-amz-storage-class",
    "x-amz-website-redirect-location",
];

/// Query parameters that are available as `s3:<name>`.
pub const QUERY_KEYS: &[&str] = &["delimiter", "max-keys", "prefix"];

/// The other supported keys, in lower case. A key that ends with `/` is followed by the key of a tag. A key that does not
/// apply to a request is absent; `aws:SourceArn` and `aws:SourceAccount` are present only when access logs are delivered.
const KEYS: &str = "aws:currenttime aws:epochtime aws:multifactorauthpresent aws:principalaccount aws:principalarn \
    aws:principaltag/ aws:principaltype aws:referer aws:requesttag/ aws:resourceaccount aws:resourcetag/ aws:securetransport \
    aws:sourceaccount aws:sourcearn aws:sourceip aws:tagkeys aws:tokenissuetime aws:useragent aws:userid aws:username \
    iam:policyarn iam:resourcetag/ s3:existingobjecttag/ s3:requestobjecttag/ s3:requestobjecttagkeys s3:resourceaccount \
    s3:versionid sts:externalid sts:rolesessionname sts:transitivetagkeys \
    aws:principalisawsservice aws:principalservicename aws:viaawsservice s3:authtype s3:if-match s3:if-none-match \
    s3:object-lock-legal-hold s3:object-lock-mode s3:object-lock-remaining-retention-days s3:object-lock-retain-until-date \
    s3:objectcreationoperation s3:signatureage s3:signatureversion s3:tlsversion \
    jwt:aud jwt:email jwt:groups jwt:iss jwt:preferred_username jwt:sub ldap:groups ldap:user ldap:username";

/// The keys for AWS features that Cairn lacks: VPCs, organizations, access points, MFA, and calls by a service on behalf of a
/// user.
const ALWAYS_ABSENT_KEYS: &str = "aws:calledvia aws:calledviafirst aws:calledvialast aws:multifactorauthage aws:principalorgid \
    aws:principalorgpaths aws:resourceorgid aws:resourceorgpaths aws:sourceorgid aws:sourceorgpaths aws:sourcevpc aws:sourcevpcarn \
    aws:sourcevpce aws:vpceaccount aws:vpceorgid aws:vpceorgpaths aws:vpcsourceip s3:accesspointnetworkorigin \
    s3:dataaccesspointaccount s3:dataaccesspointarn";

pub(crate) fn is_always_absent(key: &str) -> bool {
    ALWAYS_ABSENT_KEYS.split(' ').any(|known| known.eq_ignore_ascii_case(key))
}

/// Whether a policy may use this key. Unknown keys are rejected, because their conditions could not be enforced.
pub fn is_supported(key: &str) -> bool {
    let key = key.to_ascii_lowercase();
    let stem = match key.split_once('/') {
        Some((_, "")) => return false,
        Some((name, _)) => &key[..=name.len()],
        None => &key,
    };
    KEYS.split(' ').any(|known| known == stem)
        || is_always_absent(&key)
        || key.strip_prefix("s3:").is_some_and(|name| HEADER_KEYS.contains(&name) || QUERY_KEYS.contains(&name))
}

/// Whether the key names a claim of an OpenID Connect token, as `ISSUER:CLAIM`. Only trust policies have such keys.
pub fn is_claim(key: &str) -> bool {
    let service = key.split(':').next().unwrap_or_default().to_ascii_lowercase();
    key.contains(':') && !matches!(service.as_str(), "" | "aws" | "iam" | "jwt" | "ldap" | "s3" | "sts")
}

pub fn is_existing_object_tag(key: &str) -> bool {
    key.to_ascii_lowercase().starts_with("s3:existingobjecttag/")
}

/// A request, as policy conditions see it.
pub trait ConditionContext {
    fn get(&self, key: &str) -> ConditionValue;
    /// The number of bytes that [`Self::get`] may have to parse for an `s3:` key. They count against the limit on the work of one
    /// policy evaluation.
    fn parsed_bytes(&self) -> usize;
    /// Whether a [`ConditionValue::Unknown`] counts in the caller's favor. If so, the request must be authorized again once the
    /// value is known.
    fn is_provisional(&self) -> bool {
        false
    }
}

/// A context that lists its keys and values. A key may occur more than once.
#[derive(Debug, Clone, Default)]
pub struct KeyValues(pub Vec<(String, String)>);

impl KeyValues {
    pub fn add(&mut self, key: impl Into<String>, value: impl Into<String>) {
        self.0.push((key.into(), value.into()));
    }

    /// Adds the tags that a request sets.
    pub fn add_request_tags(&mut self, tags: &[(String, String)]) {
        for (key, value) in tags {
            self.add(format!("aws:RequestTag/{key}"), value);
            self.add("aws:TagKeys", key);
        }
    }

    /// Adds the tags of the entity that a request acts on.
    pub fn add_resource_tags(&mut self, tags: &[(String, String)]) {
        for (key, value) in tags {
            self.add(format!("aws:ResourceTag/{key}"), value);
            self.add(format!("iam:ResourceTag/{key}"), value);
        }
    }
}

impl ConditionContext for KeyValues {
    fn get(&self, key: &str) -> ConditionValue {
        ConditionValue::find(&self.0, key)
    }

    fn parsed_bytes(&self) -> usize {
        0
    }
}
