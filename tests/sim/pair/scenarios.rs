//! Scripted scenarios with a primary and a standby.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_admin_api::api::standby::StandbyRole;
use cairn_core::{LogIndex, ObjectKey, VersionId};
use cairn_harness::seed;
use cairn_metadata::query::Moment;
use cairn_node::config::cluster_file::ClusterFile;
use cairn_node::config::credentials::Credentials;
use cairn_objects::MasterKeys;
use cairn_standby::protocol::{NO_REQUEST, PairKey, Request, Response, Update};
use cairn_state_machine::operation::{IdentityChange, SentVersion};
use cairn_state_machine::row::{read_cbor, write_cbor};
use cairn_state_machine::rows::bucket::{BucketLedgerRow, BucketRow};
use cairn_state_machine::rows::foreign_id::ForeignId;
use cairn_state_machine::rows::history::HistoryRow;
use cairn_state_machine::{Operation, Outcome, Rejection, Row};
use cairn_test_support::faulty_fs::FaultPlan;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::site::{Site, admin, get, invite, s3, versions, wait_for_sync};
use super::{COMPLIANCE, Pair, with_pair};
use crate::client::{Client, Ending};
use crate::seeds::{Seeds, with_large_stack};

use rand::prelude::*;

pub(super) const A: usize = 0;
pub(super) const B: usize = 1;

pub(super) fn story(scenario: impl AsyncFnOnce(&mut Pair) + Send) {
    with_large_stack(|| with_pair(1, scenario));
}

pub(super) async fn ok(client: &Client, line: &str, headers: &[(&str, &str)], body: impl Into<Bytes>) {
    let (code, _, body) = s3(client, line, headers, body).await;
    assert!(code < 300, "{line}: {code} {body:?}");
}

pub(super) async fn wait(seconds: u64) {
    sleep(Duration::from_secs(seconds)).await;
}

async fn advises(client: &Client, text: &str) -> bool {
    admin(client, "status", Value::Null).await.unwrap()["advice"].to_string().contains(text)
}

#[track_caller]
pub(super) fn assert_refused(result: Result<Value, String>, reason: &str) {
    assert!(result.as_ref().is_err_and(|error| error.contains(reason)), "{result:?}");
}

impl Pair {
    pub(super) async fn run(&self, at: usize, command: &str, request: Value) -> Result<Value, String> {
        admin(&self.sites[at].own(), &format!("standby/{command}"), request).await
    }

    pub(super) async fn fail_over(&self) -> Value {
        self.cut(true);
        self.run(B, "promote", json!({ "force": true })).await.unwrap()
    }

    pub(super) async fn fail_back(&self) {
        self.cut(false);
        self.run(A, "follow", json!({})).await.unwrap();
        self.assert_equal(A).await;
    }

    fn take_sent_bytes(&self, at: usize) -> usize {
        std::mem::take(&mut self.sites[at].incoming.0.lock().response_bytes)
    }

    pub(super) async fn has_lapse(&self, at: usize) -> bool {
        admin(&self.client(at), "status", Value::Null).await.unwrap()["verdict"]["lapses"][0]["protection"] == "standby"
    }

    async fn assert_problem(&self, problem: &str) {
        wait(15).await;
        for site in &self.sites {
            let status = site.status().await;
            assert!(
                status.lag_seconds > 10 && status.problem.as_ref().is_some_and(|it| it.contains(problem)),
                "{status:?}"
            );
        }
    }

    pub(super) async fn put_locked(&self, key: &str) {
        s3(&self.client(A), "PUT /locked", &[("x-amz-bucket-object-lock-enabled", "true")], "").await;
        ok(&self.client(A), &format!("PUT /locked/{key}"), &COMPLIANCE, "a record").await;
    }

    pub(super) async fn lock_by_default(&self) {
        let default = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>\
            <Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>";
        self.put_locked("a").await;
        ok(&self.client(A), "PUT /locked?object-lock=", &[], default).await;
    }

