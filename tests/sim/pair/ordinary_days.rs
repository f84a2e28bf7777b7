//! A pair of sites under reboots, slow links, rollbacks and difficult tenants.

use std::sync::Arc;

use cairn_admin_api::api::standby::{RolledBackSite, StandbyRole};
use cairn_admin_api::format::standby::{remedy, unsent_writes};
use cairn_core::lock::Mutex;
use cairn_core::{Clock, WallTime};
use cairn_objects::MasterKeys;
use cairn_standby::protocol::{NO_REQUEST, PairKey, Request, Response};
use cairn_state_machine::operation::IdentityChange;
use cairn_state_machine::rows::identity::{Detail, Entity, EntityId, EntityRow, ManagedPolicy};
use cairn_state_machine::{Operation, Outcome, Rejection, Row};
use cairn_test_support::faulty_fs::FaultyFs;
use serde_json::{Value, json};

use super::scenarios::{A, B, assert_refused, ok, story, wait};
use super::site::{Site, admin, get, invite, s3, wait_for_sync};
use super::{Pair, versions};
use crate::client::Client;

const DENY_A: &str = r#"{"Statement": {"Effect": "Deny", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::first/a"}}"#;

impl Pair {
    /// Adds a user with access to all buckets, and returns its client for site B.
    async fn add_user(&self, name: &str) -> Client {
        let request =
            json!({"kind": "user", "name": name, "changes": [{"attach": "AmazonS3FullAccess"}, {"add_key": {}}]});
        let user = admin(&self.client(A), "identities", request).await.unwrap();
        wait_for_sync(&self.client(B)).await;
        Client { credentials: serde_json::from_value(user["key"].clone()).unwrap(), ..self.client(B) }
    }

    async fn remove_key(&self, user: &Client) {
        let removal = json!({ "access_key": user.credentials.access_key, "action": "remove" });
        admin(&self.client(A), "keys/change", removal).await.unwrap();
    }

    async fn change_identity(&self, change: IdentityChange) -> Outcome {
        self.sites[A].log().propose(vec![Operation::Identity(vec![change])]).await.unwrap().remove(0)
    }

    fn entity(&self, at: usize, id: EntityId) -> Option<Entity> {
        EntityRow::get(&self.sites[at].log().read_stale(), &id).unwrap().map(|row| row.entity)
    }

    /// Returns while the object is on its way, which it is for more than ten seconds.
    async fn begin_slow_upload(&self) {
        self.sites[A].incoming.0.lock().is_slow = true;
        ok(&self.client(A), "PUT /first/large", &[], vec![1; 8 << 20]).await;
        wait(2).await;
    }

    /// Restores the disk of one site to a state that lacks the object `first/newer`.
    async fn roll_back(&mut self, at: usize) {
        let site = &mut self.sites[at];
        site.cut_power().await;
        let image = FaultyFs::from_snapshot(1, site.files.plan(), site.files.snapshot());
        site.start().await;
        for _ in 0..3 {
            ok(&self.client(A), "PUT /first/newer", &[], "newer").await;
            wait_for_sync(&self.client(B)).await;
        }
        let site = &mut self.sites[at];
        site.cut_power().await;
        site.files = image;
        site.start().await;
        wait(10).await;
    }
}

#[test]
fn standby_with_an_earlier_time_follows_the_removal_of_expired_versions() {
    story(async |pair| {
        pair.put_locked("a").await;
        let (primary, standby) = if pair.sites[A].clock.wall() > pair.sites[B].clock.wall() { (A, B) } else { (B, A) };
        wait(10).await;
        pair.run(primary, "promote", json!({})).await.unwrap();
        wait(5).await;
        pair.run(standby, "settings", json!({ "keep_seconds": 0 })).await.unwrap();
        pair.sites[standby].cut_power().await;
        wait(20).await;
        pair.sites[standby].start().await;

        let (writer, own, lock) = (pair.client(primary), pair.sites[standby].own(), pair.sites[primary].lock_for(10));
        let lock = lock.each_ref().map(|(name, value)| (*name, value.as_str()));
        let version =
            s3(&writer, "PUT /locked/short", &lock, "kept").await.1["x-amz-version-id"].to_str().unwrap().to_owned();
        wait(15).await;
        let before = pair.sites[standby].log().applied_index().0;
        ok(&writer, &format!("DELETE /locked/short?versionId={version}"), &[], "").await;
        ok(&writer, "PUT /locked/new", &[], "new").await;
        wait(60).await;
        assert_eq!(get(&own, "/locked/new").await.unwrap(), "new");
        assert_eq!(get(&own, "/locked/short").await, Err(404));
        assert_eq!(pair.sites[standby].status().await.unsent, []);
        assert_eq!(get(&own, &format!("/locked--i{before}-s3alias/short")).await.unwrap(), "kept");
        assert_refused(
            admin(&own, "buckets/purge-history", json!({ "bucket": "locked", "key": "short" })).await,
            "compliance",
        );
    });
}

