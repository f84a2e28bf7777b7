//! Validates and stores the settings of providers.

use std::net::IpAddr;
use std::sync::OnceLock;

use cairn_core::Entropy;
use cairn_http_client::TrustError;
use cairn_iam::condition_keys::KeyValues;
use cairn_iam::entity::{self, Stored};
use cairn_iam::secrets;
use cairn_state_machine::rows::identity::provider::{GrantRules, LdapProvider, OidcProvider, Provider};
use cairn_state_machine::rows::identity::{Detail, EntityKind, NAME_BYTES_MAX};
use http::Uri;
use rustls::ClientConfig;
use zeroize::Zeroizing;

use super::jwt::KeySet;
use super::{LDAP_PROVIDER, SsoError, grants, ldap};
use crate::Access;
use crate::error::{IdentityError, Result, invalid};

/// The limits of AWS.
const CLIENT_IDS_MAX: usize = 100;
const CLIENT_ID_BYTES_MAX: usize = 255;
const THUMBPRINTS_MAX: usize = 5;
const THUMBPRINT_BYTES: usize = 40;

const BEARER_TOKEN_BYTES_MAX: usize = 8 * 1024;

/// Encrypts the secrets with which Cairn authenticates to providers. A secret is bound to the URL that it is sent to.
pub struct ProviderCipher {
    key: Zeroizing<[u8; 32]>,
}

cairn_core::opaque_debug!(ProviderCipher);

impl ProviderCipher {
    pub fn new(cluster_secret: &[u8; 32]) -> Self {
        Self { key: Zeroizing::new(blake3::derive_key("cairn 2026 identity provider secrets v1", cluster_secret)) }
    }

    pub fn encrypt(&self, url: &str, secret: &str, entropy: &dyn Entropy) -> Vec<u8> {
        secrets::encrypt(&self.key, url.as_bytes(), secret.as_bytes(), entropy)
    }

    pub fn decrypt(&self, url: &str, encrypted: &[u8]) -> Result<Zeroizing<String>, SsoError> {
        let secret = secrets::decrypt(&self.key, url.as_bytes(), encrypted).map_err(|error| {
            tracing::warn!(
                url,
                ?error,
                "cannot decrypt the secret of an identity provider; add it again with --replace"
            );
            SsoError::Communication
        })?;
        Ok(Zeroizing::new(String::from_utf8_lossy(&secret).into_owned()))
    }
}

/// Checks the settings that the IAM API can change.
pub fn check_oidc(settings: &OidcProvider) -> Result<()> {
    parse_issuer(&settings.issuer)?;
    if settings.client_ids.len() > CLIENT_IDS_MAX {
        return Err(IdentityError::LimitExceeded(format!("a provider has at most {CLIENT_IDS_MAX} client ids")));
    }
    if !settings.client_ids.iter().all(|id| (1..=CLIENT_ID_BYTES_MAX).contains(&id.len())) {
        return Err(invalid(format!("a client id has 1 to {CLIENT_ID_BYTES_MAX} bytes")));
    }
    let thumbprints = &settings.thumbprints;
    if thumbprints.len() > THUMBPRINTS_MAX || thumbprints.iter().any(|text| text.len() != THUMBPRINT_BYTES) {
        return Err(invalid(format!(
            "a provider has at most {THUMBPRINTS_MAX} thumbprints of {THUMBPRINT_BYTES} characters each"
        )));
    }
    Ok(())
}

/// The issuer without its scheme.
pub(super) fn provider_name(issuer: &str) -> Option<&str> {
    let name = issuer.strip_prefix("https://").or_else(|| issuer.strip_prefix("http://"));
    name.filter(|name| name.len() <= NAME_BYTES_MAX)
}

fn parse_issuer(issuer: &str) -> Result<(&str, Uri)> {
    provider_name(issuer).zip(parse_url(issuer)).ok_or_else(|| {
        invalid(format!(
            "an issuer is a URL of at most {NAME_BYTES_MAX} bytes without a query, such as https://id.example.org"
        ))
    })
}

/// Accepts a URL that has a host, and no user, query or fragment.
fn parse_url(text: &str) -> Option<Uri> {
    let uri = text.parse::<Uri>().ok().filter(|_| !text.contains(['?', '#']))?;
    let is_plain = uri.authority().is_some_and(|it| !it.host().is_empty() && !it.as_str().contains('@'));
    is_plain.then_some(uri)
}

