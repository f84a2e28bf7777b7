//! A primary and a standby with different numbers of drives, under crashes, partitions, rollbacks and changes of roles
//! (invariants 37 and 38).

mod ordinary_days;
mod scenarios;
pub mod site;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_admin_api::api::standby::{StandbyRole, UnsentSnapshot};
use cairn_harness::seed;
use cairn_node::config::credentials::Credentials;
use cairn_state_machine::operation::IdentityChange;
use cairn_state_machine::rows::identity::{Entity, EntityRow};
use cairn_state_machine::{Operation, Row};
use cairn_test_support::faulty_fs::FaultyFs;
use serde_json::json;
use tokio::time::sleep;

use self::site::{CUSTOMER_KEY, Link, Site, admin, assert_equal, invite, s3, versions, wait_for_sync};
use crate::client::{Client, Ending};
use crate::cluster::key_service;
use crate::seeds::Seeds;

use rand::prelude::*;

const BUCKETS: [&str; 3] = ["first", "second", "locked"];
const KEYS: [&str; 4] = ["a", "b", "customer", "master"];
const STEPS: usize = 300;

/// Once faults have stopped and the roles have settled for `SETTLING`, the lag must be below this, without an operator.
const LAG_SECONDS_MAX: u64 = 5;
const SETTLING: Duration = Duration::from_secs(60);
const COMPLIANCE: [(&str, &str); 2] =
    [("x-amz-object-lock-mode", "COMPLIANCE"), ("x-amz-object-lock-retain-until-date", "2099-01-01T00:00:00Z")];

struct Pair {
    sites: [Site; 2],
    /// The first site's root key, which is copied to the standby.
    root: Credentials,
    token: String,
}

/// Runs a scenario on two sites that have just been paired, and then checks their rows.
fn with_pair(seed: u64, scenario: impl AsyncFnOnce(&mut Pair)) {
    crate::panics::start_recording();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    runtime.block_on(Box::pin(async {
        let [to_a, to_b]: [Arc<Link>; 2] = Default::default();
        let (mut a, mut b) = (Site::new(seed, 6, to_a.clone(), to_b.clone()), Site::new(seed, 3, to_b, to_a));
        a.start().await;
        b.start().await;
        assert_eq!(s3(&a.own(), "PUT /first", &[], "").await.0, 200);
        assert_eq!(s3(&a.own(), "PUT /first/a", &[], "from before the pairing").await.0, 200);
        let invitation = invite(&a.own()).await;
        let [token, access_key, secret_key] =
            ["token", "site_access_key", "site_secret_key"].map(|name| invitation[name].as_str().unwrap().to_owned());
        let root = std::mem::replace(&mut a.key, Credentials { access_key, secret_key });
        admin(&b.own(), "standby/follow", json!({ "token": token })).await.unwrap();
        b.key = b.site_key();
        wait_for_sync(&b.own()).await;
        let mut pair = Pair { sites: [a, b], root, token };
        scenario(&mut pair).await;
        pair.sites.iter().for_each(Site::audit);
        assert!(crate::panics::first().is_empty(), "a task has panicked: {}", crate::panics::first());
        // Each gateway refers to the link to the other site. That cycle would keep the disks of every seed in memory.
        pair.sites.iter().for_each(|site| site.incoming.disconnect());
    }));
}

impl Pair {
    fn client(&self, at: usize) -> Client {
        Client { credentials: self.root.clone(), ..self.sites[at].own() }
    }

    fn cut(&self, is_cut: bool) {
        self.sites.iter().for_each(|site| site.incoming.0.lock().is_cut = is_cut);
    }

