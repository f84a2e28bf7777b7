//! The state of consumers and migrations. It comes from their rows, so every node reports the same.

use std::collections::BTreeMap;

use cairn_admin_api::api::consumer::{
    self as api, Consumer, ConsumerKind, ConsumerTotals, ReplicaDifference, ReplicaDifferenceKind, Transfers,
};
use cairn_admin_api::api::repair::StalledJob;
use cairn_core::WallTime;
use cairn_jobs::catalog;
use cairn_metadata::query::{self, ConsumerId};
use cairn_state_machine::rows::background::PausedJobsRow;
use cairn_state_machine::rows::backup::{BackupRow, BackupTarget};
use cairn_state_machine::rows::consumer::{Comparison, ComparisonCause, ConsumerRow, Difference, DifferenceKind};
use cairn_state_machine::rows::migration::{MigrationRow, Settled};
use cairn_state_machine::rows::takeover::PruneRow;
use cairn_state_machine::{Row, RowError, RowSource};

const PAUSED: &str = "paused, because another copy of this cluster uses the external backup; see `cairn backup status`";

/// The state of one consumer. At most `lag_limit` of its pending changes are counted.
pub fn consumer(
    rows: &impl RowSource,
    ((bucket, target), row): (ConsumerId, ConsumerRow),
    lag_limit: u64,
    now: WallTime,
) -> Result<Consumer, RowError> {
    let lag = query::lag(rows, (bucket, &row), lag_limit)?;
    let is_unknown = query::needs_comparison(rows, (bucket, &target), &row)?;
    let is_configured = row.comparison.as_ref().is_some_and(|pass| pass.cause == ComparisonCause::Configured);
    let after_rollback = row.mismatch().is_some() || (query::Rollback::last(rows)?.is_some() && !is_configured);
    let pause = pause_reason(rows, &row)?;
    let awaited =
        api::Comparison { started_ms: now.0, repair: true, after_rollback: true, ..api::Comparison::default() };
    Ok(Consumer {
        bucket: row.bucket_name.to_string(),
        bucket_deleted: row.closed.is_some(),
        target,
        kind: if row.is_replication() { ConsumerKind::Replication } else { ConsumerKind::Notification },
        lag_changes: lag.changes,
        lag_seconds: lag.oldest.map_or(0, |oldest| now.0.saturating_sub(oldest.0) / 1000),
        cursor_index: row.cursor.index.0,
        sent: row.delivered,
        sent_bytes: row.bytes,
        gaps: row.gaps + u64::from(lag.in_gap),
        has_gap: lag.in_gap || row.last_gap.is_some() || is_unknown,
        failures: row.failures.into(),
        failures_unlisted: row.unlisted_failures,
        retrying: row.retry.is_some(),
        last_error: pause.or(row.error.map(|error| error.reason)),
        comparison: if is_unknown { Some(awaited) } else { row.comparison.map(|it| comparison(it, after_rollback)) },
    })
}

/// Why the consumer is paused, if it is. It then sends nothing and does not check its replica, so the status must not show it as
/// sending or up to date.
fn pause_reason(rows: &impl RowSource, consumer: &ConsumerRow) -> Result<Option<String>, RowError> {
    if consumer.is_replication() && BackupRow::of(rows, BackupTarget::External)?.progress.is_displaced() {
        return Ok(Some(PAUSED.to_owned()));
    }
    let job = if consumer.is_replication() { catalog::REPLICATION.name } else { catalog::NOTIFICATION.name };
    Ok(PausedJobsRow::read(rows)?.contains(job).then(|| StalledJob::paused(job).message))
}

fn comparison(row: Comparison, after_rollback: bool) -> api::Comparison {
    let difference = |Difference { key, kind, .. }| {
        let kind = match kind {
            DifferenceKind::Missing => ReplicaDifferenceKind::Missing,
            DifferenceKind::Extra => ReplicaDifferenceKind::Extra,
            DifferenceKind::Different => ReplicaDifferenceKind::Different,
        };
        ReplicaDifference { key, kind }
    };
    api::Comparison {
        id: row.id.to_string(),
        started_ms: row.started.0,
        after_gap: row.cause == ComparisonCause::Gap,
        requested: row.cause == ComparisonCause::Verify,
        after_rollback,
        by_listings: row.delivered_through.is_some(),
        repair: row.repair,
        finished: row.finished.is_some(),
        compared: row.compared,
        different: row.missing + row.extra + row.different,
        missing: row.missing,
        extra: row.extra,
        repaired: row.repaired,
        differences: row.differences.into_iter().map(difference).collect(),
    }
}

pub fn summarize(rows: &impl RowSource, now: WallTime) -> Result<Transfers, RowError> {
    let mut targets = BTreeMap::new();
    for found in query::consumers(rows, None)? {
        let it = consumer(rows, found, 1, now)?;
        let differences = it.differences();
        let empty = ConsumerTotals { target: it.target.clone(), kind: it.kind, ..ConsumerTotals::default() };
        let totals = targets.entry(it.target).or_insert(empty);
        totals.consumers += 1;
        totals.failing += u64::from(it.last_error.is_some());
        totals.last_error = totals.last_error.take().or(it.last_error);
        totals.lag_seconds = totals.lag_seconds.max(it.lag_seconds);
        totals.sent += it.sent;
        totals.sent_bytes = totals.sent_bytes.saturating_add(it.sent_bytes);
        totals.differences += differences;
        totals.gaps += u64::from(it.has_gap);
        totals.failures += it.failures + it.failures_unlisted;
    }
    let mut transfers = Transfers { targets: targets.into_values().collect(), ..Transfers::default() };
    for (_, MigrationRow { state, progress, settings, .. }) in MigrationRow::all(rows)? {
        if state.is_open() {
            transfers.buckets_in_files += u64::from(settings.files.is_some() && progress.settled != Settled::All);
            transfers.migrations += 1;
            transfers.migrations_failing += u64::from(progress.error.is_some());
            transfers.migrated_versions += progress.done.versions;
            transfers.migrated_bytes = transfers.migrated_bytes.saturating_add(progress.done.bytes);
            // Take the maximum, not the sum: a key that could not be copied also counts as a difference in the verification.
            transfers.migration_findings += progress.failed.max(progress.verification.differences());
        }
    }
    for (_, row) in PruneRow::all(rows)? {
        transfers.pruned_bytes = transfers.pruned_bytes.saturating_add(row.progress.freed_bytes);
        transfers.migrations_failing += u64::from(row.has_work() && row.progress.error.is_some());
    }
    Ok(transfers)
}

/// Counts the buckets with objects that are still only at the source of a migration.
pub fn uncopied_buckets(rows: &impl RowSource) -> Result<u64, RowError> {
    let is_uncopied = |row: &MigrationRow| row.state.is_open() && row.progress.settled != Settled::All;
    Ok(MigrationRow::all(rows)?.iter().filter(|(_, row)| is_uncopied(row)).count() as u64)
}