pub(super) fn is_loopback(uri: &Uri) -> bool {
    let host = uri.host().unwrap_or_default();
    host == "localhost" || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

/// Whether the network cannot alter a response from this URL.
pub(super) fn is_protected(uri: &Uri) -> bool {
    uri.scheme_str() == Some("https") || (uri.scheme_str() == Some("http") && is_loopback(uri))
}

/// Trusts `ca_pem` or, without it, the system's root certificates, which are read once and cached.
pub(super) fn tls_config(ca_pem: Option<&str>) -> Result<ClientConfig, TrustError> {
    static SYSTEM: OnceLock<ClientConfig> = OnceLock::new();
    match (ca_pem, SYSTEM.get()) {
        (Some(_), _) => cairn_http_client::tls_config(ca_pem),
        (None, Some(config)) => Ok(config.clone()),
        (None, None) => cairn_http_client::tls_config(None).map(|config| SYSTEM.get_or_init(|| config).clone()),
    }
}

fn check_ca(ca_pem: Option<&str>) -> Result<()> {
    match ca_pem {
        // Reject a private key, because the PEM text is stored unencrypted and the API returns it.
        Some(pem) if pem.contains("PRIVATE KEY") => Err(invalid("the CA certificate file contains a private key")),
        Some(_) => tls_config(ca_pem).map(drop).map_err(|error| invalid(error.to_string())),
        None => Ok(()),
    }
}

fn check_ldap(settings: &LdapProvider) -> Result<()> {
    let url = &settings.url;
    let uri = parse_url(url).filter(|uri| matches!(uri.path(), "" | "/"));
    let uri = uri.filter(|_| url.starts_with("ldaps://") || url.starts_with("ldap://"));
    let uri = uri.ok_or_else(|| invalid("an LDAP URL is ldaps://HOST[:PORT] or ldap://HOST[:PORT]"))?;
    let is_filter = |filter: &str| ldap3::parse_filter(ldap::fill(filter, "name", "dn")).is_ok();
    let (users, groups) = (&settings.user_filter, &settings.group_filter);
    let problem = match (url.starts_with("ldaps://"), settings.start_tls) {
        (true, true) => "StartTLS requires an ldap:// URL",
        (false, false) if settings.ca_pem.is_some() => "a CA certificate requires ldaps:// or StartTLS",
        (false, false) if !settings.allow_plaintext && !is_loopback(&uri) => {
            "ldap:// sends passwords unencrypted: use ldaps:// or StartTLS, or allow plaintext explicitly"
        }
        _ if settings.bind_dn.is_empty() || settings.user_base.is_empty() || settings.username_attribute.is_empty() => {
            "the bind DN, the user base and the user name attribute are required"
        }
        _ if !users.contains("{username}") || users.contains("{dn}") || !is_filter(users) => {
            "the user filter must be an LDAP filter that contains {username}"
        }
        _ if !(groups.contains("{username}") || groups.contains("{dn}")) || !is_filter(groups) => {
            "the group filter must be an LDAP filter that contains {dn} or {username}"
        }
        _ => return check_ca(settings.ca_pem.as_deref()),
    };
    Err(invalid(problem))
}

impl Access<'_> {
    /// Creates a provider for the IAM API. Its tokens can only be exchanged for roles.
    pub(crate) fn create_oidc_provider(
        &mut self,
        mut settings: OidcProvider,
        tags: Vec<(String, String)>,
    ) -> Result<Stored> {
        check_oidc(&settings)?;
        let name = parse_issuer(&settings.issuer)?.0.to_owned();
        let is_administrator = self.caller().authorize_cluster("cairn:ManageSso").is_ok();
        settings.named_by_administrator = Some(is_administrator);
        self.create(&name, "/", tags, Detail::Provider(Box::new(Provider::Oidc(settings))))
    }
}

