//! Logins to the console, and the OAuth tokens of the Iceberg catalog.
//!
//! ```text
//! access key and secret --+
//! one-time link ----------+-> Login -> encrypted cookie -> Logins::resume -> Login: the principal, and the key to sign with
//! OpenID Connect, LDAP ---+
//! ```
//! A login writes no row. Its cookie names a permanent access key or temporary credentials, and ends when they do. Logging out
//! and using a link write a [`RevokedLoginRow`].

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use cairn_core::admission::Source;
use cairn_core::{LogIndex, WallTime};
use cairn_iam::session::Subject;
use cairn_iam::{CredentialError, Principal, PrincipalKind, secrets};
use cairn_metadata::{View, principal};
use cairn_state_machine::operation::IdentityChange;
use cairn_state_machine::rows::access_key::{ACCESS_KEY_ID_BYTES_MAX, AccessKeyRow};
use cairn_state_machine::rows::login::{LoginId, RevokedLoginRow};
use cairn_state_machine::{Outcome, Rejection, Row, RowError};
use minicbor::{Decode, Encode};
use zeroize::Zeroizing;

use crate::sso::{CodeFlow, Sso, SsoError};
use crate::sts::{Issued, SESSION_SECONDS_MAX, SessionRequest};
use crate::throttle::LoginThrottle;
use crate::{Caller, Directory, IdentityError};

/// A login ends after this time, even if it is in use.
pub const LOGIN_LIFETIME: Duration = Duration::from_secs(SESSION_SECONDS_MAX as u64);

/// A login ends when its cookie has not been renewed for this long.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(3600);

pub const LINK_LIFETIME: Duration = Duration::from_secs(3600);

pub const CATALOG_TOKEN_LIFETIME: Duration = Duration::from_secs(3600);

/// How long a person has to log in at an identity provider.
pub const CODE_FLOW_LIFETIME: Duration = Duration::from_secs(600);

