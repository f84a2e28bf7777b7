//! Targets and consumers: what a consumer has yet to deliver, how far it lags, and the replication status of a version.

use cairn_core::{BucketId, LogIndex, ObjectKey, VersionId, WallTime};
use cairn_state_machine::batch::RELEASE_0_4_VERSION;
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::change::{ChangeRow, end_of};
use cairn_state_machine::rows::clock::ClockRow;
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::rows::consumer::{Comparison, ConsumerRow, DifferenceKind, FailureRow};
use cairn_state_machine::rows::history::{HistoryRow, bucket_prefix};
use cairn_state_machine::rows::object::ObjectRow;
use cairn_state_machine::rows::quarantine::QuarantineRow;
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::rows::standby::Site;
use cairn_state_machine::rows::target::TargetRow;
use cairn_state_machine::{Row, RowError, RowSource, Table};

use super::changes::ChangeCursor;

pub fn targets<S: RowSource + ?Sized>(rows: &S) -> Result<Vec<(String, TargetRow)>, RowError> {
    TargetRow::all(rows)
}

/// A consumer's bucket and the name of its target.
pub type ConsumerId = (BucketId, String);

/// The consumers of one bucket, or of all.
pub fn consumers<S: RowSource + ?Sized>(
    rows: &S,
    bucket: Option<BucketId>,
) -> Result<Vec<(ConsumerId, ConsumerRow)>, RowError> {
    let prefix = bucket.map_or_else(|| vec![Table::Consumer as u8], |id| bucket_prefix(Table::Consumer, id));
    ConsumerRow::with_prefix(rows, &prefix)
}

