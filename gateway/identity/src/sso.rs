//! Single sign-on: exchanges an OpenID Connect token or an LDAP password for temporary credentials (`docs/design/identity.md#temporary-credentials`).
//!
//! ```text
//! read the provider -> verify the login, which may contact the provider -> issue a session if the provider is unchanged
//! ```
//! Callers are anonymous, so an error never contains anything that a provider sent. The server's log has those details.

mod claims;
mod code_flow;
mod grants;
mod guesses;
mod jwt;
mod key_cache;
mod ldap;
mod probe;
mod settings;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use cairn_core::Clock;
use cairn_iam::Principal;
use cairn_iam::condition_keys::KeyValues;
use cairn_iam::entity::{self, Arn, Stored};
use cairn_state_machine::rows::identity::provider::{OidcProvider, Provider};
use cairn_state_machine::rows::identity::{Detail, EntityId, EntityKind};
use minicbor::bytes::ByteVec;
use zeroize::Zeroizing;

use self::claims::Claims;
pub use self::code_flow::{CodeFlow, LoginMethods};
use self::jwt::Token;
use self::key_cache::KeyCache;
use self::ldap::LdapLogins;
pub use self::probe::ProviderFailure;
pub use self::settings::{ProviderCipher, check_oidc};
use crate::error::invalid;
use crate::sts::{ExternalUser, Issued, RoleRequest, SessionRequest};
use crate::{Access, Caller, Directory, IdentityError};

/// The fixed name of the LDAP provider. An LDAP login cannot select a provider, so a cluster has at most one.
const LDAP_PROVIDER: &str = "ldap";

/// The longest name of a provider's user.
const USER_NAME_BYTES_MAX: usize = 255;

const PROTOCOLS: [&str; 2] = ["oidc", "ldap"];
const RESULTS: [&str; 5] = ["success", "denied", "throttled", "provider_error", "error"];

