//! Keeps a bucket's consumers in step with its configuration, and records their progress (invariant 26).
//!
//! ```text
//! a rule names the target --> open --Advance--> open --no rule names it--> removed
//!                                                 +--DeleteBucket--> closed --Advance to the end, or Clear--> removed
//! ```
//! After each change, the lowest cursor is copied to the bucket's history row, where writes and trimming see it.

use std::collections::BTreeMap;
use std::rc::Rc;

use cairn_core::{BucketId, LogIndex, VersionId};

use crate::apply::context::Context;
use crate::apply::transaction::{Stop, Transaction, malformed, unknown};
use crate::apply::{bucket, clock, history, session, target};
use crate::arithmetic::{Arithmetic, total};
use crate::operation::{ComparisonStep, ConsumerChange, ConsumerProgress, PROGRESS_KEYS_MAX};
use crate::outcome::{Outcome, Rejection};
use crate::row::{Row, Table};
use crate::rows::change::ChangeRow;
use crate::rows::config::{BucketConfig, ConfigKind};
use crate::rows::consumer::{
    BUCKET_FAILURES_MAX, CONSUMERS_MAX, Comparison, ComparisonCause, ConsumerError, ConsumerRow, DIFFERENCES_BYTES_MAX,
    DIFFERENCES_MAX, Difference, DifferenceKind, FAILURES_MAX, FailureRow, REASON_BYTES_MAX, ReplicaUpload, Rules,
};
use crate::rows::history::{HistoryRow, bucket_prefix};
use crate::rows::quarantine::QuarantineRow;
use crate::rows::replica_marker::{ReplicaMarker, WITNESSES_MAX};
use crate::rows::session::Lease;
use crate::rows::target::TargetKind;
use crate::rows::target::{TargetRow, validate_target_name};

type Id = (BucketId, String);

fn of_bucket(rows: &mut Transaction<'_>, bucket: BucketId) -> Result<Vec<(Id, Rc<ConsumerRow>)>, Stop> {
    let consumers = rows.all::<ConsumerRow>(&bucket_prefix(Table::Consumer, bucket))?;
    consumers.into_iter().map(|(key, row)| Ok((ConsumerRow::parse_key(&key)?, row))).collect()
}

fn rules_by_target(config: Option<&BucketConfig>) -> BTreeMap<String, Rules> {
    fn group<'r, R: Clone + 'r>(
        rules: impl Iterator<Item = (&'r String, &'r R)>,
        wrap: fn(Vec<R>) -> Rules,
    ) -> BTreeMap<String, Rules> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        rules.for_each(|(target, rule)| groups.entry(target).or_default().push(rule.clone()));
        groups.into_iter().map(|(target, rules)| (target.clone(), wrap(rules))).collect()
    }
    match config {
        Some(BucketConfig::Notification(rules)) => group(rules.iter().map(|it| (&it.target, it)), Rules::Notification),
        Some(BucketConfig::Replication(replication)) => {
            group(replication.rules.iter().filter(|it| it.enabled).map(|it| (&it.target, it)), Rules::Replication)
        }
        _ => BTreeMap::new(),
    }
}

