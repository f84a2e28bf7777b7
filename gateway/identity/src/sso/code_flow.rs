//! Logins in a browser: the authorization code flow of OpenID Connect, with PKCE, a state and a nonce.
//!
//! ```text
//! begin_code_flow -> the browser logs in at the provider -> finish_code_flow: redeem the code, then as AssumeRoleWithWebIdentity
//! ```
//! Between the two calls the browser keeps the [`CodeFlow`], encrypted, so they may reach different nodes.

use std::ops::ControlFlow;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use cairn_http_client::HttpClient;
use cairn_iam::entity::{self, Stored};
use cairn_state_machine::rows::identity::provider::{OidcProvider, Provider};
use cairn_state_machine::rows::identity::{Detail, EntityId, EntityKind, EntityNameRow};
use form_urlencoded::{Serializer, byte_serialize};
use http::{Request, header};
use minicbor::{Decode, Encode};
use serde_json::Value;

use super::claims::Claims;
use super::key_cache::{Discovered, REQUEST_TIMEOUT, RESPONSE_BYTES_MAX};
use super::settings::tls_config;
use super::{LDAP_PROVIDER, Sso, SsoError, anonymous};
use crate::sts::{Issued, SessionRequest};
use crate::{Caller, IdentityError};

/// How many providers are examined for the login page.
const PROVIDERS_MAX: usize = 64;

const NO_BROWSER_LOGIN: SsoError = SsoError::Denied("this provider does not offer logins to the console");

/// The providers of the default account with which a person can log in.
#[derive(Debug, Default)]
pub struct LoginMethods {
    pub oidc: Vec<String>,
    pub ldap: bool,
}

/// The state of a login between the redirect to the provider and the browser's return.
#[derive(Encode, Decode)]
pub struct CodeFlow {
    #[n(0)]
    provider: String,
    #[n(1)]
    redirect_uri: String,
    #[n(2)]
    state: String,
    #[n(3)]
    nonce: String,
    #[n(4)]
    verifier: String,
    /// The page to show after the login.
    #[n(5)]
    pub next: String,
}

cairn_core::opaque_debug!(CodeFlow, provider);

impl CodeFlow {
    pub(super) fn matches(&self, provider: &str, claims: &Claims) -> bool {
        provider == self.provider && claims.values("nonce") == [self.nonce.as_str()]
    }
}

/// Whether the login page offers this provider. It needs a `grant_claim`, or its tokens can only be exchanged for roles. It must
/// have no fixed `key_set`, because such a provider is never contacted.
fn offers_login(settings: &OidcProvider) -> bool {
    settings.grant_claim.is_some() && settings.key_set.is_none() && !settings.client_ids.is_empty()
}