    /// Changes or drops the responses of site A, like an attacker who has the key that the two sites share.
    fn forge(&self, mut change: impl FnMut(Request, Response) -> Option<Response> + Send + 'static) {
        let secret = self.sites[A].pair_secret();
        let [a, b] = [true, false].map(|has_odd_terms| PairKey { secret: secret.into(), has_odd_terms });
        self.sites[A].incoming.0.lock().tamper = Some(Box::new(move |request, response| {
            let salt = request.first_chunk().unwrap();
            assert!(b.decrypt::<Response>(&[1; 32], response.clone()).is_none(), "a response can be replayed");
            let (header, response, data) = b.decrypt(salt, response).unwrap();
            let response = change(a.decrypt(&NO_REQUEST, request.clone()).unwrap().1, response)?;
            Some(a.encrypt((salt, salt), &header, &response, &[data]).into())
        }));
    }
}

#[test]
fn forks_and_failback_transfer_only_new_data() {
    story(async |pair| {
        let (a, rng) = (pair.client(A), &mut StdRng::seed_from_u64(1));
        assert_eq!(
            a.upload("/first/parts", &[9 << 20, 10].map(|length| seed::bytes(rng, length)), Ending::Complete).await.0,
            200
        );
        futures::future::join_all(
            (0..2500).map(|number| format!("PUT /first/z{number}")).map(async |line| ok(&a, &line, &[], "z").await),
        )
        .await;
        wait_for_sync(&a).await;
        pair.take_sent_bytes(A);
        admin(&a, "history/fork", json!({ "bucket": "first", "name": "fork" })).await.unwrap();
        wait(10).await;
        assert!(pair.take_sent_bytes(A) < 1 << 20);
        assert_eq!(get(&pair.client(B), "/fork/parts?partNumber=2").await, Err(206));
        assert_eq!(get(&pair.client(B), "/fork/z999").await.unwrap(), "z");

        pair.fail_over().await;
        ok(&a, "DELETE /first/parts", &[], "").await;
        ok(&a, "PUT /first/unsent", &[], "only at A").await;
        ok(&pair.client(B), "PUT /fork/new", &[], "").await;
        pair.take_sent_bytes(B);
        pair.fail_back().await;
        assert!(pair.take_sent_bytes(B) < 10_000);
        let [unsent] = &pair.sites[A].status().await.unsent[..] else { panic!("one bucket has unsent writes") };
        assert_eq!(get(&a, &format!("/{}/unsent", unsent.alias)).await.unwrap(), "only at A");
    });
}

#[test]
fn interrupted_round_is_never_shown_and_is_undone() {
    story(async |pair| {
        let (a, b) = (pair.client(A), pair.client(B));
        let before = versions(&b, "first").await;
        pair.cut(true);
        ok(&a, "DELETE /first/a", &[], "").await;
        for number in 0..1000 {
            ok(&a, &format!("PUT /first/{number}"), &[], if number < 990 { "" } else { "data" }).await;
        }
        pair.put_locked("a").await;
        pair.forge(|request, response| (!matches!(request, Request::Extents { .. })).then_some(response));
        pair.cut(false);
        pair.assert_problem("connection reset").await;
        let view = pair.sites[B].log().read_stale();
        assert!(BucketLedgerRow::all(&view).unwrap()[0].1.objects > 900);
        assert_eq!(versions(&b, "first").await, before);
        assert_eq!(versions(&b, &format!("first--i{}-s3alias", view.index().0)).await, before);
        assert_eq!(versions(&b, "locked").await, Err(503));
        assert_eq!(pair.fail_over().await["incomplete"], json!(["locked"]));
        assert_eq!(versions(&b, "first").await, before);
        let arrived = pair.sites[B].status().await.unsent.remove(0);
        assert!(arrived.snapshot.starts_with("unsent-arrived-"), "{arrived:?}");
        get(&b, &format!("/{}/0", arrived.alias)).await.unwrap();
        ok(&b, "PUT /first/b", &[], "").await;

        // After the failback, the locked version exists only in the snapshot of A's unsent changes.
        pair.fail_back().await;
        let (own, unsent) = (pair.sites[A].own(), pair.sites[A].status().await.unsent.remove(1));
        assert_eq!(get(&a, &format!("/{}/a", unsent.alias)).await.unwrap(), "a record");
        assert_refused(
            admin(&own, "history/snapshots/remove", json!({ "bucket": "locked", "name": unsent.snapshot })).await,
            "compliance",
        );
        assert_refused(
            admin(&own, "buckets/purge-history", json!({ "bucket": "locked", "key": "a" })).await,
            "compliance",
        );
    });
}

