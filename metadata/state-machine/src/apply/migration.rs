//! The states of a migration. [`object::import`](super::object::import) imports its versions.

use cairn_core::units::OBJECT_KEY_BYTES_MAX;
use cairn_core::{BucketId, LogIndex};

use crate::apply::context::Context;
use crate::apply::transaction::{Stop, Transaction, malformed};
use crate::apply::{bucket, capacity, history, takeover, target};
use crate::operation::{MigrationChange, PruneChange};
use crate::outcome::{Outcome, Rejection};
use crate::row::{Row, Table};
use crate::rows::bucket::{BucketLedgerRow, BucketRow};
use crate::rows::cluster::ClusterRow;
use crate::rows::foreign_id::IdPrefix;
use crate::rows::history::{HistoryRow, bucket_prefix};
use crate::rows::migration::{
    FINDINGS_MAX, Finding, MESSAGE_BYTES_MAX, MigrationKeyRow, MigrationPeriod, MigrationProgress, MigrationReportRow,
    MigrationRow, MigrationSettings, MigrationState, RemovedImportRow, Verification, Volume,
};
use crate::rows::takeover::PruneRow;
use crate::rows::target::TargetKind;

/// How many per-key rows one operation removes. With the longest keys, that is half of its budget.
const CLEANED_KEYS_MAX: usize = 400;

/// How many [`RemovedImportRow`]s one operation removes. They fit in the other half of its budget.
const CLEANED_IMPORTS_MAX: usize = 100;

/// How many periods of earlier migrations a bucket's history row lists. Beyond that, the oldest two are merged.
const PERIODS_MAX: usize = 16;

pub(crate) fn change(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    id: BucketId,
    change: &MigrationChange,
) -> Result<Outcome, Stop> {
    use MigrationState::{Cancelling, Copying, Finishing, Verified, Verifying};
    let bucket = bucket::usable(rows, id)?;
    let mut row = match change {
        MigrationChange::Start(settings) => start(rows, context, id, settings)?,
        _ => (*rows.get::<MigrationRow>(&id)?.ok_or(Rejection::NotMigrating)?).clone(),
    };
    match (change, row.state) {
        (MigrationChange::Start(_), _) => {}
        (MigrationChange::Prune(change), _) => return takeover::prune(rows, context, id, &row, change),
        (MigrationChange::Advance { step, progress, report, is_complete }, Copying | Verifying)
            if *step == row.step =>
        {
            advance(rows, id, &mut row, progress, report.as_ref(), *is_complete)?;
        }
        (MigrationChange::Repeat { copy, delete }, Verified) => {
            if *delete && row.settings.files.is_some() && rows.get::<PruneRow>(&id)?.is_some() {
                return Err(malformed("the source was pruned, so the keys that it lacks must not be deleted"));
            }
            restart_verification(rows, id, &mut row, !copy)?;
            if *copy {
                (row.state, row.pass, row.deletes) = (Copying, row.pass.saturating_add(1), *delete);
                (row.progress.done, row.progress.failed) = (Volume::default(), 0);
            }
        }
        // Verify from the start again. The source may have changed a key that an earlier or running verification has passed.
        (MigrationChange::Finish { force: false }, Verifying | Verified) => {
            restart_verification(rows, id, &mut row, true)?;
            row.finishes = Some(true);
        }
        // `force` skips the verification, which could never complete if the source is gone.
        (MigrationChange::Finish { force: true }, Verifying | Verified) => {
            (row.state, row.progress.cursor, row.progress.error, row.finishes) = (Finishing, None, None, None);
        }
        (MigrationChange::Cancel, Copying | Verifying | Verified) => {
            (row.state, row.progress.cursor, row.progress.error, row.finishes) = (Cancelling, None, None, None);
            if row.settings.files.is_some() {
                takeover::prune(rows, context, id, &row, &PruneChange::Stop)?;
            }
        }
        (MigrationChange::Clean, Finishing | Cancelling) => clean(rows, id, &mut row)?,
        _ => return Err(Rejection::Conflict.into()),
    }
    match change {
        MigrationChange::Start(settings) => {
            let kind = if settings.files.is_some() { TargetKind::Files } else { TargetKind::S3 };
            target::acquire(rows, &settings.target, &bucket, &[kind])?;
        }
        _ if row.state.has_ended() => target::release(rows, &row.settings.target)?,
        _ => {}
    }
    let migration = row.state.is_open().then_some(row.id);
    if bucket.migration != migration {
        // When a migration begins, invalidate the writes that were authorized earlier: they did not check whether their key
        // exists at the source.
        let access_changed = if migration.is_some() { Some(context.index) } else { bucket.access_changed };
        let id_prefix = match migration.filter(|_| row.keeps_ids == Some(true)) {
            Some(migration) => Some(IdPrefix::new(rows.require::<ClusterRow>(&())?.id, migration)),
            None => bucket.id_prefix,
        };
        rows.put(&id, BucketRow { migration, access_changed, id_prefix, ..(*bucket).clone() })?;
    }
    let is_unfinished = *change == MigrationChange::Clean && !row.state.has_ended();
    rows.put(&id, MigrationRow { step: context.version(), updated: context.time, ..row })?;
    Ok(if is_unfinished { Outcome::Unfinished } else { Outcome::Done })
}

