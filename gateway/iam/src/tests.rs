//! Evaluation across identity, session and resource policies, for principals that are loaded from rows.

use cairn_core::entropy::SeededEntropy;
use cairn_core::{LogIndex, WallTime};
use cairn_state_machine::MapRows;
use cairn_state_machine::Row;
use cairn_state_machine::rows::access_key::AccessKeyRow;
use cairn_state_machine::rows::identity::{Detail, Entity, EntityId, EntityRow, Role};
use proptest::prelude::*;
use proptest::sample::select;
use serde_json::{Value, json};

use crate::condition_keys::KeyValues;
use crate::matching::may_match_below;
use crate::policy::{Policy, PolicyKind};
use crate::session::{Session, SessionCipher, SessionPolicy, Subject};
use crate::{CredentialError, Principal, Request, ResourceGrant, Verdict, builtin, entity};

const OWN: EntityId = EntityId(111_111_111_111);
const FOREIGN: EntityId = EntityId(222_222_222_222);
const USER: EntityId = EntityId(1 << 63);
const ROLE: EntityId = EntityId(1 << 63 | 1);
const GROUP: EntityId = EntityId(1 << 63 | 2);

fn document(statement: Value) -> String {
    json!({"Version": "2012-10-17", "Statement": statement}).to_string()
}

fn statement(effect: &str) -> Value {
    json!({"Effect": effect, "Action": "s3:GetObject", "Resource": "arn:aws:s3:::b/*"})
}

fn put(rows: &mut MapRows, id: EntityId, entity: Entity, changed: u64, sessions_revoked: Option<u64>) {
    let sessions_revoked = sessions_revoked.map(|index| (LogIndex(index), WallTime(0)));
    let row = EntityRow {
        entity,
        created: WallTime(0),
        changed: LogIndex(changed),
        sessions_revoked,
        counts: None,
        bytes: 0,
    };
    rows.apply([(EntityRow::key(&id), Some(row.encode()))]);
}

fn put_key(rows: &mut MapRows, generation: u64, active: bool) {
    let (generation, encrypted_secret) = (LogIndex(generation), vec![1].into());
    let key = AccessKeyRow {
        is_site_key: None,
        encrypted_secret,
        owner: USER,
        created: WallTime(0),
        generation,
        changed: generation,
        active,
        expires: None,
        last_used: None,
        retired: false,
        policy: None,
    };
    rows.apply([(AccessKeyRow::key(&"key".into()), Some(key.encode()))]);
}

/// Rows with a user `app` (access key `key`) and a role `r`. The user's group and the role have `statements` as their inline
/// policies.
fn rows(statements: &[Value]) -> MapRows {
    let inline_policies: Vec<_> =
        statements.iter().map(|statement| ("p".to_owned(), document(statement.clone()))).collect();
    let role =
        Detail::Role(Role { trust_policy: String::new(), description: String::new(), session_seconds_max: 3600 });
    let (mut rows, tags) = (MapRows::default(), vec![("team".into(), "*".into())]);
    put(&mut rows, OWN, Entity::new(OWN, "own", Detail::Account), 1, None);
    put(
        &mut rows,
        GROUP,
        Entity { inline_policies: inline_policies.clone(), ..Entity::new(OWN, "g", Detail::Group) },
        1,
        None,
    );
    put(&mut rows, ROLE, Entity { inline_policies, ..Entity::new(OWN, "r", role) }, 1, None);
    put(&mut rows, USER, Entity { groups: vec![GROUP], tags, ..Entity::new(OWN, "app", Detail::User) }, 1, None);
    put_key(&mut rows, 1, true);
    rows
}

fn session(policies: &[Value]) -> Session {
    Session {
        issued_at: LogIndex(5),
        issued: WallTime(0),
        expires: WallTime(1000),
        subject: Subject::Role { role: ROLE, session_name: "s".into() },
        origin_key: Some("key".into()),
        ancestors: Vec::new(),
        policies: policies
            .iter()
            .map(|it| SessionPolicy { inline: Some(document(it.clone())), ..SessionPolicy::default() })
            .collect(),
        tags: Vec::new(),
        transitive_tag_keys: Vec::new(),
        claims: Vec::new(),
        chained: policies.len() > 1,
        redirect: None,
        external_user: None,
    }
}

