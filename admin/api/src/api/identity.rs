//! Accounts, users, groups, roles and policies, together called identities, and access keys.
//!
//! The `account` of a request is the name or id of an account. By default, it is the caller's own.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The kinds of identity within an account.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// A person or a program with access keys.
    User,
    /// A set of users who share policies.
    Group,
    /// Permissions that are assumed with temporary credentials.
    Role,
    /// A managed or built-in policy.
    Policy,
}

display_as_json!(Kind);

/// Selects a page of users, groups, roles or policies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ListRequest {
    /// What to list. The first page of policies also has the built-in ones.
    pub kind: Kind,
    /// The account.
    pub account: Option<String>,
    /// The `next` value of the previous page.
    pub after: Option<String>,
    /// The page size, from 1 to 1000; by default, 1000.
    pub limit: Option<usize>,
}

/// Selects a page of accounts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ListAccountsRequest {
    /// The `next` value of the previous page.
    pub after: Option<String>,
}

/// A page of identities, ordered by name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct IdentityPage {
    /// The identities.
    pub identities: Vec<Summary>,
    /// The `after` value for the next page; null on the last page.
    pub next: Option<String>,
}

/// What all identities have.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Summary {
    /// The name.
    pub name: String,
    /// The id, which stays the same if the name changes. An account's id is also its owner id in S3.
    pub id: String,
    /// The ARN.
    pub arn: String,
    /// The creation time, in milliseconds since the Unix epoch; null for a built-in policy.
    pub created_ms: Option<u64>,
    /// The description of a role or a policy.
    pub description: String,
}

/// Selects a user, group, role or policy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct IdentityRequest {
    /// Its kind.
    pub kind: Kind,
    /// Its name.
    pub name: String,
    /// The account.
    pub account: Option<String>,
}

/// Names an account.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AccountRequest {
    /// Its name. An existing account can also be named by its id.
    pub name: String,
}

/// An identity with everything that belongs to it. Fields that its kind does not have are empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Identity {
    /// The common fields.
    #[serde(flatten)]
    pub summary: Summary,
    /// The access keys of a user, or the root keys of an account.
    pub keys: Vec<Key>,
    /// The groups of a user.
    pub groups: Vec<String>,
    /// The names of the attached policies.
    pub policies: Vec<String>,
    /// The inline policies.
    pub inline_policies: Vec<InlinePolicy>,
    /// The members of a group, or what a policy is attached to, such as `user app`. At most 1000 are listed.
    pub used_by: Vec<String>,
    /// Whether `used_by` is incomplete.
    pub used_by_more: bool,
    /// The trust policy of a role, or the default version of a policy.
    pub document: Option<String>,
    /// The number of the default version of a policy.
    pub version: Option<u32>,
    /// How long a session of a role may last.
    pub session_seconds_max: Option<u32>,
    /// When its temporary credentials were last revoked, in milliseconds since the Unix epoch.
    pub sessions_revoked_ms: Option<u64>,
    /// Whether it is marked as imported from MinIO.
    #[serde(default)]
    pub imported: bool,
}

/// A policy that is part of a user, group or role.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct InlinePolicy {
    /// Its name.
    pub name: String,
    /// Its JSON text.
    pub document: String,
}

/// Creates a user, group, role or policy. Either all of the request takes effect, or none of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateRequest {
    /// Its kind.
    pub kind: Kind,
    /// Its name.
    pub name: String,
    /// The account.
    pub account: Option<String>,
    /// The trust policy of a role, or the document of a policy. Only these kinds have one, and they require it.
    pub document: Option<Document>,
    /// The description of a role or a policy.
    pub description: Option<String>,
    /// How long a session of a role may last; by default, one hour.
    pub session_seconds_max: Option<u32>,
    /// Changes that are applied to the new identity.
    #[serde(default)]
    pub changes: Vec<Change>,
}

impl CreateRequest {
    pub fn new(IdentityRequest { kind, name, account }: IdentityRequest) -> Self {
        Self { kind, name, account, document: None, description: None, session_seconds_max: None, changes: Vec::new() }
    }
}

/// Changes a user, group, role or policy. Either all changes take effect, or none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangeRequest {
    /// Its kind.
    pub kind: Kind,
    /// Its name.
    pub name: String,
    /// The account.
    pub account: Option<String>,
    /// From 1 to 100 changes, which are applied in order.
    pub changes: Vec<Change>,
}