#[test]
fn standby_outlasts_an_attacker_with_the_root_key() {
    story(async |pair| {
        let (a, b, own) = (pair.client(A), pair.client(B), pair.sites[B].own());
        let (moment, purge) =
            (format!("i{}", pair.sites[B].log().applied_index().0), json!({ "bucket": "first", "key": "a" }));
        ok(&a, "DELETE /first/a", &[], "").await;
        let settings = json!({ "window_seconds": 1, "guaranteed_seconds": 0, "limit_bytes": 1 });
        admin(&a, "history/settings", json!({ "bucket": "first", "settings": settings })).await.unwrap();
        wait_for_sync(&b).await;
        admin(&a, "buckets/purge-history", purge.clone()).await.unwrap();
        ok(&a, "DELETE /first", &[], "").await;
        pair.assert_equal(B).await;
        let (code, _, body) = s3(&b, "PUT /other", &[], "").await;
        assert!(code == 403 && String::from_utf8_lossy(&body).contains("http://a.invalid"), "{body:?}");
        for path in
            ["standby/promote", "standby/remove", "standby/settings", "buckets/purge-history", "keys/root", "drain"]
        {
            assert_refused(admin(&b, path, json!({})).await, "site key");
        }
        assert_eq!(get(&Client { gateway: b.gateway.clone(), ..pair.sites[A].own() }, "/").await, Err(403));
        wait(60).await;

        pair.cut(true);
        assert_refused(pair.run(B, "remove", json!({})).await, "only the primary");
        pair.run(B, "remove", json!({ "force": true })).await.unwrap();
        admin(&own, "history/undelete", json!({ "bucket": "first" })).await.unwrap();
        assert_refused(admin(&b, "buckets/purge-history", purge).await, "site key");
        assert_refused(admin(&b, "standby/settings", json!({ "keep_seconds": 0 })).await, "site key");
        wait(60).await;
        admin(&own, "history/rewind", json!({ "bucket": "first", "to": moment })).await.unwrap();
        pair.cut(false);
        wait(5).await;
        assert_eq!(get(&own, "/first/a").await.unwrap(), "from before the pairing");
        assert!(pair.sites[A].status().await.role == StandbyRole::Fenced && pair.has_lapse(A).await);
    });
}

#[test]
fn history_is_held_for_the_standby_until_the_pairing_ends() {
    story(async |pair| {
        let held = || {
            HistoryRow::all(&pair.sites[A].log().read_stale()).unwrap().pop().map(|(_, history)| history.bytes() > 0)
        };
        ok(&pair.client(A), "PUT /first/a", &[], "sent").await;
        wait(10).await;
        assert!(held() == Some(false) && !pair.has_lapse(A).await && !pair.has_lapse(B).await);
        pair.cut(true);
        ok(&pair.client(A), "PUT /first/a", &[], "held").await;
        wait(301).await;
        assert!(held() == Some(true) && pair.has_lapse(A).await && pair.has_lapse(B).await);
        assert_refused(pair.run(B, "promote", json!({})).await, "--force");
        pair.run(A, "remove", json!({})).await.unwrap();
        wait(30).await;
        assert!(held().is_none() && !pair.has_lapse(A).await);
    });
}

#[test]
fn token_pairs_one_site_and_a_rebuilt_primary_gets_nothing() {
    story(async |pair| {
        let (to_a, to_b) = (pair.sites[A].incoming.clone(), pair.sites[B].incoming.clone());
        let mut third = Site::new(2, 3, Arc::default(), to_a.clone());
        third.start().await;
        assert_refused(admin(&third.own(), "standby/follow", json!({ "token": pair.token })).await, "does not accept");
        assert_refused(
            pair.run(A, "allow", json!({ "url": "http://c", "own_url": "http://a" })).await,
            "only one peer",
        );

        pair.sites[A].cut_power().await;
        pair.sites[A] = Site::new(3, 4, to_a, to_b);
        pair.sites[A].start().await;
        wait(15).await;
        assert!(pair.sites[B].status().await.problem.unwrap().contains("does not have the key"));
        pair.run(B, "promote", json!({ "force": true })).await.unwrap();
        pair.run(B, "remove", json!({})).await.unwrap();
        pair.run(A, "follow", json!({ "token": invite(&pair.sites[B].own()).await["token"] })).await.unwrap();
        let earlier = pair.sites[A].own();
        pair.sites[A].key = pair.sites[A].site_key();
        wait(5).await;
        assert_eq!(get(&earlier, "/").await, Err(403), "the site's earlier root key may have been stolen");
        pair.assert_equal(A).await;
        get(&pair.client(A), "/first/a").await.unwrap();
    });
}