fn load(rows: &MapRows, session: Option<Session>) -> Principal {
    Principal::load((rows, LogIndex(5)), "key", session, drop).unwrap()
}

/// Evaluates a GET of `key` in a bucket of `account`. `bucket_policy` gives the effect and the principal of the bucket policy's
/// only statement.
fn get(principal: &Principal, key: &str, account: EntityId, bucket_policy: Option<(&str, &str)>) -> Verdict {
    let policy = bucket_policy.map(|(effect, named)| {
        let mut statement = statement(effect);
        statement["Principal"] = json!({"AWS": named});
        Policy::parse(&document(statement), PolicyKind::Bucket("b"), account, drop).unwrap()
    });
    let context = KeyValues(vec![("aws:username".into(), "forged".into())]);
    let request =
        Request { action: "s3:GetObject", resource: &format!("arn:aws:s3:::b/{key}"), account, context: &context };
    principal.evaluate(
        &request,
        ResourceGrant { policy: policy.as_ref(), account: account == OWN, ..ResourceGrant::default() },
    )
}

#[test]
fn identity_and_bucket_policies_combine_as_in_aws() {
    let (user, account, other) =
        ("arn:aws:iam::111111111111:user/app", "111111111111", "arn:aws:iam::222222222222:user/app");
    for (identity, owner, bucket_policy, allowed) in [
        (&[][..], OWN, None, false),
        (&["Allow"], OWN, None, true),
        (&["Allow", "Deny"], OWN, None, false),
        (&[], OWN, Some(("Allow", user)), true),
        (&[], OWN, Some(("Allow", "arn:aws:iam:::user/app")), true),
        (&[], OWN, Some(("Allow", "*")), true),
        (&[], OWN, Some(("Allow", account)), false),
        (&[], OWN, Some(("Allow", other)), false),
        (&["Deny"], OWN, Some(("Allow", user)), false),
        (&["Allow"], OWN, Some(("Deny", account)), false),
        (&["Allow"], FOREIGN, None, false),
        (&[], FOREIGN, Some(("Allow", user)), false),
        (&["Allow"], FOREIGN, Some(("Allow", user)), true),
        (&["Allow"], FOREIGN, Some(("Allow", account)), true),
        (&["Allow"], FOREIGN, Some(("Allow", "arn:aws:iam:::user/app")), false),
    ] {
        let principal = load(&rows(&identity.iter().map(|effect| statement(effect)).collect::<Vec<_>>()), None);
        let verdict = get(&principal, "k", owner, bucket_policy);
        assert_eq!(verdict.allowed, allowed, "{identity:?} {owner} {bucket_policy:?}: {}", verdict.reason);
    }
}

#[test]
fn every_session_policy_must_allow_a_request() {
    let (role, named) = ("arn:aws:iam::111111111111:role/r", "arn:aws:sts::111111111111:assumed-role/r/s");
    let (allow, other) = (statement("Allow"), json!({"Effect": "Allow", "Action": "s3:PutObject", "Resource": "*"}));
    for (identity, policies, granted_to, allowed) in [
        (true, vec![allow.clone()], None, true),
        (false, vec![allow.clone()], None, false),
        (true, vec![other.clone()], None, false),
        (true, vec![allow.clone(), other.clone()], None, false),
        (true, vec![other.clone()], Some(role), false),
        (true, vec![other.clone()], Some("*"), false),
        (false, vec![other.clone()], Some(named), true),
        (false, vec![other.clone(), other.clone()], Some(named), false),
        (true, vec![statement("Deny")], Some(named), false),
    ] {
        let principal =
            load(&rows(Vec::from_iter(identity.then(|| allow.clone())).as_slice()), Some(session(&policies)));
        let verdict = get(&principal, "k", OWN, granted_to.map(|named| ("Allow", named)));
        assert_eq!(verdict.allowed, allowed, "{identity} {policies:?} {granted_to:?}: {}", verdict.reason);
    }
}

