//! Scheduled snapshots. Time is divided into periods of the schedule's interval, counted from 1970 in UTC, and each period gets one
//! snapshot. Periods in which the cluster was down are not made up for.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_core::{BucketId, WallTime};
use cairn_metadata::View;
use cairn_metadata::query::{self, Moment};
use cairn_state_machine::operation::HistoryChange;
use cairn_state_machine::rows::clock::ClockRow;
use cairn_state_machine::rows::history::{HistoryRow, SCHEDULED_PREFIX, SnapshotSchedule};
use cairn_state_machine::rows::migration::MigrationRow;
use cairn_state_machine::{Row, RowError};

/// The buckets whose schedule had nothing to do when last checked, each with its schedule, period and number of snapshots at that
/// time. A bucket is checked again only when one of these changes. The check lists the bucket's snapshots, so it runs in a step,
/// where its cost counts toward the turn of the bucket's account.
#[derive(Debug, Default)]
pub(super) struct Schedules(BTreeMap<BucketId, (SnapshotSchedule, u64, u64)>);

impl Schedules {
    /// Whether a bucket's schedule must be checked. If not, carries its entry over from `previous`, the result of the last scan.
    pub(super) fn may_be_due(
        &mut self,
        previous: &Self,
        view: &View,
        bucket: BucketId,
        history: &HistoryRow,
        now: WallTime,
    ) -> Result<bool, RowError> {
        let Some(schedule) = schedule_of(history) else { return Ok(false) };
        // Postpone this period's snapshot until the migration has ended, because it would be incomplete.
        if MigrationRow::get(view, &bucket)?.is_some_and(|migration| !migration.state.has_ended()) {
            return Ok(false);
        }
        let state = (schedule, period(schedule, now), history.snapshots);
        let is_due = previous.0.get(&bucket) != Some(&state);
        self.0.extend((!is_due).then_some((bucket, state)));
        Ok(is_due)
    }

    /// The time until the next period of any schedule begins.
    pub(super) fn until_next_period(&self, now: WallTime) -> Option<Duration> {
        let next = self.0.values().map(|(schedule, period, _)| (period + 1).saturating_mul(schedule.every)).min()?;
        Some(Duration::from_secs(next).saturating_sub(Duration::from_millis(now.as_millis())))
    }

    pub(super) fn next_step(
        &mut self,
        view: &View,
        bucket: BucketId,
        now: WallTime,
    ) -> Result<Vec<HistoryChange>, RowError> {
        let Some(history) = HistoryRow::get(view, &bucket)? else { return Ok(Vec::new()) };
        let Some(schedule) = schedule_of(&history) else { return Ok(Vec::new()) };
        let changes = plan(view, bucket, schedule, now)?;
        if changes.is_empty() {
            self.0.insert(bucket, (schedule, period(schedule, now), history.snapshots));
        }
        Ok(changes)
    }
}

/// A bucket's snapshot schedule. A deleted bucket has none, so its snapshots are neither added to nor deleted.
fn schedule_of(history: &HistoryRow) -> Option<SnapshotSchedule> {
    history.settings.filter(|_| !history.deleted)?.schedule
}

fn period(schedule: SnapshotSchedule, time: WallTime) -> u64 {
    time.as_millis() / 1000 / schedule.every
}

/// Deletes the scheduled snapshots beyond the number to keep or, if there are none, takes one that is due. An old snapshot is
/// thus deleted only once its successor exists.
fn plan(
    view: &View,
    bucket: BucketId,
    schedule: SnapshotSchedule,
    now: WallTime,
) -> Result<Vec<HistoryChange>, RowError> {
    let mut snapshots = query::snapshots(view, bucket)?;
    snapshots.retain(|(_, name, _)| name.starts_with(SCHEDULED_PREFIX));
    let clock = ClockRow::read(view)?;
    let is_due = snapshots.last().is_none_or(|(index, _, newest)| {
        period(schedule, clock.corrected(newest.created, *index)) < period(schedule, now)
    });
    snapshots.truncate(snapshots.len().saturating_sub(schedule.keep as usize));
    // Protected snapshots from an earlier schedule are left for an administrator to delete.
    snapshots.retain(|(.., row)| schedule.protected || !row.protected);
    let administrator = schedule.protected;
    let mut changes: Vec<_> =
        snapshots.into_iter().map(|(_, name, _)| HistoryChange::DeleteSnapshot { name, administrator }).collect();
    if changes.is_empty() && is_due {
        let name = format!("{SCHEDULED_PREFIX}{}", Moment::Time(WallTime(now.as_millis() / 1000 * 1000)));
        let protected = schedule.protected;
        changes.push(HistoryChange::CreateSnapshot { name, index: None, protected, administrator, scheduled: true });
    }
    Ok(changes)
}