#[test]
fn missing_master_key_and_full_standby_are_reported_at_both_sites() {
    story(async |pair| {
        let (keys, all) = (&pair.sites[B].master_keys, &pair.sites[A].master_keys);
        keys.replace(&MasterKeys::default()).unwrap();
        ok(&pair.client(A), "PUT /first/a", &[("x-amz-server-side-encryption", "AES256")], "secret").await;
        pair.assert_problem("lacks the master key").await;
        pair.sites[B].files.set_plan(FaultPlan { filled: true, ..FaultPlan::default() });
        wait(5).await;
        keys.replace(all).unwrap();
        pair.assert_problem("full").await;
        assert_refused(pair.run(B, "promote", json!({})).await, "this one is full");
        assert_eq!(get(&pair.client(B), "/first/a").await.unwrap(), "from before the pairing");
        pair.sites[B].files.set_plan(FaultPlan::default());
        pair.assert_equal(B).await;
    });
}

#[test]
fn primary_cannot_remove_a_compliance_lock() {
    story(async |pair| {
        pair.put_locked("a").await;
        wait_for_sync(&pair.client(B)).await;
        pair.forge(|_, mut response| {
            if let Response::Keys(Some(page)) = &mut response {
                page.keys.insert(ObjectKey::new("a").unwrap(), Default::default());
            }
            Some(response)
        });
        pair.put_locked("b").await;
        wait_for_sync(&pair.client(B)).await;
        assert!(advises(&pair.client(B), "before the end of their compliance locks").await);
        pair.run(B, "settings", json!({ "keep_seconds": 0 })).await.unwrap();
        pair.fail_over().await;
        wait(60).await;
        let (own, kept) = (pair.sites[B].own(), pair.sites[B].status().await.unsent.remove(0));
        assert_refused(
            admin(&own, "history/snapshots/remove", json!({ "bucket": "locked", "name": kept.snapshot })).await,
            "compliance",
        );
        assert_refused(
            admin(&own, "buckets/purge-history", json!({ "bucket": "locked", "key": "a" })).await,
            "compliance",
        );
        assert_eq!(get(&own, &format!("/{}/a", kept.alias)).await.unwrap(), "a record");
    });
}

#[test]
fn primary_cannot_give_two_versions_the_same_id() {
    story(async |pair| {
        let (a, b) = (pair.client(A), pair.client(B));
        pair.put_locked("a").await;
        let (_, headers, _) = s3(&a, "HEAD /locked/a", &[], "").await;
        let oldest = ForeignId::new(headers["x-amz-version-id"].to_str().unwrap()).unwrap();
        pair.put_locked("a").await;
        wait_for_sync(&b).await;

        // The response has only the second and the third version, so the id is unique within it.
        pair.forge(move |_, mut response| {
            if let Response::Keys(Some(page)) = &mut response {
                for sent in page.keys.values_mut().filter(|sent| sent.is_partial) {
                    sent.versions[0].id = Some(oldest.clone());
                }
            }
            Some(response)
        });
        pair.put_locked("a").await;
        wait_for_sync(&b).await;
        pair.sites[B].audit();
        assert!(advises(&b, "before the end of their compliance locks").await);
    });
}

