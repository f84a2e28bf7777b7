//! The effect of wrong wall clocks on dates, object locks, history and moments.

use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_core::{BucketId, BucketName, LogIndex, ObjectKey, VersionId, WallTime};
use cairn_metadata::query::{Moment, MomentError};
use cairn_metadata::{Client, ClockError, ClockOffsets, ClockPlan, Confirmation, Gap, query};
use cairn_state_machine::operation::{Atomic, Conditions, HistoryChange, NewContent, VersionChoice};
use cairn_state_machine::rows::clock::ClockRow;
use cairn_state_machine::rows::commit_token::{CommitToken, CommitTokenRow};
use cairn_state_machine::rows::history::{HistoryRow, HistorySettings};
use cairn_state_machine::rows::lock::{BucketLock, DefaultRetention, Period, Retention, RetentionMode, VersionLock};
use cairn_state_machine::rows::object::{Attributes, Etag};
use cairn_state_machine::{Operation, Outcome, Rejection, Row};
use tokio::time::Instant;

use super::cluster::Cluster;
use super::world::gateway;

const START_MS: u64 = 1_700_000_000_000;
const SECOND: i64 = 1000;
const MINUTE: i64 = 60 * SECOND;
const DAY: i64 = 1440 * MINUTE;
const YEAR: i64 = 365 * DAY;

/// The default retention and the history window.
const WEEK: i64 = 7 * DAY;

/// Longer than the interval between two readings of the clocks.
const PROBE: i64 = 15 * SECOND;

async fn wait(ms: i64) {
    tokio::time::sleep(Duration::from_millis(ms.unsigned_abs())).await;
}

fn key() -> ObjectKey {
    ObjectKey::new("k").unwrap()
}

#[derive(Debug, Clone, Copy)]
struct Written {
    version: VersionId,
    /// The version's date minus the true time, in milliseconds.
    error: i64,
}

/// A cluster with a locked bucket, and the true time. Machine 0 is the founder and the first leader.
struct Site<'c> {
    cluster: &'c mut Cluster,
    client: Client,
    bucket: BucketId,
    start: Instant,
    paused: i64,
}

