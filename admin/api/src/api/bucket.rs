//! Bucket usage, quotas, and the limit on the number of buckets for each account.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use serde::Deserializer;

/// Selects a page of buckets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ListBucketsRequest {
    /// The `next` value of the previous page.
    pub after: Option<String>,
    /// Instead of `after`: the page begins with the bucket of this name, or else with the next one.
    pub from: Option<String>,
    /// The most buckets to return; by default and at most 1000.
    pub limit: Option<usize>,
}

/// A page of buckets, ordered by name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BucketPage {
    /// The buckets.
    pub buckets: Vec<Bucket>,
    /// The `after` value for the next page; null on the last page.
    pub next: Option<String>,
}

/// A bucket and its usage.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Bucket {
    /// The bucket name.
    pub name: String,
    /// The bucket id. Unlike names, ids are never reused.
    pub id: String,
    /// The creation time, in milliseconds since the Unix epoch.
    pub created_ms: u64,
    /// The id of the account that owns it.
    pub owner: String,
    /// `off`, `enabled` or `suspended`.
    pub versioning: String,
    /// Whether Object Lock is enabled.
    pub object_lock: bool,
    /// The number of keys whose latest version is not a delete marker.
    pub objects: u64,
    /// The number of versions, including delete markers.
    pub versions: u64,
    /// The total size of all versions.
    pub bytes: u64,
    /// The number of multipart uploads in progress.
    pub uploads: u64,
    /// The number of their parts.
    pub upload_parts: u64,
    /// The size quota, which also counts the parts of uploads in progress.
    pub quota_bytes: Option<u64>,
    /// The quota on the number of versions, delete markers, uploads and parts.
    pub quota_objects: Option<u64>,
    /// The space that its history holds; null if history is off.
    pub history_bytes: Option<u64>,
    /// Whether it is a fork that is not complete yet.
    pub filling: bool,
    /// Whether its policy or its ACL gives access to anyone. The ACLs of single objects are not considered.
    #[serde(default)]
    pub public: bool,
    /// Whether it has a website configuration.
    #[serde(default)]
    pub website: bool,
    /// The host names of its website.
    #[serde(default)]
    pub hosts: Vec<String>,
    /// Those of `hosts` that the settings of the responding node have since given to the S3 endpoint or the console.
    #[serde(default)]
    pub unserved_hosts: Vec<String>,
    /// Which new objects are compressed.
    pub compression: Compression,
}

/// Which new objects of a bucket are compressed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Compression {
    /// None.
    #[default]
    Off,
    /// Those that are not encrypted.
    On,
    /// All objects, including encrypted ones. The stored length of an encrypted object then depends on its content.
    Encrypted,
}

display_as_json!(Compression);

impl Compression {
    pub const ALL: [Self; 3] = [Self::Off, Self::On, Self::Encrypted];

    /// What happens to new objects, as a sentence.
    pub fn describe(self) -> &'static str {
        match self {
            Self::Off => "New objects are not compressed.",
            Self::On => "New objects are compressed, unless they are encrypted.",
            Self::Encrypted => "New objects are compressed, also if they are encrypted.",
        }
    }
}

/// Changes which new objects of a bucket are compressed. Existing objects stay as they are.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetCompressionRequest {
    /// The bucket name.
    pub bucket: String,
    /// The new setting.
    pub compression: Compression,
}

/// Changes the quotas of a bucket. An omitted quota is unchanged, and null removes a quota.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetQuotaRequest {
    /// The bucket name.
    pub bucket: String,
    /// The size quota.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub bytes: Option<Option<u64>>,
    /// The object quota.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub objects: Option<Option<u64>>,
}

/// Selects a bucket limit.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BucketLimitRequest {
    /// The name or id of an account; by default, the limit for all accounts without their own.
    pub account: Option<String>,
}

/// Changes a bucket limit.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetBucketLimitRequest {
    /// The name or id of an account; by default, the limit for all accounts without their own.
    pub account: Option<String>,
    /// The limit, or null to restore the default. It must not be omitted.
    #[serde(deserialize_with = "Option::deserialize")]
    pub max: Option<u64>,
}

/// How many buckets an account may own.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BucketLimit {
    /// The account; null for the limit of all accounts without their own.
    pub account: Option<String>,
    /// How many buckets the account owns.
    pub buckets: Option<u64>,
    /// The limit that applies.
    pub limit: u64,
    /// Whether the limit is inherited instead of set at this level.
    pub inherited: bool,
}

/// Distinguishes a field that is null from one that is omitted.
pub(super) fn present<'de, D: Deserializer<'de>, T: Deserialize<'de>>(input: D) -> Result<Option<Option<T>>, D::Error> {
    Option::deserialize(input).map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn omitted_quota_is_unchanged_and_null_removes_it() {
        let parse =
            |text| serde_json::from_str::<SetQuotaRequest>(text).map(|request| (request.bytes, request.objects));
        assert_eq!(parse(r#"{"bucket": "a", "bytes": 5, "objects": null}"#).unwrap(), (Some(Some(5)), Some(None)));
        assert_eq!(parse(r#"{"bucket": "a"}"#).unwrap(), (None, None));
        assert!(parse(r#"{"bucket": "a", "bytes": -1}"#).is_err() && parse(r#"{"bucket": "a", "bytes": ""}"#).is_err());
    }

    #[test]
    fn bucket_limit_is_not_reset_by_omission() {
        assert!(serde_json::from_str::<SetBucketLimitRequest>("{}").is_err());
        assert_eq!(serde_json::from_str::<SetBucketLimitRequest>(r#"{"max": null}"#).unwrap().max, None);
    }
}