/// One change of an identity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Change {
    /// Gives a user, group or role access to objects, with an inline policy. It replaces an earlier grant for the same `bucket`.
    Grant {
        /// `BUCKET`, or `BUCKET/PREFIX` for the objects below `PREFIX/`.
        bucket: String,
        /// What the grant allows.
        access: BucketAccess,
    },
    /// Adds an inline policy to a user, group or role, or replaces the one with the same name.
    PutInline(InlinePolicy),
    /// Deletes the inline policy with this name.
    DeleteInline(String),
    /// Attaches the policy with this name or ARN to a user, group or role.
    Attach(String),
    /// Detaches the policy with this name or ARN.
    Detach(String),
    /// Adds a user to this group.
    JoinGroup(String),
    /// Removes a user from this group.
    LeaveGroup(String),
    /// Creates an access key for a user. A request can create one key.
    AddKey {
        /// Its lifetime; by default, it does not expire.
        expires_in_seconds: Option<u64>,
        /// The JSON text of a policy that restricts the key. The key may then do only what both this policy and its user allow.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        policy: Option<String>,
    },
    /// Gives a user a key with a chosen id and secret, or replaces the secret of that user's key. A disabled key stays disabled.
    ImportKey(ImportedKey),
    /// For a role, replaces its trust policy. For a policy, adds a new default version, and deletes the oldest version if there
    /// are too many.
    SetDocument(Document),
    /// Invalidates the temporary credentials that have been derived from a user or role.
    RevokeSessions,
    /// Marks a user, group or policy as imported from MinIO, with the tag `cairn:imported`.
    MarkImported,
}

/// What a grant allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum BucketAccess {
    /// List and read objects, their versions, their tags and their ACLs.
    ReadOnly,
    /// Also write, tag and delete them, and make them private.
    ReadWrite,
    /// Also give them the ACL `public-read`, with which anyone can download them.
    ReadWritePublic,
    /// Upload objects, but not list, read or delete them.
    WriteOnly,
    /// The access that replication from another cluster needs. It does not allow deleting noncurrent versions.
    Replica,
    /// Nothing: removes the grant.
    None,
}

display_as_json!(BucketAccess);

/// A policy document.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Document {
    /// Its JSON text.
    Text(String),
    /// A generated trust policy.
    Trust {
        /// The names or ARNs of the users who may assume the role.
        #[serde(default)]
        users: Vec<String>,
        /// The URL of an OpenID Connect provider whose tokens may assume the role. It requires `subjects`.
        issuer: Option<String>,
        /// The `sub` claim of such a token must match one of these patterns.
        #[serde(default)]
        subjects: Vec<String>,
    },
}

/// The result of creating or changing an identity.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Changed {
    /// The name.
    pub name: String,
    /// The ARN.
    pub arn: String,
    /// The id of the account.
    pub account: String,
    /// The key that was created.
    pub key: Option<NewKey>,
    /// Why a change may not have the intended effect.
    pub warnings: Vec<String>,
}

/// An access key with its secret key, which cannot be retrieved again.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct NewKey {
    /// The access key.
    pub access_key: String,
    /// The secret key.
    pub secret_key: String,
    /// When it expires, in milliseconds since the Unix epoch.
    pub expires_ms: Option<u64>,
}

cairn_core::opaque_debug!(NewKey, access_key);

impl Drop for NewKey {
    fn drop(&mut self) {
        zeroize::Zeroize::zeroize(&mut self.secret_key);
    }
}

/// An access key and a secret key that the caller has chosen.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportedKey {
    /// The access key: 3 to 128 letters, digits and `_+=.@-`.
    pub access_key: String,
    /// The secret key: 8 to 256 bytes.
    pub secret_key: String,
    /// When it expires, in milliseconds since the Unix epoch. By default, an existing key keeps its expiry time.
    pub expires_ms: Option<u64>,
    /// Whether the import disables it.
    #[serde(default)]
    pub disabled: bool,
    /// The JSON text of a policy that restricts it. By default, an existing key keeps its policy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub policy: Option<String>,
}

cairn_core::opaque_debug!(ImportedKey, access_key);

impl Drop for ImportedKey {
    fn drop(&mut self) {
        zeroize::Zeroize::zeroize(&mut self.secret_key);
    }
}

