//! Brings the replica of one key up to date, with retries. An attempt observes, decides, and makes at most one write.
//!
//! The write is conditional on what the attempt saw of the replica. A request that is delayed, for example because its worker has
//! been replaced, therefore cannot replace newer content.

use cairn_core::ObjectKey;
use cairn_metadata::query;
use cairn_s3_client::is_ambiguous;
use cairn_state_machine::Row;
use cairn_state_machine::rows::consumer::{DifferenceKind, FailureRow};

use super::Worker;
use super::decide::{Decision, Refusal, Trigger, decide};
use super::error::AttemptError;
use super::observe::{Cause, Observation};
use super::upload::{Condition, PART_BYTES};
use crate::backoff::{Attempt, Backoff};
use crate::error::{TargetError, WorkerError};
use crate::properties::to_remote;

/// A key that gets `Suspect` errors joins the failure list after this many attempts, if other keys were delivered meanwhile or it
/// is already on the list.
const SUSPECT_ATTEMPTS_MIN: u32 = 4;

/// The limit on a suspect key's attempts in all other cases. They take about ten minutes.
const SUSPECT_ATTEMPTS_MAX: u32 = 32;

const TWO_WAY: &str = "stopped, because the target's bucket has a replication rule of its own. Replication is one-way, and a \
                       replica cannot be a source: remove one of the two rules; see `cairn replication rm`";

/// A difference that was found, and whether it was repaired.
pub(super) type Finding = Option<(DifferenceKind, bool)>;

/// What the attempts for one key share.
struct Task<'k> {
    key: &'k ObjectKey,
    cause: Cause,
    has_object: bool,
    difference: Option<DifferenceKind>,
    permit: Option<Attempt<'k>>,
    /// The number of failed attempts for which it is unclear whether the key or the target was at fault.
    suspicions: u32,
    /// How many keys had been delivered when the first suspect attempt failed.
    delivered_before: Option<u64>,
}

#[derive(PartialEq, Eq)]
enum Outcome {
    UpToDate,
    Left,
    Failed(String),
}

