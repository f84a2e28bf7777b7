//! Applies the transitions in lifecycle rules, apart from expiration, which must not wait while data moves.
//!
//! ```text
//! daily, and when the rules change: a page of versions -> those that are due -> move their extents
//!                                                      -> a new view finds none left -> Transition: the class changes
//! ```
//!
//! A version thus reports its new class only when all its data has that profile. One whose shared extents would lose redundancy
//! keeps its class, and is examined again the next day. Accounts take turns, as do the buckets of each. No progress is persisted.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use cairn_core::{BucketId, MonotonicTime, ObjectKey, VersionId, WallTime};
use cairn_metadata::query::{self, VersionEntry, VersionRequest, VersionStart};
use cairn_state_machine::operation::{ProfileChange, VersionChoice};
use cairn_state_machine::rows::bucket::{BucketLedgerRow, BucketRow};
use cairn_state_machine::rows::clock::ClockRow;
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow, ConfigKind};
use cairn_state_machine::rows::lifecycle::{LifecycleRule, current_expiration, due_transition, noncurrent_expiration};
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::{Operation, Outcome, Row, RowError, RowSource};

use super::{ExpiryPolicy, PAGE, PreviousVersion, rules_by_bucket, version_info};
use crate::error::RepairError;
use crate::execute::compact::RewriteContext;
use crate::execute::move_extents::Batch;
use crate::lease;
use crate::round_robin::RoundRobin;
use crate::status::jobs::{Amount, JobKind, PAUSED};
use crate::throttle::headroom::Headroom;

const PAGES_PER_TURN: usize = 16;

/// One round moves the extents and the next finds that they have moved. A third is needed if compaction moved one in between.
const ROUNDS_MAX: usize = 4;

const NO_DRIVES: &str = "the target's drive class has too few drives or too little free space; see `cairn profile ls`";

pub(crate) struct TransitionWorker(pub(crate) RewriteContext);

/// A walk over a bucket. One that takes longer than a day is completed before the next begins.
#[derive(Debug)]
struct Walk {
    rules: Vec<LifecycleRule>,
    day: u64,
    /// `None` at the end.
    cursor: Option<Cursor>,
    /// An estimate of what it has not examined yet.
    left: Amount,
}

#[derive(Debug, Clone, Default)]
struct Cursor {
    after: Option<VersionStart>,
    previous: Option<PreviousVersion>,
}

type Versions = VecDeque<(ObjectKey, VersionId)>;

#[derive(Debug, Default)]
struct Page {
    due: BTreeMap<ProfileId, Versions>,
    examined: Amount,
    next: Option<Cursor>,
}

