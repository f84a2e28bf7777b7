//! Applies the transitions in lifecycle rules.
//!
//! ```text
//! daily, and when the rules change: a page of versions -> those that are due -> move their extents
//!                                                      -> a new view finds none left -> Transition: the class changes
//! ```
//!
//! A version thus reports its new class only when all its data has that profile. One whose shared extents would lose redundancy
//! keeps its class, and is examined again the next day.

use std::collections::{BTreeMap, VecDeque};

use cairn_core::{BucketId, ObjectKey, VersionId};
use cairn_jobs::{Context, JobError};
use cairn_metadata::query;
use cairn_metadata_jobs::{BucketVisitor, Due, Visited};
use cairn_repair::execute::move_extents::Batch;
use cairn_repair::status::jobs::{Amount, PAUSED, RepairJobKind};
use cairn_repair::{RepairError, RewriteContext};
use cairn_state_machine::operation::{ProfileChange, VersionChoice};
use cairn_state_machine::rows::lifecycle::due_transition;
use cairn_state_machine::rows::migration::Volume;
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::{Operation, Outcome, RowError, RowSource};
use tokio::time::Instant;

use crate::policy::{self, Policy};
use crate::versions::{Page, Version, VersionCursor};

/// One round moves the extents and the next finds that they have moved. A third is needed if compaction moved one in between.
const ROUNDS_MAX: usize = 4;

const NO_DRIVES: &str = "the target's drive class has too few drives or too little free space; see `cairn profile ls`";

pub(crate) struct Transition(pub RewriteContext);

type Versions = VecDeque<(ObjectKey, VersionId)>;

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

impl BucketVisitor for Transition {
    type Position = VersionCursor;

    async fn due(&mut self) -> Result<BTreeMap<BucketId, Due>, JobError> {
        Ok(policy::due(&self.0, |rule| rule.transitions.is_some())?)
    }

    async fn visit_page(
        &mut self,
        cx: &Context,
        bucket: BucketId,
        from: VersionCursor,
    ) -> Result<Visited<VersionCursor>, JobError> {
        match self.move_page(cx, bucket, from).await {
            Ok(Page { examined, next, .. }) => Ok(Visited::Page { examined, next }),
            Err(Interruption::Waiting(reason)) => Ok(Visited::Blocked(reason)),
            Err(Interruption::Failed(error)) => {
                self.0.status.record_failure(&error);
                Err(error.into())
            }
        }
    }

    fn publish(&self, left: Volume, blocked: Option<&str>) {
        self.0.publish(RepairJobKind::Transition, left.into(), blocked);
    }
}

/// The versions that are due, by their target.
fn due_versions(
    rows: &impl RowSource,
    policy: &Policy,
    versions: &[Version],
) -> Result<BTreeMap<ProfileId, Versions>, RowError> {
    let profiles = query::profiles(rows)?;
    let by_id = |wanted: ProfileId| profiles.iter().find(|(id, _)| *id == wanted).map(|(_, profile)| profile);
    // Object Lock may have been enabled, or a geometry changed, since the rules were accepted.
    let tolerance_min =
        by_id(ProfileId::STANDARD).filter(|_| policy.has_object_lock).map_or(0, |it| it.geometry.tolerance());
    let mut due = BTreeMap::<ProfileId, Versions>::new();
    for version in versions {
        let Version { key, row, newer, .. } = version;
        let Some((attributes, _)) = row.object() else { continue };
        // An expired version is not worth moving, unless a lock may keep it.
        if version.is_expired(policy) && !row.has_lock() {
            continue;
        }
        let class = by_id(attributes.profile).filter(|_| attributes.headers.class.is_none());
        let class = class.map_or("", |profile| profile.class.as_str());
        let to = due_transition(&policy.rules, (policy.day, policy.now), (key.as_str(), class), version.info(), *newer);
        let Some(to) = to else { continue };
        if let Some((id, _)) =
            profiles.iter().find(|(_, it)| it.class == to && it.geometry.tolerance() >= tolerance_min)
        {
            due.entry(*id).or_default().push_back((key.clone(), row.version));
        }
    }
    Ok(due)
}

impl Transition {
    async fn move_page(&self, cx: &Context, bucket: BucketId, from: VersionCursor) -> Result<Page, Interruption> {
        let Some((view, policy)) = Policy::open(&self.0, bucket).await? else { return Ok(Page::default()) };
        let started = Instant::now();
        let page = from.page(&view, &policy)?;
        let due = due_versions(&view, &policy, &page.versions)?;
        drop(view);
        cx.yield_to_clients(started).await;
        let mut done = Amount::default();
        for (profile, mut versions) in due {
            for _ in 0..ROUNDS_MAX {
                versions = self.round(cx, bucket, profile, versions, &mut done).await?;
            }
        }
        self.0.status.jobs().record_examined(
            RepairJobKind::Transition,
            page.examined.into(),
            done,
            self.0.clock.elapsed(),
        );
        Ok(page)
    }

    /// Changes the class of the versions whose extents all have the profile, and moves the extents of the others. Returns those, if
    /// any extent could move.
    async fn round(
        &self,
        cx: &Context,
        bucket: BucketId,
        profile: ProfileId,
        mut versions: Versions,
        done: &mut Amount,
    ) -> Result<Versions, Interruption> {
        let stripes = &self.0.stripes;
        let mut again = Versions::new();
        let mut has_due = false;
        let mut complete = Vec::new();
        // The offset in the first version, and whether it has an outdated extent before that.
        let mut at = 0;
        let mut is_outdated = false;
        while !versions.is_empty() {
            if let Some(reason) = self.0.wait_reason(cx)? {
                return Err(Interruption::Waiting(reason));
            }
            // Wait for the rate limiter first, so that the view is not open meanwhile.
            if !self.0.admit(0).await {
                return Err(Interruption::Waiting(PAUSED));
            }
            let view = stripes.client.read().await.map_err(RepairError::from)?;
            let started = Instant::now();
            let mut batch = Batch::default();
            let target = self.0.target(bucket, profile)?.ok_or(Interruption::Waiting(NO_DRIVES))?;
            if stripes.topology.layout()?.lacks_drives(profile)
                || self.0.lacks_space(profile, target.geometry.positions())?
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
            cx.yield_to_clients(started).await;
        }
        if !complete.is_empty() {
            // A version that was deleted meanwhile is rejected.
            let outcomes = stripes.client.propose(complete).await.map_err(RepairError::from)?;
            done.chunks += outcomes.iter().filter(|outcome| **outcome == Outcome::Done).count() as u64;
        }
        Ok(if has_due { again } else { Versions::new() })
    }
}