#[test]
fn variables_come_from_the_principal_and_match_literally() {
    let resources = [
        "${aws:username}/*",
        "teams/${aws:PrincipalTag/team}",
        "x/${aws:PrincipalTag/none}*",
        "y/${aws:PrincipalTag/none, 'd'}${?}",
    ];
    let resources = resources.map(|pattern| format!("arn:aws:s3:::b/{pattern}"));
    let principal = load(&rows(&[json!({"Effect": "Allow", "Action": "s3:*", "Resource": resources})]), None);
    for (key, allowed) in [
        ("app/a", true),
        ("forged/a", false),
        ("teams/*", true),
        ("teams/a", false),
        ("x/", false),
        ("y/d?", true),
        ("y/dd", false),
    ] {
        assert_eq!(get(&principal, key, OWN, None).allowed, allowed, "{key}");
    }
}

#[test]
fn inherited_session_policy_ignores_the_tags_of_the_child() {
    let by_tag = json!({"Effect": "Allow", "Action": "s3:*", "Resource": "arn:aws:s3:::b/${aws:PrincipalTag/team}/*"});
    for inherited in [false, true] {
        let mut session = Session { tags: vec![("team".into(), "b".into())], ..session(std::slice::from_ref(&by_tag)) };
        session.policies[0].inherited = inherited;
        assert_eq!(get(&load(&rows(&[statement("Allow")]), Some(session)), "b/k", OWN, None).allowed, !inherited);
    }
}

#[test]
fn everyone_in_a_trust_policy_can_deny_but_not_allow_web_identities() {
    let provider = "arn:aws:iam::111111111111:oidc-provider/example.org";
    let trust = |effect, principal| json!({"Effect": effect, "Principal": principal, "Action": "sts:*"});
    let named = trust("Allow", json!({"Federated": provider}));
    for (statements, allowed) in [
        (json!([named]), true),
        (json!([named, trust("Deny", json!("*"))]), false),
        (trust("Allow", json!("*")), false),
    ] {
        let policy = Policy::parse(&document(statements), PolicyKind::Trust, OWN, drop).unwrap();
        let request = Request {
            action: "sts:AssumeRoleWithWebIdentity",
            resource: "*",
            account: OWN,
            context: &KeyValues::default(),
        };
        assert_eq!(policy.evaluate_federated(provider, &request).allowed, allowed);
    }
}

#[test]
fn policies_of_a_principal_have_a_total_size() {
    let large = json!({"Effect": "Allow", "Action": vec!["*"; 4000], "Resource": "*"});
    let loaded = Principal::load((&rows(&[large.clone(), large.clone(), large]), LogIndex(5)), "key", None, drop);
    assert!(matches!(loaded, Err(CredentialError::TooManyPolicies)));
}

#[test]
fn verdict_names_the_deciding_statement() {
    let mut deny = statement("Deny");
    deny["Sid"] = "Never".into();
    let verdict = get(&load(&rows(&[json!([statement("Allow"), deny])]), None), "k", OWN, None);
    assert_eq!(verdict.reason.to_string(), "statement 2 (Never) of inline policy p of group g denies it");
}

#[test]
fn invalid_element_is_reported_with_its_position() {
    for (member, value, position) in [
        ("Action", json!(["s3:GetObject", "s3:GetObjekt"]), "Statement[1].Action[1]"),
        ("Action", json!(["iam:ListAttachedUserPolicies", "iam:Cre*", "iam:CreateUsr"]), "Statement[1].Action[2]"),
        ("Action", json!(["cairn:Get*", "kms:Decrypt", "cairn:GetTrce"]), "Statement[1].Action[2]"),
        ("Resource", json!("photos"), "Statement[1].Resource"),
        ("Resource", json!("arn:aws:s3:::b/${aws:nothing}"), "Statement[1].Resource"),
        ("Principal", json!("*"), "Statement[1].Principal"),
        ("Condition", json!({"Bool": {"aws:Made": true}}), "Statement[1].Condition.Bool.aws:Made"),
    ] {
        let mut invalid = statement("Allow");
        invalid[member] = value;
        let error = Policy::parse(&document(json!([statement("Allow"), invalid])), PolicyKind::Identity, OWN, drop)
            .unwrap_err();
        assert_eq!(error.position, position, "{error}");
    }
    let twice = r#"{"Statement": {"Effect": "Deny", "Effect": "Allow", "Action": "*", "Resource": "*"}}"#;
    let error = Policy::parse(twice, PolicyKind::Identity, OWN, drop).unwrap_err();
    assert!(error.problem.contains("duplicate member \"Effect\" at line 1"), "{error}");
}