/// Follows the advice under "Known problems" of release 0.4.0 in the changelog.
#[test]
fn id_that_an_intruder_has_planted_is_deleted_without_losing_a_later_write() {
    story(async |pair| {
        let (a, b) = (pair.client(A), pair.client(B));
        let versioning = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
        ok(&a, "PUT /first?versioning=", &[], versioning).await;
        wait_for_sync(&b).await;

        // The intruder sends versions with the ids that the standby would assign in its next 500 log entries. Each round takes a
        // new id prefix. An intruder would have to predict it, but the test reads it.
        let log = pair.sites[B].log().clone();
        pair.forge(move |_, mut response| {
            if let Response::Keys(Some(page)) = &mut response {
                let view = log.read_stale();
                let (prefix, applied) = (BucketRow::all(&view).unwrap()[0].1.id_prefix.unwrap(), view.index().0);
                for sent in page.keys.values_mut() {
                    let real = sent.versions.remove(0);
                    let ids = (applied..applied + 500)
                        .map(|index| prefix.id_at(VersionId { index: LogIndex(index), ordinal: 0 }));
                    sent.versions = ids.map(|id| SentVersion { id: Some(id), ..real.clone() }).collect();
                }
            }
            Some(response)
        });
        ok(&a, "PUT /first/planted", &[], "").await;
        wait_for_sync(&b).await;
        pair.sites[A].cut_power().await;
        pair.sites[A].incoming.0.lock().tamper = None;
        pair.run(B, "remove", json!({ "force": true })).await.unwrap();
        let (_, headers, _) = s3(&b, "PUT /first/planted", &[], "a later write").await;
        let version = format!("/first/planted?versionId={}", headers["x-amz-version-id"].to_str().unwrap());
        let listed = versions(&b, "first").await.unwrap();
        let same_id = listed.iter().filter(|(line, _)| format!("/first/{line}").starts_with(&version));
        assert_eq!(same_id.count(), 2, "{version}: {listed:?}");

        let (to_a, to_b) = (pair.sites[A].incoming.clone(), pair.sites[B].incoming.clone());
        pair.sites[A] = Site::new(3, 4, to_a, to_b);
        pair.sites[A].start().await;
        pair.run(A, "follow", json!({ "token": invite(&pair.sites[B].own()).await["token"] })).await.unwrap();
        pair.sites[A].key = pair.sites[A].site_key();
        wait(30).await;
        let status = pair.sites[A].status().await;
        assert!(status.first_copy && status.problem.is_some(), "{status:?}");

        ok(&b, "PUT /first/saved", &[("x-amz-copy-source", &version)], "").await;
        for expected in ["a later write", ""] {
            assert_eq!(get(&b, &version).await.unwrap(), expected);
            ok(&b, &format!("DELETE {version}"), &[], "").await;
        }
        assert_eq!(get(&b, &version).await, Err(404));
        pair.assert_equal(A).await;
        assert_eq!(get(&pair.client(A), "/first/saved").await.unwrap(), "a later write");
    });
}

#[test]
fn null_version_is_replaced_although_its_change_is_on_a_later_page() {
    story(async |pair| {
        let a = pair.client(A);
        let versioning =
            |status| format!("<VersioningConfiguration><Status>{status}</Status></VersioningConfiguration>");
        ok(&a, "PUT /first?versioning=", &[], versioning("Enabled")).await;
        ok(&a, "PUT /first/a", &[], "above the null version").await;
        wait_for_sync(&pair.client(B)).await;

        // The first page of changes has the key only because of a version that no longer exists. A page has at most 960 changes
        // (`PAGE_KEYS`), so the other keys move the null version's change to the second page.
        pair.cut(true);
        let (_, headers, _) = s3(&a, "PUT /first/a", &[], "").await;
        let id = headers["x-amz-version-id"].to_str().unwrap();
        ok(&a, &format!("DELETE /first/a?versionId={id}"), &[], "").await;
        for number in 0..1000 {
            ok(&a, &format!("PUT /first/{number}"), &[], "").await;
        }
        ok(&a, "PUT /first?versioning=", &[], versioning("Suspended")).await;
        ok(&a, "PUT /first/a", &[], "the new null version").await;
        pair.cut(false);
        pair.assert_equal(B).await;
    });
}

#[test]
fn mutated_responses_destroy_nothing() {
    Seeds { test: "mutated_responses", default_count: 2, long_count: 200 }.run(|seed| {
        with_pair(seed, async |pair| {
            pair.put_locked("a").await;
            wait_for_sync(&pair.client(B)).await;
            let (a, view) = (pair.client(A), pair.sites[B].log().read_stale().into_rows_only());
            let mut rng = StdRng::seed_from_u64(seed);
            pair.forge(move |_, response| {
                let mut bytes = Vec::new();
                write_cbor(&response, &mut bytes);
                let mutate = |rng: &mut StdRng| {
                    let mut bytes = bytes.clone();
                    *bytes.choose_mut(rng).unwrap() ^= 1 << rng.random_range(0..8);
                    read_cbor(&bytes).ok()
                };
                // Keep the real token and index: forged ones would only make the standby stop following.
                Some(match ((0..rng.random_range(0..3)).find_map(|_| mutate(&mut rng)), response) {
                    (Some(Response::Update(forged)), Response::Update(real)) => {
                        Response::Update(Box::new(Update { token: real.token, index: real.index, ..*forged }))
                    }
                    (forged, real) => forged.unwrap_or(real),
                })
            });
            for number in 0..100 {
                pair.put_locked(["a", "b"][number % 2]).await;
                a.upload("/first/a", &[number.to_string().into()], Ending::Complete).await;
                ok(&a, ["PUT /other", "DELETE /other"][number % 2], &[], "").await;
                wait(1).await;
                pair.sites[B].audit();
            }
            pair.fail_over().await;
            for ((id, _), expected) in
                BucketRow::all(&view).unwrap().into_iter().zip(["from before the pairing", "a record"])
            {
                let alias = cairn_gateway::Alias {
                    bucket: cairn_gateway::AliasBucket::Id(id),
                    moment: Moment::Index(view.index()),
                };
                assert_eq!(get(&pair.sites[B].own(), &format!("/{alias}/a")).await.unwrap(), expected);
            }
        });
        Vec::new()
    });
}

