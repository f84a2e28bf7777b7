//! Moments, the names of a bucket's earlier states, and the other lookups of history.

use core::fmt;
use core::str::FromStr;

use cairn_core::{BucketId, LogIndex, VersionId, WallTime};
use cairn_state_machine::rows::change::{ChangeRow, end_of};
use cairn_state_machine::rows::clock::{ClockRow, StoredDate};
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::rows::history::{
    HistoryRow, SnapshotNameRow, SnapshotRow, bucket_prefix, is_pin, validate_snapshot_name,
};
use cairn_state_machine::rows::migration::{MigrationPeriod, MigrationRow};
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::rows::standby::Site;
use cairn_state_machine::{Cursor, Row, RowError, RowSource, Table};
use time::macros::format_description;
use time::{OffsetDateTime, PrimitiveDateTime};

use super::changes::ChangeCursor;
use crate::CLOCK_TOLERANCE_MS;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Moment {
    /// `20261225t180000z`, or with milliseconds `20261225t180000123z`.
    Time(WallTime),
    /// `i4711`.
    Index(LogIndex),
    Snapshot(String),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a moment is a UTC time like 20261225t180000z, a log index like i4711, or the name of a snapshot")]
pub struct InvalidMoment;

impl FromStr for Moment {
    type Err = InvalidMoment;

    fn from_str(text: &str) -> Result<Self, InvalidMoment> {
        if validate_snapshot_name(text).is_ok() {
            return Ok(Self::Snapshot(text.to_owned()));
        }
        if !text.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
            return Err(InvalidMoment);
        }
        if let Some(index) = text.strip_prefix('i') {
            return index.parse().map(|index| Self::Index(LogIndex(index))).map_err(|_| InvalidMoment);
        }
        let format = format_description!(
            version = 2,
            "[year][month][day]t[hour][minute][second][optional [[subsecond digits:3]]]z"
        );
        let time = PrimitiveDateTime::parse(text, format).map_err(|_| InvalidMoment)?.assume_utc();
        // Clamp a time before 1970 to 0, so that it is reported as expired rather than invalid.
        Ok(Self::Time(WallTime(u64::try_from(time.unix_timestamp_nanos() / 1_000_000).unwrap_or(0))))
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Time(time) => {
                let format = format_description!("[year][month][day]t[hour][minute][second]");
                f.write_str(&OffsetDateTime::from(time.to_system()).format(format).map_err(|_| fmt::Error)?)?;
                match time.as_millis() % 1000 {
                    0 => f.write_str("z"),
                    millis => write!(f, "{millis:03}z"),
                }
            }
            Self::Index(index) => write!(f, "i{}", index.0),
            Self::Snapshot(name) => f.write_str(name),
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum MomentError {
    #[error("history is not enabled for the bucket")]
    NoHistory,
    /// Carries the oldest readable moment. `time` advances with the clock; `index` changes only when more history expires.
    #[error("the moment is before the bucket's history; the oldest readable one is {} ({})", Moment::Time(*time), Moment::Index(*index))]
    Expired { index: LogIndex, time: WallTime },
    #[error("the moment is in the future; it is now {} ({})", Moment::Time(*time), Moment::Index(*index))]
    Future { index: LogIndex, time: WallTime },
    #[error(
        "a clock was wrong around that time, so the moment could lack objects that existed then: use {} for the state before the \
         uncertain changes, {} for that after them, or an index in between",
        Moment::Index(*before), Moment::Index(*after)
    )]
    Uncertain { before: LogIndex, after: LogIndex },
    #[error("the moment was lost in a disaster recovery, which returned to {}", Moment::Index(*.0))]
    Lost(LogIndex),
    /// The rows at `index` are readable, but lack the objects that were still at the migration source.
    #[error(
        "the bucket was being migrated at that moment, which lacks the objects that were still at the source; {}",
        migration_advice(bucket, *end)
    )]
    Migrating { bucket: String, index: LogIndex, end: Option<LogIndex> },
    #[error("the bucket has no snapshot named {0}")]
    NoSuchSnapshot(String),
    #[error(transparent)]
    Rows(#[from] RowError),
}

