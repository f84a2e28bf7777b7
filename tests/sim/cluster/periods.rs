//! Steps the clocks, and checks by the true time that no lock, lifecycle rule or history period ends early.
//!
//! Cairn cannot detect that a majority of the clocks is ahead, so a period may end early once a majority has passed its end.

use std::time::Duration;

use cairn_core::{BucketId, BucketName, ObjectKey, VersionId, WallTime};
use cairn_metadata::query;
use cairn_state_machine::operation::{Conditions, HistoryChange, NewContent, VersionChoice};
use cairn_state_machine::rows::config::BucketConfig;
use cairn_state_machine::rows::history::{HistoryRow, HistorySettings};
use cairn_state_machine::rows::lifecycle::{Expiration, LifecycleFilter, LifecycleRule};
use cairn_state_machine::rows::lock::{BucketLock, DefaultRetention, Period, Retention, RetentionMode, VersionLock};
use cairn_state_machine::rows::object::{Attributes, Etag};
use cairn_state_machine::{Operation, Outcome, Row};
use rand::RngExt;
use rand::seq::IndexedRandom;
use tokio::time::sleep;

use super::machine::RunningNode;
use super::{POLL_INTERVAL, REPAIR_TIMEOUT, SERVE_TIMEOUT, World, run};

const HOUR_MS: i64 = 3_600_000;

/// The length of every period.
const DAY_MS: i64 = 24 * HOUR_MS;

const STEPS_MS: [i64; 4] = [20_000, 10 * HOUR_MS, 3 * DAY_MS, 365 * DAY_MS];

/// The allowed clock error. Clock steps of up to a minute are not corrected, and a few of them can add up.
const TOLERANCE_MS: i64 = 300_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    DefaultLock,
    ExplicitLock,
    Lifecycle,
    History,
}

#[derive(Debug)]
struct RunningPeriod {
    kind: Kind,
    key: ObjectKey,
    version: VersionId,
    /// When the period ends, in true time and not by any machine's clock.
    end_ms: i64,
    /// Whether the period may end early, because a majority of the clocks has passed its end.
    is_excused: bool,
}

struct Checker<'w> {
    world: &'w World,
    locked: BucketId,
    expiring: BucketId,
    /// The true time that has passed while all machines were paused.
    paused_ms: i64,
    /// For each machine, how far its clock is ahead of the true time, which includes `paused_ms`.
    errors_ms: [i64; 5],
    periods: Vec<RunningPeriod>,
    keys: u32,
}

pub fn simulate(seed: u64) -> Vec<String> {
    let scenario = async |world: &World| {
        let mut errors_ms = [0; 5];
        errors_ms[0] = [365 * DAY_MS, -365 * DAY_MS, 0][(seed % 3) as usize];
        world.machines.iter().zip(errors_ms).for_each(|(machine, error)| machine.clock.set_offset(error));
        world.form().await;
        let (locked, expiring) = create_buckets(&world.machines[0].wait_until_running().await).await;
        let mut checker = Checker { world, locked, expiring, paused_ms: 0, errors_ms, periods: Vec::new(), keys: 0 };
        for _ in 0..8 {
            checker.turn().await;
            Box::pin(checker.fault()).await;
        }
        checker.turn().await;
        world.within(REPAIR_TIMEOUT, "all periods end", Box::pin(checker.finish())).await;
    };
    run(seed, 5, None, scenario).0
}

async fn create_buckets(node: &RunningNode) -> (BucketId, BucketId) {
    let create = |name, lock| Operation::CreateBucket {
        name: BucketName::new(name).unwrap(),
        // A tenant owns the buckets, so that the checkers also cover the ledger of a tenant's history.
        owner: "100000000001".into(),
        lock,
        acl: None,
    };
    let default = Some(DefaultRetention { mode: RetentionMode::Compliance, period: Period::Days(1) });
    let created =
        node.log.propose(vec![create("locked", Some(BucketLock { default })), create("expiring", None)]).await.unwrap();
    let [Outcome::BucketCreated(locked), Outcome::BucketCreated(expiring)] = created[..] else { panic!("{created:?}") };
    let rule = LifecycleRule {
        id: "day".into(),
        enabled: true,
        filter: LifecycleFilter::default(),
        expiration: Some(Expiration::Days(1)),
        noncurrent: None,
        abort_uploads_days: None,
        transitions: None,
    };
    let to = Some(HistorySettings { window: 86_400, guaranteed: 86_400, limit: None, schedule: None });
    let settings = vec![
        Operation::PutBucketConfig { id: expiring, config: BucketConfig::Lifecycle(vec![rule]) },
        Operation::History(expiring, HistoryChange::Configure { from: None, to, administrator: true }),
    ];
    assert_eq!(node.log.propose(settings).await.unwrap(), [Outcome::Done, Outcome::Done]);
    (locked, expiring)
}