#[test]
fn copied_lifecycle_rule_deletes_nothing_after_a_failover() {
    story(async |pair| {
        let (a, b, job) = (pair.client(A), pair.client(B), json!({ "name": "expiration" }));
        admin(&a, "jobs/pause", job.clone()).await.unwrap();
        let rule = "<Status>Enabled</Status><Filter/><Expiration><Date>2020-01-01T00:00:00Z</Date></Expiration>";
        let rules = format!("<LifecycleConfiguration><Rule>{rule}</Rule></LifecycleConfiguration>");
        ok(&a, "PUT /first?lifecycle=", &[], rules).await;
        wait_for_sync(&b).await;
        pair.fail_over().await;
        wait(120).await;
        get(&b, "/first/a").await.unwrap();
        admin(&b, "jobs/resume", job).await.unwrap();
        wait(120).await;
        assert_eq!(get(&b, "/first/a").await, Err(404));
    });
}

#[test]
fn one_way_link_is_reported_and_prevents_a_switch() {
    story(async |pair| {
        pair.sites[B].incoming.0.lock().is_cut = true;
        wait(15).await;
        // The lag must grow although the standby's requests still arrive, because those requests could be replays.
        assert!(pair.sites[A].status().await.lag_seconds > 10);
        assert_refused(pair.run(B, "promote", json!({})).await, "cannot reach this site");
    });
}

#[test]
fn key_with_more_versions_than_a_response_holds_is_copied_and_undone() {
    story(async |pair| {
        let (a, b) = (pair.client(A), pair.client(B));
        let tags = Vec::from_iter((0..10).map(|number| format!("{number:0128}={number:0256}"))).join("&");
        let metadata = "m".repeat(2000);
        let headers = [("x-amz-tagging", &*tags), ("x-amz-meta-m", &*metadata)];
        pair.put_locked("a").await;
        let oldest = s3(&a, "PUT /locked/hot", &[], "").await.1["x-amz-version-id"].to_str().unwrap().to_owned();
        for _ in 0..27 {
            futures::future::join_all((0..100).map(|_| ok(&a, "PUT /locked/hot", &headers, ""))).await;
            wait_for_sync(&b).await;
        }
        ok(&a, &format!("DELETE /locked/hot?versionId={oldest}"), &[], "").await;
        wait_for_sync(&b).await;
        assert_eq!(get(&b, &format!("/locked/hot?versionId={oldest}")).await, Err(404));
        assert_eq!(BucketLedgerRow::all(&pair.sites[B].log().read_stale()).unwrap()[1].1.versions, 2701);
        pair.cut(true);
        ok(&a, "DELETE /locked/hot", &[], "").await;
        futures::future::join_all((0..1000).map(|_| ok(&a, "PUT /locked/y", &[], ""))).await;
        ok(&a, "PUT /locked/z", &[], "data").await;
        pair.forge(|request, response| (!matches!(request, Request::Extents { .. })).then_some(response));
        pair.cut(false);
        pair.assert_problem("connection reset").await;
        pair.fail_over().await;
        ok(&b, "PUT /locked/new", &[], "").await;
        ok(&b, "GET /locked/hot", &[], "").await;
    });
}

