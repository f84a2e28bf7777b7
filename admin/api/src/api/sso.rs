//! Identity providers for single sign-on. Their secrets can be set, but never read.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Selects a page of providers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ListProvidersRequest {
    /// The `next` value of the previous page.
    pub after: Option<String>,
}

/// A page of providers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProviderPage {
    /// The providers of the caller's account, ordered by name.
    pub providers: Vec<ProviderSummary>,
    /// The `after` value for the next page; null on the last page.
    pub next: Option<String>,
}

/// Identifies a provider.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProviderSummary {
    /// The issuer without its scheme, or `ldap`.
    pub name: String,
    /// What a trust policy names as its `Federated` principal.
    pub arn: String,
    /// The issuer, or the URL of the LDAP server.
    pub url: String,
}

/// Selects a provider.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProviderRequest {
    /// The issuer without its scheme, or `ldap`.
    pub name: String,
}

/// A provider with its settings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct IdentityProvider {
    /// The issuer without its scheme, or `ldap`.
    pub name: String,
    /// What a trust policy names as its `Federated` principal.
    pub arn: String,
    /// The settings of an OpenID Connect provider.
    pub oidc: Option<OidcSettings>,
    /// The settings of an LDAP directory.
    pub ldap: Option<LdapSettings>,
    /// Whether a bearer token or a bind password is stored.
    pub has_secret: bool,
    /// Whether the secret of an OpenID Connect client is stored.
    pub has_client_secret: bool,
}

/// An OpenID Connect provider.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct OidcSettings {
    /// The URL that a token's `iss` claim must equal.
    pub issuer: String,
    /// The accepted values of the `aud` claim.
    pub client_ids: Vec<String>,
    /// Certificates in PEM that replace the system's roots.
    pub ca_pem: Option<String>,
    /// The text of a JSON Web Key Set. With it, the provider is never contacted.
    pub key_set: Option<String>,
    /// The claim whose values `mapping` applies to. Without it, a token can only be exchanged for a role.
    pub claim: Option<String>,
    /// The permissions of a user who logs in with a token instead of assuming a role.
    #[serde(default)]
    pub mapping: GrantMapping,
}

/// An LDAP directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LdapSettings {
    /// `ldaps://HOST[:PORT]` or `ldap://HOST[:PORT]`.
    pub url: String,
    /// Whether an `ldap://` connection is upgraded to TLS.
    #[serde(default)]
    pub start_tls: bool,
    /// Allows `ldap://` without StartTLS to a host other than loopback.
    #[serde(default)]
    pub allow_plaintext: bool,
    /// Certificates in PEM that replace the system's roots.
    pub ca_pem: Option<String>,
    /// The DN as which Cairn binds to search for users and groups.
    pub bind_dn: String,
    /// Where to search for users.
    pub user_base: String,
    /// Finds a user, such as `(uid={username})`.
    pub user_filter: String,
    /// The attribute that names a user's sessions, such as `uid`.
    pub username_attribute: String,
    /// Where to search for groups. Without it, the groups are the `memberOf` values of the user's entry.
    pub group_base: Option<String>,
    /// Finds the groups of a user, such as `(member={dn})`.
    pub group_filter: String,
    /// The permissions of a login.
    pub mapping: GrantMapping,
}

/// Maps the groups that a provider reports for a user to groups and policies.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct GrantMapping {
    /// The values that map to groups.
    pub groups: Vec<GrantRule>,
    /// The values that map to managed or built-in policies.
    pub policies: Vec<GrantRule>,
    /// Whether any other value maps to the group, or else the policy, of the same name.
    pub by_name: bool,
}

/// Maps one value.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GrantRule {
    /// A value of the claim, or the name or DN of an LDAP group.
    pub value: String,
    /// The name of the group or policy.
    pub name: String,
}

/// Adds an OpenID Connect provider.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PutOidcRequest {
    /// All of its settings.
    pub settings: OidcSettings,
    /// Sent to the issuer with the requests for its keys.
    pub bearer_token: Option<String>,
    /// The secret of the first client id, for logins to the console. A public client has none.
    pub client_secret: Option<String>,
    /// Whether to replace an existing provider of this issuer. Its sessions remain valid.
    #[serde(default)]
    pub replace: bool,
    /// Whether to save the provider without testing the connection first.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub skip_test: bool,
}

cairn_core::opaque_debug!(PutOidcRequest, settings);

/// Adds the LDAP directory.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PutLdapRequest {
    /// All of its settings.
    pub settings: LdapSettings,
    /// The password of `bind_dn`.
    pub bind_password: String,
    /// Whether to replace an existing directory. Its sessions remain valid.
    #[serde(default)]
    pub replace: bool,
    /// Whether to save the provider without testing the connection first.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub skip_test: bool,
}

cairn_core::opaque_debug!(PutLdapRequest, settings);