    /// Exchanges the names of two users, while other users hold the names that the standby once used to free them.
    async fn swap_users(&self, at: usize) {
        let (client, log) = (self.client(at), self.sites[at].log());
        let mut users = Vec::new();
        for name in ["left", "right"] {
            drop(admin(&client, "identities", json!({ "kind": "user", "name": name })).await);
            let rows = EntityRow::all(&log.read_stale()).unwrap();
            let Some((id, row)) = rows.into_iter().find(|(_, row)| row.entity.name == name) else { return };
            drop(admin(&client, "identities", json!({ "kind": "user", "name": format!("deleted-{id}") })).await);
            users.push((id, row.entity));
        }
        let rename = |user: usize, name: &str| {
            let (id, entity) = users[user].clone();
            IdentityChange::Update(id, Box::new(Entity { name: name.into(), ..entity }))
        };
        let changes = vec![rename(0, "between"), rename(1, "left"), rename(0, "right")];
        log.propose(vec![Operation::Identity(changes)]).await.unwrap();
    }

    async fn assert_equal(&self, standby: usize) {
        wait_for_sync(&self.client(standby)).await;
        assert_equal(&self.client(0), &self.client(1)).await;
    }
}

/// What is known about one site. Versions are named with their bucket.
#[derive(Clone, Default)]
struct Record {
    /// The versions that the site shows now. `shown` has all that it has ever shown.
    current: BTreeSet<String>,
    shown: BTreeSet<String>,
    /// The versions that only this site had when it began to follow the other.
    unsent: BTreeSet<String>,
}

struct Driver<'p> {
    pair: &'p mut Pair,
    rng: StdRng,
    /// Every listing that a primary has had.
    states: BTreeSet<(&'static str, Vec<(String, bool)>)>,
    records: [Record; 2],
    image: Option<(usize, FaultyFs, Record)>,
    trace: Vec<String>,
}