/// How an existing key compares with one that is to be imported.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeyComparison {
    /// The existing key.
    #[serde(flatten)]
    pub key: Key,
    /// Whether it has the given secret key.
    pub same_secret: bool,
}

/// A new root key of an account.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RootKey {
    /// The name of the account.
    pub name: String,
    /// The id of the account.
    pub id: String,
    /// The key.
    #[serde(flatten)]
    pub key: NewKey,
}

/// Creates a root key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AddRootKeyRequest {
    /// The account.
    pub account: Option<String>,
}

/// An access key, without its secret.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Key {
    /// The access key.
    pub access_key: String,
    /// The name of its user; null for a root key.
    pub user: Option<String>,
    /// False if it has been disabled.
    pub active: bool,
    /// Whether it has expired.
    pub expired: bool,
    /// Whether its secret key was encrypted with another cluster secret.
    pub undecryptable: bool,
    /// Whether it is a root key that is never copied to the other site of a pair.
    #[serde(default)]
    pub site_key: bool,
    /// The creation time, in milliseconds since the Unix epoch.
    pub created_ms: u64,
    /// When it expires.
    pub expires_ms: Option<u64>,
    /// When it was last used. This is recorded at most once an hour.
    pub last_used_ms: Option<u64>,
    /// The JSON text of the policy that restricts it; null if it has all permissions of its user.
    #[serde(default)]
    pub policy: Option<String>,
}

impl Key {
    /// What restricts the key, such as `read-only photos`. `None` if it has all permissions of its user.
    pub fn restriction(&self) -> Option<String> {
        let grant = crate::grant::Scope::of_document(self.policy.as_ref()?);
        Some(grant.map_or_else(|| "a custom policy".to_owned(), |(scope, access)| format!("{access} {scope}")))
    }

    /// `active`, or in one word why the key is refused.
    pub fn status(&self) -> &'static str {
        match self {
            Self { undecryptable: true, .. } => "undecryptable",
            Self { expired: true, .. } => "expired",
            Self { active: false, .. } => "disabled",
            _ => "active",
        }
    }
}

/// Selects a page of access keys: by default, of the account's root and of all its users.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ListKeysRequest {
    /// The account.
    pub account: Option<String>,
    /// Only the keys of this user.
    pub user: Option<String>,
    /// Only the root keys.
    #[serde(default)]
    pub root: bool,
    /// The `next` value of the previous page.
    pub after: Option<String>,
}

/// A page of access keys: the root keys, and then those of the users, ordered by name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeyPage {
    /// The keys.
    pub keys: Vec<Key>,
    /// The `after` value for the next page; null on the last page.
    pub next: Option<String>,
}

/// Enables, disables or removes an access key of any account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangeKeyRequest {
    /// The access key.
    pub access_key: String,
    /// What to do.
    pub action: KeyAction,
    /// Allows disabling or removing the key that signs this request.
    #[serde(default)]
    pub force: bool,
    /// Only checks the request and returns the key.
    #[serde(default)]
    pub dry_run: bool,
}

/// A change of an access key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum KeyAction {
    /// Accept it again.
    Enable,
    /// Refuse it, and the temporary credentials that were created with it.
    Disable,
    /// Delete it.
    Remove,
}

/// A hypothetical request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CheckRequest {
    /// The kind of the caller: a user, a group or a role.
    pub kind: Kind,
    /// Its name.
    pub name: String,
    /// Its account.
    pub account: Option<String>,
    /// An action, such as `s3:GetObject`. The default service is `s3`.
    pub action: String,
    /// An ARN, `BUCKET`, `BUCKET/KEY` or `*`.
    pub resource: String,
    /// Condition keys and their values. The time is the current one unless it is given.
    #[serde(default)]
    pub context: Vec<(String, String)>,
}

/// The decision about a hypothetical request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Decision {
    /// Whether it is allowed.
    pub allowed: bool,
    /// The ARN of the caller.
    pub principal: String,
    /// The action, with its service.
    pub action: String,
    /// The ARN of the resource.
    pub resource: String,
    /// The deciding statement or rule, as a clause that can follow "because".
    pub reason: String,
    /// The kind of policy that lacks an `Allow`, if that is the only reason why the request is denied.
    pub missing: Option<MissingAllow>,
}

/// The kind of policy that would have to allow a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MissingAllow {
    /// A policy of the caller.
    IdentityPolicy,
    /// A policy or an ACL of the resource.
    ResourcePolicy,
}
