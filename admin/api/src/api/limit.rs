//! Rate limits and storage quotas of users, roles, accounts and buckets.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::bucket::present;

/// What a limit applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum LimitKind {
    /// A user, and the sessions that were created with its keys.
    User,
    /// All sessions of a role.
    Role,
    /// An account. Rate limits cover the requests of its root, users and roles together; quotas cover its buckets.
    Account,
    /// A bucket.
    Bucket,
}

display_as_json!(LimitKind);

/// Selects a user, role, account or bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LimitsRequest {
    /// What `name` names.
    pub kind: LimitKind,
    /// The name; for an account, also its id.
    pub name: String,
    /// The name or id of the account of a user or role; by default, the default account.
    pub account: Option<String>,
}

/// Changes limits. An omitted limit is unchanged, and null removes a limit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetLimitsRequest {
    /// What `name` names.
    pub kind: LimitKind,
    /// The name; for an account, also its id.
    pub name: String,
    /// The name or id of the account of a user or role; by default, the default account.
    pub account: Option<String>,
    /// Requests per second.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub requests: Option<Option<u64>>,
    /// Bytes per second, of uploads and downloads together.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub bandwidth: Option<Option<u64>>,
    /// The size quota.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub bytes: Option<Option<u64>>,
    /// The object quota.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub objects: Option<Option<u64>>,
}

/// The limits and the usage of a user, role, account or bucket. A limit that is null is not set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Limits {
    /// What `name` names.
    pub kind: LimitKind,
    /// The name.
    pub name: String,
    /// The id of the account that it belongs to.
    pub account: String,
    /// Requests per second.
    pub requests: Option<u64>,
    /// Bytes per second, of uploads and downloads together.
    pub bandwidth: Option<u64>,
    /// The quota on `used_bytes`.
    pub bytes: Option<u64>,
    /// The quota on `used_objects`.
    pub objects: Option<u64>,
    /// The size of all versions and parts, plus `history_bytes`; null for a role and for the default account.
    pub used_bytes: Option<u64>,
    /// The part of `used_bytes` that is taken by history, change feeds, snapshots and the idempotency tokens of atomic commits.
    /// Null for a bucket, and if `used_bytes` is null.
    pub history_bytes: Option<u64>,
    /// The number of versions, delete markers, uploads and parts; null for a role and for the default account.
    pub used_objects: Option<u64>,
    /// The limit on `used_buckets`, which may be inherited.
    pub max_buckets: Option<u64>,
    /// How many buckets it owns; null unless it is an account other than the default account.
    pub used_buckets: Option<u64>,
}

/// Selects a page of limits.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ListLimitsRequest {
    /// The `next` value of the previous page.
    pub after: Option<String>,
}

/// A page of the users, roles, accounts and buckets that have a limit. It can be empty although more follow.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LimitsPage {
    /// The limits.
    pub limits: Vec<Limits>,
    /// The `after` value for the next page; null on the last page.
    pub next: Option<String>,
}