fn start(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    bucket: BucketId,
    settings: &MigrationSettings,
) -> Result<MigrationRow, Stop> {
    if settings.source_bucket.is_empty() || settings.source_bucket.len() > MESSAGE_BYTES_MAX / 2 {
        return Err(malformed("the name of the source bucket is empty or too long"));
    }
    capacity::admit_row(rows)?;
    history::job::check_idle(rows, bucket)?;
    if rows.require::<BucketLedgerRow>(&bucket)?.versions > 0 {
        return Err(Rejection::BucketNotEmpty.into());
    }
    settings.files.iter().try_for_each(takeover::validate_source)?;
    keep_period(rows, bucket)?;
    takeover::forget_pruning(rows, bucket)?;
    rows.remove::<MigrationReportRow>(&bucket)?;
    Ok(MigrationRow {
        id: context.version(),
        settings: settings.clone(),
        state: MigrationState::Copying,
        pass: 1,
        deletes: false,
        finishes: None,
        keeps_ids: settings.all_versions.then_some(true),
        step: context.version(),
        started: context.time,
        updated: context.time,
        progress: MigrationProgress::default(),
    })
}

/// Records the progress of a copy or a verification, and moves on to the next state if it is complete.
fn advance(
    rows: &mut Transaction<'_>,
    id: BucketId,
    row: &mut MigrationRow,
    progress: &MigrationProgress,
    report: Option<&MigrationReportRow>,
    is_complete: bool,
) -> Result<(), Stop> {
    use MigrationState::{Copying, Finishing, Verified, Verifying};
    validate(progress, report)?;
    row.progress = progress.clone();
    report.into_iter().try_for_each(|report| put_report(rows, id, report.clone()))?;
    if is_complete {
        let is_takeover = row.settings.files.as_ref().is_some_and(|files| files.is_takeover);
        let finishes = (row.finishes.take() == Some(true) || is_takeover) && progress.verification.differences() == 0;
        row.progress.cursor = None;
        row.state = match row.state {
            Copying => Verifying,
            _ if finishes => Finishing,
            _ => Verified,
        };
    }
    Ok(())
}

/// Saves an ended migration's period in the bucket's history row. Call it before the migration's row is replaced or removed.
pub(crate) fn keep_period(rows: &mut Transaction<'_>, bucket: BucketId) -> Result<(), Stop> {
    if let Some(migration) = rows.get::<MigrationRow>(&bucket)?
        && let Some(history) = rows.get::<HistoryRow>(&bucket)?.filter(|history| history.settings.is_some())
    {
        let mut periods = MigrationPeriod::all(&history, Some(&migration));
        if periods.len() > PERIODS_MAX {
            periods[0].end = periods.remove(1).end;
        }
        rows.put(&bucket, HistoryRow { migrations: Some(periods), ..(*history).clone() })?;
    }
    Ok(())
}

/// Rejects a past index at which the bucket was being migrated, and so may have lacked objects that were still at the source.
pub(crate) fn check_outside(rows: &mut Transaction<'_>, bucket: BucketId, index: LogIndex) -> Result<(), Stop> {
    let history = rows.require::<HistoryRow>(&bucket)?;
    let periods = MigrationPeriod::all(&history, rows.get::<MigrationRow>(&bucket)?.as_deref());
    if periods.iter().any(|period| period.contains(index)) { Err(Rejection::Migrating.into()) } else { Ok(()) }
}

