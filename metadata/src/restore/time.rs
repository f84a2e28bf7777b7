//! Finds the last entry of a point-in-time restore. Later entries can correct an entry's date, so the log is read to its end.

use cairn_core::{LogIndex, WallTime};
use cairn_state_machine::rows::backup::LogPoint;
use cairn_state_machine::rows::clock::ClockRow;
use cairn_state_machine::{Batch, Operation};

use super::RestoreError;
use crate::export::MetadataSource;
use crate::raft::{StoredEntry, decode_entry};

/// The last entry written at or before `time`. `base` is the last entry in the source's base, and `clock` is the clock row as of
/// that entry.
pub(super) async fn last_index_at(
    source: &dyn MetadataSource,
    base: LogPoint,
    mut clock: ClockRow,
    time: WallTime,
) -> Result<LogIndex, RestoreError> {
    let mut points = vec![base];
    if let Err(error) = read_dates(source, &mut points, &mut clock).await {
        if points.last().is_none_or(|last| last.time <= time) {
            return Err(error);
        }
        tracing::warn!(%error, "cannot read the end of the log; any corrections of its dates there are ignored");
    }
    let was_written = |point: &LogPoint| clock.was_written_by(point.time.into(), point.index, time);
    let certain = points.partition_point(|point| was_written(point) == Some(true));
    let possible = certain + points[certain..].iter().take_while(|point| was_written(point).is_none()).count();
    let before = points[certain.saturating_sub(1)].index;
    if possible > certain {
        return Err(RestoreError::UncertainTime { before, after: points[possible - 1].index });
    }
    Ok(before)
}

async fn read_dates(
    source: &dyn MetadataSource,
    points: &mut Vec<LogPoint>,
    clock: &mut ClockRow,
) -> Result<(), RestoreError> {
    let mut index = source.base().next;
    loop {
        let entries = source.entries(index).await.map_err(RestoreError::Source)?;
        if entries.frames.is_empty() {
            return Ok(());
        }
        for frame in &entries.frames {
            if let (_, StoredEntry::Batch(bytes)) = decode_entry(frame)? {
                let batch = Batch::decode(bytes)
                    .map_err(|error| RestoreError::Inconsistent(format!("entry {index}: {error}")))?;
                if let Some([Operation::CorrectTime(change)]) = batch.proposals.first().map(|it| &it.operations[..]) {
                    clock.record(index, batch.time, change);
                }
                points.push(LogPoint { index, time: batch.time });
            }
            index = LogIndex(index.0 + 1);
        }
    }
}