fn run(voters: usize, founder_ahead: i64, body: impl AsyncFnOnce(&mut Site<'_>)) {
    Cluster::run(95, async |cluster| {
        let start = Instant::now();
        cluster.synchronized = Some((start, START_MS));
        cluster.founder_clock_ahead = founder_ahead;
        let client = cluster.bootstrap(voters).await;
        let default = Some(DefaultRetention { mode: RetentionMode::Compliance, period: Period::Days(7) });
        let (name, lock) = (BucketName::new("locked").unwrap(), Some(BucketLock { default }));
        let created = client.propose_one(Operation::CreateBucket { name, owner: "root".into(), lock, acl: None }).await;
        let Ok(Outcome::BucketCreated(bucket)) = created else { panic!("{created:?}") };
        let mut site = Site { cluster, client, bucket, start, paused: 0 };
        let to = Some(HistorySettings { window: 7 * 86_400, ..HistorySettings::default() });
        site.one(Operation::History(bucket, HistoryChange::Configure { from: None, to, administrator: true })).await;
        wait(SECOND).await;
        body(&mut site).await;
        let violations = cairn_invariants::check(&site.client.read().await.unwrap()).unwrap();
        assert!(violations.is_empty(), "{violations:?}");
    });
}

impl Site<'_> {
    fn now(&self) -> WallTime {
        WallTime(START_MS + u64::try_from(self.start.elapsed().as_millis()).unwrap() + self.paused.unsigned_abs())
    }

    fn set_error(&self, machine: usize, error: i64) {
        self.cluster.machines[machine].clock_ahead.store(self.paused + error, Ordering::Relaxed);
    }

    fn set_all(&self, error: i64) {
        (0..self.cluster.machines.len()).for_each(|machine| self.set_error(machine, error));
    }

    /// Advances the true time by `ms`, and then sets every clock to the true time.
    fn pause(&mut self, ms: i64) {
        self.paused += ms;
        self.set_all(0);
    }

    /// Lets `ms` pass while all machines are down. That time counts toward both the retention and the history window.
    async fn pass(&mut self, ms: i64) {
        let machines = 0..self.cluster.machines.len();
        for machine in machines.clone() {
            self.cluster.kill(machine).await;
        }
        self.pause(ms);
        for machine in machines.skip(1) {
            self.cluster.start(machine).await.unwrap();
        }
        self.restart().await;
        self.confirm(Some(Gap::WasOff)).await.unwrap();
    }

    async fn confirm(&self, gap: Option<Gap>) -> Result<ClockPlan, ClockError> {
        self.cluster.node(self.cluster.leader().await).confirm_clock(Confirmation { set_back: true, gap }).await
    }

    async fn offsets(&self) -> ClockOffsets {
        self.cluster.node(self.cluster.leader().await).clock_offsets()
    }

    async fn restart(&mut self) {
        self.cluster.kill(0).await;
        let node = self.cluster.start(0).await.unwrap();
        node.ready().await.unwrap();
        self.client = gateway(&node).await;
    }

    async fn one(&self, operation: Operation) -> Outcome {
        self.client.propose_one(operation).await.unwrap()
    }

    fn put_operation(&self, retention: Option<Retention>) -> Operation {
        let lock = Some(VersionLock { retention, legal_hold: None });
        let attributes = Attributes { lock, ..Attributes::new(0, Etag { md5: [7; 16], parts: None }) };
        let (content, conditions) = (NewContent::Extents(vec![]), Conditions::default());
        Operation::PutObject {
            bucket: self.bucket,
            key: key(),
            attributes,
            content,
            conditions,
            session: self.client.session(),
        }
    }

    fn retention(&self, ms: i64) -> Option<Retention> {
        Some(Retention {
            mode: RetentionMode::Compliance,
            until: WallTime(self.now().0.saturating_add_signed(ms + 77)),
        })
    }

    async fn put(&self) -> Written {
        self.put_with(None).await
    }

    async fn put_with(&self, retention: Option<Retention>) -> Written {
        match self.one(self.put_operation(retention)).await {
            Outcome::Put { version, modified, .. } => {
                Written { version, error: modified.0.cast_signed() - self.now().0.cast_signed() }
            }
            other => panic!("{other:?}"),
        }
    }

    async fn put_on_time(&self) -> Written {
        let written = self.put().await;
        assert!(written.error.abs() < SECOND, "{written:?}");
        written
    }

    /// Tries to delete the version and returns whether a lock prevented it.
    async fn is_locked(&self, written: Written) -> bool {
        let (version, conditions) = (VersionChoice::Exactly(written.version), Conditions::default());
        match self
            .one(Operation::DeleteObject { bucket: self.bucket, key: key(), version, conditions, bypass: None })
            .await
        {
            Outcome::Rejected(Rejection::Locked) => true,
            Outcome::Deleted { .. } => false,
            other => panic!("{other:?}"),
        }
    }

    /// Lets history expire, and returns whether the state before the write is still readable.
    async fn is_in_history(&self, written: Written) -> bool {
        self.one(Operation::History(self.bucket, HistoryChange::Expire { low_on_space: false })).await;
        HistoryRow::get(&self.client.read().await.unwrap(), &self.bucket).unwrap().unwrap().horizon
            < written.version.index
    }

    async fn is_kept(&self, written: Written) -> bool {
        let is_locked = self.is_locked(written).await;
        assert_eq!(self.is_in_history(written).await, is_locked, "both periods have the same length");
        is_locked
    }

    /// Checks that the retention and the history of a recent write last a week, and then end.
    async fn assert_lasts_a_week(&mut self, written: Written) {
        self.pass(WEEK - DAY / 12).await;
        assert!(self.is_kept(written).await, "ended early");
        self.pass(DAY / 6).await;
        assert!(!self.is_kept(written).await, "did not end");
    }

    async fn resolve(&self, time: WallTime) -> Result<LogIndex, MomentError> {
        let view = self.client.read().await.unwrap();
        query::resolve_moment((&view, view.index()), self.bucket, &Moment::Time(time), self.now())
    }

    async fn clock(&self) -> ClockRow {
        ClockRow::read(&self.client.read().await.unwrap()).unwrap()
    }
}