/// Updates the bucket's consumers to match a new notification or replication configuration. Consumers that remain keep their
/// cursors.
pub(crate) fn configure(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    (bucket, kind): (BucketId, ConfigKind),
    config: Option<&BucketConfig>,
) -> Result<(), Stop> {
    if !matches!(kind, ConfigKind::Notification | ConfigKind::Replication) {
        return Ok(());
    }
    let (is_replication, now) = (kind == ConfigKind::Replication, context.version());
    let (bucket_row, mut wanted) = (bucket::usable(rows, bucket)?, rules_by_target(config));
    let comparison = is_replication.then(|| new_comparison(context, ComparisonCause::Configured, true));
    let existing = of_bucket(rows, bucket)?;
    let mut count = existing.len();
    for (id, row) in existing.into_iter().filter(|(_, row)| row.is_replication() == is_replication) {
        match wanted.remove(&id.1) {
            Some(rules) if rules == row.rules && row.closed.is_none() => {}
            Some(rules) => {
                let (bucket_name, comparison) = (bucket_row.name.clone(), comparison.clone());
                let row =
                    ConsumerRow { bucket_name, rules, configured: now, closed: None, comparison, ..(*row).clone() };
                rows.put(&id, row)?;
            }
            None if row.closed.is_some() => {}
            None => {
                remove(rows, &id)?;
                count.decrease(1)?;
            }
        }
    }
    if count + wanted.len() > CONSUMERS_MAX {
        return Err(Rejection::LimitExceeded { what: "targets of a bucket".into(), limit: CONSUMERS_MAX as u64 }.into());
    }
    for (name, rules) in wanted {
        validate_target_name(&name).map_err(malformed)?;
        target::acquire(rows, &name, &bucket_row, TargetKind::of_consumer(is_replication))?;
        if is_replication {
            target::reserve(rows, &name, &bucket_row)?;
        }
        let row = ConsumerRow {
            bucket_name: bucket_row.name.clone(),
            account: bucket_row.account(),
            rules,
            created: now,
            configured: now,
            cursor: now,
            closed: None,
            delivered: 0,
            bytes: 0,
            last_delivery: None,
            error: None,
            gaps: 0,
            last_gap: None,
            failures: 0,
            unlisted_failures: 0,
            retry: None,
            comparison: comparison.clone(),
            marker: None,
            worker: None,
            uploads: None,
        };
        rows.put(&(bucket, name), row)?;
    }
    publish_cursor(rows, context, bucket)
}

/// When a bucket is deleted, marks its notification consumers that have undelivered events as closed. Other consumers are removed
/// with their configuration: replication must not compare a bucket that does not exist.
pub(crate) fn close(rows: &mut Transaction<'_>, context: &Context<'_>, bucket: BucketId) -> Result<(), Stop> {
    for (id, row) in of_bucket(rows, bucket)? {
        let (prefix, from) = (bucket_prefix(Table::Change, bucket), ChangeRow::key_after(bucket, row.cursor));
        let is_behind = row.cursor < rows.require::<HistoryRow>(&bucket)?.feed_start()
            || !rows.first_from::<ChangeRow>(&prefix, &from, 1)?.is_empty();
        if is_behind && !row.is_replication() {
            rows.put(&id, ConsumerRow { closed: row.closed.or(Some(context.version())), ..(*row).clone() })?;
        }
    }
    Ok(())
}

fn remove(rows: &mut Transaction<'_>, id: &Id) -> Result<(), Stop> {
    remove_failures(rows, id)?;
    target::release(rows, &id.1)?;
    rows.remove::<ConsumerRow>(id)
}

fn remove_failures(rows: &mut Transaction<'_>, (bucket, target): &Id) -> Result<(), Stop> {
    let keys = rows.keys::<FailureRow>(&FailureRow::prefix(*bucket, target), FAILURES_MAX as usize)?;
    keys.iter().try_for_each(|key| rows.remove_at::<FailureRow>(key))
}

fn publish_cursor(rows: &mut Transaction<'_>, context: &Context<'_>, bucket: BucketId) -> Result<(), Stop> {
    let lowest = of_bucket(rows, bucket)?.iter().map(|(_, row)| row.cursor).min();
    if rows.get::<HistoryRow>(&bucket)?.and_then(|history| history.consumed) != lowest {
        history::update(rows, context, bucket, |history| history.consumed = lowest)?;
    }
    Ok(())
}

