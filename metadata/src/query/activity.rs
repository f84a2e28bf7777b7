//! Finds the approximate times at which keys below a prefix changed, for a time slider. The cost does not grow with the number of
//! changes.

use cairn_core::{BucketId, LogIndex, WallTime};
use cairn_state_machine::rows::change::end_of;
use cairn_state_machine::rows::clock::ClockRow;
use cairn_state_machine::rows::history::HistoryRow;
use cairn_state_machine::{Row, RowError, RowSource};

use super::changes::ChangeCursor;
use super::cursor::SCANNED_ROWS_MAX;
use super::moment::last_index_where;

/// The readable past is divided into this many intervals.
const INTERVALS: usize = 100;

/// An interval is scanned for at least this many rows before the rest of it may be skipped, because skipping costs a binary
/// search.
const INTERVAL_ROWS_MIN: usize = 64;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Activity {
    /// The first change in each interval that has one, in the order of the log.
    pub times: Vec<WallTime>,
    /// Whether the search of some interval was cut short, because it had too many changes outside the prefix.
    pub is_partial: bool,
}

/// Finds when keys below `prefix` changed; a bucket without history has no activity. `present` is the log index that `rows`
/// reflect.
pub fn activity<S: RowSource + ?Sized>(
    rows: &S,
    present: LogIndex,
    bucket: BucketId,
    prefix: &str,
    now: WallTime,
) -> Result<Activity, RowError> {
    let mut activity = Activity::default();
    let Some(history) = HistoryRow::get(rows, &bucket)?.filter(|it| it.settings.is_some()) else { return Ok(activity) };
    let clock = ClockRow::read(rows)?;
    let oldest = history.oldest_time(&clock, now).0;
    let width = now.0.saturating_sub(oldest) / INTERVALS as u64 + 1;
    let seek = |time: u64| {
        let before =
            last_index_where((rows, present), (bucket, &history), |date, at| clock.corrected(date, at).0 < time);
        before.map(|index| ChangeCursor::after(rows, bucket, end_of(index)))
    };
    let mut cursor = seek(oldest)?;
    let mut next = cursor.advance()?;
    let mut scanned = 0;
    for interval in 1..=INTERVALS as u64 {
        let end = oldest.saturating_add(interval * width);
        let guaranteed = scanned + INTERVAL_ROWS_MIN;
        let mut first = None;
        while let Some((position, change)) = &next {
            let time = clock.corrected(change.time, position.index);
            if time.0 >= end {
                break;
            }
            first = first.or(change.key.as_str().starts_with(prefix).then_some(time));
            scanned += 1;
            if scanned > guaranteed && (first.is_some() || scanned > SCANNED_ROWS_MAX) {
                activity.is_partial |= first.is_none();
                cursor = seek(end)?;
                next = cursor.advance()?;
                break;
            }
            next = cursor.advance()?;
        }
        activity.times.extend(first);
    }
    Ok(activity)
}
