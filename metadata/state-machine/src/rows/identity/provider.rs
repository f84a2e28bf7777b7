//! The settings of external identity providers (`docs/design/identity.md#temporary-credentials`). The state machine does not interpret them.

use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Provider {
    #[n(0)]
    Oidc(#[n(0)] OidcProvider),
    #[n(1)]
    Ldap(#[n(0)] LdapProvider),
}

/// An OpenID Connect provider. The name of its entity is the issuer without the scheme, as in AWS.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct OidcProvider {
    /// The URL that a token's `iss` claim must equal.
    #[n(0)]
    pub issuer: String,
    /// The accepted audiences.
    #[n(1)]
    pub client_ids: Vec<String>,
    /// Stored for clients that set them. They are not used to verify the provider's certificate.
    #[n(2)]
    pub thumbprints: Vec<String>,
    /// Certificates in PEM that replace the system's roots.
    #[n(3)]
    pub ca_pem: Option<String>,
    /// Sent with requests to the issuer. Encrypted with a key derived from the cluster secret.
    #[n(4)]
    pub encrypted_bearer_token: Option<ByteVec>,
    /// A JSON Web Key Set. If it is present, the provider is never contacted.
    #[n(5)]
    pub key_set: Option<String>,
    /// The claim whose values `grants` maps to permissions. Without one, a token can only be exchanged for a role.
    #[n(6)]
    pub grant_claim: Option<String>,
    #[n(7)]
    pub grants: GrantRules,
    /// The secret of the first client id, with which the console redeems authorization codes. Encrypted like the bearer token.
    #[n(8)]
    pub encrypted_client_secret: Option<ByteVec>,
    /// Whether the caller who set the issuer had `cairn:ManageSso`. Absent if the issuer was set before version 11.
    #[n(9)]
    pub named_by_administrator: Option<bool>,
}

/// An LDAP directory.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct LdapProvider {
    /// `ldaps://HOST[:PORT]` or `ldap://HOST[:PORT]`.
    #[n(0)]
    pub url: String,
    #[n(1)]
    pub start_tls: bool,
    /// Allows `ldap://` without StartTLS to a host other than loopback.
    #[n(2)]
    pub allow_plaintext: bool,
    /// Certificates in PEM that replace the system's roots.
    #[n(3)]
    pub ca_pem: Option<String>,
    /// The entry that searches for users and groups.
    #[n(4)]
    pub bind_dn: String,
    /// Encrypted with a key derived from the cluster secret.
    #[n(5)]
    pub encrypted_bind_password: ByteVec,
    #[n(6)]
    pub user_base: String,
    /// Contains `{username}`.
    #[n(7)]
    pub user_filter: String,
    /// The attribute of a user's entry that names its sessions.
    #[n(8)]
    pub username_attribute: String,
    /// Where to search for groups. Without it, the groups are the `memberOf` values of the user's entry.
    #[n(9)]
    pub group_base: Option<String>,
    /// Contains `{dn}` or `{username}`.
    #[n(10)]
    pub group_filter: String,
    #[n(11)]
    pub grants: GrantRules,
}

/// Maps the groups that a provider reports for a user to groups and policies of the default account.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct GrantRules {
    /// Pairs of a reported value and the name of a group.
    #[n(0)]
    pub groups: Vec<(String, String)>,
    /// Pairs of a reported value and the name of a managed or built-in policy.
    #[n(1)]
    pub policies: Vec<(String, String)>,
    /// Whether a value without a pair maps to the group, or else the policy, of the same name.
    #[n(2)]
    pub by_name: bool,
}