/// Starts the verification again. Set `keeps_failures` if no new copy pass precedes it: the report then keeps the reasons why
/// keys were not copied, which a verification cannot find out.
fn restart_verification(
    rows: &mut Transaction<'_>,
    id: BucketId,
    row: &mut MigrationRow,
    keeps_failures: bool,
) -> Result<(), Stop> {
    let mut report = rows.get::<MigrationReportRow>(&id)?.as_deref().cloned().unwrap_or_default();
    report
        .findings
        .retain(|(_, finding)| keeps_failures && matches!(finding, Finding::Failed(_) | Finding::Conflict(_)));
    (row.state, row.progress.verification) = (MigrationState::Verifying, Verification::default());
    (row.progress.cursor, row.progress.error) = (None, None);
    put_report(rows, id, report)
}

fn validate(progress: &MigrationProgress, report: Option<&MigrationReportRow>) -> Result<(), Stop> {
    let findings = report.map_or(&[][..], |report| &report.findings);
    let is_bounded = |(key, finding): &(String, Finding)| {
        key.len() <= OBJECT_KEY_BYTES_MAX
            && !matches!(finding, Finding::Failed(why) | Finding::Conflict(why) if why.len() > MESSAGE_BYTES_MAX)
    };
    let is_valid = progress.error.as_ref().is_none_or(|error| error.len() <= MESSAGE_BYTES_MAX)
        && findings.len() <= FINDINGS_MAX
        && findings.iter().all(is_bounded);
    if is_valid { Ok(()) } else { Err(malformed("the error message or the report is too long")) }
}

fn put_report(rows: &mut Transaction<'_>, bucket: BucketId, report: MigrationReportRow) -> Result<(), Stop> {
    if report.findings.is_empty() { rows.remove::<MigrationReportRow>(&bucket) } else { rows.put(&bucket, report) }
}

/// Removes the next per-key rows of a migration. It resumes at a cursor, to avoid scanning the tombstones of earlier steps.
fn clean(rows: &mut Transaction<'_>, bucket: BucketId, row: &mut MigrationRow) -> Result<(), Stop> {
    let cursor = row.progress.cursor.take();
    let prefix = bucket_prefix(Table::RemovedImport, bucket);
    let from = cursor.as_ref().map_or(prefix.clone(), |key| RemovedImportRow::prefix(bucket, key));
    let imports = rows.first_from::<RemovedImportRow>(&prefix, &from, CLEANED_IMPORTS_MAX)?;
    let prefix = bucket_prefix(Table::MigrationKey, bucket);
    let from = cursor.map_or(prefix.clone(), |key| MigrationKeyRow::lookup_key(&(bucket, key)));
    let keys = rows.first_from::<MigrationKeyRow>(&prefix, &from, CLEANED_KEYS_MAX)?;

    // The two tables share one cursor, so stop at the lowest key that ends a full page of either table.
    let imports_end = imports.get(CLEANED_IMPORTS_MAX - 1).map(|(last, _)| Ok(RemovedImportRow::parse_key(last)?.1));
    let keys_end = keys.get(CLEANED_KEYS_MAX - 1).map(|(last, _)| MigrationKeyRow::parse_key(last).map(|it| it.1));
    let end = imports_end.into_iter().chain(keys_end).collect::<Result<Vec<_>, _>>()?.into_iter().min();
    let is_due = |key| end.as_ref().is_none_or(|end| *end >= key);
    for (key, _) in &imports {
        if is_due(RemovedImportRow::parse_key(key)?.1) {
            rows.remove_at::<RemovedImportRow>(key)?;
        }
    }
    for (key, _) in &keys {
        if is_due(MigrationKeyRow::parse_key(key)?.1) {
            rows.remove_at::<MigrationKeyRow>(key)?;
        }
    }
    if end.is_some() {
        row.progress.cursor = end;
        return Ok(());
    }
    row.state =
        if row.state == MigrationState::Finishing { MigrationState::Finished } else { MigrationState::Cancelled };
    Ok(())
}