impl Driver<'_> {
    fn note(&mut self, line: String) {
        if std::env::var_os("CAIRN_SEED").is_some() {
            eprintln!("{line}");
        }
        self.trace.push(line);
    }

    /// Records the listings of site `at`. Only the buckets in `changed` may have a listing that was not seen before.
    async fn observe(&mut self, at: usize, changed: &[&str]) {
        let record = &mut self.records[at];
        record.current.clear();
        for bucket in BUCKETS {
            let Ok(listing) = versions(&self.pair.client(at), bucket).await else { continue };
            record.current.extend(listing.iter().map(|(version, _)| format!("{bucket}/{version}")));
            let is_new = self.states.insert((bucket, listing.clone()));
            assert!(
                !is_new || changed.contains(&bucket),
                "site {at} shows {bucket} as no primary had it: {listing:#?}"
            );
        }
        record.shown.extend(record.current.clone());
    }

    async fn send(
        &mut self,
        (at, bucket): (usize, &str),
        line: String,
        headers: &[(&str, &str)],
        body: impl Into<Bytes>,
    ) {
        let (code, _, body) = s3(&self.pair.client(at), &line, headers, body).await;
        assert!(code < 500 || code == 503, "{line}: {code} {body:?}");
        self.note(format!("{at}: {line} -> {code}"));
        self.observe(at, &[bucket]).await;
    }

    async fn write(&mut self, at: usize) {
        let (bucket, key) = (*BUCKETS.choose(&mut self.rng).unwrap(), *KEYS.choose(&mut self.rng).unwrap());
        let (client, to, number) = (self.pair.client(at), (at, bucket), self.rng.random_range(0..1000usize));
        let Ok(listing) = versions(&client, bucket).await else {
            let lock = [("x-amz-bucket-object-lock-enabled", if bucket == "locked" { "true" } else { "false" })];
            return self.send(to, format!("PUT /{bucket}"), &lock, "").await;
        };
        let all = Vec::from_iter(
            listing.iter().map(|(version, _)| format!("/{bucket}/{}", version.split(' ').next().unwrap())),
        );
        let version = all.choose(&mut self.rng).cloned().unwrap_or(format!("/{bucket}/a?versionId=null"));
        let tags = format!("<Tagging><TagSet><Tag><Key>n</Key><Value>{number}</Value></Tag></TagSet></Tagging>");
        match self.rng.random_range(0..100) {
            0..20 => self.send(to, format!("DELETE {version}"), &[], "").await,
            20..27 => self.send(to, format!("DELETE /{bucket}/{key}"), &[], "").await,
            27..35 => self.send(to, format!("PUT {}", version.replace('?', "?tagging=&")), &[], tags).await,
            35..38 => self.send(to, format!("PUT /{bucket}?tagging="), &[], tags).await,
            38..44 => {
                let status = ["Enabled", "Enabled", "Suspended"][number % 3];
                self.send(
                    to,
                    format!("PUT /{bucket}?versioning="),
                    &[],
                    format!("<VersioningConfiguration><Status>{status}</Status></VersioningConfiguration>"),
                )
                .await;
            }
            44..52 => self.send((at, "first"), "PUT /first/b".into(), &[("x-amz-copy-source", &version)], "").await,
            52..55 => {
                for target in all.into_iter().chain([format!("/{bucket}")]) {
                    self.send(to, format!("DELETE {target}"), &[], "").await;
                }
            }
            55..59 => {
                client.upload(&format!("/{bucket}/a"), &[seed::bytes(&mut self.rng, number)], Ending::Complete).await;
                self.observe(at, &[bucket]).await;
            }
            59..61 => drop(
                admin(&client, "identities", json!({ "kind": "user", "name": format!("user-{}", number % 3) })).await,
            ),
            61..63 => drop(
                key_service::rewrap(
                    self.pair.sites[at].log().clone(),
                    self.pair.sites[at].master_keys.clone(),
                    number as u64,
                )
                .await,
            ),
            63..65 => self.pair.swap_users(at).await,
            _ => {
                let short_lock = self.pair.sites[at].lock_for(2);
                let mut headers = match key {
                    "customer" => CUSTOMER_KEY.to_vec(),
                    "master" => vec![("x-amz-server-side-encryption", "aws:kms")],
                    _ => Vec::new(),
                };
                headers.extend(COMPLIANCE.into_iter().filter(|_| bucket == "locked" && number % 3 == 0));
                if bucket == "locked" && number % 3 == 1 {
                    headers.extend(short_lock.iter().map(|(name, value)| (*name, value.as_str())));
                }
                let body =
                    seed::bytes(&mut self.rng, if number < 30 { 1_200_000 } else { [0, 9, 700, 70_000][number % 4] });
                self.send(to, format!("PUT /{bucket}/{key}"), &headers, body).await;
            }
        }
    }

    async fn promote(&mut self, at: usize, force: bool) {
        let result = admin(&self.pair.sites[at].own(), "standby/promote", json!({ "force": force })).await;
        self.note(format!("{at}: promote, forced: {force}: {result:?}"));
        let Ok(status) = result else { return };
        self.observe(
            at,
            &Vec::from_iter(status["incomplete"].as_array().unwrap().iter().map(|name| name.as_str().unwrap())),
        )
        .await;
        let record = &mut self.records[at];
        record.unsent = &record.unsent - &record.current;
        assert!(force || self.records[0].current == self.records[1].current, "a planned switch has lost a change");
    }

    async fn follow(&mut self, at: usize) {
        let result = admin(&self.pair.sites[at].own(), "standby/follow", json!({})).await;
        if result.is_ok() {
            let unsent = &self.records[at].current - &self.records[1 - at].shown;
            self.records[at].unsent.extend(unsent);
        }
        self.note(format!("{at}: follow: {result:?}"));
    }

    /// Crashes a site. May also save a copy of its disk, or roll the disk back to a saved copy.
    async fn restart(&mut self, at: usize) {
        let site = &mut self.pair.sites[at];
        site.cut_power().await;
        if let Some((_, files, record)) = self.image.take_if(|image| image.0 == at) {
            (site.files, self.records[at]) = (files, record);
        } else if self.rng.random_ratio(1, 3) {
            self.image = Some((
                at,
                FaultyFs::from_snapshot(1, site.files.plan(), site.files.snapshot()),
                self.records[at].clone(),
            ));
        }
        sleep(Duration::from_secs(self.rng.random_range(0..30))).await;
        site.start().await;
        self.note(format!("{at}: restarted; copy of {:?}", self.image.as_ref().map(|image| image.0)));
    }

    async fn step(&mut self) {
        let at = self.rng.random_range(0..2);
        let role = self.pair.sites[at].status().await.role;
        match (role, self.rng.random_range(0..100)) {
            (_, 0) => self.restart(at).await,
            (_, 1..8) => {
                let mut link = self.pair.sites[at].incoming.0.lock();
                (link.is_cut, link.delay) =
                    (self.rng.random_ratio(1, 4), Duration::from_millis(self.rng.random_range(0..300)));
                link.faulty = self.rng.random_ratio(1, 3).then(|| self.rng.random_range(2..9));
                link.silent = if self.rng.random_ratio(1, 10) { self.rng.random_range(1..4) } else { 0 };
            }
            (_, 8) => {
                drop(admin(&self.pair.sites[at].own(), "standby/settings", json!({ "keep_seconds": 0 })).await.unwrap())
            }
            (StandbyRole::Primary, _) => {
                self.write(at).await;
                self.write(at).await;
            }
            (_, 9..13) => self.promote(at, true).await,
            (StandbyRole::Standby, 13..17) => self.promote(at, false).await,
            (StandbyRole::Fenced, 13..50) => self.follow(at).await,
            _ => self.pair.sites[at].audit(),
        }
        sleep(Duration::from_millis(self.rng.random_range(1..400))).await;
        self.observe(0, &[]).await;
        self.observe(1, &[]).await;
    }

    async fn finish(&mut self) {
        self.pair.cut(false);
        for site in &self.pair.sites {
            let mut link = site.incoming.0.lock();
            (link.faulty, link.silent) = (None, 0);
        }
        let standby = loop {
            sleep(SETTLING).await;
            self.observe(0, &[]).await;
            self.observe(1, &[]).await;
            let roles = [self.pair.sites[0].status().await.role, self.pair.sites[1].status().await.role];
            assert!(self.trace.len() < 10 * STEPS, "the roles do not settle: {roles:?}");
            match roles.iter().position(|role| *role == StandbyRole::Primary) {
                None => self.promote(0, true).await,
                Some(at) if roles[1 - at] == StandbyRole::Standby => break 1 - at,
                Some(at) => self.follow(1 - at).await,
            }
        };
        let status = self.pair.sites[standby].status().await;
        assert!(
            status.lag_seconds < LAG_SECONDS_MAX && status.problem.is_none(),
            "the standby makes no progress: {status:?}"
        );
        self.pair.assert_equal(standby).await;
        for (site, record) in self.pair.sites.iter().zip(&mut self.records) {
            for UnsentSnapshot { bucket, alias, .. } in site.status().await.unsent {
                for (version, _) in versions(&site.own(), &alias).await.unwrap() {
                    record.unsent.remove(&format!("{bucket}/{version}"));
                }
            }
            assert_eq!(&record.unsent - &record.current, BTreeSet::new(), "no snapshot has these unsent versions");
        }
    }
}

#[test]
fn two_sites_keep_every_write() {
    Seeds { test: "two_sites", default_count: 2, long_count: 200 }.run(|seed| {
        let mut trace = Vec::new();
        with_pair(seed, async |pair| {
            let (states, records) = Default::default();
            let mut driver =
                Driver { pair, rng: StdRng::seed_from_u64(seed), states, records, image: None, trace: Vec::new() };
            driver.observe(0, &BUCKETS).await;
            for _ in 0..STEPS {
                Box::pin(driver.step()).await;
            }
            Box::pin(driver.finish()).await;
            trace = driver.trace;
        });
        trace
    });
}
