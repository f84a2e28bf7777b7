//! Entities and access keys: fixed cases, and random histories against a model.

use std::collections::{BTreeMap, BTreeSet};

use cairn_state_machine::batch::RELEASE_0_3_VERSION;
use cairn_state_machine::operation::{Guard, IdentityChange};
use cairn_state_machine::rows::access_key::{AccessKeyRow, KEY_POLICY_BYTES_MAX};
use cairn_state_machine::rows::identity::{Detail, Entity, EntityId, EntityRow, KEYS_PER_USER_MAX};
use cairn_state_machine::rows::login::{LoginId, REVOKED_LOGIN_RETENTION_MS, RevokedLoginRow};
use proptest::prelude::*;

use super::*;

const ROOT: EntityId = EntityId::DEFAULT_ACCOUNT;
const TENANT: EntityId = EntityId(111_122_223_333);
const USER: EntityId = EntityId(1 << 63);
const GROUP: EntityId = EntityId(1 << 63 | 1);

fn create(id: EntityId, entity: Entity) -> IdentityChange {
    IdentityChange::Create(id, Box::new(entity), WallTime(1))
}

pub(super) fn create_user(name: &str) -> IdentityChange {
    create(USER, Entity::new(ROOT, name, Detail::User))
}

fn add_key(id: &str, owner: EntityId) -> IdentityChange {
    IdentityChange::AddKey {
        id: id.into(),
        owner,
        encrypted_secret: vec![1].into(),
        expires: None,
        created: WallTime(1),
        policy: None,
    }
}

fn change(harness: &mut Harness, changes: impl Into<Vec<IdentityChange>>) -> Result<(), Rejection> {
    rejection(&harness.one(GATEWAY, Operation::Identity(changes.into()))).cloned().map_or(Ok(()), Err)
}

#[test]
fn identities_cannot_grow_while_a_node_is_full() {
    let (mut harness, _) = Harness::bootstrapped();
    let with_tag = |length: usize| {
        let tags = vec![("team".to_owned(), "x".repeat(length))];
        IdentityChange::Update(USER, Box::new(Entity { tags, ..Entity::new(ROOT, "app", Detail::User) }))
    };
    assert_eq!(change(&mut harness, [create_user("app"), with_tag(10), add_key("old", USER)]), Ok(()));
    assert_eq!(harness.one(GATEWAY, Operation::ReportFull(NODE, true)), Outcome::Done);
    for growth in [with_tag(11), add_key("new", USER)] {
        let mut earlier = Harness { machine_version: RELEASE_0_3_VERSION, ..harness.clone() };
        assert_eq!(change(&mut earlier, [growth.clone()]), Ok(()), "entries of version 12 keep their effects");
        assert_eq!(change(&mut harness, [growth]), Err(Rejection::InsufficientCapacity));
    }
    assert_eq!(
        change(&mut harness, [with_tag(9), IdentityChange::RemoveKey("old".into()), add_key("root-2", ROOT)]),
        Ok(())
    );
}

#[test]
fn last_enabled_root_key_cannot_be_disabled_or_removed() {
    let (mut harness, _) = Harness::bootstrapped();
    let (remove, disable) = (
        |id: &str| [IdentityChange::RemoveKey(id.into())],
        |id: &str| [IdentityChange::SetKeyActive(id.into(), false)],
    );
    change(&mut harness, [create_user("app"), add_key("plain", USER), add_key("other", ROOT)]).unwrap();
    change(&mut harness, disable("other")).unwrap();
    assert_eq!(change(&mut harness, remove("root")), Err(Rejection::LastRootKey));
    assert_eq!(change(&mut harness, disable("root")), Err(Rejection::LastRootKey));
    let put = |id: &str| Operation::PutRootKey { id: id.into(), encrypted_secret: vec![7].into() };
    assert_eq!(harness.without_session(put("other")), Outcome::Done);
    change(&mut harness, remove("root")).unwrap();
    assert_eq!(change(&mut harness, remove("other")), Err(Rejection::LastRootKey));
    assert_eq!(
        harness.without_session(put("plain")),
        Outcome::Rejected(Rejection::NameTaken),
        "a user's key cannot become root's"
    );
    assert!(is_malformed(&harness.without_session(put(&"x".repeat(200)))));
}