#[test]
fn data_that_the_standby_has_lost_is_reported_at_both_sites() {
    story(async |pair| {
        ok(&pair.client(A), "PUT /first/large", &[], vec![1; 200_000]).await;
        wait_for_sync(&pair.client(B)).await;
        pair.sites[B].rot_chunks();
        assert!(get(&pair.client(B), "/first/large").await.is_err());
        wait(400).await;
        pair.assert_problem("cannot read all of its data").await;
        assert!(pair.has_lapse(A).await);
        assert_refused(pair.run(B, "promote", json!({})).await, "cannot read all of its data");
    });
}

#[test]
fn key_of_the_primary_cannot_replace_a_site_key() {
    story(async |pair| {
        let (site, id) = (&pair.sites[A], pair.sites[B].key.access_key.clone());
        let encrypted_secret = site.cipher().encrypt(&id, "another secret", &*site.entropy).unwrap().into();
        site.log().propose(vec![Operation::PutRootKey { id, encrypted_secret }]).await.unwrap();
        pair.assert_problem("is the site key of the standby").await;
    });
}

#[test]
fn settings_change_no_root_key_of_a_paired_site() {
    story(async |pair| {
        let (mut new_secret, mut new_id) = (pair.root.clone(), pair.root.clone());
        new_secret.secret_key.push('x');
        new_id.access_key.push('X');
        for at in [A, B] {
            for (key, is_in_force) in [(new_secret.clone(), false), (new_id.clone(), false), (pair.root.clone(), true)]
            {
                pair.sites[at].restart_with(key).await;
                assert_eq!(get(&pair.sites[at].own(), "/").await.is_ok(), is_in_force);
                assert_eq!(advises(&pair.client(at), "ignored its configured root key").await, !is_in_force);
            }
        }
    });
}

#[test]
fn site_key_is_replaced_on_request_and_never_by_the_settings() {
    story(async |pair| {
        for at in [A, B] {
            let old = pair.sites[at].key.clone();
            pair.run(at, "settings", json!({ "new_site_key": true })).await.unwrap();
            let new = pair.sites[at].site_key();
            let new_secret = Credentials { secret_key: "a new secret".into(), ..new.clone() };
            for key in [old, new_secret] {
                pair.sites[at].restart_with(key).await;
                assert_eq!(get(&pair.sites[at].own(), "/").await, Err(403));
                assert!(advises(&pair.client(at), "ignored its configured root key").await);
            }
            pair.sites[at].key = new;
            pair.run(at, "settings", json!({})).await.unwrap();
        }
    });
}

#[test]
fn site_key_cannot_be_removed_or_be_left_as_the_only_root_key() {
    story(async |pair| {
        let (site, id) = (&pair.sites[A], || pair.sites[A].key.access_key.clone());
        for change in [IdentityChange::RetireKey(id()), IdentityChange::SetKeyActive(id(), false)] {
            let outcomes = site.log().propose(vec![change.into()]).await.unwrap();
            assert!(matches!(outcomes[..], [Outcome::Rejected(Rejection::EntityInUse { .. })]), "{outcomes:?}");
        }
        let removal = json!({ "access_key": pair.root.access_key, "action": "remove" });
        assert_refused(admin(&site.own(), "keys/change", removal).await, "the last usable root key");
    });
}

#[test]
fn settings_change_no_root_key_after_the_pairing_has_ended() {
    story(async |pair| {
        pair.run(B, "remove", json!({ "force": true })).await.unwrap();
        let outdated = Credentials { access_key: "outdated".into(), secret_key: "revoked at the primary".into() };
        pair.sites[B].restart_with(outdated).await;
        assert_eq!(get(&pair.sites[B].own(), "/").await, Err(403));
        assert!(advises(&pair.client(B), "has or had a standby").await);
    });
}