#[derive(Debug, thiserror::Error)]
pub enum SsoError {
    #[error("invalid web identity token: {0}")]
    InvalidToken(&'static str),
    #[error("the web identity token has expired")]
    ExpiredToken,
    #[error("the identity provider cannot be reached or sent an invalid response; the server's log has the reason")]
    Communication,
    #[error("{0}")]
    Denied(&'static str),
    #[error("there are too many concurrent or failed logins; try again later")]
    Throttled,
    #[error(transparent)]
    Identity(#[from] IdentityError),
}

impl SsoError {
    /// The error code of AWS STS.
    pub fn code(&self) -> &'static str {
        match self {
            Self::InvalidToken(_) => "InvalidIdentityToken",
            Self::ExpiredToken => "ExpiredTokenException",
            Self::Communication => "IDPCommunicationError",
            Self::Denied(_) | Self::Identity(IdentityError::Denied(_)) => "AccessDenied",
            Self::Throttled => "Throttling",
            Self::Identity(IdentityError::Invalid(_) | IdentityError::LimitExceeded(_)) => "ValidationError",
            Self::Identity(IdentityError::MalformedPolicy(_)) => "MalformedPolicyDocument",
            Self::Identity(IdentityError::TokenTooLarge(_)) => "PackedPolicyTooLarge",
            Self::Identity(_) => "ServiceUnavailable",
        }
    }

    pub fn status(&self) -> u16 {
        match self.code() {
            "AccessDenied" => 403,
            "ServiceUnavailable" => 503,
            _ => 400,
        }
    }
}

/// The result of AssumeRoleWithWebIdentity.
#[derive(Debug)]
pub struct WebIdentity {
    pub issued: Issued,
    pub subject: String,
    pub audience: String,
    /// The token's issuer.
    pub provider: String,
}

#[derive(Debug)]
pub struct Sso {
    directory: Arc<Directory>,
    clock: Arc<dyn Clock>,
    keys: KeyCache,
    ldap: LdapLogins,
    logins: [[AtomicU64; RESULTS.len()]; PROTOCOLS.len()],
}

impl Sso {
    pub fn new(directory: Arc<Directory>, clock: Arc<dyn Clock>) -> Self {
        let (keys, ldap) = (KeyCache::new(Arc::clone(&clock)), LdapLogins::new(Arc::clone(&clock)));
        Self { directory, clock, keys, ldap, logins: Default::default() }
    }

    /// Exchanges a token for a session of `role` or, without one, for the groups and policies that its claims map to.
    pub async fn web_identity(
        &self,
        caller: &Caller,
        token: &str,
        role: Option<RoleRequest<'_>>,
        request: SessionRequest,
    ) -> Result<WebIdentity, SsoError> {
        let result = Box::pin(self.exchange_token(&anonymous(caller), token, role, request, None)).await;
        self.count(0, result.as_ref().err());
        result
    }

    /// Exchanges a password for a session with the groups and policies that the user's LDAP groups map to.
    pub async fn ldap_identity(
        &self,
        caller: &Caller,
        username: &str,
        password: &str,
        request: SessionRequest,
    ) -> Result<Issued, SsoError> {
        let result = Box::pin(self.exchange_password(&anonymous(caller), username, password, request)).await;
        self.count(1, result.as_ref().err());
        result
    }

    /// The number of logins since the start, by protocol and result.
    pub fn logins(&self) -> Vec<(&'static str, &'static str, u64)> {
        let rows = PROTOCOLS.into_iter().zip(&self.logins).flat_map(|(protocol, counts)| {
            RESULTS
                .into_iter()
                .zip(counts)
                .map(move |(result, count)| (protocol, result, count.load(Ordering::Relaxed)))
        });
        rows.collect()
    }

    fn count(&self, protocol: usize, error: Option<&SsoError>) {
        let result = match error {
            None => 0,
            Some(SsoError::Throttled) => 2,
            Some(SsoError::Communication) => 3,
            Some(error) if error.status() >= 500 => 4,
            Some(_) => 1,
        };
        self.logins[protocol][result].fetch_add(1, Ordering::Relaxed);
    }

    async fn exchange_token(
        &self,
        caller: &Caller,
        token: &str,
        role: Option<RoleRequest<'_>>,
        request: SessionRequest,
        flow: Option<&CodeFlow>,
    ) -> Result<WebIdentity, SsoError> {
        let account = match role {
            Some(role) => Arn::parse(role.role_arn, EntityId::DEFAULT_ACCOUNT).and_then(|arn| arn.account),
            None => Some(EntityId::DEFAULT_ACCOUNT),
        };
        let account =
            account.ok_or_else(|| invalid("invalid role ARN; an example is arn:aws:iam::000000000000:role/NAME"))?;
        let token = Token::parse(token)?;
        let name = token.unverified_issuer().and_then(settings::provider_name).ok_or(claims::UNKNOWN_ISSUER)?;
        let Some((provider, Provider::Oidc(settings))) = self.find(caller, account, name).await? else {
            return Err(claims::UNKNOWN_ISSUER);
        };
        let bearer_token = self.decrypt(&settings, settings.encrypted_bearer_token.as_ref())?;
        let payload = self.keys.verify(&provider, &settings, bearer_token, token).await?;
        let claims = Claims::check(payload, &settings, self.clock.wall())?;
        if flow.is_some_and(|flow| !flow.matches(&provider.name, &claims)) {
            return Err(SsoError::InvalidToken("it was not issued for this login"));
        }
        let user = claims.user(provider);
        let issued = if let Some(role) = role {
            let (tags, transitive_tag_keys) = claims.session_tags()?;
            let request = SessionRequest { tags, transitive_tag_keys, ..request };
            self.issue(caller, &user, &|access| Ok(access.assume_role_as(&user, role, &request)?)).await?
        } else {
            let claim = settings.grant_claim.as_ref();
            let claim = claim.ok_or(SsoError::Denied("the tokens of this provider require a RoleArn"))?;
            let (values, request) = (claims.values(claim), without_tags(request));
            self.issue(caller, &user, &|access| {
                let grants = grants::resolve(access.view(), &settings.grants, &values, |a, b| a == b)?;
                Ok(access.federate(&user, grants, &request)?)
            })
            .await?
        };
        Ok(WebIdentity { issued, subject: claims.subject, audience: claims.audience, provider: settings.issuer })
    }

    async fn exchange_password(
        &self,
        caller: &Caller,
        username: &str,
        password: &str,
        request: SessionRequest,
    ) -> Result<Issued, SsoError> {
        let found = self.find(caller, EntityId::DEFAULT_ACCOUNT, LDAP_PROVIDER).await?;
        let Some((provider, Provider::Ldap(settings))) = found else {
            return Err(SsoError::Denied("no LDAP directory is configured"));
        };
        let bind_password = self.directory.providers.decrypt(&settings.url, &settings.encrypted_bind_password)?;
        let source = caller.context.0.iter().find(|(key, _)| key.eq_ignore_ascii_case("aws:SourceIp"));
        let source = source.and_then(|(_, address)| address.parse().ok());
        let login = ldap::Login { settings: &settings, bind_password: &bind_password, username, password };
        let entry = self.ldap.authenticate(login, source).await?;
        let (claims, values, request) = (entry.claims(), entry.grant_values(), without_tags(request));
        let user = ExternalUser { provider, name: entry.name.clone(), claims, trust_keys: KeyValues::default() };
        self.issue(caller, &user, &|access| {
            let grants = grants::resolve(access.view(), &settings.grants, &values, str::eq_ignore_ascii_case)?;
            Ok(access.federate(&user, grants, &request)?)
        })
        .await
    }

    fn decrypt(
        &self,
        settings: &OidcProvider,
        secret: Option<&ByteVec>,
    ) -> Result<Option<Zeroizing<String>>, SsoError> {
        secret.map(|secret| self.directory.providers.decrypt(&settings.issuer, secret)).transpose()
    }

    async fn find(
        &self,
        caller: &Caller,
        account: EntityId,
        name: &str,
    ) -> Result<Option<(Stored, Provider)>, SsoError> {
        let found =
            self.directory.run(caller, |access| Ok(entity::find(access.view(), account, EntityKind::Provider, name)?));
        Ok(found.await?.map(|stored| {
            let Detail::Provider(settings) = stored.detail.clone() else { unreachable!("it was looked up as one") };
            (stored, *settings)
        }))
    }

    /// Calls `issue`, unless the provider's settings have changed since they were used to verify the login.
    async fn issue(
        &self,
        caller: &Caller,
        user: &ExternalUser,
        issue: &(dyn Fn(&mut Access<'_>) -> Result<Issued, SsoError> + Sync),
    ) -> Result<Issued, SsoError> {
        let issued = self.directory.run(caller, |access| {
            let is_unchanged = entity::get(access.view(), user.provider.id)?.as_ref() == Some(&user.provider);
            if is_unchanged { Ok(issue(access)) } else { Err(IdentityError::Busy) }
        });
        issued.await?
    }
}

/// Drops the caller's principal. A login is authenticated only by its token or password, so a signature on the request must not
/// affect the session.
fn anonymous(caller: &Caller) -> Caller {
    Caller { principal: Principal::ANONYMOUS, context: caller.context.clone() }
}

/// Removes the session tags from a request. Policies can grant access by tag, so a user must not choose them.
fn without_tags(request: SessionRequest) -> SessionRequest {
    SessionRequest { tags: Vec::new(), transitive_tag_keys: Vec::new(), ..request }
}

/// Whether the text can be part of an ARN and of a log line.
fn is_user_name(name: &str) -> bool {
    (1..=USER_NAME_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control)
}
