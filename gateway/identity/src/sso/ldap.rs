//! Verifies a password with an LDAP directory. Each login has its own connection.
//!
//! ```text
//! bind as the lookup entry -> search for the user -> bind as the user -> bind as the lookup entry -> search for the groups
//! ```

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::Clock;
use cairn_core::admission::Source;
use cairn_core::share::{FairSemaphore, Share};
use cairn_http_client::TrustError;
use cairn_state_machine::rows::identity::provider::LdapProvider;
use ldap3::{Ldap, LdapConnAsync, LdapConnSettings, LdapError, Scope, SearchEntry, SearchOptions, ldap_escape};

use super::guesses::Guesses;
use super::settings::tls_config;
use super::{SsoError, is_user_name};
use crate::throttle::LoginThrottle;

/// The timeout of a whole login, including the wait for a free connection.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);

const CONNECTIONS_MAX: usize = 32;
pub(super) const PASSWORD_BYTES_MAX: usize = 1024;
const GROUPS_MAX: usize = 1000;

/// The limit on failed logins from one address: the size of a burst, and the interval at which one more is allowed.
const FAILURES_PER_SOURCE: (u32, Duration) = (60, Duration::from_secs(1));

/// The result codes of RFC 4511 that need special handling.
const SIZE_LIMIT_EXCEEDED: u32 = 4;
const BUSY: u32 = 51;
const UNAVAILABLE: u32 = 52;

/// The only answer to a login that the directory did not accept, so that it does not reveal which users exist.
const REJECTED: SsoError = SsoError::Denied("the user name or password is incorrect, or too many logins have failed");

#[derive(Debug, thiserror::Error)]
pub(super) enum DirectoryError {
    #[error(transparent)]
    Trust(#[from] TrustError),
    #[error("cannot {0}: {1}")]
    Ldap(&'static str, Box<LdapError>),
    #[error("the server closed the connection")]
    Closed,
    #[error("timed out after {LOGIN_TIMEOUT:?}")]
    Timeout,
    #[error("{0:?} does not have exactly one printable value of the user name attribute")]
    UserName(String),
    #[error("{0:?} has more groups than the server returns, or more than {GROUPS_MAX}")]
    TooManyGroups(String),
}

fn failed_to(step: &'static str) -> impl Fn(LdapError) -> DirectoryError {
    move |error| DirectoryError::Ldap(step, Box::new(error))
}

#[derive(Clone, Copy)]
pub(super) struct Login<'a> {
    pub settings: &'a LdapProvider,
    pub bind_password: &'a str,
    pub username: &'a str,
    pub password: &'a str,
}

/// An authenticated user.
#[derive(Debug)]
pub(super) struct UserEntry {
    /// The value in the directory, which may differ from what the user typed, for example in case.
    pub name: String,
    dn: String,
    group_dns: Vec<String>,
    /// Whether groups may be identified by short name, such as `admins` for `cn=admins,dc=x`. That is safe only if all groups are
    /// below the configured group base. Otherwise anyone who can create a group elsewhere could give it a privileged name.
    has_short_names: bool,
}

impl UserEntry {
    /// The value of the first component of the DN, if that is safe to use and needs no unescaping.
    fn short_name<'d>(&self, dn: &'d str) -> Option<&'d str> {
        let (_, name) = dn.split(',').next()?.split_once('=')?;
        (self.has_short_names && !name.contains(['\\', '+', '='])).then_some(name)
    }

    pub fn grant_values(&self) -> Vec<&str> {
        self.group_dns.iter().flat_map(|dn| [Some(dn.as_str()), self.short_name(dn)]).flatten().collect()
    }

    pub fn claims(&self) -> Vec<(String, String)> {
        let groups = self.group_dns.iter().map(|dn| ("ldap:groups", self.short_name(dn).unwrap_or(dn)));
        let claims = [("ldap:user", self.dn.as_str()), ("ldap:username", self.name.as_str())].into_iter().chain(groups);
        claims.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    }
}

#[derive(Debug)]
pub(super) struct LdapLogins {
    clock: Arc<dyn Clock>,
    connections: FairSemaphore,
    guesses: Guesses,
    sources: LoginThrottle,
}