/// A provider that is stored by these methods can grant any permission and connect to any address. They therefore require
/// `cairn:ManageSso`, which only the default account can have, in addition to the `iam:` action. Replacing a provider keeps its
/// sessions, but not its secrets.
impl Access<'_> {
    pub fn put_oidc_provider(
        &mut self,
        mut settings: OidcProvider,
        bearer_token: Option<&str>,
        client_secret: Option<&str>,
        replace: bool,
    ) -> Result<Stored> {
        self.authorize("cairn:ManageSso", "*", KeyValues::default())?;
        check_oidc(&settings)?;
        check_ca(settings.ca_pem.as_deref())?;
        let (name, uri) = parse_issuer(&settings.issuer).map(|(name, uri)| (name.to_owned(), uri))?;
        if settings.client_ids.is_empty() {
            return Err(invalid("a provider needs at least one client id, the audience of its tokens"));
        }
        match &settings.key_set {
            Some(_) if settings.ca_pem.is_some() || bearer_token.or(client_secret).is_some() => {
                return Err(invalid(
                    "a provider with a key set is never contacted, so it takes no CA, bearer token or client secret",
                ));
            }
            Some(json) => {
                KeySet::parse(json.as_bytes()).map_err(|error| invalid(format!("invalid key set: {error}")))?;
            }
            None if !is_protected(&uri) => return Err(invalid("the issuer must use https, except on loopback")),
            None => {}
        }
        if settings.grant_claim.is_some() {
            grants::check(self.view(), &settings.grants)?;
        } else if settings.grants != GrantRules::default() {
            return Err(invalid("a mapping to groups or policies requires the name of a claim"));
        }
        let is_token = |token: &str| {
            (1..=BEARER_TOKEN_BYTES_MAX).contains(&token.len()) && token.bytes().all(|byte| byte.is_ascii_graphic())
        };
        if !bearer_token.into_iter().chain(client_secret).all(is_token) {
            return Err(invalid(format!(
                "a bearer token or client secret has 1 to {BEARER_TOKEN_BYTES_MAX} printable characters"
            )));
        }
        settings.encrypted_bearer_token = bearer_token.map(|token| self.encrypt(&settings.issuer, token).into());
        settings.encrypted_client_secret = client_secret.map(|secret| self.encrypt(&settings.issuer, secret).into());
        settings.named_by_administrator = Some(true);
        self.put_provider(&name, Provider::Oidc(settings), replace)
    }

    pub fn put_ldap_provider(
        &mut self,
        mut settings: LdapProvider,
        bind_password: &str,
        replace: bool,
    ) -> Result<Stored> {
        self.authorize("cairn:ManageSso", "*", KeyValues::default())?;
        check_ldap(&settings)?;
        grants::check(self.view(), &settings.grants)?;
        if !(1..=ldap::PASSWORD_BYTES_MAX).contains(&bind_password.len()) {
            return Err(invalid(format!("the bind password has 1 to {} bytes", ldap::PASSWORD_BYTES_MAX)));
        }
        settings.encrypted_bind_password = self.encrypt(&settings.url, bind_password).into();
        self.put_provider(LDAP_PROVIDER, Provider::Ldap(settings), replace)
    }

    fn encrypt(&self, url: &str, secret: &str) -> Vec<u8> {
        self.directory.providers.encrypt(url, secret, &*self.directory.entropy)
    }

    fn put_provider(&mut self, name: &str, mut settings: Provider, replace: bool) -> Result<Stored> {
        if !replace || entity::find(self.view(), self.account(), EntityKind::Provider, name)?.is_none() {
            return self.create(name, "/", Vec::new(), Detail::Provider(Box::new(settings)));
        }
        let mut stored = self.open(EntityKind::Provider, name, "iam:UpdateOpenIDConnectProvider")?;
        // Keep the old thumbprints. Only the IAM API can read and set them, so the new settings cannot include them.
        if let Detail::Provider(old) = &stored.detail
            && let (Provider::Oidc(old), Provider::Oidc(new)) = (&**old, &mut settings)
        {
            new.thumbprints.clone_from(&old.thumbprints);
        }
        stored.row.entity.detail = Detail::Provider(Box::new(settings));
        self.save(&stored).map(|()| stored)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn issuer_is_a_plain_url() {
        let name = |url| parse_issuer(url).map(|(name, _)| name).ok();
        assert_eq!(name("https://id.example.org:8443/realms/a"), Some("id.example.org:8443/realms/a"));
        for url in ["", "https://", "id.example.org", "ftp://a", "https://a?b", "https://a#b", "https://localhost@a"] {
            assert_eq!(name(url), None, "{url}");
        }
    }

    #[test]
    fn plaintext_ldap_requires_loopback_or_the_flag() {
        let is_valid = |url: &str, start_tls, allow_plaintext| {
            check_ldap(&LdapProvider { start_tls, allow_plaintext, ..crate::sso::tests::ldap_settings(url) }).is_ok()
        };
        assert!(is_valid("ldaps://a", false, false) && is_valid("ldap://a", true, false));
        assert!(is_valid("ldap://127.0.0.1:389", false, false) && is_valid("ldap://a", false, true));
        assert!(!is_valid("ldap://a", false, false) && !is_valid("ldap://127.0.0.1.example.org", false, false));
        assert!(!is_valid("ldapi://a", false, true) && !is_valid("ldap:///", false, true));
    }

    #[test]
    fn secret_decrypts_only_for_its_url() {
        let cipher = ProviderCipher::new(&[7; 32]);
        let encrypted = cipher.encrypt("ldaps://a", "secret", &*cairn_core::entropy::SeededEntropy::new(1));
        assert_eq!(cipher.decrypt("ldaps://a", &encrypted).unwrap().as_str(), "secret");
        assert!(cipher.decrypt("ldaps://b", &encrypted).is_err());
    }
}
