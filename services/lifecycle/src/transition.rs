//! Applies the transitions in lifecycle rules.
//!
//! ```text
//! daily, and when the rules change: pages of versions -> those that are due -> move their extents
//!                                                      -> a new view finds none left -> Transition: the class changes
//! ```
//!
//! A version thus reports its new class only when all its data has that profile. A version whose shared extents would lose
//! redundancy keeps its class, and is examined again the next day. A version in a degraded stripe is examined again when the
//! drives change. A transition to an instant access class that has no profile moves nothing, and only changes the name that the
//! version reports.

mod interrupted;
mod remote;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use cairn_core::units::MIB;
use cairn_core::{BucketId, ObjectKey, VersionId};
use cairn_jobs::{Context, JobError};
use cairn_metadata::query;
use cairn_metadata_jobs::{BucketVisitor, Due, Visited};
use cairn_offsite::{BackupError, Offsite};
use cairn_repair::execute::move_extents::{NO_TARGET, SkippedExtents};
use cairn_repair::execute::pipeline::{Pipeline, next_step_size};
use cairn_repair::status::jobs::{Amount, RepairJobKind};
use cairn_repair::{RepairError, RewriteContext};
use cairn_state_machine::operation::{ProfileChange, VersionChoice};
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::lifecycle::{LifecycleRule, due_transition};
use cairn_state_machine::rows::migration::Volume;
use cairn_state_machine::rows::profile::{INSTANT_ACCESS_CLASSES, ProfileId, ProfileRow};
use cairn_state_machine::{Operation, Outcome, Row, RowError, RowSource};
use tokio::time::Instant;

use crate::policy::{self, Policy};
use crate::versions::{PAGE, Version, VersionCursor};

/// Limits the rounds for one set of versions. Normally the first round moves their extents, and the second finds that they have
/// moved. More are needed if compaction moved an extent in between, or if the extents had to be fetched from the external backup.
const ROUNDS_MAX: usize = 4;

const NO_DRIVES: &str = "the target's drive class has too few drives or too little free space; see `cairn profile ls`";

const SETTINGS_CHANGED: &str = "the settings of the bucket have changed, and are read again shortly";

/// Bounds the keys that a step has in memory.
const STEP_PAGES_MAX: usize = 256;

/// A step stops reading pages of versions once it has examined this many bytes of objects per concurrent rewrite.
const STEP_BYTES_PER_SLOT: u64 = 256 * MIB;

pub(crate) struct Transition {
    context: RewriteContext,
    offsite: Arc<Offsite>,
    skipped: SkippedExtents,
    pages_per_step: usize,
}

#[derive(Default)]
struct Round {
    /// The versions that had extents left to move, and are examined again in the next round.
    again: Versions,
    /// The operations that change the class of the versions without outdated extents.
    complete: Vec<Operation>,
    has_moves: bool,
    skipped: u64,
}

type Versions = VecDeque<(ObjectKey, VersionId)>;