#[test]
fn policy_of_a_key_is_bounded_and_charged_to_its_account() {
    let (mut harness, _) = Harness::bootstrapped();
    let restricted = |owner, bytes: usize| {
        let (id, encrypted_secret, policy) = ("key".into(), vec![1].into(), Some("x".repeat(bytes)));
        [IdentityChange::AddKey { id, owner, encrypted_secret, expires: None, created: WallTime(1), policy }]
    };
    let bytes = |harness: &Harness| harness.get::<EntityRow>(&TENANT).unwrap().bytes;
    let (account, user) = (Entity::new(TENANT, "tenant", Detail::Account), Entity::new(TENANT, "app", Detail::User));
    change(&mut harness, [create(TENANT, account), create(USER, user)]).unwrap();
    let before = bytes(&harness);
    assert!(change(&mut harness, restricted(TENANT, 1)).is_err(), "a root key cannot be restricted");
    assert!(change(&mut harness, restricted(USER, KEY_POLICY_BYTES_MAX + 1)).is_err());
    change(&mut harness, restricted(USER, KEY_POLICY_BYTES_MAX)).unwrap();
    assert_eq!(bytes(&harness), before + KEY_POLICY_BYTES_MAX as u64);
    change(&mut harness, [IdentityChange::RemoveKey("key".into()), IdentityChange::Delete(USER)]).unwrap();
    assert_eq!(bytes(&harness), 0);
}

#[test]
fn retired_key_cannot_be_enabled_again() {
    let (mut harness, _) = Harness::bootstrapped();
    change(&mut harness, [add_key("new", ROOT), IdentityChange::RetireKey("root".into())]).unwrap();
    let enabled = change(&mut harness, [IdentityChange::SetKeyActive("root".into(), true)]);
    assert!(matches!(enabled, Err(Rejection::Unknown { .. })));
    assert!(!harness.get::<AccessKeyRow>(&"root".into()).unwrap().active);
    assert_eq!(change(&mut harness, [IdentityChange::RetireKey("new".into())]), Err(Rejection::LastRootKey));
}

#[test]
fn changes_of_one_operation_are_atomic() {
    let (mut harness, _) = Harness::bootstrapped();
    let keys = (0..=KEYS_PER_USER_MAX).map(|number| add_key(&format!("key{number}"), USER));
    let rejected = change(&mut harness, [create_user("app")].into_iter().chain(keys).collect::<Vec<_>>());
    assert!(matches!(rejected, Err(Rejection::LimitExceeded { .. })));
    assert_eq!((harness.get::<EntityRow>(&USER), harness.get::<AccessKeyRow>(&"key0".into())), (None, None));
}

#[test]
fn scan_finds_a_row_whose_removal_was_rolled_back_in_the_same_entry() {
    let (mut harness, _) = Harness::bootstrapped();
    change(&mut harness, [create_user("app"), add_key("key", USER)]).unwrap();
    // This removes the user's link to the key without reading it, scans the user's links to their end, and is then rejected.
    let rejected = Operation::Identity(vec![
        IdentityChange::RemoveKey("key".into()),
        IdentityChange::RevokeSessions(USER),
        IdentityChange::RemoveKey("unknown".into()),
    ]);
    let outcomes = harness.propose(GATEWAY, vec![rejected, Operation::Identity(vec![IdentityChange::Delete(USER)])]);
    assert!(matches!(outcomes[..], [Outcome::Rejected(Rejection::Unknown { .. }), Outcome::Done]), "{outcomes:?}");
    assert_eq!(harness.get::<AccessKeyRow>(&"key".into()), None);
}

#[test]
fn entities_of_an_account_have_a_total_size() {
    let (mut harness, _) = Harness::bootstrapped();
    change(&mut harness, [create(TENANT, Entity::new(TENANT, "tenant", Detail::Account))]).unwrap();
    // Edit the row so that the account appears nearly full. The invariant checkers would reject that, so the test bypasses them.
    let nearly_full = EntityRow {
        bytes: cairn_state_machine::rows::identity::ACCOUNT_BYTES_MAX as u64 - 100,
        ..harness.get(&TENANT).unwrap()
    };
    harness.rows.apply([(EntityRow::key(&TENANT), Some(nearly_full.encode()))]);
    let large =
        Entity { inline_policies: vec![("p".into(), "x".repeat(100))], ..Entity::new(TENANT, "app", Detail::User) };
    let (outcome, _) = harness.measured(GATEWAY, create(USER, large).into());
    assert!(matches!(rejection(&outcome), Some(Rejection::LimitExceeded { .. })), "{outcome:?}");
}