pub(crate) fn change(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    id: &Id,
    change: &ConsumerChange,
) -> Result<Outcome, Stop> {
    let mut row = match (rows.get::<ConsumerRow>(id)?, change) {
        (Some(row), _) => Rc::unwrap_or_clone(row),
        (None, ConsumerChange::Advance(_)) => return Err(Rejection::Conflict.into()),
        (None, _) => return Err(unknown("consumer")),
    };
    match change {
        ConsumerChange::Advance(progress) => advance(rows, context, (id, &mut row), progress)?,
        ConsumerChange::Clear => {
            remove_failures(rows, id)?;
            (row.failures, row.unlisted_failures, row.last_gap, row.retry) = (0, 0, None, None);
            row.cursor = row.closed.unwrap_or(row.cursor);
        }
        _ if !row.is_replication() => return Err(malformed("only replication can be retried or compared")),
        ConsumerChange::RetryFailures => {
            row.retry = Some(context.version());
            if row.unlisted_failures > 0 {
                // Some failed keys are not listed, so only a comparison can find them. Start it as `Gap`: a repairing `Verify`
                // comparison may overwrite what others wrote to the replica, and needs an operator's confirmation.
                require_repair(&mut row, context, ComparisonCause::Gap, None);
            }
        }
        ConsumerChange::Compare { .. } | ConsumerChange::CompareListings { .. }
            if row.running_comparison().is_some_and(|running| running.repair) =>
        {
            return Err(Rejection::ComparisonRunning.into());
        }
        ConsumerChange::Compare { repair } => {
            start_comparison(&mut row, context, ComparisonCause::Verify, *repair, None)
        }
        ConsumerChange::CompareListings { repair } => {
            // A target that has failed may have lost what it had received, so do not rely on listings after an error.
            let trust = trust(rows, (id, &row), row.cursor)?.filter(|_| row.error.is_none());
            start_comparison(&mut row, context, ComparisonCause::Verify, *repair, trust);
        }
        ConsumerChange::Claim => row.worker = context.session,
        ConsumerChange::SetUploads(uploads) => {
            check_worker(rows, context, &row)?;
            if !ReplicaUpload::are_bounded(uploads) {
                return Err(Rejection::TooLarge.into());
            }
            row.uploads = (!uploads.is_empty()).then(|| uploads.clone());
        }
        ConsumerChange::CompareLocks => start_comparison(&mut row, context, ComparisonCause::Configured, true, None),
        ConsumerChange::SetWitnesses(witnesses) => {
            check_worker(rows, context, &row)?;
            row.marker.get_or_insert_default().witnesses = witnesses.iter().take(WITNESSES_MAX).cloned().collect();
        }
        ConsumerChange::LostWitness => {
            check_worker(rows, context, &row)?;
            let marker = row.marker.get_or_insert_default();
            marker.witnesses.clear();
            marker.record_mismatch(None, context.index);
            record_gap(&mut row, context, None);
        }
        ConsumerChange::AnnounceMarker(token) => {
            check_worker(rows, context, &row)?;
            row.marker.get_or_insert_default().announce(*token);
        }
        ConsumerChange::FoundMarker { token, is_explained } => {
            check_worker(rows, context, &row)?;
            let mut marker = row.marker.take().unwrap_or_default();
            if !is_explained && !marker.expects(*token) {
                marker.record_mismatch(*token, context.index);
                record_gap(&mut row, context, None);
            }
            row.marker = Some(ReplicaMarker { current: *token, pending: Vec::new(), ..marker });
        }
    }
    if row.closed.is_some_and(|closed| row.cursor >= closed) { remove(rows, id) } else { rows.put(id, row) }?;
    publish_cursor(rows, context, id.0).map(|()| Outcome::Done)
}

fn check_worker(rows: &mut Transaction<'_>, context: &Context<'_>, row: &ConsumerRow) -> Result<(), Stop> {
    match row.worker {
        None => session::check_lease(rows, context, Lease::Events),
        worker if worker == context.session => Ok(()),
        Some(_) => Err(Rejection::LeaseHeld.into()),
    }
}