impl Checker<'_> {
    fn true_ms(&self) -> i64 {
        self.world.machines[0].clock.without_offset_ms() + self.paused_ms
    }

    fn set_error(&mut self, machine: usize, error_ms: i64) {
        self.world.note(&format!("the clock of machine {machine} is {error_ms} ms ahead"));
        self.errors_ms[machine] = error_ms;
        self.world.machines[machine].clock.set_offset(self.paused_ms + error_ms);
    }

    fn set_all(&mut self, error_ms: i64) {
        (0..5).for_each(|machine| self.set_error(machine, error_ms));
    }

    async fn node(&self) -> RunningNode {
        loop {
            let machine = self.world.random_machine();
            match machine.running().filter(|_| machine.is_switched_on()) {
                Some(node) => return node,
                None => sleep(POLL_INTERVAL).await,
            }
        }
    }

    async fn fault(&mut self) {
        let world = self.world;
        let (machine, step) = world.draw(|rng| (rng.random_range(0..5), *STEPS_MS.choose(rng).unwrap()));
        match world.draw(|rng| rng.random_range(0..8)) {
            0 | 1 => {
                if self.errors_ms.iter().filter(|error| **error != 0).count() == 2 {
                    self.set_all(0);
                }
                self.set_error(machine, if world.draw(|rng| rng.random()) { step } else { -step });
            }
            2 | 3 => {
                world.note(&format!("all machines were paused for {step} ms"));
                self.paused_ms += step;
                for machine in (machine..5).chain(0..machine) {
                    self.begin_periods().await;
                    self.set_error(machine, self.errors_ms[machine]);
                }
            }
            4 => {
                // Set the clocks back, so that the cluster's date stands still while true time passes.
                self.set_all(-365 * DAY_MS);
                self.paused_ms += step;
                self.turn().await;
                self.set_all(0);
            }
            5 => {
                self.set_all(step);
                self.begin_periods().await;
                self.set_all(0);
                let reached = self.true_ms() + step + TOLERANCE_MS;
                self.periods.iter_mut().for_each(|period| period.is_excused |= period.end_ms <= reached);
                world.within(SERVE_TIMEOUT, "the date is set back", self.confirm_clock()).await;
            }
            _ => {
                world.machines.iter().for_each(|machine| machine.start());
                world.within(SERVE_TIMEOUT, "all serve", world.wait_until_serving()).await;
                world.note(&format!("machine {machine} and the next lose power"));
                [machine, (machine + 1) % 5].into_iter().for_each(|machine| world.machines[machine].cut_power());
            }
        }
    }

    async fn confirm_clock(&self) {
        while self.node().await.s3.send("POST", "/.cairn/v1/clock", "", "{}".into()).await.0 != 200 {
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn turn(&mut self) {
        self.begin_periods().await;
        sleep(Duration::from_millis(self.world.draw(|rng| rng.random_range(0..3_000)))).await;
        self.nothing_ends_early().await;
    }

    async fn begin_periods(&mut self) {
        let node = self.node().await;
        let end_ms = self.true_ms() + DAY_MS;
        for kind in [Kind::DefaultLock, Kind::ExplicitLock, Kind::Lifecycle, Kind::History] {
            self.keys += 1;
            let key = ObjectKey::new(self.keys.to_string()).unwrap();
            let retention =
                Some(Retention { mode: RetentionMode::Compliance, until: WallTime(end_ms.unsigned_abs() + 77) });
            let lock = (kind == Kind::ExplicitLock).then_some(VersionLock { retention, legal_hold: None });
            let put = Operation::PutObject {
                bucket: if matches!(kind, Kind::DefaultLock | Kind::ExplicitLock) {
                    self.locked
                } else {
                    self.expiring
                },
                key: key.clone(),
                attributes: Attributes { lock, ..Attributes::new(0, Etag { md5: [0; 16], parts: None }) },
                content: NewContent::Extents(Vec::new()),
                conditions: Conditions::default(),
                session: node.log.session(),
            };
            if let Ok(&[Outcome::Put { version, .. }]) = node.log.propose(vec![put]).await.as_deref() {
                self.periods.push(RunningPeriod { kind, key, version, end_ms, is_excused: false });
            }
        }
    }

    /// Tries to delete every locked version, and then checks and forgets the periods that have ended.
    async fn nothing_ends_early(&mut self) {
        let node = self.node().await;
        let delete = |period: &RunningPeriod| Operation::DeleteObject {
            bucket: self.locked,
            key: period.key.clone(),
            version: VersionChoice::Exactly(period.version),
            conditions: Conditions::default(),
            bypass: None,
        };
        let expire = Operation::History(self.expiring, HistoryChange::Expire { low_on_space: false });
        let Ok(_) = node.log.propose(self.periods.iter().map(delete).chain([expire]).collect()).await else { return };
        let Ok(view) = node.log.read().await else { return };
        let (horizon, now) = (HistoryRow::get(&view, &self.expiring).unwrap().unwrap().horizon, self.true_ms());
        self.periods.retain(|period| {
            let is_running = match period.kind {
                Kind::DefaultLock | Kind::ExplicitLock => {
                    query::newest(&view, self.locked, &period.key).unwrap().is_some()
                }
                Kind::Lifecycle => query::newest(&view, self.expiring, &period.key).unwrap().is_some(),
                Kind::History => horizon < period.version.index,
            };
            let early_ms = period.end_ms - now;
            assert!(
                is_running || period.is_excused || early_ms <= TOLERANCE_MS,
                "{period:?} has ended {early_ms} ms early"
            );
            is_running
        });
    }

    /// Corrects the clocks and checks that every period ends, so that the test also fails if time stands still.
    async fn finish(&mut self) {
        assert!(!self.periods.is_empty(), "no write succeeded");
        self.world.machines.iter().for_each(|machine| machine.start());
        self.set_all(0);
        self.world.wait_until_serving().await;
        self.confirm_clock().await;
        // Advance the time while the machines are off, because a clock step on running machines would extend the periods.
        self.world.machines.iter().for_each(|machine| machine.cut_power());
        sleep(Duration::from_secs(1)).await;
        self.paused_ms += 3 * 365 * DAY_MS;
        self.set_all(0);
        self.world.machines.iter().for_each(|machine| machine.start());
        while !self.periods.is_empty() {
            sleep(Duration::from_secs(1)).await;
            self.nothing_ends_early().await;
        }
    }
}