impl Worker<'_> {
    /// Returns when the key needs nothing more or is listed as failed. It waits for a target that is down.
    pub(super) async fn replicate(&self, key: &ObjectKey, cause: Cause) -> Result<Finding, WorkerError> {
        let _lock = self.lock_key(key).await;
        let mut task = Task {
            key,
            cause,
            has_object: false,
            difference: None,
            permit: None,
            suspicions: 0,
            delivered_before: None,
        };
        let outcome = self.keep_trying(&mut task).await?;
        // If the target refused even the HEAD request, the difference is unknown, so presume one.
        let presumed = if task.has_object { DifferenceKind::Missing } else { DifferenceKind::Extra };
        let difference = task.difference.or(matches!(outcome, Outcome::Failed(_)).then_some(presumed));
        let finding = difference.map(|kind| (kind, outcome == Outcome::UpToDate));
        if cause.trigger == Trigger::Report {
            return Ok(finding);
        }
        Box::pin(self.discard_upload(key)).await?;
        // Retrying a failed key that has no local object deletes its replica, which the comparison itself may not be allowed to
        // do. So a comparison lists such a key as failed only if it has actually observed a difference.
        let may_be_retried =
            matches!(cause.trigger, Trigger::Change | Trigger::Retry) || task.has_object || task.difference.is_some();
        match outcome {
            Outcome::UpToDate => self.reporter.settle(key, None),
            Outcome::Failed(reason) if may_be_retried => {
                self.reporter.settle(key, Some(FailureRow::new(key.clone(), cause.position, reason)));
            }
            Outcome::Left | Outcome::Failed(_) => {}
        }
        Ok(finding)
    }

    async fn keep_trying<'k>(&'k self, task: &mut Task<'k>) -> Result<Outcome, WorkerError> {
        let mut backoff = Backoff::new(self.deps.entropy.clone());
        while let Some(size) = self.selected_size(task.key)? {
            task.has_object = size.is_some();
            let place = self.window.enter(size.filter(|_| task.cause.trigger != Trigger::Report).unwrap_or(0)).await;
            task.permit = Some(self.target.breaker.admit().await);
            let result = match Box::pin(self.attempt(task)).await {
                Err(error) => Err(Box::pin(self.diagnose(task, error)).await?),
                outcome => outcome,
            };
            let is_unavailable = matches!(result, Err(AttemptError::Unavailable(_)));
            match task.permit.take() {
                Some(permit) if is_unavailable => permit.failed(),
                Some(permit) => permit.succeeded(),
                None => {}
            }
            place.leave(is_unavailable);
            match result {
                Ok(outcome) => {
                    self.reporter.clear_error();
                    return Ok(outcome);
                }
                Err(AttemptError::Permanent(reason) | AttemptError::NoObjectLock(reason)) => {
                    return Ok(Outcome::Failed(reason));
                }
                Err(AttemptError::Raced) => {}
                Err(AttemptError::Unavailable(reason)) => self.reporter.failed(reason),
                Err(AttemptError::Suspect(reason)) => self.reporter.failed(format!("{}: {reason}", task.key.as_str())),
                Err(AttemptError::Worker(error)) => return Err(error),
            }
            backoff.wait().await;
        }
        Ok(Outcome::UpToDate)
    }

    /// Returns `None` if no rule selects the key, and otherwise the size of its object, if it has one.
    fn selected_size(&self, key: &ObjectKey) -> Result<Option<Option<u64>>, WorkerError> {
        let view = self.deps.client.read_stale();
        let newest = query::newest(&view, self.id.0, key)?;
        let is_selected = self.row(&view)?.replication_rule(key.as_str(), newest.as_ref()).is_some();
        Ok(is_selected.then(|| Some(newest?.object()?.0.size)))
    }

    /// Determines whether the key or the target caused an error. A key is recorded as failed only if the target works.
    async fn diagnose(&self, task: &mut Task<'_>, mut error: AttemptError) -> Result<AttemptError, WorkerError> {
        if let AttemptError::Suspect(reason) = &error {
            task.suspicions += 1;
            let delivered = self.reporter.delivered_total();
            let others_succeed = delivered > *task.delivered_before.get_or_insert(delivered);
            let failure_id = FailureRow::id(self.id.0, &self.id.1, task.key);
            let is_listed = FailureRow::get(&self.deps.client.read_stale(), &failure_id)?.is_some();
            let limit = if others_succeed || is_listed { SUSPECT_ATTEMPTS_MIN } else { SUSPECT_ATTEMPTS_MAX };
            if task.suspicions >= limit {
                error = AttemptError::Permanent(reason.clone());
            }
        }
        // Check the target itself, because a failed HEAD does not show whether the credentials or the bucket are the cause.
        if matches!(error, AttemptError::Permanent(_) | AttemptError::Suspect(_))
            && let Err(error) = self.remote.check().await
        {
            task.suspicions = 0;
            return Ok(AttemptError::Unavailable(error.to_string()));
        }
        Ok(error)
    }

    async fn attempt(&self, task: &mut Task<'_>) -> Result<Outcome, AttemptError> {
        let key = task.key;
        // If the target may normalize this key into another one, send no request, not even a HEAD. The request could reach an
        // object that the writer of this key is not allowed to change.
        if is_ambiguous(key.as_str()) && !self.remote.has_opaque_keys().await? {
            return Ok(match self.selected_size(key)?.flatten() {
                Some(_) => Outcome::Failed("the target may take this key for another one; rename it".into()),
                None => Outcome::UpToDate,
            });
        }
        let Some(seen) = self.observe(key, task.cause).await? else { return Ok(Outcome::UpToDate) };
        let difference = Some(match (seen.evidence.has_object, &seen.remote) {
            (false, _) => DifferenceKind::Extra,
            (true, None) => DifferenceKind::Missing,
            (true, Some(_)) => DifferenceKind::Different,
        });
        match decide(seen.evidence) {
            Decision::Done => Ok(Outcome::UpToDate),
            Decision::Skip => Ok(Outcome::Left),
            Decision::Leave => {
                task.difference = difference;
                if let (Trigger::Report, Some(remote)) = (task.cause.trigger, &seen.remote) {
                    self.plan.add(key, remote);
                }
                Ok(Outcome::Left)
            }
            Decision::Write => {
                task.difference = difference;
                self.write(task, &seen).await.map(|()| Outcome::UpToDate)
            }
            Decision::ExtendLock => self.extend_lock(task, &seen).await.map(|()| Outcome::UpToDate),
            Decision::Fail(refusal) => {
                task.difference = difference;
                Ok(Outcome::Failed(self.explain(refusal)?))
            }
            Decision::Stop => Err(WorkerError::from(TargetError::invalid(TWO_WAY)).into()),
        }
    }

    async fn write(&self, task: &mut Task<'_>, seen: &Observation) -> Result<(), AttemptError> {
        let key = task.key;
        let condition = Condition::of(seen.remote.as_ref());
        let bytes = match seen.local.version(key).zip(seen.local.properties.clone()) {
            Some((version, properties)) => {
                // Release the circuit breaker's permit before a long upload. If this attempt is the breaker's probe, all other
                // keys wait for it.
                if let Some(permit) = task.permit.take_if(|_| version.2.size > PART_BYTES) {
                    permit.succeeded();
                }
                self.upload(version, properties, &condition).await?
            }
            None => condition.send(|headers| self.remote.delete(key.as_str(), headers)).await.map(|()| 0)?,
        };
        self.reporter.delivered(bytes);
        Ok(())
    }

    async fn extend_lock(&self, task: &mut Task<'_>, seen: &Observation) -> Result<(), AttemptError> {
        let version = seen.remote.as_ref().and_then(|remote| remote.version.as_deref());
        let Some((wanted, version)) = seen.local.corrected.zip(version) else { return Ok(()) };
        match self.remote.put_retention(task.key.as_str(), version, to_remote(wanted)).await {
            Err(error) if error.lacks_object_lock => Ok(()),
            result => {
                task.difference = Some(DifferenceKind::Different);
                Ok(result?)
            }
        }
    }

    fn explain(&self, refusal: Refusal) -> Result<String, WorkerError> {
        let (bucket, target) = &self.id;
        let bucket = query::bucket_label(&self.deps.client.read_stale(), *bucket)?;
        let advice = format!("Copy it back, or discard it with `cairn replication verify {bucket} {target} --repair`");
        Ok(match refusal {
            Refusal::LockAhead => {
                "its retention was extended while the clocks were ahead; run `cairn raft confirm-clock`".to_owned()
            }
            Refusal::Lost => {
                format!("the replica has a later change, which this cluster may have lost in a rollback. {advice}")
            }
            Refusal::Foreign => format!("the replica has an object from another writer, which may be newer. {advice}"),
        })
    }
}