#[test]
fn founder_with_a_wrong_clock_is_outvoted() {
    for error in [YEAR, -YEAR] {
        run(3, error, async |site| {
            let explicit = site.put_with(site.retention(90 * DAY)).await;
            assert!(site.is_locked(explicit).await);
            assert_eq!(site.offsets().await, ClockOffsets::default());
            let written = site.put_on_time().await;
            site.assert_lasts_a_week(written).await;
        });
    }
}

#[test]
fn one_wrong_clock_of_three_changes_nothing() {
    run(3, 0, async |site| {
        let first = site.put_on_time().await;
        for (machine, error) in [(0, YEAR), (0, -YEAR), (1, YEAR), (1, -YEAR)] {
            site.set_all(0);
            site.set_error(machine, error);
            site.put_on_time().await;
            wait(PROBE).await;
            site.put_on_time().await;
            assert!(site.is_kept(first).await);
        }
        assert_eq!(site.clock().await, ClockRow { had_majority: true, ..ClockRow::default() });
    });
}

#[test]
fn dates_are_provisional_while_one_clock_is_wrong_and_another_is_down() {
    for (error, paused) in [(YEAR, 0), (-YEAR, 0), (-YEAR, 30 * DAY)] {
        run(3, 0, async |site| {
            site.cluster.kill(2).await;
            site.pause(paused);
            site.set_error(0, error);
            let written = site.put().await;
            assert!((written.error + paused).abs() < SECOND, "the date is carried forward: {written:?}");
            assert!(site.is_kept(written).await && site.offsets().await.is_disputed);
            assert_eq!(site.confirm(None).await, Err(ClockError::Disputed));
            site.cluster.start(2).await.unwrap();
            wait(PROBE).await;
            site.put_on_time().await;
            assert_eq!(site.offsets().await, ClockOffsets::default());
            assert_eq!(site.clock().await.corrections.is_empty(), paused == 0, "dates that prove right are left alone");
            site.assert_lasts_a_week(written).await;
        });
    }
}

#[test]
fn first_write_after_a_pause_has_the_right_date() {
    run(3, 0, async |site| {
        site.pause(30 * DAY);
        let written = site.put_on_time().await;
        site.assert_lasts_a_week(written).await;
    });
}

#[test]
fn writes_before_the_clocks_catch_up_with_a_pause_are_corrected() {
    for leader_dies in [false, true] {
        run(3, 0, async |site| {
            site.client = gateway(&site.cluster.node(1)).await;
            site.paused += 30 * DAY;
            let (written, then) = (site.put().await, site.now());
            if leader_dies {
                site.cluster.kill(0).await;
            }
            site.set_all(0);
            site.cluster.leader().await;
            assert!(site.is_kept(written).await);
            let (version, retention) = (VersionChoice::Exactly(written.version), site.retention(DAY));
            let shorten = Operation::SetRetention { bucket: site.bucket, key: key(), version, retention, bypass: None };
            assert_eq!(site.one(shorten).await, Outcome::Rejected(Rejection::Locked));
            assert!(matches!(site.resolve(WallTime(then.0 - 500)).await, Err(MomentError::Uncertain { .. })));
            site.assert_lasts_a_week(written).await;
        });
    }
}