fn migration_advice(bucket: &str, end: Option<LogIndex>) -> String {
    match end {
        Some(end) => format!("use {} or a later moment", Moment::Index(end)),
        None => format!("run `cairn migrate finish {bucket} --wait`, and use a moment after that"),
    }
}

/// The index of a moment, if it is complete and readable in these rows. `present` is their index and `now` the wall clock.
///
/// A time resolves to the index of the last change up to then. For a time within the last few milliseconds, a later call can
/// return a higher index, because a write may still be committing.
pub fn resolve_moment<S: RowSource + ?Sized>(
    (rows, present): (&S, LogIndex),
    bucket: BucketId,
    moment: &Moment,
    now: WallTime,
) -> Result<LogIndex, MomentError> {
    let history = HistoryRow::get(rows, &bucket)?.filter(|it| it.settings.is_some()).ok_or(MomentError::NoHistory)?;
    let clock = ClockRow::read(rows)?;
    let mut index = readable_index((rows, present), bucket, &history, &clock, moment, now)?;
    // On a standby, a state in the middle of a round never existed on the primary, so use the index at which that round began.
    // A snapshot of such a state is read as it is.
    if let Some(tracking) = history.tracking
        && index >= history.horizon
        && !is_pinned(rows, bucket, index)?
    {
        let next = ChangeCursor::after(rows, bucket, end_of(index)).advance()?;
        let round = next.map_or(tracking.round, |(_, change)| change.round);
        index = round.map_or(index, |round| round.clamp(history.horizon, index));
    }
    for period in MigrationPeriod::all(&history, MigrationRow::get(rows, &bucket)?.as_ref()) {
        // The search by time sees only change rows, and a migration writes none when it starts or ends. If either had happened by
        // `time`, advance the index to it, so that the check below sees the right side of that boundary.
        if let Moment::Time(time) = moment {
            let bounds = [(period.start, period.started)].into_iter().chain(period.end);
            index = bounds
                .filter(|&(bound, date)| clock.corrected(date.into(), bound) <= *time)
                .map(|(bound, _)| bound)
                .fold(index, Ord::max);
        }
        if period.contains(index) {
            let bucket = super::bucket_label(rows, bucket)?;
            return Err(MomentError::Migrating { bucket, index, end: period.end.map(|(end, _)| end) });
        }
    }
    Ok(index)
}

fn readable_index<S: RowSource + ?Sized>(
    (rows, present): (&S, LogIndex),
    bucket: BucketId,
    history: &HistoryRow,
    clock: &ClockRow,
    moment: &Moment,
    now: WallTime,
) -> Result<LogIndex, MomentError> {
    let (oldest, future) = (history.oldest_time(clock, now), MomentError::Future { index: present, time: now });
    if let Moment::Index(index) = moment
        && let Some(recovered) = RecoveryRow::undone(rows, *index)?
    {
        return Err(MomentError::Lost(recovered));
    }
    match moment {
        Moment::Snapshot(name) => match SnapshotNameRow::get(rows, &(bucket, name.clone()))? {
            Some(snapshot) => Ok(snapshot.index),
            None => Err(MomentError::NoSuchSnapshot(name.clone())),
        },
        Moment::Index(index) if *index > present => Err(future),
        Moment::Index(index) if *index >= history.horizon || is_pinned(rows, bucket, *index)? => Ok(*index),
        Moment::Time(time) if *time > now => Err(future),
        Moment::Time(time) if *time >= oldest => index_at((rows, present), (bucket, history), clock, *time, now),
        _ => Err(MomentError::Expired { index: history.horizon, time: oldest }),
    }
}

