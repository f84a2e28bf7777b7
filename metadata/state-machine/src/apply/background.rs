//! Stores the pauses and cursors of background jobs, and the settings of alerts. Their total size is bounded, so they are admitted while drives are full.

use crate::apply::context::Context;
use crate::apply::session::check_lease;
use crate::apply::transaction::{Stop, Transaction, malformed};
use crate::outcome::{Outcome, Rejection};
use crate::row::{Row as _, Table};
use crate::rows::alert::{ALERT_SETTINGS_BYTES_MAX, ALERTS_MAX, AlertSettingsRow};
use crate::rows::background::{JOB_CURSOR_BYTES_MAX, JOB_NAME_BYTES_MAX, JOBS_MAX, JobCursorRow, PausedJobsRow};
use crate::rows::session::Lease;

fn checked_name(job: &str) -> Result<String, Stop> {
    if (1..=JOB_NAME_BYTES_MAX).contains(&job.len()) { Ok(job.to_owned()) } else { Err(malformed("invalid job name")) }
}

pub(crate) fn pause(rows: &mut Transaction<'_>, job: &str, paused: bool) -> Result<Outcome, Stop> {
    let job = checked_name(job)?;
    let mut names = rows.get::<PausedJobsRow>(&())?.map(|row| row.names.clone()).unwrap_or_default();
    if names.contains(&job) == paused {
        return Ok(Outcome::Done);
    }
    names.retain(|name| *name != job);
    names.extend(paused.then_some(job));
    match names.len() {
        0 => rows.remove::<PausedJobsRow>(&())?,
        1..=JOBS_MAX => rows.put(&(), PausedJobsRow { names })?,
        _ => return Err(malformed("too many jobs are paused")),
    }
    Ok(Outcome::Done)
}

pub(crate) fn save_cursor(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    job: &str,
    cursor: &[u8],
) -> Result<Outcome, Stop> {
    check_lease(rows, context, Lease::Repair)?;
    let job = checked_name(job)?;
    let exists = rows.get::<JobCursorRow>(&job)?.is_some();
    match cursor.len() {
        0 if exists => rows.remove::<JobCursorRow>(&job)?,
        0 => {}
        _ if !exists && rows.keys::<JobCursorRow>(&[Table::JobCursor as u8], JOBS_MAX)?.len() >= JOBS_MAX => {
            return Err(malformed("too many jobs have a cursor"));
        }
        1..=JOB_CURSOR_BYTES_MAX => rows.put(&job, JobCursorRow { cursor: cursor.to_vec().into() })?,
        _ => return Err(malformed("the job's cursor is too long")),
    }
    Ok(Outcome::Done)
}

pub(crate) fn set_alerts(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    row: &AlertSettingsRow,
) -> Result<Outcome, Stop> {
    if row.alerts.len() > ALERTS_MAX || row.weight() > ALERT_SETTINGS_BYTES_MAX {
        return Err(malformed("there can be at most 16 alerts, with 64 KiB of settings in all"));
    }
    if rows.get::<AlertSettingsRow>(&())?.map(|before| before.changed).unwrap_or_default() != row.changed {
        return Err(Rejection::Conflict.into());
    }
    rows.put(&(), AlertSettingsRow { changed: context.index, ..row.clone() }).map(|()| Outcome::Done)
}