#[test]
fn references_stay_within_an_account() {
    let (mut harness, _) = Harness::bootstrapped();
    let tenant = [
        create(TENANT, Entity::new(TENANT, "tenant", Detail::Account)),
        create(GROUP, Entity::new(TENANT, "g", Detail::Group)),
    ];
    change(&mut harness, tenant).unwrap();
    let member = Entity { groups: vec![GROUP], ..Entity::new(ROOT, "app", Detail::User) };
    assert!(matches!(change(&mut harness, [create(USER, member)]), Err(Rejection::Malformed { .. })));
    let moved = IdentityChange::Update(GROUP, Box::new(Entity::new(ROOT, "g", Detail::Group)));
    assert!(matches!(change(&mut harness, [moved]), Err(Rejection::Malformed { .. })));
}

#[test]
fn account_is_deleted_only_when_it_owns_nothing() {
    let (mut harness, _) = Harness::bootstrapped();
    let user = create(USER, Entity::new(TENANT, "app", Detail::User));
    change(
        &mut harness,
        [create(TENANT, Entity::new(TENANT, "tenant", Detail::Account)), add_key("key", TENANT), user],
    )
    .unwrap();
    let name = BucketName::new("theirs").unwrap();
    let created =
        harness.one(GATEWAY, Operation::CreateBucket { name, owner: TENANT.to_string(), lock: None, acl: None });
    let Outcome::BucketCreated(id) = created else { panic!("{created:?}") };
    let in_use = |harness: &mut Harness, id| {
        matches!(change(harness, [IdentityChange::Delete(id)]), Err(Rejection::EntityInUse { .. }))
    };
    assert!(in_use(&mut harness, TENANT) && !in_use(&mut harness, USER) && in_use(&mut harness, TENANT));
    harness.one(GATEWAY, Operation::DeleteBucket { id });
    assert!(!in_use(&mut harness, TENANT) && in_use(&mut harness, ROOT));
    assert_eq!(harness.get::<AccessKeyRow>(&"key".into()), None);
}

#[test]
fn guard_fails_exactly_after_changes_that_can_affect_its_caller() {
    let other = EntityId(1 << 63 | 2);
    let update = |id, name, detail| IdentityChange::Update(id, Box::new(Entity::new(ROOT, name, detail)));
    for (changed, holds) in [
        (update(USER, "renamed", Detail::User), false),
        (update(GROUP, "renamed", Detail::Group), false),
        (IdentityChange::Delete(USER), false),
        (IdentityChange::Delete(GROUP), false),
        (IdentityChange::RevokeSessions(USER), false),
        (IdentityChange::SetKeyActive("key".into(), false), false),
        (IdentityChange::RemoveKey("key".into()), false),
        (IdentityChange::RecordKeyUse("key".into()), true),
        (add_key("second", USER), true),
        (update(other, "renamed", Detail::User), true),
        (create(EntityId(1 << 63 | 3), Entity::new(ROOT, "new", Detail::Group)), true),
    ] {
        let (mut harness, bucket) = Harness::bootstrapped();
        let others = [
            create(GROUP, Entity::new(ROOT, "g", Detail::Group)),
            create(other, Entity::new(ROOT, "other", Detail::User)),
        ];
        change(&mut harness, [&[create_user("app"), add_key("key", USER)], &others[..]].concat()).unwrap();
        let guard = Guard {
            decided_at: harness.index,
            access_key: Some("key".into()),
            bucket: None,
            object: None,
            entities: vec![ROOT],
        };
        change(&mut harness, [changed.clone()]).unwrap();
        let outcome = harness.one(GATEWAY, guard.protect(delete(bucket, "a")));
        assert_eq!(rejection(&outcome), (!holds).then_some(&Rejection::AuthorizationChanged), "{changed}");
    }
}