#[test]
fn date_of_a_cluster_is_set_back_only_on_request() {
    run(3, 0, async |site| {
        site.set_all(YEAR);
        site.put().await;
        site.set_all(0);
        assert!(site.put().await.error > YEAR - MINUTE);
        assert!(site.offsets().await.ahead_ms > (YEAR - MINUTE).unsigned_abs());
        site.confirm(None).await.unwrap();
        site.restart().await;
        let written = site.put_on_time().await;
        site.assert_lasts_a_week(written).await;
    });
}

#[test]
fn locks_hold_after_a_first_start_a_year_ahead() {
    run(1, YEAR, async |site| {
        site.set_all(0);
        let written = site.put_with(site.retention(WEEK)).await;
        site.set_all(YEAR);
        assert!(site.is_kept(written).await, "the cap has fallen");
        site.set_all(0);
        assert!(site.is_kept(written).await);
        site.restart().await;
        assert!(site.is_kept(written).await);
        assert!(site.offsets().await.ahead_ms > (YEAR - MINUTE).unsigned_abs());
        site.set_all(YEAR);
        site.restart().await;
        assert!(site.is_kept(written).await, "the clock is wrong at the next start too");
        site.set_all(0);
        site.confirm(None).await.unwrap();
        site.put_on_time().await;
        assert_eq!(site.offsets().await, ClockOffsets::default());
        site.assert_lasts_a_week(written).await;
    });
}

#[test]
fn clock_that_is_a_year_ahead_for_two_seconds_is_repaired_by_one_command() {
    run(1, 0, async |site| {
        let old = site.put().await;
        site.set_all(YEAR);
        site.put().await;
        wait(2 * SECOND).await;
        assert!(site.is_kept(old).await);
        site.set_all(0);
        site.restart().await;
        let (held, then) = (site.put().await, site.now());
        wait(SECOND).await;
        for _ in ["before the command", "after it"] {
            let refused = site.resolve(then).await;
            let sides = (old.version.index, held.version.index);
            assert!(
                matches!(refused, Err(MomentError::Uncertain { before, after }) if (before, after) == sides),
                "{refused:?}"
            );
            site.confirm(None).await.unwrap();
        }
        assert_eq!(site.resolve(site.now()).await.unwrap(), held.version.index);
        let written = site.put_on_time().await;
        site.assert_lasts_a_week(written).await;
        assert!(site.is_locked(held).await, "a lock is never shortened");
    });
}

#[test]
fn held_dates_are_corrected_when_the_clock_reaches_them() {
    for error in [-YEAR, 3 * MINUTE] {
        run(1, 0, async |site| {
            // After the clock goes back, the log holds its date at that of the last entry, and later corrects it. Write once
            // first, so that this last entry is not the one that began the history.
            site.put().await;
            site.set_all(error);
            site.put().await;
            if error < 0 {
                site.paused += 30 * DAY;
                site.restart().await;
            } else {
                site.set_all(0);
            }
            let (held, then) = (site.put().await, site.now());
            assert!(site.clock().await.provisional.is_some());
            wait(4 * MINUTE).await;
            site.set_all(0);
            site.put_on_time().await;
            assert_eq!(site.clock().await.provisional, None);
            assert!(matches!(site.resolve(then).await, Err(MomentError::Uncertain { .. })));
            site.assert_lasts_a_week(held).await;
        });
    }
}

#[test]
fn was_behind_moves_the_dates_of_a_first_start_forward() {
    run(1, -YEAR, async |site| {
        let written = site.put().await;
        site.set_all(0);
        assert!(site.is_kept(written).await);
        assert!(site.offsets().await.late_ms > (YEAR - MINUTE).unsigned_abs());
        site.confirm(Some(Gap::WasBehind { since: WallTime(0) })).await.unwrap();
        assert_eq!(site.offsets().await, ClockOffsets::default());
        site.assert_lasts_a_week(written).await;
    });
}

