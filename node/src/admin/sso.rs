//! Identity providers. `cairn-identity` authorizes, validates and tests each request; this module only converts types.

use std::sync::Arc;

use cairn_admin_api::Empty;
use cairn_admin_api::api::sso::{
    GrantMapping, GrantRule, IdentityProvider, LdapSettings, ListProvidersRequest, OidcSettings, ProviderPage,
    ProviderRequest, ProviderSummary, PutLdapRequest, PutOidcRequest,
};
use cairn_iam::entity::Stored;
use cairn_identity::{Access, Caller, Directory};
use cairn_state_machine::rows::identity::provider::{GrantRules, LdapProvider, OidcProvider, Provider};
use cairn_state_machine::rows::identity::{Detail, EntityKind};

use crate::api_error::{Result, conflict};

const PAGE_SIZE: usize = 1000;

pub(super) async fn list(
    directory: Arc<Directory>,
    caller: Caller,
    request: ListProvidersRequest,
) -> Result<ProviderPage> {
    let after = request.after.as_deref();
    let page = directory.run(&caller, |access| access.list(EntityKind::Provider, "/", after, PAGE_SIZE)).await?;
    let providers = page.entities.iter().map(|stored| {
        let url = match settings(stored) {
            Provider::Oidc(oidc) => oidc.issuer.clone(),
            Provider::Ldap(ldap) => ldap.url.clone(),
        };
        ProviderSummary { name: stored.name.clone(), arn: stored.arn(), url }
    });
    Ok(ProviderPage { providers: providers.collect(), next: page.next })
}

pub(super) async fn get(
    directory: Arc<Directory>,
    caller: Caller,
    request: ProviderRequest,
) -> Result<IdentityProvider> {
    let action = "iam:GetOpenIDConnectProvider";
    Ok(describe(&directory.run(&caller, |access| access.open(EntityKind::Provider, &request.name, action)).await?))
}

pub(super) async fn put_oidc(
    directory: Arc<Directory>,
    caller: Caller,
    request: PutOidcRequest,
) -> Result<IdentityProvider> {
    let PutOidcRequest { settings, bearer_token, client_secret, replace, skip_test } = request;
    let OidcSettings { issuer, client_ids, ca_pem, key_set, claim: grant_claim, mapping } = settings;
    let grants = to_rules(mapping);
    let settings = OidcProvider { issuer, client_ids, ca_pem, key_set, grant_claim, grants, ..OidcProvider::default() };
    save(&directory, &caller, skip_test, &|access| {
        access.put_oidc_provider(settings.clone(), bearer_token.as_deref(), client_secret.as_deref(), replace)
    })
    .await
}

pub(super) async fn put_ldap(
    directory: Arc<Directory>,
    caller: Caller,
    request: PutLdapRequest,
) -> Result<IdentityProvider> {
    let PutLdapRequest { settings, bind_password, replace, skip_test } = request;
    let settings = LdapProvider {
        url: settings.url,
        start_tls: settings.start_tls,
        allow_plaintext: settings.allow_plaintext,
        ca_pem: settings.ca_pem,
        bind_dn: settings.bind_dn,
        user_base: settings.user_base,
        user_filter: settings.user_filter,
        username_attribute: settings.username_attribute,
        group_base: settings.group_base,
        group_filter: settings.group_filter,
        grants: to_rules(settings.mapping),
        encrypted_bind_password: Vec::new().into(),
    };
    save(&directory, &caller, skip_test, &|access| access.put_ldap_provider(settings.clone(), &bind_password, replace))
        .await
}

async fn save(
    directory: &Directory,
    caller: &Caller,
    skip_test: bool,
    put: &(dyn Fn(&mut Access<'_>) -> cairn_identity::Result<Stored> + Sync),
) -> Result<IdentityProvider> {
    if !skip_test {
        // The dry run authorizes the caller and validates the address before any connection is made.
        let provider = directory.run(caller, |access| access.dry_run(put)).await?;
        // Report a failed test as 409, because the client would retry a 5xx on every node.
        Box::pin(directory.test_provider(settings(&provider))).await.map_err(|error| {
            conflict(format_args!("the provider {} does not work, and was not saved: {error}. To save it anyway, skip the test (--skip-test)", provider.name))
        })?;
    }
    Ok(describe(&directory.run(caller, |access| put(access)).await?))
}

pub(super) async fn remove(directory: Arc<Directory>, caller: Caller, request: ProviderRequest) -> Result<Empty> {
    directory.run(&caller, |access| access.delete(EntityKind::Provider, &request.name, false)).await?;
    Ok(Empty {})
}

pub(super) async fn revoke(directory: Arc<Directory>, caller: Caller, request: ProviderRequest) -> Result<Empty> {
    directory.run(&caller, |access| access.revoke_sessions(EntityKind::Provider, &request.name)).await?;
    Ok(Empty {})
}

fn settings(stored: &Stored) -> &Provider {
    let Detail::Provider(settings) = &stored.detail else { unreachable!("it was looked up as a provider") };
    settings
}

fn describe(stored: &Stored) -> IdentityProvider {
    let named = IdentityProvider { name: stored.name.clone(), arn: stored.arn(), ..IdentityProvider::default() };
    match settings(stored).clone() {
        Provider::Oidc(oidc) => {
            let OidcProvider { issuer, client_ids, ca_pem, key_set, grant_claim: claim, grants, .. } = oidc;
            let settings = OidcSettings { issuer, client_ids, ca_pem, key_set, claim, mapping: to_mapping(grants) };
            IdentityProvider {
                oidc: Some(settings),
                has_secret: oidc.encrypted_bearer_token.is_some(),
                has_client_secret: oidc.encrypted_client_secret.is_some(),
                ..named
            }
        }
        Provider::Ldap(ldap) => {
            let settings = LdapSettings {
                url: ldap.url,
                start_tls: ldap.start_tls,
                allow_plaintext: ldap.allow_plaintext,
                ca_pem: ldap.ca_pem,
                bind_dn: ldap.bind_dn,
                user_base: ldap.user_base,
                user_filter: ldap.user_filter,
                username_attribute: ldap.username_attribute,
                group_base: ldap.group_base,
                group_filter: ldap.group_filter,
                mapping: to_mapping(ldap.grants),
            };
            IdentityProvider { ldap: Some(settings), has_secret: true, ..named }
        }
    }
}

fn to_rules(GrantMapping { groups, policies, by_name }: GrantMapping) -> GrantRules {
    let pairs = |rules: Vec<GrantRule>| rules.into_iter().map(|rule| (rule.value, rule.name)).collect();
    GrantRules { groups: pairs(groups), policies: pairs(policies), by_name }
}

fn to_mapping(GrantRules { groups, policies, by_name }: GrantRules) -> GrantMapping {
    let rules =
        |pairs: Vec<(String, String)>| pairs.into_iter().map(|(value, name)| GrantRule { value, name }).collect();
    GrantMapping { groups: rules(groups), policies: rules(policies), by_name }
}