#[derive(Debug, thiserror::Error)]
pub enum LoginError {
    #[error("the access key or the secret key is wrong")]
    WrongKey,
    #[error("the login has expired")]
    Expired,
    #[error("the link has expired or has already been used; `cairn console` prints a new one")]
    InvalidLink,
    #[error("there have been too many logins; wait a minute and try again")]
    Throttled,
    #[error(transparent)]
    Credential(#[from] CredentialError),
    #[error(transparent)]
    Sso(#[from] SsoError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
}

impl LoginError {
    pub fn status(&self) -> u16 {
        match self {
            Self::Throttled | Self::Sso(SsoError::Throttled) => 429,
            Self::Identity(_) | Self::Credential(CredentialError::Rows(_)) | Self::Sso(SsoError::Communication) => 503,
            Self::Sso(error) if error.status() >= 500 => 503,
            _ => 401,
        }
    }
}

impl From<RowError> for LoginError {
    fn from(error: RowError) -> Self {
        Self::Identity(error.into())
    }
}

/// The content of a login cookie or a login link. It has no secret key.
#[derive(Clone, Encode, Decode)]
struct Ticket {
    #[n(0)]
    id: LoginId,
    #[n(1)]
    access_key: String,
    #[n(2)]
    session_token: Option<String>,
    /// The `generation` of the permanent key at login. Replacing the key's secret or disabling the key changes it, and so ends
    /// the login.
    #[n(3)]
    generation: Option<LogIndex>,
}

/// What an encrypted value is for. A value of one kind is not accepted as another.
#[derive(Debug, Clone, Copy)]
enum Purpose {
    Cookie = 0,
    Link = 1,
    CodeFlow = 2,
    CatalogToken = 3,
}

/// The encryption key for the values that the cluster hands to browsers, such as cookies and login links.
struct LoginCipher(Zeroizing<[u8; 32]>);

cairn_core::opaque_debug!(LoginCipher);

impl LoginCipher {
    fn new(directory: &Directory, view: &View) -> Result<Self, RowError> {
        let material = directory.credentials.salted(view)?;
        Ok(Self(Zeroizing::new(blake3::derive_key("cairn 2026 console logins v1", &material))))
    }
}

/// A person who is logged in.
pub struct Login {
    ticket: Ticket,
    pub principal: Principal,
    secret_key: Zeroizing<String>,
    /// The key of the view in which the login was checked. Renewing its cookie with a later key would let it survive a rotation.
    cipher: LoginCipher,
}

cairn_core::opaque_debug!(Login, principal);

impl Login {
    /// The access key and the secret key.
    pub fn key(&self) -> (&str, &str) {
        (&self.ticket.access_key, &self.secret_key)
    }

    pub fn session_token(&self) -> Option<&str> {
        self.ticket.session_token.as_deref()
    }

    /// The name by which the user of an identity provider is known.
    pub fn external_name(&self) -> Option<&str> {
        let session = self.principal.session()?;
        let Subject::Federated { name, .. } = &session.subject else { return None };
        let claim = |wanted| session.claims.iter().find(|(key, _)| key == wanted).map(|(_, value)| value);
        Some(claim("jwt:preferred_username").or(claim("jwt:email")).unwrap_or(name))
    }

    /// When [`Self::key`] expires, or `None` if it has no expiry time. The key can outlive the login.
    pub fn key_expires(&self) -> Option<WallTime> {
        self.principal.session().map(|session| session.expires).or(self.principal.key().and_then(|key| key.expires))
    }
}

impl Directory {
    /// Returns the token for a single-use link that logs in as `principal`, and the time at which the token expires.
    pub fn login_link(&self, principal: &Principal) -> Result<(String, WallTime), IdentityError> {
        let view = self.client.read_stale();
        let principal = &principal.refresh((&view, view.index()))?;
        let sessions = self.credentials.sessions(&view)?;
        let temporary = principal.session().map(|session| sessions.issue(session, &*self.entropy)).transpose()?;
        let (access_key, session_token) = match temporary {
            Some(issued) => (issued.access_key, Some(issued.session_token.to_string())),
            None => (principal.access_key().ok_or(CredentialError::UnknownKey)?.to_owned(), None),
        };
        let generation = principal.key().map(|key| key.generation);
        let ticket = Ticket { id: self.login_id(LINK_LIFETIME), access_key, session_token, generation };
        Ok((self.seal(&LoginCipher::new(self, &view)?, Purpose::Link, &ticket, LINK_LIFETIME), ticket.id.expires))
    }

    fn after(&self, duration: Duration) -> WallTime {
        WallTime(self.clock.wall().0 + duration.as_millis() as u64)
    }

    fn login_id(&self, lifetime: Duration) -> LoginId {
        LoginId { expires: self.after(lifetime), random: self.entropy.next_u64() }
    }

    fn seal(&self, cipher: &LoginCipher, purpose: Purpose, value: &impl Encode<()>, lifetime: Duration) -> String {
        let plaintext = minicbor::to_vec((self.after(lifetime), value)).expect("encoding into a Vec cannot fail");
        BASE64.encode(secrets::encrypt(&cipher.0, &[purpose as u8], &plaintext, &*self.entropy))
    }

    /// Decrypts a result of `seal`. Returns `None` if it is from another cluster or from before a rotation, has another purpose,
    /// or has expired.
    fn open<T: for<'b> Decode<'b, ()>>(
        &self,
        view: &View,
        purpose: Purpose,
        text: &str,
    ) -> Result<Option<T>, RowError> {
        let cipher = LoginCipher::new(self, view)?;
        let open = || {
            let plaintext = secrets::decrypt(&cipher.0, &[purpose as u8], &BASE64.decode(text).ok()?).ok()?;
            let (expires, value): (WallTime, T) = minicbor::decode(&plaintext).ok()?;
            (self.clock.wall() < expires).then_some(value)
        };
        Ok(open())
    }
}

/// A cookie that this cluster issued. Whether its login is still valid has not been checked.
pub struct Cookie(String);

cairn_core::opaque_debug!(Cookie);

/// Begins, resumes and ends the logins of one node.
#[derive(Debug)]
pub struct Logins {
    directory: Arc<Directory>,
    /// Limits failed logins by source address. A limit by access key would let anyone who knows a key's id lock its owner out.
    failures: LoginThrottle,
    /// Limits successful logins by caller, because each login can leave a row in the metadata.
    successes: LoginThrottle,
}

impl Logins {
    pub fn new(directory: Arc<Directory>) -> Self {
        let (failures, successes) =
            (LoginThrottle::new(10, Duration::from_secs(6)), LoginThrottle::new(200, Duration::from_secs(2)));
        Self { directory, failures, successes }
    }

    pub async fn with_key(&self, source: IpAddr, access_key: &str, secret_key: &str) -> Result<Login, LoginError> {
        self.throttled(source, async { self.check_key(&self.read().await?, access_key, secret_key) }).await
    }

    /// Returns a bearer token for the catalog. Issuing a token stores no row, so only failed attempts are rate-limited.
    pub async fn catalog_token(
        &self,
        source: IpAddr,
        access_key: &str,
        secret_key: &str,
    ) -> Result<String, LoginError> {
        // Wait for the view before charging the throttle. An attempt counts as a failure until it has succeeded, so if the wait
        // were included, a query engine that starts many clients at once could be throttled.
        let view = self.read().await?;
        // Throttle by address and key, so that one job with an outdated secret does not block all clients at that address. Use
        // only one byte of the key's hash, so that an attacker cannot fill the throttle's table by inventing keys.
        let client = format!("{:?} {}", Source::from(source), blake3::hash(access_key.as_bytes()).as_bytes()[0]);
        let login = self.limit_failures(&client, async { self.check_key(&view, access_key, secret_key) }).await?;
        Ok(self.directory.seal(
            &login.cipher,
            Purpose::CatalogToken,
            &(login.ticket, view.index()),
            CATALOG_TOKEN_LIFETIME,
        ))
    }

    /// Logs in with a catalog token. The token is refused if the sessions of its user or account were revoked after it was
    /// issued. Otherwise its holder could replace the revoked vended keys with new ones.
    pub async fn with_catalog_token(&self, token: &str) -> Result<Login, LoginError> {
        let view = self.read().await?;
        let (ticket, issued_at): (Ticket, LogIndex) =
            self.directory.open(&view, Purpose::CatalogToken, token)?.ok_or(LoginError::Expired)?;
        let login = self.load(&view, ticket)?;
        let owner = login.principal.entity().ok_or(LoginError::Expired)?;
        let account = cairn_iam::entity::require(&view, owner.account)?;
        let revocations = [owner.row.sessions_revoked, account.row.sessions_revoked];
        if revocations.into_iter().flatten().any(|(at, _)| issued_at < at) {
            return Err(LoginError::Expired);
        }
        Ok(login)
    }

    fn check_key(&self, view: &View, access_key: &str, secret_key: &str) -> Result<Login, LoginError> {
        let is_id = (1..=ACCESS_KEY_ID_BYTES_MAX).contains(&access_key.len());
        let row = if is_id { AccessKeyRow::get(view, &access_key.to_owned())? } else { None };
        let row = row.filter(|row| {
            let secret = self.directory.secrets.decrypt(access_key, &row.encrypted_secret);
            // Compare hashes instead of the secrets, because `blake3::Hash` compares in constant time.
            secret.is_ok_and(|secret| blake3::hash(secret.as_bytes()) == blake3::hash(secret_key.as_bytes()))
        });
        let generation = Some(row.ok_or(LoginError::WrongKey)?.generation);
        let id = self.directory.login_id(LOGIN_LIFETIME);
        self.load(view, Ticket { id, access_key: access_key.to_owned(), session_token: None, generation })
    }

    /// Logs in with a link from [`Directory::login_link`], and revokes the link so that it works only once.
    pub async fn with_link(&self, source: IpAddr, token: &str) -> Result<Login, LoginError> {
        self.throttled(source, async {
            let view = self.read().await?;
            let ticket: Ticket = self.directory.open(&view, Purpose::Link, token)?.ok_or(LoginError::InvalidLink)?;
            let mut login = match self.load(&view, ticket) {
                Err(LoginError::Expired) => return Err(LoginError::InvalidLink),
                login => login?,
            };
            self.count(&login)?;
            drop(view);
            if !self.revoke(&login.ticket).await? {
                return Err(LoginError::InvalidLink);
            }
            login.ticket.id = self.directory.login_id(LOGIN_LIFETIME);
            Ok(login)
        })
        .await
    }

    pub async fn with_ldap(
        &self,
        (sso, caller, source): (&Sso, &Caller, IpAddr),
        username: &str,
        password: &str,
    ) -> Result<Login, LoginError> {
        let issued = async { self.adopt(sso.ldap_identity(caller, username, password, longest_session()).await?) };
        self.throttled(source, issued).await
    }

    /// Starts an OpenID Connect login. Returns the provider's URL, and the encrypted state that [`Self::with_code`] needs.
    pub async fn begin_oidc(
        &self,
        (sso, caller): (&Sso, &Caller),
        provider: &str,
        redirect_uri: String,
        next: String,
    ) -> Result<(String, String), LoginError> {
        let (url, flow) = sso.begin_code_flow(caller, provider, redirect_uri, next).await?;
        let cipher = LoginCipher::new(&self.directory, &self.directory.client.read_stale())?;
        Ok((url, self.directory.seal(&cipher, Purpose::CodeFlow, &flow, CODE_FLOW_LIFETIME)))
    }

    /// Completes an OpenID Connect login. Also returns the page to go to, which was passed to [`Self::begin_oidc`] as `next`.
    pub async fn with_code(
        &self,
        (sso, caller, source): (&Sso, &Caller, IpAddr),
        flow: &str,
        state_and_code: (&str, &str),
    ) -> Result<(Login, String), LoginError> {
        let flow: CodeFlow = self
            .directory
            .open(&self.directory.client.read_stale(), Purpose::CodeFlow, flow)?
            .ok_or(LoginError::Expired)?;
        let issued =
            async { self.adopt(sso.finish_code_flow(caller, &flow, state_and_code, longest_session()).await?) };
        Ok((self.throttled(source, issued).await?, flow.next))
    }

    /// The cookie of a login. It is valid for [`IDLE_TIMEOUT`].
    pub fn cookie(&self, login: &Login) -> String {
        self.directory.seal(&login.cipher, Purpose::Cookie, &login.ticket, IDLE_TIMEOUT)
    }

    pub fn open_cookie(&self, text: &str) -> Result<Cookie, LoginError> {
        let cookie = Cookie(text.to_owned());
        self.ticket(&self.directory.client.read_stale(), &cookie).map(|_| cookie)
    }

    fn ticket(&self, view: &View, Cookie(text): &Cookie) -> Result<Ticket, LoginError> {
        self.directory.open(view, Purpose::Cookie, text)?.ok_or(LoginError::Expired)
    }

    /// Checks a cookie against this node's rows, which may be stale. Unless the quorum is lost, the caller must first wait for
    /// them to catch up with the leader.
    pub fn resume(&self, cookie: Cookie) -> Result<Login, LoginError> {
        let view = self.directory.client.read_stale();
        self.load(&view, self.ticket(&view, &cookie)?)
    }

    /// Ends a login on all nodes.
    pub async fn log_out(&self, cookie: Cookie) -> Result<(), LoginError> {
        let ticket = self.ticket(&self.directory.client.read_stale(), &cookie)?;
        // Skip a login that is already revoked, so that replaying its cookie does not cause a proposal each time.
        if RevokedLoginRow::get(&self.directory.client.read_stale(), &ticket.id)?.is_none() {
            self.revoke(&ticket).await?;
        }
        Ok(())
    }

    async fn read(&self) -> Result<View, IdentityError> {
        Ok(self.directory.client.read().await?)
    }

    /// Returns false if the ticket had already been revoked.
    async fn revoke(&self, ticket: &Ticket) -> Result<bool, LoginError> {
        let outcomes = principal::request_scope(async {
            principal::set(&ticket.access_key, None);
            self.directory.client.propose(vec![IdentityChange::RevokeLogin(ticket.id).into()]).await
        });
        match outcomes.await.map_err(IdentityError::from)?.pop().expect("each operation has one outcome") {
            Outcome::Rejected(Rejection::Conflict) => Ok(false),
            Outcome::Rejected(rejection) => Err(IdentityError::from(rejection).into()),
            _ => Ok(true),
        }
    }

    async fn throttled(
        &self,
        source: IpAddr,
        attempt: impl Future<Output = Result<Login, LoginError>>,
    ) -> Result<Login, LoginError> {
        let login = self.limit_failures(&format!("{:?}", Source::from(source)), attempt).await?;
        self.count(&login).map(|()| login)
    }

    async fn limit_failures(
        &self,
        client: &str,
        attempt: impl Future<Output = Result<Login, LoginError>>,
    ) -> Result<Login, LoginError> {
        if !self.failures.charge(client, self.directory.clock.elapsed()) {
            return Err(LoginError::Throttled);
        }
        let result = Box::pin(attempt).await;
        if result.as_ref().err().is_none_or(|error| error.status() != 401) {
            self.failures.refund(client);
        }
        result
    }

    fn count(&self, login: &Login) -> Result<(), LoginError> {
        let principal = &login.principal;
        // Count by entity, not by key or session name, because the caller can create new keys and sessions.
        let entity = principal.entity().filter(|_| principal.kind() != PrincipalKind::Federated);
        let caller = entity.map_or_else(|| principal.arn().to_owned(), |entity| entity.arn());
        if self.successes.charge(&caller, self.directory.clock.elapsed()) { Ok(()) } else { Err(LoginError::Throttled) }
    }

    /// Creates a login from temporary credentials that this node has just issued.
    fn adopt(&self, Issued { credentials, .. }: Issued) -> Result<Login, LoginError> {
        let (id, session_token) =
            (self.directory.login_id(LOGIN_LIFETIME), Some(credentials.session_token.to_string()));
        let ticket = Ticket { id, access_key: credentials.access_key, session_token, generation: None };
        self.load(&self.directory.client.read_stale(), ticket)
    }

    fn load(&self, view: &View, ticket: Ticket) -> Result<Login, LoginError> {
        let Directory { credentials, secrets, clock, meter, .. } = &*self.directory;
        let sessions = credentials.sessions(view)?;
        if ticket.id.expires <= clock.wall() || RevokedLoginRow::get(view, &ticket.id)?.is_some() {
            return Err(LoginError::Expired);
        }
        let id = &ticket.access_key;
        let session = ticket.session_token.as_ref().map(|token| sessions.open(id, token).ok_or(LoginError::Expired));
        let principal = Principal::load((view, view.index()), id, session.transpose()?, *meter)?;
        principal.check_expiry(clock.wall())?;
        if principal.key().map(|key| key.generation) != ticket.generation {
            return Err(LoginError::Expired);
        }
        let secret_key = match principal.key().filter(|_| principal.session().is_none()) {
            Some(key) => secrets.decrypt(id, &key.encrypted_secret).map_err(|_| LoginError::Expired)?,
            None => sessions.secret(id),
        };
        Ok(Login { ticket, principal, secret_key, cipher: LoginCipher::new(&self.directory, view)? })
    }
}

fn longest_session() -> SessionRequest {
    SessionRequest { duration_seconds: Some(SESSION_SECONDS_MAX), ..SessionRequest::default() }
}