#[test]
fn revocations_and_other_buckets_do_not_wait_for_a_large_object() {
    story(async |pair| {
        let (a, b) = (pair.client(A), pair.client(B));
        ok(&a, "PUT /second", &[], "").await;
        let (revoked, denied) = (pair.add_user("revoked").await, pair.add_user("denied").await);
        pair.begin_slow_upload().await;
        pair.remove_key(&revoked).await;
        ok(&a, "PUT /first?policy=", &[], DENY_A).await;
        ok(&a, "PUT /second/small", &[], "small").await;
        wait(3).await;
        assert_eq!(get(&b, "/first/large").await, Err(404), "the large object must still be on its way");
        assert_eq!(get(&revoked, "/second/small").await, Err(403));
        assert_eq!(get(&denied, "/second/small").await.unwrap(), "small");
        // The round that is running has the earlier policy, and must not bring it back.
        while get(&denied, "/first/large").await.is_err() {
            assert_eq!(get(&denied, "/first/a").await, Err(403));
            assert!(pair.sites[B].status().await.lag_seconds < 200);
            wait(1).await;
        }
        assert_eq!(get(&denied, "/first/a").await, Err(403));
    });
}

#[test]
fn grant_does_not_reach_objects_that_were_deleted_before_it() {
    story(async |pair| {
        let (a, user) = (pair.client(A), pair.add_user("reader").await);
        ok(&a, "PUT /first?policy=", &[], DENY_A).await;
        wait_for_sync(&a).await;
        pair.begin_slow_upload().await;
        ok(&a, "DELETE /first/a", &[], "").await;
        ok(&a, "DELETE /first?policy=", &[], "").await;
        wait(3).await;
        assert_eq!(get(&user, "/first/a").await, Err(403));
        pair.fail_over().await;
        assert_eq!(get(&user, "/first/a").await, Err(403));
        assert!(
            pair.has_lapse(B).await && remedy(&pair.sites[B].status().await).unwrap().contains("delete-bucket-policy")
        );
        ok(&pair.client(B), "DELETE /first?publicAccessBlock=", &[], "").await;
        assert_eq!(get(&user, "/first/a").await, Err(403));
        ok(&pair.client(B), "DELETE /first?policy=", &[], "").await;
        get(&user, "/first/a").await.unwrap();
        assert!(!pair.has_lapse(B).await);
    });
}

#[test]
fn bucket_that_is_closed_and_reopened_during_a_round_does_not_expose_a_deleted_object() {
    story(async |pair| {
        let (a, user) = (pair.client(A), pair.add_user("reader").await);
        pair.begin_slow_upload().await;
        ok(&a, "PUT /first?policy=", &[], DENY_A).await;
        wait(3).await;
        ok(&a, "DELETE /first/a", &[], "").await;
        ok(&a, "PUT /first/later", &[], vec![2; 8 << 20]).await;
        ok(&a, "DELETE /first?policy=", &[], "").await;
        wait(2).await;
        assert_eq!(get(&pair.client(B), "/first/large").await, Err(404), "the first round must still be running");
        while get(&user, "/first/later").await.is_err() {
            assert!(get(&user, "/first/a").await.is_err());
            assert!(pair.sites[B].status().await.lag_seconds < 400);
            wait(1).await;
        }
    });
}

#[test]
fn bucket_that_is_undeleted_at_a_former_standby_serves_its_users() {
    story(async |pair| {
        let (a, user) = (pair.client(A), pair.add_user("writer").await);
        ok(&a, "DELETE /first/a", &[], "").await;
        ok(&a, "DELETE /first", &[], "").await;
        wait(10).await;
        pair.run(B, "promote", json!({})).await.unwrap();
        admin(&pair.sites[B].own(), "history/undelete", json!({ "bucket": "first" })).await.unwrap();
        ok(&user, "PUT /first/b", &[], "b").await;
        assert!(pair.sites[B].status().await.owner_only.is_empty());
    });
}