fn advance(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    (id, row): (&Id, &mut ConsumerRow),
    progress: &ConsumerProgress,
) -> Result<(), Stop> {
    check_worker(rows, context, row)?;
    if (progress.configured, progress.from) != (row.configured, row.cursor) {
        return Err(Rejection::Conflict.into());
    }
    // The cursor must not advance into the current entry, whose later operations could add a change behind the cursor.
    if progress.to < progress.from || progress.to.index >= context.index && progress.to != progress.from {
        return Err(malformed("a cursor must not move back or pass the end of the log"));
    }
    row.cursor = progress.to;
    row.delivered = row.delivered.saturating_add(progress.delivered);
    row.bytes = row.bytes.saturating_add(progress.bytes);
    row.last_delivery = if progress.delivered > 0 { Some(context.time) } else { row.last_delivery };
    let since = row.error.as_ref().map_or(context.time, |error| error.since);
    row.error = progress.error.as_deref().map(|reason| ConsumerError { since, reason: truncate(reason) });
    row.retry = row.retry.filter(|retry| progress.retried != Some(*retry));
    record_failures(rows, context, (id, row), progress)?;
    if let Some(step) = &progress.comparison {
        record_step(rows, context, (id, row), step)?;
    }
    if progress.gap {
        let trust = trust(rows, (id, row), progress.from)?;
        record_gap(row, context, trust);
    }
    Ok(())
}

fn record_gap(row: &mut ConsumerRow, context: &Context<'_>, trust: Option<Trust>) {
    row.gaps = row.gaps.saturating_add(1);
    row.last_gap = Some(context.time);
    if row.is_replication() {
        require_repair(row, context, ComparisonCause::Gap, trust);
    }
}

fn truncate(reason: &str) -> String {
    let end = (0..=REASON_BYTES_MAX.min(reason.len())).rfind(|&end| reason.is_char_boundary(end));
    reason[..end.unwrap_or(0)].into()
}

fn record_failures(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    (id, row): (&Id, &mut ConsumerRow),
    ConsumerProgress { succeeded, failed, .. }: &ConsumerProgress,
) -> Result<(), Stop> {
    if succeeded.len() + failed.len() > PROGRESS_KEYS_MAX {
        return Err(Rejection::TooLarge.into());
    }
    let consumers = of_bucket(rows, id.0)?;
    let of_others = total(consumers.iter().filter(|(other, _)| other != id).map(|(_, row)| row.failures))?;
    for key in succeeded {
        let at = FailureRow::id(id.0, &id.1, key);
        if rows.get::<FailureRow>(&at)?.is_some() {
            rows.remove::<FailureRow>(&at)?;
            row.failures.decrease(1)?;
        }
    }
    if let Some(pass) = row.comparison.as_mut().filter(|_| !failed.is_empty()) {
        pass.baseline = None;
    }
    for failure in failed {
        let at = FailureRow::id(id.0, &id.1, &failure.key);
        if rows.get::<FailureRow>(&at)?.is_none() {
            if row.failures >= FAILURES_MAX || of_others.plus(row.failures)? >= BUCKET_FAILURES_MAX {
                row.unlisted_failures.accumulate(1);
                continue;
            }
            row.failures.increase(1)?;
        }
        rows.put(
            &at,
            FailureRow { time: context.time, stamp_time: None, reason: truncate(&failure.reason), ..failure.clone() },
        )?;
    }
    Ok(())
}

fn new_comparison(context: &Context<'_>, cause: ComparisonCause, repair: bool) -> Comparison {
    Comparison {
        id: context.version(),
        cause,
        repair,
        started: context.time,
        finished: None,
        after: None,
        repeat: false,
        compared: 0,
        missing: 0,
        extra: 0,
        different: 0,
        repaired: 0,
        differences: Vec::new(),
        delivered_through: None,
        baseline: Some(context.index),
    }
}

/// The evidence that lets a new [`Comparison`] rely on the object listings of the bucket and its replica.
#[derive(Clone, Copy)]
struct Trust {
    delivered_through: VersionId,
    baseline: LogIndex,
}

/// Decides whether a comparison may use only listings, which show no metadata, tags or locks. It may if an earlier full
/// comparison left the replica equal, every later change up to `delivered_through` has arrived, and neither site is known to have
/// been rolled back or replaced since (invariant 27).
fn trust(
    rows: &mut Transaction<'_>,
    (id, row): (&Id, &ConsumerRow),
    delivered_through: VersionId,
) -> Result<Option<Trust>, Stop> {
    let last = row.comparison.as_ref().filter(|pass| pass.finished.is_some() || pass.delivered_through.is_some());
    let Some(baseline) = last.and_then(|pass| pass.baseline) else { return Ok(None) };
    let is_valid = row.mismatch().is_none()
        && rows.get::<QuarantineRow>(&())?.is_none_or(|it| it.rollback_before <= baseline)
        && rows.require::<TargetRow>(&id.1)?.changed <= baseline
        && clock::read(rows)?.corrections.last().is_none_or(|it| it.index <= baseline);
    Ok(is_valid.then_some(Trust { delivered_through, baseline }))
}