/// The failures of a consumer, in key order.
pub fn failures<S: RowSource + ?Sized>(rows: &S, bucket: BucketId, target: &str) -> Result<Vec<FailureRow>, RowError> {
    let found = FailureRow::with_prefix(rows, &FailureRow::prefix(bucket, target))?;
    let mut failures: Vec<_> = found.into_iter().map(|(_, row)| row).collect();
    failures.sort_by(|a, b| a.key.cmp(&b.key));
    Ok(failures)
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Pending {
    /// The changes after the position, whether or not a rule selects them. After they are delivered, the cursor moves to `next`.
    Changes { changes: Vec<(VersionId, ChangeRow)>, next: VersionId },
    /// There is nothing to deliver, and no need to move the cursor.
    Idle,
    /// Changes were trimmed, or undone by a disaster recovery. After the gap is reported, the cursor moves to `next`.
    Gap { next: VersionId },
    /// The target was replaced by one that does not admit the bucket. Nothing may be sent to it.
    Revoked,
}

/// Up to `limit` changes after the position `after` that a consumer must deliver. `after` is the consumer's cursor, or a later
/// position if the worker has not stored all its progress yet. `consumer` must have been read from the same rows.
pub fn pending<S: RowSource + ?Sized>(
    rows: &S,
    (bucket, target, consumer): (BucketId, &str, &ConsumerRow),
    after: VersionId,
    limit: usize,
) -> Result<Pending, RowError> {
    if !TargetRow::get(rows, &target.to_owned())?.is_some_and(|it| it.admits(consumer.account, &consumer.bucket_name)) {
        return Ok(Pending::Revoked);
    }
    let closed = consumer.closed.unwrap_or(end_of(LogIndex(u64::MAX)));
    if after >= closed {
        return Ok(Pending::Idle);
    }
    let history = HistoryRow::get(rows, &bucket)?;
    if let Some(start) = history.as_ref().map(|it| it.feed_start()).filter(|start| after < *start) {
        return Ok(Pending::Gap { next: start.min(closed) });
    }
    // Report a disaster recovery as a gap, because the target may have received events for changes that were lost. After a change
    // of sites, it may also lack events. A consumer that replicates handles a recovery with `Rollback` instead.
    let mut gap = None;
    if !consumer.is_replication() {
        let recovery = RecoveryRow::get(rows, &())?.map(|it| it.generation);
        let failover = Site::read(rows)?.and_then(|site| site.forced);
        let switch = history.and_then(|history| history.tracking?.missed_events);
        let gaps = [recovery, failover, switch].into_iter().flatten().map(end_of);
        gap = gaps.filter(|start| after < *start && *start < closed).min();
    }
    let (mut cursor, mut changes) = (ChangeCursor::after(rows, bucket, after), Vec::new());
    while changes.len() < limit.max(1)
        && let Some(change) = cursor.advance()?.filter(|(position, _)| *position < gap.unwrap_or(closed))
    {
        changes.push(change);
    }
    Ok(match (changes.last(), gap, consumer.closed) {
        (Some(&(next, _)), ..) | (None, None, Some(next)) => Pending::Changes { changes, next },
        (None, Some(next), _) => Pending::Gap { next },
        (None, None, None) => Pending::Idle,
    })
}

/// The term with which the event for a gap that ends at `position` sorts before the bucket's later events, at either site of a pair.
pub fn term_of_gap<S: RowSource + ?Sized>(
    rows: &S,
    bucket: BucketId,
    position: VersionId,
) -> Result<Option<u64>, RowError> {
    let cluster = ClusterRow::require(rows, &())?;
    let has_terms = cluster.machine_version >= RELEASE_0_4_VERSION;
    let site = cluster.site.filter(|site| has_terms && site.is_primary() && site.state.term > 1);
    match ChangeCursor::after(rows, bucket, position).advance()? {
        Some((_, change)) if change.round.is_none() => Ok(change.term),
        _ => Ok(site.map(|site| site.state.term)),
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Lag {
    /// The changes after the cursor, counted up to the caller's limit.
    pub changes: u64,
    /// The time of the first change after the cursor.
    pub oldest: Option<WallTime>,
    /// Whether earlier changes were trimmed, and the consumer has yet to report that.
    pub in_gap: bool,
}

pub fn lag<S: RowSource + ?Sized>(
    rows: &S,
    (bucket, consumer): (BucketId, &ConsumerRow),
    limit: u64,
) -> Result<Lag, RowError> {
    let start = HistoryRow::get(rows, &bucket)?.map_or(consumer.cursor, |history| history.feed_start());
    let mut lag = Lag { in_gap: consumer.cursor < start, ..Lag::default() };
    let mut cursor = ChangeCursor::after(rows, bucket, consumer.cursor.max(start));
    let clock = ClockRow::read(rows)?;
    while lag.changes < limit
        && let Some((position, change)) = cursor.advance()?
    {
        (lag.changes, lag.oldest) =
            (lag.changes + 1, lag.oldest.or(Some(clock.corrected(change.time, position.index))));
    }
    Ok(lag)
}

/// The last recovery or detected rollback of the metadata. A replica may have received changes that this cluster has lost.
#[derive(Debug, Clone, Copy)]
pub struct Rollback {
    /// Every position from this index on was written after the rollback.
    before: LogIndex,
    /// The generation that the last recovery began, and when.
    pub recovery: Option<(LogIndex, WallTime)>,
    /// The log index that the last recovery restored.
    recovered: Option<LogIndex>,
}

impl Rollback {
    pub fn last<S: RowSource + ?Sized>(rows: &S) -> Result<Option<Self>, RowError> {
        let before = QuarantineRow::get(rows, &())?.unwrap_or_default().rollback_before;
        if before == LogIndex(0) {
            return Ok(None);
        }
        let row = RecoveryRow::get(rows, &())?;
        let recovered = row.as_ref().map(|it| it.recovered.index);
        Ok(Some(Self { before, recovery: row.map(|it| (it.generation, it.began)), recovered }))
    }

    /// Like [`Self::last`], but also counts a mismatch with this consumer's replica that release 0.2.0 recorded. A mismatch means
    /// that one of the two sites was rolled back or cloned.
    pub fn of_replica<S: RowSource + ?Sized>(rows: &S, consumer: &ConsumerRow) -> Result<Option<Self>, RowError> {
        let last = Self::last(rows)?;
        let Some(mismatch) = consumer.mismatch() else { return Ok(last) };
        let last = last.unwrap_or(Self { before: LogIndex(0), recovery: None, recovered: None });
        Ok(Some(Self { before: last.before.max(mismatch.index), ..last }))
    }

    /// Whether the last recovery is known to have lost the change at this position.
    pub fn has_undone(&self, position: VersionId) -> bool {
        let bounds = self.recovered.zip(self.recovery);
        bounds.is_some_and(|(recovered, (generation, _))| recovered < position.index && position.index < generation)
    }

    /// Whether the rollback happened after this position, so that later changes may have been lost.
    pub fn is_after(&self, position: VersionId) -> bool {
        position.index < self.before
    }

    /// Whether the change at `position`, which a replica has received, may have been lost in the rollback. If the rollback began
    /// no new generation, the indexes of the lost changes are used again, so this is true for every position.
    pub fn may_have_undone(&self, position: VersionId) -> bool {
        self.is_after(position) || self.recovery.is_none_or(|(generation, _)| generation != self.before)
    }
}

/// Whether the last comparison with the replica began before a metadata rollback. The replica's state is then unknown.
pub fn predates_rollback<S: RowSource + ?Sized>(rows: &S, consumer: &ConsumerRow) -> Result<bool, RowError> {
    let Some(pass) = &consumer.comparison else { return Ok(false) };
    Ok(Rollback::last(rows)?.is_some_and(|rollback| rollback.is_after(pass.id)))
}

/// Whether the replica must be compared again because, since the last comparison began, the metadata was rolled back, a time
/// correction may have extended Object Locks, or the target was replaced and may now name another bucket.
pub fn needs_comparison<S: RowSource + ?Sized>(
    rows: &S,
    (bucket, target): (BucketId, &str),
    consumer: &ConsumerRow,
) -> Result<bool, RowError> {
    let Some(pass) = &consumer.comparison else { return Ok(false) };
    let has_corrected_locks = ClockRow::read(rows)?.corrections.last().is_some_and(|last| pass.id.index < last.index)
        && BucketRow::get(rows, &bucket)?.is_some_and(|row| row.lock.is_some());
    let is_replaced = TargetRow::get(rows, &target.to_owned())?.is_some_and(|row| pass.id.index < row.changed);
    Ok(has_corrected_locks || is_replaced || predates_rollback(rows, consumer)?)
}

/// The replication status of a version, from best to worst. With several targets, a version has the worst of their statuses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReplicationStatus {
    Completed,
    Pending,
    Failed,
}

/// Whether a report-only comparison may have found this key missing or different: it lists the key, or its list is incomplete.
fn may_have_found(pass: &Comparison, key: &ObjectKey) -> bool {
    let mut listed = pass.differences.iter().filter(|difference| difference.kind != DifferenceKind::Extra);
    let is_complete = listed.clone().count() as u64 == pass.missing.saturating_add(pass.different);
    !pass.repair && (!is_complete || listed.any(|difference| difference.key.as_str() == key.as_str()))
}

/// The replication status of a version. `None` if no rule selects it, or if it is not the current version of its key.
pub fn replication_status<S: RowSource + ?Sized>(
    rows: &S,
    (bucket, key): (BucketId, &ObjectKey),
    version: &ObjectRow,
) -> Result<Option<ReplicationStatus>, RowError> {
    // Every object read calls this. Most buckets have no consumers, which one lookup shows more cheaply than the scan below.
    if HistoryRow::get(rows, &bucket)?.is_none_or(|history| history.consumed.is_none()) {
        return Ok(None);
    }
    let (mut status, revision) = (None, version.revision());
    for ((_, target), consumer) in consumers(rows, Some(bucket))? {
        if consumer.replication_rule(key.as_str(), Some(version)).is_none() {
            continue;
        }
        let awaits_comparison = consumer.running_comparison().is_some_and(|pass| {
            pass.repair && (pass.repeat || revision < pass.id && pass.after.as_deref() < Some(key.as_str()))
        });
        let may_differ =
            consumer.comparison.as_ref().is_some_and(|pass| revision < pass.id && may_have_found(pass, key));
        let has_failed =
            consumer.failures > 0 && FailureRow::get(rows, &FailureRow::id(bucket, &target, key))?.is_some();
        status = status.max(Some(if revision > consumer.cursor {
            ReplicationStatus::Pending
        } else if has_failed {
            ReplicationStatus::Failed
        } else if awaits_comparison
            || may_differ
            || consumer.unlisted_failures > 0
            || needs_comparison(rows, (bucket, &target), &consumer)?
        {
            // The replica may lack this version; for example, its key may be among the failures that were too many to list. When
            // in doubt, report `Pending`, because clients may delete an object once it is `Completed`.
            ReplicationStatus::Pending
        } else {
            ReplicationStatus::Completed
        }));
    }
    if status.is_some() && ObjectRow::get(rows, &(bucket, key.clone()))?.is_none_or(|it| it.revision() != revision) {
        return Ok(None);
    }
    Ok(status)
}