/// Why a walk stops for now. It resumes at the same page.
#[derive(Debug, thiserror::Error)]
enum Interruption {
    #[error("{0}")]
    Waiting(&'static str),
    #[error(transparent)]
    Failed(#[from] RepairError),
    #[error(transparent)]
    Remote(#[from] BackupError),
}

impl From<RowError> for Interruption {
    fn from(error: RowError) -> Self {
        Self::Failed(error.into())
    }
}

impl BucketVisitor for Transition {
    type Position = VersionCursor;

    async fn due(&mut self) -> Result<BTreeMap<BucketId, Due>, JobError> {
        let mut due = policy::due(&self.context, has_transitions)?;
        for bucket in self.skipped.refresh(|bucket| due.contains_key(bucket), &self.context.status.unavailable()) {
            due.entry(bucket).and_modify(|due| due.period = None);
        }
        Ok(due)
    }

    async fn visit_page(
        &mut self,
        cx: &Context,
        bucket: BucketId,
        from: VersionCursor,
    ) -> Result<Visited<VersionCursor>, JobError> {
        match self.move_pages(cx, bucket, from).await {
            Ok(visited) => Ok(visited),
            Err(Interruption::Waiting(reason)) => Ok(Visited::Blocked(reason)),
            Err(Interruption::Remote(error)) => Err(error.into()),
            Err(Interruption::Failed(error)) => {
                self.context.status.record_failure(&error);
                Err(error.into())
            }
        }
    }

    fn publish(&self, left: Volume, blocked: Option<&str>) {
        if left.versions > 0 {
            self.context.publish(RepairJobKind::Transition, left.into(), blocked);
        } else {
            let skipped = Amount { chunks: self.skipped.count(), bytes: 0 };
            self.context.publish(RepairJobKind::Transition, skipped, self.wait_reason());
        }
    }

    fn wait_reason(&self) -> Option<&'static str> {
        self.skipped.wait_reason()
    }
}

fn has_transitions(rule: &LifecycleRule) -> bool {
    rule.transitions.is_some()
}

#[derive(Default)]
struct DueVersions {
    /// The versions whose data must move, by their target.
    moves: BTreeMap<ProfileId, Versions>,
    renames: Vec<Operation>,
}

fn due_versions(rows: &impl RowSource, policy: &Policy, versions: &[Version]) -> Result<DueVersions, RowError> {
    let profiles = query::storage_classes(rows)?;
    let by_id = |wanted: ProfileId| profiles.iter().find(|(id, _)| *id == wanted).map(|(_, profile)| profile);
    // Check again which storage classes the bucket may use: its Object Lock setting or a profile's geometry may have changed
    // since the rules were accepted.
    let mut targets = BTreeMap::new();
    let bucket = BucketRow::get(rows, &policy.bucket)?;
    let forbids_remote = bucket.as_ref().is_some_and(|row| row.allows_remote == Some(false));
    for (id, profile) in profiles.iter().filter(|(_, profile)| !(forbids_remote && profile.is_remote())) {
        if !policy.has_object_lock || profile.suits_object_lock(rows)? {
            targets.insert(profile.class.as_str(), *id);
        }
    }
    let has_no_profile = |class: &&str| profiles.iter().all(|(_, profile)| profile.class != *class);
    let mut due = DueVersions::default();
    let has_offloaded = bucket.is_some_and(|row| row.has_offloaded.is_some());
    for version in versions {
        let Version { key, row, newer, .. } = version;
        let Some((attributes, content)) = row.object() else { continue };
        // An expired version is not worth moving, unless a lock may keep it.
        if version.is_expired(policy) && !row.has_lock() {
            continue;
        }
        let class = by_id(attributes.profile).filter(|_| attributes.headers.class.is_none());
        let is_local = class.is_some_and(|profile| !profile.is_remote());
        // A version may carry just the name of a class that had no profile. If a profile has been created with that name since,
        // ignore the version's name, so that its data is still moved to that profile.
        let name = attributes.headers.class.as_deref().filter(has_no_profile);
        let class = class.map(|profile| profile.class.as_str()).or(name).unwrap_or_default();
        let time = (policy.day, policy.now);
        let mut to = due_transition(&policy.rules, time, (key.as_str(), class), version.info(), *newer);
        // An interrupted transition to a remote class can leave some of a version's data remote, while the version keeps its
        // local class. If the rules now want it in that local class, move the data back.
        if has_offloaded
            && is_local
            && due_transition(&policy.rules, time, (key.as_str(), ""), version.info(), *newer) == Some(class)
            && interrupted::has_remote_data(rows, content)?
        {
            to = Some(class);
        }
        if let Some(id) = to.and_then(|to| targets.get(to)) {
            due.moves.entry(*id).or_default().push_back((key.clone(), row.version));
        } else if let Some(class) = to.filter(|to| INSTANT_ACCESS_CLASSES.contains(to) && has_no_profile(to))
            // Never give a version in a remote class another class name: the name tells users where the only copy of the data is.
            && by_id(attributes.profile).is_some_and(|profile| !profile.is_remote())
        {
            let (bucket, key, version) = (policy.bucket, key.clone(), row.version);
            due.renames.push(Operation::Profile(ProfileChange::RenameClass {
                bucket,
                key,
                version,
                class: class.into(),
            }));
        }
    }
    Ok(due)
}

impl Transition {
    pub fn new(context: RewriteContext, offsite: Arc<Offsite>) -> Self {
        Self { context, offsite, skipped: SkippedExtents::default(), pages_per_step: 1 }
    }

    /// Does one step of the walk. If the first page has versions to move, it reads several more pages before moving them, because
    /// one page of small versions does not fill a stripe.
    async fn move_pages(
        &mut self,
        cx: &Context,
        bucket: BucketId,
        from: VersionCursor,
    ) -> Result<Visited<VersionCursor>, Interruption> {
        let RewriteContext { status, clock, rewriter, .. } = &self.context;
        let started = Instant::now();
        let unavailable = status.unavailable();
        let bytes_max = STEP_BYTES_PER_SLOT * rewriter.window()? as u64;
        let mut due = BTreeMap::<ProfileId, Versions>::new();
        let mut examined = Amount::default();
        let mut first_due = 0;
        let mut pages = 0;
        let mut first_policy = None;
        let mut next = Some(from);
        while let Some(from) = next.take_if(|_| pages < self.pages_per_step && examined.bytes < bytes_max) {
            let Some((view, policy)) = Policy::open(&self.context, bucket).await? else {
                due.clear();
                break;
            };
            let reading = Instant::now();
            let page = from.page(&view, &policy, has_transitions)?;
            let DueVersions { moves, renames } = due_versions(&view, &policy, &page.versions)?;
            for (profile, versions) in moves {
                due.entry(profile).or_default().extend(versions);
            }
            drop(view);
            if !renames.is_empty() {
                // Rejections can be ignored: they concern versions that were deleted meanwhile.
                self.context.stripes.client.propose(renames).await.map_err(RepairError::from)?;
            }
            examined.add(page.examined.into());
            next = page.next;
            cx.yield_to_clients(reading).await;
            if due.is_empty() {
                first_due = policy.first_day(page.versions.iter().filter_map(|it| it.next_transition(&policy)));
                break;
            }
            pages += 1;
            first_policy.get_or_insert(policy);
        }
        let mut skipped = 0;
        for (profile, versions) in due {
            let policy = first_policy.as_ref().expect("a page has found these versions");
            let mut round = self.round(cx, policy, profile, versions).await?;
            for _ in 1..ROUNDS_MAX {
                if round.has_moves {
                    round = self.round(cx, policy, profile, round.again).await?;
                }
            }
            skipped += round.skipped;
        }
        status.jobs().record_examined(RepairJobKind::Transition, examined, Amount::default(), clock.elapsed());
        self.skipped.record(bucket, unavailable, skipped, next.is_none());
        if pages > 0 && next.is_some() {
            self.pages_per_step = next_step_size(pages, started.elapsed()).min(STEP_PAGES_MAX);
        }
        Ok(Visited::Page { examined: Volume { versions: examined.chunks, bytes: examined.bytes }, next, first_due })
    }

    /// Changes the class of the versions whose extents all have the profile, and moves the extents of the others.
    async fn round(
        &self,
        cx: &Context,
        policy: &Policy,
        profile: ProfileId,
        versions: Versions,
    ) -> Result<Round, Interruption> {
        let RewriteContext { stripes, status, clock, .. } = &self.context;
        // This linearizable read also ensures that the stale reads below include the moves of the previous round.
        let target = ProfileRow::get(&stripes.client.read().await.map_err(RepairError::from)?, &profile)?;
        let mut pipeline = Pipeline::new(&self.context, RepairJobKind::Transition);
        let mut round = if target.is_some_and(|target| target.is_remote()) {
            self.offload(cx, policy, profile, versions.clone()).await
        } else {
            self.start_moves(cx, &mut pipeline, policy, profile, versions.clone()).await
        };
        let record =
            |done| status.jobs().record_examined(RepairJobKind::Transition, Amount::default(), done, clock.elapsed());
        record(Amount { chunks: 0, ..pipeline.finish().await? });
        let complete = if let Ok(round) = &mut round {
            std::mem::take(&mut round.complete)
        } else {
            let view = stripes.client.read().await.map_err(RepairError::from)?;
            interrupted::completed(&view, policy.bucket, profile, versions).await?
        };
        for operations in complete.chunks(PAGE) {
            // The operation is rejected if the version was deleted meanwhile, which can be ignored.
            let outcomes = stripes.client.propose_slice(operations).await.map_err(RepairError::from)?;
            record(Amount::of(outcomes.iter().filter(|outcome| **outcome == Outcome::Done).count(), 0));
        }
        round
    }

    async fn start_moves(
        &self,
        cx: &Context,
        pipeline: &mut Pipeline<'_>,
        policy: &Policy,
        profile: ProfileId,
        mut versions: Versions,
    ) -> Result<Round, Interruption> {
        let stripes = &self.context.stripes;
        let bucket = policy.bucket;
        let mut round = Round::default();
        // How far the first of `versions` has been examined, and whether it had an outdated extent so far.
        let mut at = 0;
        let mut is_outdated = false;
        while !versions.is_empty() {
            if let Some(reason) = self.context.wait_reason(cx)? {
                return Err(Interruption::Waiting(reason));
            }
            let target = self.context.target(bucket, profile)?.ok_or(Interruption::Waiting(NO_TARGET))?;
            if stripes.topology.layout()?.lacks_drives(profile)
                || self.context.lacks_space(profile, target.geometry.positions())?
            {
                return Err(Interruption::Waiting(NO_DRIVES));
            }
            let view = stripes.client.read_stale();
            if !policy.is_current(&view)? {
                return Err(Interruption::Waiting(SETTINGS_CHANGED));
            }
            let mut batch = self.context.new_batch(target)?;
            while let Some((key, version)) = versions.pop_front() {
                if let Some(row) = query::version(&view, bucket, &key, VersionChoice::Exactly(version))? {
                    let before = (batch.outdated, batch.remote.len());
                    let stopped = batch.add_version(&view, target, &key, &row, at)?;
                    is_outdated |= (batch.outdated, batch.remote.len()) != before;
                    if let Some(offset) = stopped {
                        at = offset;
                        versions.push_front((key, version));
                        break;
                    } else if is_outdated {
                        round.again.push_back((key, version));
                    } else {
                        let change = ProfileChange::Transition { bucket, key, version, profile };
                        round.complete.push(Operation::Profile(change));
                    }
                }
                (at, is_outdated) = (0, false);
            }
            drop(view);
            round.has_moves |= !batch.due.is_empty() || !batch.remote.is_empty();
            if !batch.remote.is_empty()
                && let Some(reason) = self.offsite.fetch_remote(cx, &batch.remote).await?
            {
                return Err(Interruption::Waiting(reason));
            }
            round.skipped += batch.skipped;
            if let Some(reason) = pipeline.start_batch(target, batch).await? {
                return Err(Interruption::Waiting(reason));
            }
            tokio::task::yield_now().await;
        }
        Ok(round)
    }
}