#[test]
fn builtin_policies_are_valid() {
    for id in builtin::ids() {
        Principal::simulate(&MapRows::default(), entity::require(&MapRows::default(), id).unwrap(), drop).unwrap();
    }
}

#[test]
fn refresh_sees_changed_policies() {
    let principal = load(&rows(&[statement("Allow")]), None);
    let mut later = rows(&[]);
    put(&mut later, OWN, Entity::new(OWN, "own", Detail::Account), 6, None);
    assert!(!get(&principal.refresh((&later, LogIndex(6))).unwrap(), "k", OWN, None).allowed);
}

#[test]
fn session_ends_with_anything_that_it_came_from() {
    let changes: [fn(&mut MapRows); 5] = [
        |rows| put_key(rows, 6, false),
        |rows| put_key(rows, 6, true),
        |rows| rows.apply([(EntityRow::key(&ROLE), None)]),
        |rows| put(rows, USER, Entity::new(OWN, "app", Detail::User), 6, Some(6)),
        |rows| put(rows, OWN, Entity::new(OWN, "own", Detail::Account), 6, Some(6)),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let mut rows = rows(&[]);
        let principal = load(&rows, Some(session(&[])));
        put(&mut rows, OWN, Entity::new(OWN, "own", Detail::Account), 6, Some(5));
        principal.refresh((&rows, LogIndex(6))).expect("the revocation precedes the session");
        change(&mut rows);
        assert!(
            matches!(principal.refresh((&rows, LogIndex(7))), Err(CredentialError::SessionRevoked)),
            "change {number}"
        );
    }
    let principal = load(&rows(&[]), Some(session(&[])));
    assert!(principal.check_expiry(WallTime(999)).is_ok() && principal.check_expiry(WallTime(1000)).is_err());
}

#[test]
fn token_opens_only_with_its_own_key_and_cluster() {
    let (cipher, foreign, entropy) =
        (SessionCipher::new(&[1; 32]), SessionCipher::new(&[2; 32]), SeededEntropy::new(1));
    let [first, second] = [(); 2].map(|()| cipher.issue(&session(&[]), &*entropy).unwrap());
    assert_eq!(cipher.open(&first.access_key, &first.session_token), Some(session(&[])));
    assert_eq!(cipher.open(&second.access_key, &first.session_token), None);
    assert_eq!(cipher.open(&first.access_key, &first.session_token[1..]), None);
    assert_eq!(foreign.open(&first.access_key, &first.session_token), None);
    assert!(cipher.is_temporary(&first.access_key) && !foreign.is_temporary(&first.access_key));
    assert_ne!(first.secret_key, second.secret_key);
}

#[test]
fn policy_of_another_account_does_not_trust_the_claims_of_a_session() {
    let mut allow = statement("Allow");
    allow["Principal"] = "*".into();
    allow["Condition"] = json!({"StringEquals": {"jwt:sub": "alice"}});
    let session = Session { claims: vec![("jwt:sub".into(), "alice".into())], ..session(&[]) };
    for (account, identity) in [(OWN, vec![]), (FOREIGN, vec![statement("Allow")])] {
        let principal = load(&rows(&identity), Some(session.clone()));
        let policy = Policy::parse(&document(allow.clone()), PolicyKind::Bucket("b"), account, drop).unwrap();
        let context = &KeyValues::default();
        let request = Request { action: "s3:GetObject", resource: "arn:aws:s3:::b/k", account, context };
        let grant = ResourceGrant { policy: Some(&policy), ..ResourceGrant::default() };
        assert_eq!(principal.evaluate(&request, grant).allowed, account == OWN);
    }
}

#[test]
fn trust_policy_knows_the_account_of_its_role() {
    let provider = "arn:aws:iam::111111111111:oidc-provider/example.org";
    let condition = json!({"StringEquals": {"aws:ResourceAccount": OWN.to_string()}});
    let trust =
        json!({"Effect": "Allow", "Principal": {"Federated": provider}, "Action": "sts:*", "Condition": condition});
    let policy = Policy::parse(&document(trust), PolicyKind::Trust, OWN, drop).unwrap();
    let context = &KeyValues::default();
    let request = Request { action: "sts:AssumeRoleWithWebIdentity", resource: "*", account: OWN, context };
    assert!(policy.evaluate_federated(provider, &request).allowed);
}