impl Sso {
    /// Lists the providers for the login page. It reads this node's possibly stale rows, so that the page loads without a quorum.
    pub fn login_methods(&self) -> Result<LoginMethods, IdentityError> {
        let (rows, mut ids) = (self.directory.client.read_stale(), Vec::new());
        let providers = (EntityId::DEFAULT_ACCOUNT, EntityKind::Provider);
        EntityNameRow::scan_after(&rows, providers, "", &mut |_, row| {
            ids.push(row.id);
            if ids.len() < PROVIDERS_MAX { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        let ldap = entity::find(&rows, providers.0, providers.1, LDAP_PROVIDER)?;
        let mut methods = LoginMethods::default();
        for stored in ids.into_iter().map(|id| entity::require(&rows, id)).chain(ldap.map(Ok)) {
            let stored = stored?;
            let Detail::Provider(provider) = &stored.detail else { unreachable!("it was looked up as a provider") };
            match &**provider {
                Provider::Oidc(settings) if offers_login(settings) => methods.oidc.push(stored.name.clone()),
                Provider::Oidc(_) => {}
                Provider::Ldap(_) => methods.ldap = true,
            }
        }
        Ok(methods)
    }

    /// Starts a login. Returns the provider's URL, to which the browser must be sent, and the state of the login.
    pub(crate) async fn begin_code_flow(
        &self,
        caller: &Caller,
        provider: &str,
        redirect_uri: String,
        next: String,
    ) -> Result<(String, CodeFlow), SsoError> {
        let (provider, settings, discovered) = self.discover(caller, provider).await?;
        let endpoint = discovered.authorization_endpoint.as_ref().ok_or(NO_BROWSER_LOGIN)?;
        let [state, nonce, verifier] = [(); 3].map(|()| {
            let mut bytes = [0; 32];
            self.directory.entropy.fill(&mut bytes);
            URL_SAFE_NO_PAD.encode(bytes)
        });
        let challenge = URL_SAFE_NO_PAD.encode(ring::digest::digest(&ring::digest::SHA256, verifier.as_bytes()));
        let scope = if discovered.has_groups_scope { "openid profile email groups" } else { "openid profile email" };
        let query = Serializer::new(String::new())
            .extend_pairs([("response_type", "code"), ("scope", scope), ("code_challenge_method", "S256")])
            .extend_pairs([("client_id", &settings.client_ids[0]), ("redirect_uri", &redirect_uri)])
            .extend_pairs([("state", &state), ("nonce", &nonce), ("code_challenge", &challenge)])
            .finish();
        let url = format!("{endpoint}{}{query}", if endpoint.query().is_some() { '&' } else { '?' });
        Ok((url, CodeFlow { provider: provider.name.clone(), redirect_uri, state, nonce, verifier, next }))
    }

    /// Obtains a session in exchange for the authorization code that the provider gave the browser.
    pub(crate) async fn finish_code_flow(
        &self,
        caller: &Caller,
        flow: &CodeFlow,
        (state, code): (&str, &str),
        request: SessionRequest,
    ) -> Result<Issued, SsoError> {
        let result = Box::pin(async {
            if blake3::hash(state.as_bytes()) != blake3::hash(flow.state.as_bytes()) {
                return Err(SsoError::Denied("this login was not started in this browser"));
            }
            let token = self.redeem(caller, flow, code).await?;
            Ok(self.exchange_token(&anonymous(caller), &token, None, request, Some(flow)).await?.issued)
        })
        .await;
        self.count(0, result.as_ref().err());
        result
    }

    async fn discover(&self, caller: &Caller, name: &str) -> Result<(Stored, OidcProvider, Arc<Discovered>), SsoError> {
        match self.find(&anonymous(caller), EntityId::DEFAULT_ACCOUNT, name).await? {
            Some((provider, Provider::Oidc(settings))) if offers_login(&settings) => {
                let bearer_token = self.decrypt(&settings, settings.encrypted_bearer_token.as_ref())?;
                let discovered = self.keys.discover(&provider, &settings, bearer_token).await?;
                Ok((provider, settings, discovered))
            }
            _ => Err(NO_BROWSER_LOGIN),
        }
    }

    /// Exchanges the authorization code for an ID token at the provider's token endpoint.
    async fn redeem(&self, caller: &Caller, flow: &CodeFlow, code: &str) -> Result<String, SsoError> {
        let (_, settings, discovered) = self.discover(caller, &flow.provider).await?;
        let (issuer, client_id) = (&settings.issuer, &settings.client_ids[0]);
        let failed = |error: &dyn std::fmt::Display| {
            tracing::warn!(%issuer, %error, "cannot redeem an authorization code");
            SsoError::Communication
        };
        let mut request = Request::post(discovered.token_endpoint.as_ref().ok_or(NO_BROWSER_LOGIN)?)
            .header(header::USER_AGENT, "cairn")
            .header(header::ACCEPT, "application/json")
            .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
        if let Some(secret) = self.decrypt(&settings, settings.encrypted_client_secret.as_ref())? {
            let pair = [client_id, &*secret].map(|part| String::from_iter(byte_serialize(part.as_bytes()))).join(":");
            request = request.header(header::AUTHORIZATION, format!("Basic {}", STANDARD.encode(pair)));
        }
        let form = Serializer::new(String::new())
            .extend_pairs([("grant_type", "authorization_code"), ("code", code), ("client_id", client_id)])
            .extend_pairs([("redirect_uri", &flow.redirect_uri), ("code_verifier", &flow.verifier)])
            .finish();
        let request = request.body(form.into()).map_err(|error| failed(&error))?;
        let tls = tls_config(settings.ca_pem.as_deref()).map_err(|error| failed(&error))?;
        let client = HttpClient::with_tls(tls, discovered.reach);
        let response =
            client.send(request, REQUEST_TIMEOUT, RESPONSE_BYTES_MAX).await.map_err(|error| failed(&error))?;
        let document: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        match (document["id_token"].as_str(), document["error"].as_str()) {
            (Some(token), _) if response.status().is_success() => Ok(token.to_owned()),
            (_, Some("invalid_grant")) => Err(SsoError::Denied("the provider rejected the login; start it again")),
            (_, error) => {
                Err(failed(&format_args!("status {}, error {:?}", response.status(), error.unwrap_or("none"))))
            }
        }
    }
}
