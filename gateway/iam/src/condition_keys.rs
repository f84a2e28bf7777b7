//! The condition keys that bucket policies may use, and the interface through which a request provides their values.

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConditionValue {
    Absent,
    /// The value is in a request body that has not been read yet. `Allow` statements do not match it, and `Deny`
    /// statements do.
    Unknown,
    Values(Vec<String>),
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

/// Keys `aws:<name>` that only requests from AWS services carry. They are accepted in policies and are always absent.
pub const SERVICE_KEYS: &[&str] = &["sourceaccount", "sourcearn"];

/// Whether a policy may use this key. Unknown keys are rejected, because their conditions could not be enforced.
pub fn is_supported(key: &str) -> bool {
    let key = key.to_ascii_lowercase();
    match key.split_once(':') {
        Some(("aws", name)) => {
            matches!(
                name,
                "sourceip" | "securetransport" | "referer" | "useragent" | "currenttime" | "epochtime" | "userid"
            ) || SERVICE_KEYS.contains(&name)
        }
        Some(("s3", name)) => {
            HEADER_KEYS.contains(&name)
                || QUERY_KEYS.contains(&name)
                || matches!(name, "versionid" | "requestobjecttagkeys")
                || name.strip_prefix("existingobjecttag/").is_some_and(|tag| !tag.is_empty())
                || name.strip_prefix("requestobjecttag/").is_some_and(|tag| !tag.is_empty())
        }
        _ => false,
    }
}

pub fn is_existing_object_tag(key: &str) -> bool {
    key.to_ascii_lowercase().starts_with("s3:existingobjecttag/")
}

/// A request, as policy conditions see it.
pub trait ConditionContext {
    fn get(&self, key: &str) -> ConditionValue;
    /// The number of bytes that [`Self::get`] may have to parse for an `s3:` key. They count against the step budget.
    fn parsed_bytes(&self) -> usize;
}