#[test]
fn restricted_key_stays_restricted_at_the_standby() {
    story(async |pair| {
        let (a, b) = (pair.client(A), pair.client(B));
        ok(&a, "PUT /first/b", &[], "other").await;
        let only_a =
            json!({"Statement": {"Effect": "Allow", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::first/a"}});
        let changes = json!([{"attach": "AmazonS3FullAccess"}, {"add_key": {"policy": only_a.to_string()}}]);
        let user =
            admin(&a, "identities", json!({"kind": "user", "name": "narrow", "changes": changes})).await.unwrap();
        wait_for_sync(&b).await;
        let narrow = Client { credentials: serde_json::from_value(user["key"].clone()).unwrap(), ..b };
        assert!(get(&narrow, "/first/a").await.is_ok());
        assert_eq!(get(&narrow, "/first/b").await, Err(403));
    });
}

#[test]
fn thief_loses_its_site_key_and_its_pairing_token() {
    story(async |pair| {
        pair.run(A, "remove", json!({})).await.unwrap();
        let (token, stolen) = (invite(&pair.client(A)).await["token"].clone(), pair.sites[A].own());
        pair.run(A, "remove", json!({ "force": true })).await.unwrap();
        pair.run(A, "settings", json!({ "new_site_key": true })).await.unwrap();
        assert_eq!(get(&stolen, "/").await, Err(403));
        let mut thief = Site::new(2, 3, Arc::default(), pair.sites[A].incoming.clone());
        thief.start().await;
        assert_refused(admin(&thief.own(), "standby/follow", json!({ "token": token })).await, "does not accept");
    });
}

#[test]
fn standby_that_has_lost_its_cluster_secret_gets_a_new_site_key() {
    story(async |pair| {
        let site = &mut pair.sites[B];
        site.cluster.secret = ClusterFile::generate(&*site.entropy).secret;
        site.restart_with(pair.root.clone()).await;
        assert_eq!(get(&site.own(), "/").await, Err(403));
        site.key = site.site_key();
        pair.run(B, "promote", json!({ "force": true })).await.unwrap();
        pair.run(B, "settings", json!({ "new_site_key": true })).await.unwrap();
    });
}

#[test]
fn switch_waits_until_the_standby_has_checked_its_data() {
    story(async |pair| {
        pair.sites[B].cut_power().await;
        pair.sites[B].start().await;
        assert_refused(pair.run(B, "promote", json!({})).await, "is still checking its data");
        wait(10).await;
        pair.run(B, "promote", json!({})).await.unwrap();
    });
}

#[test]
fn switch_waits_until_a_wrong_clock_can_no_longer_extend_a_lock() {
    story(async |pair| {
        pair.lock_by_default().await;
        pair.sites[A].clock.jump(-3_600_000);
        // The log's date stands still, so the object is dated two minutes early, and its retention ends that much too soon.
        wait(120).await;
        ok(&pair.client(A), "PUT /locked/b", &[], "a record").await;
        wait_for_sync(&pair.client(B)).await;
        assert_refused(pair.run(B, "promote", json!({})).await, "object locks could end early");

        // The clock can also go wrong after the first check.
        pair.forge(|_, mut response| {
            if let Response::Overview(overview) = &mut response {
                overview.obstacle = None;
            }
            Some(response)
        });
        assert_refused(pair.run(B, "promote", json!({})).await, "the switch did not finish");

        pair.sites[A].clock.jump(3_600_000);
        wait(15).await;
        assert!(admin(&pair.client(A), "status", Value::Null).await.unwrap().to_string().contains("--was-off"));
        admin(&pair.client(A), "clock", json!({ "was_off": true })).await.unwrap();
        pair.run(B, "promote", json!({})).await.unwrap();
        pair.assert_equal(A).await;
    });
}

#[test]
fn switch_waits_until_a_jump_of_the_only_clock_is_explained() {
    story(async |pair| {
        pair.lock_by_default().await;
        ok(&pair.client(A), "PUT /locked/b", &[], "a record").await;
        let until = async |at| {
            s3(&pair.client(at), "GET /locked/b", &[], "").await.1["x-amz-object-lock-retain-until-date"].clone()
        };
        let uncorrected = until(A).await;
        pair.sites[A].clock.jump(3_600_000);
        wait(15).await;
        assert_refused(pair.run(B, "promote", json!({})).await, "object locks could end early");
        assert!(admin(&pair.client(A), "status", Value::Null).await.unwrap().to_string().contains("--was-behind"));

        admin(&pair.client(A), "clock", json!({ "was_behind_since_ms": 0 })).await.unwrap();
        pair.run(B, "promote", json!({})).await.unwrap();
        assert!(until(B).await > uncorrected);
        pair.assert_equal(A).await;
    });
}

#[test]
fn pairing_again_does_not_shorten_the_received_history() {
    story(async |pair| {
        pair.run(A, "settings", json!({ "keep_seconds": 9_000_000 })).await.unwrap();
        pair.run(A, "remove", json!({})).await.unwrap();
        invite(&pair.sites[A].own()).await;
        assert_eq!(pair.run(A, "settings", json!({})).await.unwrap()["keep_seconds"], 9_000_000);
    });
}