/// Entities 0 to 2 are users, and 3 to 5 are groups.
#[derive(Debug, Clone)]
enum Step {
    Put { new: bool, number: u64, name: &'static str, groups: BTreeSet<u64> },
    Delete(u64),
    AddKey(u8, u64),
    RemoveKey(u8),
    RevokeLogin(u64),
}

fn step() -> impl Strategy<Value = Step> {
    let put = (
        any::<bool>(),
        0..6u64,
        prop::sample::select(&["a", "A", "b", "c"][..]),
        prop::collection::btree_set(3..6u64, 0..2),
    );
    prop_oneof![
        4 => put.prop_map(|(new, number, name, groups)| {
            Step::Put { new, number, name, groups: groups.into_iter().filter(|_| number < 3).collect() }
        }),
        1 => (0..6u64).prop_map(Step::Delete),
        1 => (0..3u8, 0..6u64).prop_map(|(key, owner)| Step::AddKey(key, owner)),
        1 => (0..3u8).prop_map(Step::RemoveKey),
        1 => (0..3u64).prop_map(Step::RevokeLogin),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]
    /// The harness runs the invariant checkers after each entry.
    #[test]
    fn random_changes_agree_with_the_model(steps in prop::collection::vec(step(), 1..50)) {
        let (mut harness, _) = Harness::bootstrapped();
        let (mut entities, mut keys) = (BTreeMap::<u64, (&str, BTreeSet<u64>)>::new(), BTreeMap::new());
        let (id, mut logins) = (|number| EntityId(1 << 63 | number), BTreeSet::new());
        for step in steps {
            let (proposed, accepted) = match step.clone() {
                Step::Put { new, number, name, groups } => {
                    let detail = if number < 3 { Detail::User } else { Detail::Group };
                    let entity = Entity { groups: groups.iter().copied().map(id).collect(), ..Entity::new(ROOT, name, detail) };
                    let mut others = entities.iter().filter(|(other, _)| **other != number && (**other < 3) == (number < 3));
                    let accepted = new != entities.contains_key(&number)
                        && !others.any(|(_, other)| other.0.eq_ignore_ascii_case(name))
                        && groups.iter().all(|group| entities.contains_key(group));
                    entities.extend(accepted.then_some((number, (name, groups))));
                    (if new { create(id(number), entity) } else { IdentityChange::Update(id(number), Box::new(entity)) }, accepted)
                }
                Step::Delete(number) => {
                    let accepted = !entities.values().any(|(_, groups)| groups.contains(&number)) && entities.remove(&number).is_some();
                    keys.retain(|_, owner| *owner != number);
                    (IdentityChange::Delete(id(number)), accepted)
                }
                Step::AddKey(key, owner) => {
                    let accepted = owner < 3 && entities.contains_key(&owner) && !keys.contains_key(&key);
                    keys.extend(accepted.then_some((key, owner)));
                    (add_key(&key.to_string(), id(owner)), accepted)
                }
                Step::RemoveKey(key) => (IdentityChange::RemoveKey(key.to_string()), keys.remove(&key).is_some()),
                Step::RevokeLogin(random) => (IdentityChange::RevokeLogin(LoginId { expires: WallTime::LATEST, random }), logins.insert(random)),
            };
            prop_assert_eq!(change(&mut harness, [proposed]).is_ok(), accepted, "{:?}", step);
            for number in 0..6 {
                let name = harness.get::<EntityRow>(&id(number)).map(|row| row.entity.name);
                prop_assert_eq!(name.as_deref(), entities.get(&number).map(|(name, _)| *name));
                let owner = harness.get::<AccessKeyRow>(&number.to_string()).map(|key| key.owner);
                prop_assert_eq!(owner, keys.get(&(number as u8)).copied().map(id));
            }
        }
    }
}

#[test]
fn login_is_revoked_once_and_its_row_is_collected_after_it_expires() {
    let (mut harness, _) = Harness::bootstrapped();
    let login = |harness: &Harness, random| LoginId { expires: WallTime(harness.time().0 + 60_000), random };
    let revoke = |harness: &mut Harness, id| change(harness, [IdentityChange::RevokeLogin(id)]);
    let old: Vec<_> = (0..3).map(|random| login(&harness, random)).collect();
    for id in &old {
        assert_eq!((revoke(&mut harness, *id), revoke(&mut harness, *id)), (Ok(()), Err(Rejection::Conflict)));
    }
    // The harness's clock advances by a second per index.
    for (seconds, is_kept) in [(REVOKED_LOGIN_RETENTION_MS / 1000, true), (60, false)] {
        harness.index.0 += seconds;
        let new = login(&harness, 9);
        revoke(&mut harness, new).unwrap();
        assert!(old.iter().all(|id| harness.get::<RevokedLoginRow>(id).is_some() == is_kept));
        assert_eq!(revoke(&mut harness, old[0]), Err(Rejection::Conflict));
    }
}