impl LdapLogins {
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        let (burst, interval) = FAILURES_PER_SOURCE;
        let connections = FairSemaphore::new(CONNECTIONS_MAX);
        Self { clock, connections, guesses: Guesses::new(), sources: LoginThrottle::new(burst, interval) }
    }

    pub async fn authenticate(&self, login: Login<'_>, source: Option<IpAddr>) -> Result<UserEntry, SsoError> {
        // Reject an empty password, because LDAP treats that as an anonymous bind, which succeeds (RFC 4513, section 5.1.2).
        // Reject zero bytes too, because some servers truncate the password there.
        let is_password = (1..=PASSWORD_BYTES_MAX).contains(&login.password.len()) && !login.password.contains('\0');
        if !is_password || !is_user_name(login.username) {
            return Err(REJECTED);
        }
        let source = source.map(Source::from);
        let source_key = format!("{source:?}");
        if !self.sources.charge(&source_key, self.clock.elapsed()) {
            return Err(SsoError::Throttled);
        }
        let result = tokio::time::timeout(LOGIN_TIMEOUT, Box::pin(self.connect_and_verify(login, source))).await;
        let result = result.unwrap_or(Err(DirectoryError::Timeout)).map_err(|error| {
            tracing::warn!(url = %login.settings.url, %error, "cannot verify an LDAP login");
            SsoError::Communication
        });
        let result = result.transpose().ok_or(REJECTED)?;
        self.sources.refund(&source_key);
        result
    }

    async fn connect_and_verify(
        &self,
        login: Login<'_>,
        source: Option<Source>,
    ) -> Result<Option<UserEntry>, DirectoryError> {
        let _connection = self.connections.acquire(Share::ANONYMOUS.at(source), 1).await;
        let (connection, mut ldap) = connect(login.settings).await?;
        drive(connection, Box::pin(self.verify(&mut ldap, login, source))).await
    }

    /// Returns `None` if the login is rejected.
    async fn verify(
        &self,
        ldap: &mut Ldap,
        login: Login<'_>,
        source: Option<Source>,
    ) -> Result<Option<UserEntry>, DirectoryError> {
        let settings = login.settings;
        bind_for_lookup(ldap, settings, login.bind_password).await?;
        let filter = fill(&settings.user_filter, login.username, "");
        let attributes = vec![settings.username_attribute.as_str(), "memberOf"];
        let found = search(ldap, &settings.user_base, &filter, attributes, 1).await;
        let found = found.map_err(failed_to("search for the user"))?;
        if found.is_none() {
            tracing::warn!(?filter, "an LDAP login was rejected because several entries match the user filter");
        }
        let user = found.and_then(|mut entries| entries.pop());
        let dn = user.as_ref().map(|user| user.dn.clone()).filter(|dn| !dn.is_empty());
        let guess = dn.as_ref().and_then(|dn| self.guesses.admit(dn, source, self.clock.elapsed()));
        let Some((user, guess)) = user.zip(guess) else {
            // Make a dummy bind, so that this rejection takes about as long as that of a wrong password.
            return bind_for_lookup(ldap, settings, login.bind_password).await.map(|()| None);
        };
        let bind = ldap.simple_bind(&user.dn, login.password).await.map_err(failed_to("bind as the user"))?;
        match bind.rc {
            0 => self.guesses.record_success(guess),
            BUSY | UNAVAILABLE => return Err(failed_to("bind as the user")(bind.into())),
            _ => return Ok(None),
        }
        let name = match values(&user, &settings.username_attribute) {
            [name] if is_user_name(name) => name.clone(),
            _ => return Err(DirectoryError::UserName(user.dn)),
        };
        let group_dns = match &settings.group_base {
            Some(base) => {
                bind_for_lookup(ldap, settings, login.bind_password).await?;
                let filter = fill(&settings.group_filter, &name, &user.dn);
                // In LDAP, the attribute name `1.1` requests no attributes. Only the DNs are needed.
                let groups = search(ldap, base, &filter, vec!["1.1"], GROUPS_MAX).await;
                let groups = groups.map_err(failed_to("search for the groups"))?;
                groups.map(|groups| groups.into_iter().map(|group| group.dn).collect())
            }
            None => Some(values(&user, "memberOf").to_vec()).filter(|groups| groups.len() <= GROUPS_MAX),
        };
        let Some(group_dns) = group_dns else { return Err(DirectoryError::TooManyGroups(user.dn)) };
        Ok(Some(UserEntry { name, dn: user.dn, group_dns, has_short_names: settings.group_base.is_some() }))
    }
}