#[test]
fn pattern_that_cannot_match_below_a_prefix_is_ruled_out() {
    for (pattern, prefix) in [("logs/*", "photos/"), ("?ogs/*", "photos/"), ("logs", "logs/")] {
        assert!(!may_match_below(pattern.as_bytes(), prefix), "{pattern} below {prefix}");
    }
}

const ACTIONS: [&str; 3] = ["s3:GetObject", "s3:PutObject", "s3:DeleteObject"];

/// The statements of an identity policy, over so few actions and keys that different policies often overlap.
fn any_statements() -> impl Strategy<Value = Value> {
    let effect = select(vec!["Allow", "Allow", "Allow", "Deny"]);
    let action = (select(vec!["Action", "Action", "NotAction"]), select([&ACTIONS[..], &["s3:*"]].concat()));
    let keys = select(vec!["*", "*", "app/*", "other/*", "${aws:username}/*"]);
    let resource = (select(vec!["Resource", "Resource", "NotResource"]), keys);
    let statement = (effect, action, resource).prop_map(|(effect, (action_member, action), (resource_member, keys))| {
        json!({"Effect": effect, action_member: action, resource_member: format!("arn:aws:s3:::b/{keys}")})
    });
    prop::collection::vec(statement, 1..4).prop_map(Value::from)
}

proptest! {
    /// The limits are computed without the code for restricted keys: by an ordinary key of the user, and by an ordinary key of a
    /// user who has only the restriction as a policy. Sessions stand for all that can be derived from a key, including the vended
    /// keys of the catalog. A console login loads the principal of the key itself.
    #[test]
    fn restricted_key_is_within_its_user_and_its_policy(
        of_user in any_statements(),
        of_key in any_statements(),
        of_sessions in prop::option::of(prop::collection::vec(any_statements(), 0..3)),
        grantee in prop::option::of(select(vec!["*", "111111111111", "arn:aws:iam::111111111111:user/app"])),
        owner in select(vec![OWN, FOREIGN]),
        has_public_acl: bool,
    ) {
        let bucket_policy = grantee.map(|grantee| {
            let grant = json!({"Effect": "Allow", "Principal": {"AWS": grantee}, "Action": "s3:*", "Resource": "arn:aws:s3:::b/*"});
            Policy::parse(&document(grant), PolicyKind::Bucket("b"), owner, drop).unwrap()
        });
        let grant = ResourceGrant { policy: bucket_policy.as_ref(), account: owner == OWN || has_public_acl, public: has_public_acl, only_deny: false };
        let mut restricted = rows(std::slice::from_ref(&of_user));
        let key = AccessKeyRow::require(&restricted, &"key".into()).unwrap();
        let key = AccessKeyRow { policy: Some(document(of_key.clone())), ..key };
        restricted.apply([(AccessKeyRow::key(&"key".into()), Some(key.encode()))]);
        let session = of_sessions.map(|policies| Session { subject: Subject::KeyOwner, ..session(&policies) });
        let (derived, restricted) = (load(&restricted, session), load(&restricted, None));
        let (user, policy) = (load(&rows(&[of_user]), None), load(&rows(&[of_key]), None));

        let context = KeyValues::default();
        for action in ACTIONS {
            for resource in ["arn:aws:s3:::b/app/k", "arn:aws:s3:::b/other/k", "arn:aws:s3:::b/k"] {
                let request = Request { action, resource, account: owner, context: &context };
                let own_grant = ResourceGrant { account: true, ..ResourceGrant::default() };
                let by_policy = policy.evaluate(&Request { account: OWN, ..request }, own_grant).allowed;
                let by_both = by_policy && user.evaluate(&request, grant).allowed;
                prop_assert_eq!(restricted.evaluate(&request, grant).allowed, by_both, "{} {}", action, resource);
                prop_assert!(by_both || !derived.evaluate(&request, grant).allowed, "{} {}", action, resource);
            }
        }
    }
}