fn is_pinned<S: RowSource + ?Sized>(rows: &S, bucket: BucketId, index: LogIndex) -> Result<bool, RowError> {
    let prefix = SnapshotRow::lookup_key(&(bucket, index, String::new()));
    Ok(Cursor::new(rows, Table::Snapshot, &prefix).advance()?.is_some())
}

/// The last index up to which the bucket's changes satisfy `holds`, by binary search.
pub(super) fn last_index_where<S: RowSource + ?Sized>(
    (rows, present): (&S, LogIndex),
    (bucket, history): (BucketId, &HistoryRow),
    holds: impl Fn(StoredDate, LogIndex) -> bool,
) -> Result<LogIndex, RowError> {
    let (mut low, mut high) = (history.horizon.0, present.0);
    while low < high {
        let before = low + (high - low) / 2;
        match ChangeCursor::after(rows, bucket, end_of(LogIndex(before))).advance()? {
            Some((position, change)) if holds(change.time, position.index) => low = position.index.0,
            _ => high = before,
        }
    }
    Ok(LogIndex(low))
}

/// The index of the last change up to `time`. Fails if a wrong clock makes that index uncertain.
fn index_at<S: RowSource + ?Sized>(
    (rows, present): (&S, LogIndex),
    (bucket, history): (BucketId, &HistoryRow),
    clock: &ClockRow,
    time: WallTime,
    now: WallTime,
) -> Result<LogIndex, MomentError> {
    // Treat a date in the future as uncertain: it is wrong, even if the log has not corrected it yet.
    let was_written = |date, index| {
        let is_past = clock.corrected(date, index).0 <= now.0.saturating_add(CLOCK_TOLERANCE_MS);
        clock.was_written_by(date, index, time).filter(|_| is_past)
    };
    let before =
        last_index_where((rows, present), (bucket, history), |date, index| was_written(date, index) == Some(true))?;
    let next = ChangeCursor::after(rows, bucket, end_of(before)).advance()?;
    if next.is_none_or(|(position, change)| was_written(change.time, position.index).is_some()) {
        return Ok(before);
    }
    let after =
        last_index_where((rows, present), (bucket, history), |date, index| was_written(date, index) != Some(false))?;
    Err(MomentError::Uncertain { before, after })
}

/// The snapshots of a bucket, by ascending index.
pub fn snapshots<S: RowSource + ?Sized>(
    rows: &S,
    bucket: BucketId,
) -> Result<Vec<(LogIndex, String, SnapshotRow)>, RowError> {
    let all = SnapshotRow::with_prefix(rows, &bucket_prefix(Table::Snapshot, bucket))?;
    Ok(all.into_iter().map(|((_, index, name), row)| (index, name, row)).filter(|(_, name, _)| !is_pin(name)).collect())
}

/// Whether `HistoryChange::Expire` would change anything at the confirmed time `now`.
pub fn history_has_work<S: RowSource + ?Sized>(
    rows: &S,
    (bucket, history): (BucketId, &HistoryRow),
    now: WallTime,
    low_on_space: bool,
) -> Result<bool, RowError> {
    let first = |after: VersionId| -> Result<Option<(VersionId, ChangeRow)>, RowError> {
        if history.change_bytes == 0 { Ok(None) } else { ChangeCursor::after(rows, bucket, after).advance() }
    };
    let clock = ClockRow::read(rows)?;
    let is_full = ClusterRow::get(rows, &())?.is_some_and(|cluster| cluster.full.is_some());
    if let Some((at, change)) = first(history.expired)?
        && history.may_expire((at, &change), &clock, now, low_on_space)
    {
        let holds = |site: Site| site.holds(rows, history, (at, &change), (&clock, now), low_on_space);
        if !Site::read(rows)?.map_or(Ok(false), holds)? {
            return Ok(true);
        }
    }
    Ok(history.sweep.is_some()
        || history.has_expired_listener(now)
        || (history.trimmed < history.expired
            && first(history.trimmed)?
                .is_some_and(|(at, change)| history.may_trim((at, &change), &clock, now, is_full))))
}
