//! The condition keys that bucket policies may use, and the interface through which a request provides their values.

/// What is known of one thing that a condition asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConditionValue {
    /// The request says nothing of it.
    Absent,
    /// It is not known yet: it stands in a body that was not read. Allows nothing, and denies.
    Unknown,
    /// What the request says.
    Values(Vec<String>),
}

/// The headers that conditions may ask for, as `s3:` and their name.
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

/// The parameters that conditions may ask for, as `s3:` and their name.
pub const QUERY_KEYS: &[&str] = &["delimiter", "max-keys", "prefix"];

/// What only requests of AWS's own services say, as `aws:` and its name. None of them comes here.
pub const SERVICE_KEYS: &[&str] = &["sourceaccount", "sourcearn"];

/// Whether a condition may ask for something: what is not known here would be a condition that says nothing.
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

/// Whether it is about the tags of an object.
pub fn is_existing_object_tag(key: &str) -> bool {
    key.to_ascii_lowercase().starts_with("s3:existingobjecttag/")
}

/// A request, as policy conditions see it.
pub trait ConditionContext {
    /// Returns the value of a condition key.
    fn get(&self, key: &str) -> ConditionValue;
    /// The number of bytes that [`Self::get`] may have to parse for an `s3:` key. They count against the step budget.
    fn parsed_bytes(&self) -> usize;
}