fn large_policy(account: EntityId, number: u64) -> (EntityId, IdentityChange) {
    let policy = ManagedPolicy::new(" ".repeat(150_000), r#"{"Statement": []}"#.into(), WallTime(1));
    let entity = Entity::new(account, format!("large-{number}"), Detail::Policy(policy));
    let id = EntityId((1 << 63) + number);
    (id, IdentityChange::Create(id, Box::new(entity), WallTime(1)))
}

#[test]
fn user_with_many_large_policies_is_copied() {
    story(async |pair| {
        let (id, mut user) = (EntityId(u64::MAX), Entity::new(EntityId::DEFAULT_ACCOUNT, "busy", Detail::User));
        pair.cut(true);
        assert_eq!(
            pair.change_identity(IdentityChange::Create(id, Box::new(user.clone()), WallTime(1))).await,
            Outcome::Done
        );
        for number in 0..10 {
            let (policy, create) = large_policy(user.account, number);
            user.attached_policies.push(policy);
            for change in [create, IdentityChange::Update(id, Box::new(user.clone()))] {
                assert_eq!(pair.change_identity(change).await, Outcome::Done);
            }
        }
        pair.cut(false);
        wait(40).await;
        assert_eq!(pair.entity(B, id), Some(user));
    });
}

#[test]
fn account_at_its_limit_can_replace_a_policy() {
    if !cairn_harness::long_or_selected() {
        return;
    }
    story(async |pair| {
        let (account, id) = (EntityId(100_000_000_000), EntityId(u64::MAX));
        let create = |id, entity| IdentityChange::Create(id, Box::new(entity), WallTime(1));
        let user_with = |policies| Entity { attached_policies: policies, ..Entity::new(account, "user", Detail::User) };
        let ((old, create_old), (new, create_new)) = (large_policy(account, 0), large_policy(account, 1));
        for change in [
            create(account, Entity::new(account, "tenant", Detail::Account)),
            create_old,
            create(id, user_with(vec![old])),
        ] {
            assert_eq!(pair.change_identity(change).await, Outcome::Done);
        }
        for number in 2.. {
            match pair.change_identity(large_policy(account, number).1).await {
                Outcome::Rejected(Rejection::LimitExceeded { .. }) => break,
                outcome => assert!(outcome == Outcome::Done && number < 200, "{outcome:?}"),
            }
        }
        wait_for_sync(&pair.client(B)).await;
        pair.cut(true);
        let attach = |policies| IdentityChange::Update(id, Box::new(user_with(policies)));
        for change in [attach(vec![]), IdentityChange::Delete(old), create_new, attach(vec![new])] {
            assert_eq!(pair.change_identity(change).await, Outcome::Done);
        }
        pair.cut(false);
        wait(40).await;
        assert_eq!(pair.entity(B, id), Some(user_with(vec![new])));
        assert_eq!(pair.entity(B, old), None);
    });
}

#[test]
fn tenant_cannot_take_the_names_that_the_standby_needs() {
    story(async |pair| {
        for _ in 0..2 {
            pair.swap_users(A).await;
            pair.assert_equal(B).await;
        }
    });
}

#[test]
fn identities_beyond_the_size_of_a_response_are_copied() {
    if !cairn_harness::long_or_selected() {
        return;
    }
    story(async |pair| {
        let (user, log) = (pair.add_user("revoked").await, pair.sites[A].log());
        let (_, model) = EntityRow::all(&log.read_stale())
            .unwrap()
            .into_iter()
            .find(|(_, row)| row.entity.name == "revoked")
            .unwrap();
        for number in 0..120 {
            let mut entity = Entity { name: format!("large-{number}"), ..model.entity.clone() };
            entity.inline_policies.push(("padding".into(), " ".repeat(150_000)));
            let create = IdentityChange::Create(EntityId((1 << 63) + number), Box::new(entity), WallTime(1));
            assert_eq!(log.propose(vec![Operation::Identity(vec![create])]).await.unwrap(), [Outcome::Done]);
        }
        wait_for_sync(&pair.client(B)).await;
        pair.sites[A].incoming.0.lock().response_bytes = 0;
        pair.remove_key(&user).await;
        wait(3).await;
        assert_eq!(get(&user, "/first/a").await, Err(403));
        assert!(pair.sites[A].incoming.0.lock().response_bytes < 500_000);
    });
}

#[test]
fn silent_connection_delays_copying_for_twenty_seconds() {
    story(async |pair| {
        pair.sites[A].incoming.0.lock().silent = 2;
        wait(2).await;
        ok(&pair.client(A), "PUT /first/b", &[], "b").await;
        wait(22).await;
        get(&pair.client(B), "/first/b").await.unwrap();
    });
}

#[test]
fn standby_says_that_its_permissions_are_old() {
    story(async |pair| {
        pair.cut(true);
        wait(302).await;
        let status = admin(&pair.client(B), "status", Value::Null).await.unwrap();
        assert!(status["problems"].to_string().contains("still allows what has been revoked"), "{status}");
    });
}

#[test]
fn advice_after_a_rollback_keeps_the_newer_data() {
    for (older, newer) in [(A, B), (B, A)] {
        story(async |pair| {
            pair.roll_back(older).await;
            let (at_older, at_newer) = (pair.sites[older].status().await, pair.sites[newer].status().await);
            assert_eq!(
                (at_older.rolled_back, at_newer.rolled_back),
                (Some(RolledBackSite::This), Some(RolledBackSite::Other))
            );
            assert!(pair.has_lapse(A).await && pair.has_lapse(B).await);
            for status in [at_older, at_newer] {
                assert_eq!(remedy(&status).unwrap().contains("promote --force"), older == A);
            }
            if older == A {
                pair.run(B, "promote", json!({ "force": true })).await.unwrap();
            }
            pair.run(older, "follow", json!({})).await.unwrap();
            pair.assert_equal(older).await;
            assert_eq!(get(&pair.client(older), "/first/newer").await.unwrap(), "newer");
            assert!(!pair.has_lapse(A).await && !pair.has_lapse(B).await);
        });
    }
}

#[test]
fn site_that_goes_back_to_before_its_promotion_is_named() {
    story(async |pair| {
        pair.sites[B].cut_power().await;
        let image = FaultyFs::from_snapshot(1, pair.sites[B].files.plan(), pair.sites[B].files.snapshot());
        pair.sites[B].start().await;
        wait(10).await;
        pair.run(B, "promote", json!({})).await.unwrap();
        ok(&pair.client(B), "PUT /first/newer", &[], "newer").await;
        wait_for_sync(&pair.client(B)).await;
        pair.sites[B].cut_power().await;
        pair.sites[B].files = image;
        pair.sites[B].start().await;
        wait(5).await;
        assert!(pair.has_lapse(A).await && pair.has_lapse(B).await);
        assert!(remedy(&pair.sites[A].status().await).unwrap().contains("promote --force` here"));
        pair.run(A, "promote", json!({ "force": true })).await.unwrap();
        wait(5).await;
        pair.run(B, "follow", json!({})).await.unwrap();
        pair.assert_equal(B).await;
        get(&pair.client(B), "/first/newer").await.unwrap();
    });
}

#[test]
fn former_primary_asks_writers_to_retry_for_a_minute() {
    story(async |pair| {
        wait(10).await;
        pair.run(B, "promote", json!({})).await.unwrap();
        wait(30).await;
        assert_eq!(pair.sites[A].status().await.role, StandbyRole::Standby);
        let (code, headers, _) = s3(&pair.client(A), "DELETE /first/a", &[], "").await;
        assert!(code == 503 && headers["connection"] == "close", "{code} {headers:?}");
        wait(40).await;
        assert_eq!(s3(&pair.client(A), "DELETE /first/a", &[], "").await.0, 403);
        assert_refused(pair.run(B, "promote", json!({ "force": true })).await, "already the primary");
    });
}

#[test]
fn switch_needs_the_master_keys_that_are_in_use() {
    story(async |pair| {
        ok(&pair.client(A), "PUT /first/a", &[("x-amz-server-side-encryption", "AES256")], "secret").await;
        wait(10).await;
        pair.sites[B].master_keys.replace(&MasterKeys::default()).unwrap();
        assert_refused(pair.run(B, "promote", json!({})).await, "MISSING");
        pair.sites[B].master_keys.replace(&pair.sites[A].master_keys).unwrap();
        pair.run(B, "promote", json!({})).await.unwrap();
    });
}

#[test]
fn switch_after_a_downtime_of_the_primary_names_the_command_that_allows_it() {
    story(async |pair| {
        pair.lock_by_default().await;
        pair.sites[A].cut_power().await;
        wait(120).await;
        pair.sites[A].start().await;
        wait(70).await;
        assert_refused(pair.run(B, "promote", json!({})).await, "`cairn raft confirm-clock --was-off`");
        admin(&pair.client(A), "clock", json!({ "was_off": true })).await.unwrap();
        pair.run(B, "promote", json!({})).await.unwrap();
    });
}

#[test]
fn mistaken_failover_is_reversed_as_the_refusal_says() {
    story(async |pair| {
        pair.fail_over().await;
        ok(&pair.client(A), "PUT /first/b", &[], "only at A").await;
        assert_refused(pair.run(A, "promote", json!({ "force": true })).await, "repeat the command then");
        pair.cut(false);
        wait(10).await;
        assert_eq!(pair.sites[A].status().await.role, StandbyRole::Fenced);
        pair.run(A, "promote", json!({ "force": true })).await.unwrap();
        wait(10).await;
        pair.run(B, "follow", json!({})).await.unwrap();
        pair.assert_equal(B).await;
        assert_eq!(get(&pair.client(B), "/first/b").await.unwrap(), "only at A");
    });
}

#[test]
fn site_whose_standby_has_left_by_force_is_told_how_to_end_the_pairing() {
    for is_promoted_again in [false, true] {
        story(async |pair| {
            pair.run(B, "remove", json!({ "force": true })).await.unwrap();
            wait(10).await;
            assert!(remedy(&pair.sites[A].status().await).unwrap().contains("`cairn standby rm --force`"));
            assert_refused(pair.run(A, "follow", json!({})).await, "`cairn standby rm --force`");
            if is_promoted_again {
                pair.run(A, "promote", json!({ "force": true })).await.unwrap();
                wait(10).await;
                assert!(pair.has_lapse(A).await, "two primaries are a warning at once");
                assert!(remedy(&pair.sites[A].status().await).unwrap().contains("run `cairn standby rm` here"));
            }
            pair.run(A, "remove", json!({ "force": !is_promoted_again })).await.unwrap();
            wait(400).await;
            assert!(!pair.has_lapse(A).await);
            ok(&pair.client(A), "PUT /first/b", &[], "b").await;
        });
    }
}

#[test]
fn unsent_snapshot_of_a_deleted_bucket_with_history_is_released_at_the_standby() {
    story(async |pair| {
        let settings = json!({ "window_seconds": 86_400, "guaranteed_seconds": 0 });
        admin(&pair.client(A), "history/settings", json!({ "bucket": "first", "settings": settings })).await.unwrap();
        wait_for_sync(&pair.client(B)).await;
        pair.fail_over().await;
        ok(&pair.client(A), "PUT /first/unsent", &[], "only at A").await;
        ok(&pair.client(B), "DELETE /first/a", &[], "").await;
        ok(&pair.client(B), "DELETE /first", &[], "").await;
        pair.fail_back().await;

        let [unsent] = &pair.sites[A].status().await.unsent[..] else { panic!("one bucket has unsent writes") };
        let command = format!("`cairn bucket purge-history first --deleted --id {}`", unsent.bucket_id);
        assert!(unsent_writes(unsent).next.contains(&command), "{unsent:?}");
        let request = json!({ "bucket": "first", "id": unsent.bucket_id });
        admin(&pair.sites[A].own(), "buckets/release-deleted", request).await.unwrap();
        assert_eq!(pair.sites[A].status().await.unsent, []);
    });
}

#[test]
fn purge_says_that_the_other_site_keeps_its_own_history() {
    story(async |pair| {
        let settings = json!({ "window_seconds": 86_400, "guaranteed_seconds": 0 });
        admin(&pair.client(A), "history/settings", json!({ "bucket": "first", "settings": settings })).await.unwrap();
        wait_for_sync(&pair.client(B)).await;
        let earlier = format!("/first--i{}-s3alias/a", pair.sites[B].log().applied_index().0);
        ok(&pair.client(A), "DELETE /first/a", &[], "").await;
        wait_for_sync(&pair.client(B)).await;

        let (own, purge) = (pair.sites[B].own(), json!({ "bucket": "first", "key": "a" }));
        assert_eq!(admin(&pair.client(A), "buckets/purge-history", purge.clone()).await.unwrap()["is_paired"], true);
        wait_for_sync(&pair.client(B)).await;
        get(&own, &earlier).await.unwrap();
        admin(&own, "buckets/purge-history", purge).await.unwrap();
        assert_eq!(get(&own, &earlier).await, Err(404));
    });
}

#[test]
fn fork_restores_the_versions_that_an_intruder_has_deleted() {
    story(async |pair| {
        let (a, own) = (pair.client(A), pair.sites[B].own());
        let enabled = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
        ok(&a, "PUT /versioned", &[], "").await;
        ok(&a, "PUT /versioned?versioning=", &[], enabled).await;
        let mut queries = Vec::new();
        for text in ["0", "1", "2"] {
            let (_, headers, _) = s3(&a, "PUT /versioned/a", &[], text).await;
            queries.push(format!("a?versionId={}", headers["x-amz-version-id"].to_str().unwrap()));
        }
        wait_for_sync(&own).await;
        let moment = format!("i{}", pair.sites[B].log().applied_index().0);
        for query in &queries {
            ok(&a, &format!("DELETE /versioned/{query}"), &[], "").await;
        }
        ok(&a, "DELETE /versioned", &[], "").await;
        pair.assert_equal(B).await;

        pair.cut(true);
        pair.run(B, "remove", json!({ "force": true })).await.unwrap();
        admin(&own, "history/undelete", json!({ "bucket": "versioned" })).await.unwrap();
        admin(&own, "history/fork", json!({ "bucket": "versioned", "name": "restored", "at": moment })).await.unwrap();
        wait(10).await;
        for (number, query) in queries.iter().enumerate() {
            assert_eq!(get(&own, &format!("/restored/{query}")).await.unwrap(), number.to_string());
        }
    });
}

#[test]
fn plan_lists_all_unsent_keys() {
    story(async |pair| {
        pair.fail_over().await;
        for number in 0..40 {
            ok(&pair.client(A), &format!("PUT /first/{number}"), &[], "").await;
        }
        pair.cut(false);
        let plan = pair.run(A, "follow", json!({ "dry_run": true })).await.unwrap();
        assert!(
            plan["unsent"]["first"].as_array().unwrap().len() == 40 && plan["partly_listed"] == json!([]),
            "{plan}"
        );
    });
}

#[test]
fn token_expires_and_does_not_decrypt_a_recorded_pairing() {
    story(async |pair| {
        pair.run(A, "remove", json!({})).await.unwrap();
        pair.sites[B].cut_power().await;
        let mut site = Site::new(2, 3, pair.sites[B].incoming.clone(), pair.sites[A].incoming.clone());
        site.start().await;
        let follow = async |token: &Value| admin(&site.own(), "standby/follow", json!({ "token": token })).await;
        let expired = invite(&pair.sites[A].own()).await["token"].clone();
        pair.sites[A].clock.jump(3_700_000);
        assert_refused(follow(&expired).await, "more than an hour old");

        let token = invite(&pair.sites[A].own()).await["token"].clone();
        let [a, b] =
            [true, false].map(|has_odd_terms| PairKey { secret: pair.sites[A].pair_secret().into(), has_odd_terms });
        let readable = Arc::new(Mutex::new(Vec::new()));
        let recording = readable.clone();
        pair.sites[A].incoming.0.lock().tamper = Some(Box::new(move |request, response| {
            let sent = a.decrypt::<Request>(&NO_REQUEST, request.clone());
            let received = b.decrypt::<Response>(request.first_chunk().unwrap(), response.clone());
            recording.lock().extend(sent.zip(received).map(|(sent, received)| (sent.1, received.1)));
            Some(response)
        }));
        follow(&token).await.unwrap();
        wait(5).await;
        assert_eq!(
            versions(&Client { gateway: site.own().gateway, ..pair.client(A) }, "first").await.unwrap().len(),
            1
        );
        assert!(matches!(
            readable.lock()[..],
            [(Request::Introduce(_), Response::Introduction(_)), (Request::Agree(_), Response::Done)]
        ));
        pair.sites[B] = site;
    });
}
