//! An OpenID Connect provider for each account, and logins with its tokens. The providers have one issuer and different keys.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use cairn_state_machine::rows::identity::provider::{GrantRules, OidcProvider, Provider};
use cairn_state_machine::rows::identity::{Detail, Entity};
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::json;

use super::generate::{Generator, Scope};
use super::world::{ACCOUNTS, ANONYMOUS, Login, PROVIDER, ROLE, Request, World};

fn signing_key(account: usize) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[account as u8; 32]).unwrap()
}

/// The account's provider. In the default account, it maps `ann` to the group and `bob` to the managed policy.
pub fn provider(account: usize) -> Entity {
    let key = json!({"kty": "OKP", "crv": "Ed25519", "x": BASE64.encode(signing_key(account).public_key())});
    let mut settings = OidcProvider {
        issuer: format!("https://{PROVIDER}"),
        client_ids: vec!["app".into()],
        key_set: Some(json!({"keys": [key]}).to_string()),
        ..OidcProvider::default()
    };
    if account == 0 {
        settings.grant_claim = Some("sub".into());
        settings.grants = GrantRules {
            groups: vec![("ann".into(), "staff".into())],
            policies: vec![("bob".into(), "shared".into())],
            by_name: false,
        };
    }
    Entity::new(ACCOUNTS[account], PROVIDER, Detail::Provider(Box::new(Provider::Oidc(settings))))
}

pub fn token(login: Login, team: Option<&str>) -> String {
    let mut claims = json!({"iss": format!("https://{PROVIDER}"), "aud": "app", "sub": login.subject, "exp": u32::MAX});
    if let Some(team) = team {
        claims["https://aws.amazon.com/tags"] = json!({"principal_tags": {"team": [team]}});
    }
    let signed = format!("{}.{}", BASE64.encode(r#"{"alg":"EdDSA"}"#), BASE64.encode(claims.to_string()));
    format!("{signed}.{}", BASE64.encode(signing_key(login.signed_by).sign(signed.as_bytes())))
}

impl Generator {
    pub fn login(&self, world: &World, base: Request) -> Request {
        let has_role = !self.one_in(4);
        let account = if has_role { base.account } else { 0 };
        let signed_by = if self.one_in(5) { self.below(3) } else { account };
        Request {
            caller: ANONYMOUS,
            account,
            holder: ROLE,
            login: Some(Login { subject: self.word("ann bob eve"), signed_by, has_role }),
            team: (has_role && self.one_in(2)).then(|| self.word("red blue")),
            policy: if self.one_in(3) { self.policy(world, Scope::Identity, None) } else { Default::default() },
            place: Default::default(),
            ..base
        }
    }
}