fn start_comparison(
    row: &mut ConsumerRow,
    context: &Context<'_>,
    cause: ComparisonCause,
    repair: bool,
    trust: Option<Trust>,
) {
    let pass = row.comparison.insert(new_comparison(context, cause, repair));
    if let Some(trust) = trust {
        pass.delivered_through = Some(trust.delivered_through);
        pass.baseline = Some(trust.baseline);
    }
    // A repairing comparison visits every key, and so retries the failures that were too many to list.
    if repair {
        row.unlisted_failures = 0;
    }
}

/// Starts a repairing comparison. If one is running, schedules another after it instead of restarting it, because a comparison
/// that is restarted at every gap might never reach the last keys.
fn require_repair(row: &mut ConsumerRow, context: &Context<'_>, cause: ComparisonCause, trust: Option<Trust>) {
    match &mut row.comparison {
        Some(running) if running.finished.is_none() && running.repair => running.repeat = true,
        _ => start_comparison(row, context, cause, true, trust),
    }
}

fn has_room(listed: &[Difference], next: &Difference) -> bool {
    let bytes = listed.iter().chain([next]).map(|difference| difference.key.len()).sum::<usize>();
    listed.len() < DIFFERENCES_MAX && bytes <= DIFFERENCES_BYTES_MAX
}

fn record_step(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    (id, row): (&Id, &mut ConsumerRow),
    step: &ComparisonStep,
) -> Result<(), Stop> {
    if step.differences.len() > PROGRESS_KEYS_MAX || step.after.as_ref().is_some_and(|key| key.len() > 2048) {
        return Err(Rejection::TooLarge.into());
    }
    let Some(pass) = row.comparison.as_mut().filter(|it| it.id == step.id && it.finished.is_none()) else {
        return Ok(());
    };
    for difference in &step.differences {
        match difference.kind {
            DifferenceKind::Missing => pass.missing.accumulate(1),
            DifferenceKind::Extra => pass.extra.accumulate(1),
            DifferenceKind::Different => pass.different.accumulate(1),
        }
        pass.repaired.accumulate(u64::from(difference.repaired));
        // After an unrepaired difference, later comparisons must not rely on listings, which may not show it, so drop the
        // baseline. An extra key on the replica is an exception, because a listing always shows it.
        pass.baseline = pass.baseline.filter(|_| difference.repaired || difference.kind == DifferenceKind::Extra);
        // An operator reads this list before confirming a repair. When it is full, drop the keys that the replica merely lacks,
        // to make room for those that the repair would overwrite or delete.
        if difference.kind != DifferenceKind::Missing && !has_room(&pass.differences, difference) {
            pass.differences.retain(|listed| listed.kind != DifferenceKind::Missing);
        }
        if has_room(&pass.differences, difference) && (!difference.repaired || pass.cause == ComparisonCause::Verify) {
            pass.differences.push(difference.clone());
        }
    }
    pass.compared = pass.compared.saturating_add(step.compared);
    pass.after.clone_from(&step.after);
    match step.after {
        Some(_) => {}
        None if pass.repeat => {
            // The finished comparison has repaired every change before its start (`step.id`), so the next one may count those as
            // delivered.
            pass.finished = Some(context.time);
            let trust = trust(rows, (id, row), step.id)?;
            start_comparison(row, context, ComparisonCause::Gap, true, trust);
        }
        None => {
            pass.finished = Some(context.time);
            row.last_gap = row.last_gap.filter(|_| !pass.repair);
            if let Some(marker) = &mut row.marker
                && pass.repaired == pass.missing.saturating_add(pass.extra).saturating_add(pass.different)
            {
                marker.mismatch = None;
            }
        }
    }
    Ok(())
}