/// Why a walk stops for now. It resumes at the same page.
#[derive(Debug, thiserror::Error)]
enum Interruption {
    #[error("{0}")]
    Waiting(&'static str),
    #[error(transparent)]
    Failed(#[from] RepairError),
}

impl From<RowError> for Interruption {
    fn from(error: RowError) -> Self {
        Self::Failed(error.into())
    }
}

impl TransitionWorker {
    pub(crate) async fn run(self) {
        let (mut walks, mut has_more) = (BTreeMap::new(), false);
        let mut queue = RoundRobin::new();
        while self.0.sleep(if has_more { Duration::ZERO } else { self.0.config.lifecycle_interval }).await {
            has_more = self.pass(&mut walks, &mut queue).await.unwrap_or_else(|error| {
                self.record_failure(&error);
                false
            });
        }
    }

    fn record_failure(&self, error: &RepairError) {
        tracing::warn!(error = error as &dyn std::error::Error, "cannot apply lifecycle transitions; retrying");
        self.0.status.record_failure(error);
    }

    /// Gives as many turns as there are buckets, for up to one interval. Returns whether a bucket can continue at once.
    async fn pass(
        &self,
        walks: &mut BTreeMap<BucketId, Walk>,
        queue: &mut RoundRobin<BucketId>,
    ) -> Result<bool, RepairError> {
        let (client, jobs) = (&self.0.stripes.client, self.0.status.jobs());
        if !lease::is_held(client)? {
            walks.clear();
            return Ok(false);
        }
        let (rows, day) = (client.read_stale(), self.0.config.lifecycle_day.number(client.confirmed_time()));
        let mut all = rules_by_bucket(&rows)?;
        all.retain(|_, rules| rules.iter().any(|rule| rule.enabled && rule.transitions.is_some()));
        walks.retain(|bucket, walk| all.get(bucket) == Some(&walk.rules) && (walk.cursor.is_some() || walk.day == day));
        for (bucket, rules) in all {
            let held = BucketLedgerRow::get(&rows, &bucket)?.unwrap_or_default();
            let left = Amount { chunks: held.versions, bytes: held.bytes };
            walks.entry(bucket).or_insert(Walk { rules, day, cursor: Some(Cursor::default()), left });
        }
        let unfinished = walks.iter().filter(|(_, walk)| walk.cursor.is_some()).map(|(bucket, _)| *bucket).collect();
        queue.refresh(&rows, unfinished, |bucket| Some(*bucket))?;
        drop(rows);
        let publish = |walks: &BTreeMap<BucketId, Walk>| {
            let mut left = Amount::default();
            walks.values().filter(|walk| walk.cursor.is_some()).for_each(|walk| left.add(walk.left));
            jobs.set_remaining(JobKind::Transition, left, self.0.clock.elapsed());
        };
        if !queue.is_empty() {
            publish(walks);
        }
        let mut reason = None;
        let started = self.0.clock.elapsed();
        for _ in 0..queue.len() {
            let Some((account, bucket)) = queue.pop() else { break };
            let walk = walks.get_mut(&bucket).expect("each queued bucket has a walk");
            match self.turn(bucket, walk).await {
                Ok(()) if walk.cursor.is_some() => queue.push_back(account, bucket),
                Ok(()) => {}
                Err(interruption) => {
                    if let Interruption::Failed(error) = &interruption {
                        self.record_failure(error);
                    }
                    reason = Some(interruption.to_string());
                }
            }
            if self.0.clock.elapsed().since(started) >= self.0.config.lifecycle_interval {
                break;
            }
        }
        publish(walks);
        reason.into_iter().for_each(|reason| jobs.set_wait_reason(JobKind::Transition, reason));
        Ok(!queue.is_empty())
    }

    async fn turn(&self, bucket: BucketId, walk: &mut Walk) -> Result<(), Interruption> {
        let client = &self.0.stripes.client;
        for _ in 0..PAGES_PER_TURN {
            let Some(cursor) = walk.cursor.clone() else { break };
            // The time may step either way while the view is opened.
            let before = client.confirmed_time();
            let (view, started) = (client.read().await.map_err(RepairError::from)?, self.0.clock.elapsed());
            let page = self.read_page(&view, bucket, cursor, client.confirmed_time().min(before))?;
            drop(view);
            self.pause(started).await?;
            let mut done = Amount::default();
            for (profile, mut versions) in page.due {
                for _ in 0..ROUNDS_MAX {
                    versions = self.round(bucket, profile, versions, &mut done).await?;
                }
            }
            self.0.status.jobs().record_examined(JobKind::Transition, page.examined, done, self.0.clock.elapsed());
            walk.left.subtract(page.examined);
            walk.cursor = page.next;
        }
        Ok(())
    }

    async fn pause(&self, started: MonotonicTime) -> Result<(), Interruption> {
        self.0.yield_to_clients(started).await.then_some(()).ok_or(Interruption::Waiting(PAUSED))
    }

    /// Finds the due versions of the next page, by the rules in the same view.
    fn read_page(
        &self,
        rows: &impl RowSource,
        bucket: BucketId,
        cursor: Cursor,
        now: WallTime,
    ) -> Result<Page, RowError> {
        let config = BucketConfigRow::get(rows, &(bucket, ConfigKind::Lifecycle))?.map(|row| row.config);
        let (Some(BucketConfig::Lifecycle(rules)), Some(row)) = (config, BucketRow::get(rows, &bucket)?) else {
            return Ok(Page::default());
        };
        let (day, profiles) = (self.0.config.lifecycle_day, query::profiles(rows)?);
        let by_id = |wanted: ProfileId| profiles.iter().find(|(id, _)| *id == wanted).map(|(_, profile)| profile);
        // Object Lock may have been enabled, or a geometry changed, since the rules were accepted.
        let tolerance_min = row.lock.and(by_id(ProfileId::STANDARD)).map_or(0, |it| it.geometry.tolerance());
        let clock = &ClockRow::read(rows)?;
        let (policy, Cursor { after: start_after, mut previous }) =
            (ExpiryPolicy { rules: &rules, day, now, clock }, cursor);
        let request = VersionRequest { bucket, prefix: policy.prefix(), delimiter: None, start_after, limit: PAGE };
        let (listed, mut page) = (query::list_versions(rows, &request)?, Page::default());
        for entry in listed.entries {
            let VersionEntry::Version { key, row, latest } = entry else { continue };
            page.examined.add(Amount { chunks: 1, bytes: row.usage().bytes });
            let successor = previous.take().filter(|previous| !latest && previous.key == key);
            let newer = successor.as_ref().map(|successor| successor.older);
            let older = newer.map_or(0, |newer| newer + 1);
            previous =
                Some(PreviousVersion { key: key.clone(), modified: row.modified, index: row.version.index, older });
            let Some((attributes, _)) = row.object().filter(|_| latest || newer.is_some()) else { continue };
            let version = version_info(
                &row,
                successor.map_or(row.period_start(clock), |it| clock.period_start(it.modified, it.index)),
            );
            let expiry = match newer {
                None => current_expiration(&rules, day, key.as_str(), version).map(|(time, _)| time),
                Some(newer) => noncurrent_expiration(&rules, day, key.as_str(), version, newer),
            };
            // An expired version is not worth moving, unless a lock may keep it.
            if expiry.is_some_and(|time| time <= now) && !row.has_lock() {
                continue;
            }
            let class = by_id(attributes.profile).filter(|_| attributes.headers.class.is_none());
            let class = class.map_or("", |profile| profile.class.as_str());
            let Some(to) = due_transition(&rules, (day, now), (key.as_str(), class), version, newer) else { continue };
            if let Some((id, _)) =
                profiles.iter().find(|(_, it)| it.class == to && it.geometry.tolerance() >= tolerance_min)
            {
                page.due.entry(*id).or_default().push_back((key, row.version));
            }
        }
        Ok(Page { next: listed.next.map(|after| Cursor { after: Some(after), previous }), ..page })
    }

    /// Changes the class of the versions whose extents all have the profile, and moves the extents of the others. Returns those, if
    /// any extent could move.
    async fn round(
        &self,
        bucket: BucketId,
        profile: ProfileId,
        mut versions: Versions,
        done: &mut Amount,
    ) -> Result<Versions, Interruption> {
        let stripes = &self.0.stripes;
        let (mut again, mut has_due, mut complete) = (Versions::new(), false, Vec::new());
        // The offset in the first version, and whether it has an outdated extent before that.
        let (mut at, mut is_outdated) = (0, false);
        while !versions.is_empty() {
            if let Some(reason) = self.0.wait_reason()? {
                return Err(Interruption::Waiting(reason));
            }
            // Wait for the rate limiter first, so that the view is not open meanwhile.
            if !self.0.admit(0).await {
                return Err(Interruption::Waiting(PAUSED));
            }
            let (view, started, mut batch) =
                (stripes.client.read().await.map_err(RepairError::from)?, self.0.clock.elapsed(), Batch::default());
            let target = self.0.target(bucket, profile)?.ok_or(Interruption::Waiting(NO_DRIVES))?;
            if stripes.topology.layout()?.lacks_drives(profile)
                || Headroom::of_profile(stripes, profile, 0)?.is_exhausted(target.geometry.positions())
            {
                return Err(Interruption::Waiting(NO_DRIVES));
            }
            while let Some((key, version)) = versions.pop_front() {
                if let Some(row) = query::version(&view, bucket, &key, VersionChoice::Exactly(version))? {
                    let before = batch.outdated;
                    let stopped = batch.add_version(&view, target, &key, &row, at)?;
                    is_outdated |= batch.outdated > before;
                    if let Some(offset) = stopped {
                        at = offset;
                        versions.push_front((key, version));
                        break;
                    } else if is_outdated {
                        again.push_back((key, version));
                    } else {
                        complete.push(Operation::Profile(ProfileChange::Transition { bucket, key, version, profile }));
                    }
                }
                (at, is_outdated) = (0, false);
            }
            has_due |= !batch.due.is_empty();
            done.bytes += self.0.move_extents(view, target, &batch).await?.ok_or(Interruption::Waiting(PAUSED))?.bytes;
            self.pause(started).await?;
        }
        if !complete.is_empty() {
            // A version that was deleted meanwhile is rejected.
            let outcomes = stripes.client.propose(complete).await.map_err(RepairError::from)?;
            done.chunks += outcomes.iter().filter(|outcome| **outcome == Outcome::Done).count() as u64;
        }
        Ok(if has_due { again } else { Versions::new() })
    }
}