/// Tests the settings: binds as the lookup account and runs a login's searches, which fail if a base DN is missing.
pub(super) async fn test(settings: &LdapProvider, bind_password: &str) -> Result<(), DirectoryError> {
    const USERNAME: &str = "cairn-test";
    let attempt = async {
        let (connection, mut ldap) = connect(settings).await?;
        let requests = async {
            bind_for_lookup(&mut ldap, settings, bind_password).await?;
            let filter = fill(&settings.user_filter, USERNAME, "");
            search(&mut ldap, &settings.user_base, &filter, vec!["1.1"], 1)
                .await
                .map_err(failed_to("search the user base"))?;
            if let Some(base) = &settings.group_base {
                let filter = fill(&settings.group_filter, USERNAME, &settings.user_base);
                search(&mut ldap, base, &filter, vec!["1.1"], 1).await.map_err(failed_to("search the group base"))?;
            }
            Ok(())
        };
        drive(connection, Box::pin(requests)).await
    };
    tokio::time::timeout(LOGIN_TIMEOUT, Box::pin(attempt)).await.unwrap_or(Err(DirectoryError::Timeout))
}

async fn connect(settings: &LdapProvider) -> Result<(LdapConnAsync, Ldap), DirectoryError> {
    let LdapProvider { url, start_tls, ca_pem, .. } = settings;
    let mut options = LdapConnSettings::new().set_starttls(*start_tls);
    if *start_tls || url.starts_with("ldaps:") {
        options = options.set_config(Arc::new(tls_config(ca_pem.as_deref())?));
    }
    LdapConnAsync::with_settings(options, url).await.map_err(failed_to("connect"))
}

/// Runs `requests` while polling the connection. It is not spawned as a task, so it closes when they end or are canceled.
async fn drive<T>(
    connection: LdapConnAsync,
    requests: impl Future<Output = Result<T, DirectoryError>>,
) -> Result<T, DirectoryError> {
    tokio::select! {
        biased;
        result = requests => result,
        result = connection.drive() => Err(result.map_or_else(failed_to("communicate"), |()| DirectoryError::Closed)),
    }
}

async fn bind_for_lookup(ldap: &mut Ldap, settings: &LdapProvider, password: &str) -> Result<(), DirectoryError> {
    let result = ldap.simple_bind(&settings.bind_dn, password).await;
    result.and_then(ldap3::LdapResult::success).map(drop).map_err(failed_to("bind as the lookup entry"))
}

/// Returns `None` if more than `limit` entries match. Referrals are not followed.
async fn search(
    ldap: &mut Ldap,
    base: &str,
    filter: &str,
    attributes: Vec<&str>,
    limit: usize,
) -> Result<Option<Vec<SearchEntry>>, LdapError> {
    let options = SearchOptions::new().sizelimit(i32::try_from(limit + 1).unwrap_or(i32::MAX));
    let result = ldap.with_search_options(options).search(base, Scope::Subtree, filter, attributes).await?;
    if result.1.rc == SIZE_LIMIT_EXCEEDED || result.0.len() > limit {
        return Ok(None);
    }
    Ok(Some(result.success()?.0.into_iter().map(SearchEntry::construct).collect()))
}

fn values<'e>(entry: &'e SearchEntry, attribute: &str) -> &'e [String] {
    let found = entry.attrs.iter().find(|(name, _)| name.eq_ignore_ascii_case(attribute));
    found.map_or(&[], |(_, values)| values)
}

/// Replaces `{username}` and `{dn}` with escaped values. A placeholder within a value is not replaced.
pub(super) fn fill(filter: &str, username: &str, dn: &str) -> String {
    let parts = filter.split("{username}").map(|part| part.replace("{dn}", &ldap_escape(dn)));
    parts.collect::<Vec<_>>().join(&*ldap_escape(username))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_cannot_change_the_structure_of_a_filter() {
        assert_eq!(fill("(uid={username})", r"*)(uid=\", ""), r"(uid=\2a\29\28uid=\5c)");
        assert_eq!(fill("(|(a={username})(b={dn}))", "{dn}", "{username}"), "(|(a={dn})(b={username}))");
    }

    #[test]
    fn short_group_names_require_a_group_base() {
        let group_dns = vec!["cn=admins,dc=x".to_owned(), r"cn=admins\,fake,dc=x".to_owned()];
        let mut user = UserEntry { name: "a".into(), dn: "uid=a".into(), group_dns, has_short_names: true };
        assert_eq!(user.grant_values(), ["cn=admins,dc=x", "admins", r"cn=admins\,fake,dc=x"]);
        user.has_short_names = false;
        assert_eq!(user.grant_values(), user.group_dns);
    }

    #[tokio::test(start_paused = true)]
    async fn server_that_never_responds_times_out() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let settings = crate::sso::tests::ldap_settings(&format!("ldap://{}", listener.local_addr().unwrap()));
        let login = Login { settings: &settings, bind_password: "lookup", username: "alice", password: "secret" };
        let logins = LdapLogins::new(cairn_core::clock::ManualClock::at(cairn_core::WallTime(0)));
        assert!(matches!(logins.authenticate(login, None).await, Err(SsoError::Communication)));
    }
}
