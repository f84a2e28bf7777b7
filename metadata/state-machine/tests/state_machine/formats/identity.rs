//! Examples of entities and access keys.

use cairn_core::{LogIndex, WallTime};
use cairn_state_machine::operation::{IdentityChange, Operation};
use cairn_state_machine::rows::access_key::AccessKeyRow;
use cairn_state_machine::rows::identity::provider::{GrantRules, LdapProvider, OidcProvider, Provider};
use cairn_state_machine::rows::identity::{
    Detail, Entity, EntityId, EntityNameRow, EntityRow, Link, LinkRow, LinkSource, ManagedPolicy, Role,
};
use cairn_state_machine::rows::login::{LoginId, RevokedLoginRow};

use super::Examples;

const LOGIN: LoginId = LoginId { expires: WallTime(6), random: 7 };
const ACCOUNT: EntityId = EntityId(111_122_223_333);
const ID: EntityId = EntityId(1 << 63 | 7);

fn user() -> Entity {
    Entity {
        tags: vec![("team".into(), "a".into())],
        inline_policies: vec![("p".into(), "{}".into())],
        attached_policies: vec![EntityId(2)],
        groups: vec![EntityId(1 << 63 | 8)],
        ..Entity::new(ACCOUNT, "App", Detail::User)
    }
}

pub(super) fn rows(on: &mut impl Examples) {
    let (created, changed) = (WallTime(4), LogIndex(9));
    let key = AccessKeyRow {
        is_site_key: None,
        encrypted_secret: vec![9; 5].into(),
        owner: ID,
        created,
        generation: LogIndex(8),
        changed,
        active: true,
        expires: Some(WallTime(6)),
        last_used: Some(WallTime(5)),
        retired: false,
        policy: None,
    };
    on.row("access_key", &"AKIA".to_owned(), key);
    let role = Role { trust_policy: "{}".into(), description: "d".into(), session_seconds_max: 3600 };
    let grants =
        GrantRules { groups: vec![("a".into(), "g".into())], policies: vec![("b".into(), "p".into())], by_name: true };
    let oidc = OidcProvider {
        issuer: "https://o".into(),
        client_ids: vec!["c".into()],
        thumbprints: vec!["t".into()],
        ca_pem: Some("ca".into()),
        encrypted_bearer_token: Some(vec![9].into()),
        key_set: Some("{}".into()),
        grant_claim: Some("groups".into()),
        grants: grants.clone(),
        encrypted_client_secret: Some(vec![8].into()),
        named_by_administrator: None,
    };
    let ldap = LdapProvider {
        url: "ldap://l".into(),
        start_tls: true,
        allow_plaintext: false,
        ca_pem: Some("ca".into()),
        bind_dn: "cn=b".into(),
        encrypted_bind_password: vec![9].into(),
        user_base: "ou=u".into(),
        user_filter: "(u)".into(),
        username_attribute: "uid".into(),
        group_base: Some("ou=g".into()),
        group_filter: "(g)".into(),
        grants,
    };
    for (name, entity, counts) in [
        ("entity_user", user(), None),
        ("entity_account", Entity::new(ACCOUNT, "a", Detail::Account), Some([0, 1, 2, 3, 4, 5])),
        ("entity_oidc", Entity::new(ACCOUNT, "o", Detail::Provider(Box::new(Provider::Oidc(oidc)))), None),
        ("entity_ldap", Entity::new(ACCOUNT, "l", Detail::Provider(Box::new(Provider::Ldap(ldap)))), None),
        ("entity_role", Entity::new(ACCOUNT, "r", Detail::Role(role)), None),
        (
            "entity_policy",
            Entity::new(ACCOUNT, "p", Detail::Policy(ManagedPolicy::new("d".into(), "{}".into(), created))),
            None,
        ),
    ] {
        on.row(
            name,
            &ID,
            EntityRow { entity, created, changed, sessions_revoked: Some((changed, created)), counts, bytes: 7 },
        );
    }
    on.row("revoked_login", &LOGIN, RevokedLoginRow);
    on.row("entity_name", &user().name_key(), EntityNameRow { id: ID });
    on.row("link_entity", &Link { account: ACCOUNT, target: EntityId(2), source: LinkSource::Entity(ID) }, LinkRow);
    on.row("link_key", &Link { account: ACCOUNT, target: ID, source: LinkSource::Key("AKIA".into()) }, LinkRow);
}

pub(super) fn operations() -> Vec<(&'static str, Operation)> {
    let (id, created) = (|| "AKIA".to_owned(), WallTime(4));
    let changes = vec![
        IdentityChange::Create(ID, Box::new(user()), created),
        IdentityChange::Update(ID, Box::new(Entity::new(ACCOUNT, "g", Detail::Group))),
        IdentityChange::Delete(ID),
        IdentityChange::RevokeSessions(ID),
        IdentityChange::AddKey {
            id: id(),
            owner: ID,
            encrypted_secret: vec![9].into(),
            expires: Some(WallTime(6)),
            created,
            policy: None,
        },
        IdentityChange::SetKeyActive(id(), false),
        IdentityChange::RemoveKey(id()),
        IdentityChange::RecordKeyUse(id()),
        IdentityChange::RetireKey(id()),
        IdentityChange::RevokeLogin(LOGIN),
    ];
    let oidc = OidcProvider { named_by_administrator: Some(false), ..OidcProvider::default() };
    let provider = Entity::new(ACCOUNT, "o", Detail::Provider(Box::new(Provider::Oidc(oidc))));
    let create_provider = Operation::from(IdentityChange::Create(ID, Box::new(provider), created));
    assert_eq!(create_provider.min_version(), cairn_state_machine::batch::RELEASE_0_3_VERSION);
    vec![("identity", Operation::Identity(changes)), ("identity_provider_named_by_user", create_provider)]
}