#[test]
fn downtime_of_a_sole_voter_counts_only_after_was_off() {
    run(1, 0, async |site| {
        let written = site.put().await;
        site.pause(30 * DAY);
        site.restart().await;
        site.put_on_time().await;
        site.confirm(None).await.unwrap();
        assert!(site.is_kept(written).await);
        site.confirm(Some(Gap::WasOff)).await.unwrap();
        assert!(!site.is_kept(written).await);
    });
}

#[test]
fn setting_a_sole_clock_gains_five_seconds_and_lowers_no_date() {
    run(1, 0, async |site| {
        let mut date = site.client.applied_time();
        for (round, error) in [4 * SECOND, -YEAR, 8 * SECOND, DAY, -DAY, YEAR].repeat(4).into_iter().enumerate() {
            site.set_all(error);
            if round % 5 == 4 {
                site.restart().await;
            }
            site.put().await;
            assert!(site.client.confirmed_time().0 <= site.now().0 + 5000);
            assert!(std::mem::replace(&mut date, site.client.applied_time()) <= date);
            wait(SECOND).await;
        }
    });
}

#[test]
fn cap_stops_while_the_date_is_held() {
    run(1, 0, async |site| {
        site.set_all(-YEAR);
        wait(10 * MINUTE).await;
        site.put().await;
        let held = site.client.applied_time();
        site.set_all(0);
        site.put().await;
        assert!(site.client.confirmed_time().0 < held.0 + 6000);
    });
}

#[test]
fn commit_token_outlasts_a_step() {
    for voters in [1, 3] {
        run(voters, 0, async |site| {
            let token = CommitToken { id: [1; 32].into(), request: [2; 32].into() };
            let group = Operation::Atomic(Atomic { bucket: site.bucket, members: 1, token: Some(token) });
            let filed = (CommitTokenRow::hour(site.now()), token.id);
            for is_retry in [false, true] {
                let outcomes = site.client.propose(vec![group.clone(), site.put_operation(None)]).await.unwrap();
                assert!(
                    matches!(outcomes[0], Outcome::Committed { repeated, .. } if repeated == is_retry),
                    "{outcomes:?}"
                );
                site.set_all(DAY);
                site.one(Operation::ExpireCommitTokens(vec![filed])).await;
            }
        });
    }
}

#[test]
fn leader_that_started_after_a_step_learns_of_it_from_another_member() {
    run(3, 0, async |site| {
        // Only machine 0 will have the write, so it must be elected again.
        site.cluster.net.partition(&[2]);
        site.paused += 30 * DAY;
        let written = site.put().await;
        site.cluster.kill(0).await;
        site.cluster.kill(1).await;
        site.set_all(0);
        site.cluster.net.partition(&[]);
        site.restart().await;
        site.assert_lasts_a_week(written).await;
    });
}

#[test]
fn step_of_a_majority_corrects_dates_of_any_age() {
    run(3, 0, async |site| {
        let written = site.put().await;
        site.pass(DAY).await;
        site.pause(30 * DAY);
        assert!(site.is_kept(written).await, "the clocks may have been behind all along");
    });
}

#[test]
fn was_off_spares_the_writes_between_a_pause_and_its_step() {
    run(1, 0, async |site| {
        let old = site.put().await;
        site.pass(DAY).await;
        site.paused += 30 * DAY;
        let recent = site.put().await;
        site.set_all(0);
        site.confirm(Some(Gap::WasOff)).await.unwrap();
        assert!(!site.is_kept(old).await);
        site.assert_lasts_a_week(recent).await;
    });
}

#[test]
fn boot_with_a_clock_far_behind_needs_no_command() {
    run(1, 0, async |site| {
        site.set_all(-50 * YEAR);
        site.restart().await;
        site.put().await;
        site.restart().await;
        site.set_all(0);
        site.put_on_time().await;
        assert_eq!(site.offsets().await, ClockOffsets::default());
    });
}
