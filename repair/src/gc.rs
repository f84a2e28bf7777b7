//! Garbage collection: deletes the chunks of garbage rows that are due, and then the rows. A crash in between only
//! causes a harmless repeated deletion.

pub mod abandon;
pub mod condemn;
pub mod retire;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::chunk_store::DELETE_CANDIDATES_MAX;
use cairn_core::{ChunkError, DriveId, Drives, LogIndex};
use cairn_metadata::Client;
use cairn_state_machine::row::{Row, Table};
use cairn_state_machine::rows::garbage::{GarbageKey, GarbageRow};
use cairn_state_machine::rows::topology::{DriveRow, DriveState};
use cairn_state_machine::{Operation, Outcome, RowError, RowSource};
use futures::future::join_all;
use tokio::time::Instant;

use crate::error::RepairError;
use crate::scan::{damaged, drive_states, scan_table};
use crate::status::jobs::Amount;

/// Number of chunks deleted before their rows are removed.
const STEP_CHUNKS_MAX: usize = 512;

/// One pass over the garbage that is due, oldest first, in steps that can be interleaved with other work.
#[derive(Debug, Default)]
pub struct Round {
    /// The bound when the round started, so that it ends even if garbage keeps arriving.
    until: Option<LogIndex>,
    /// The last key attempted.
    cursor: Option<GarbageKey>,
    /// Drives that failed or were too slow in this round. Their garbage waits for the next one.
    failed_drives: BTreeSet<DriveId>,
}

/// Runs the next step of a round and returns the amount deleted. Returns `None` when the round is complete; the next
/// call starts a new one.
pub async fn collect(
    client: &Client,
    drives: &Drives,
    timeout: Duration,
    round: &mut Round,
) -> Result<Option<Amount>, RepairError> {
    let view = client.read().await?;
    let due = due(&view, round)?;
    let states = drive_states(&view)?;
    drop(view);
    let Some(&(last, _)) = due.last() else {
        *round = Round::default();
        return Ok(None);
    };
    let sizes: BTreeMap<GarbageKey, u64> = due.iter().map(|(key, row)| (*key, u64::from(row.bytes))).collect();
    let mut by_drive: BTreeMap<DriveId, Vec<GarbageKey>> = BTreeMap::new();
    for (key, row) in due {
        by_drive.entry(row.drive).or_default().push(key);
    }
    let deleted =
        join_all(by_drive.iter().map(|(drive, keys)| delete(drives, *drive, states.get(drive), keys, timeout))).await;
    round.failed_drives.extend(
        by_drive.iter().zip(&deleted).filter(|((_, keys), gone)| gone.len() < keys.len()).map(|((drive, _), _)| drive),
    );
    let garbage = deleted.concat();
    let bytes = garbage.iter().filter_map(|key| sizes.get(key)).sum();
    let gone = Amount { chunks: garbage.len() as u64, bytes };
    if !garbage.is_empty()
        && let Some(Outcome::Rejected(rejection)) =
            client.propose(vec![Operation::GarbageCollected { garbage }]).await?.pop()
    {
        return Err(RepairError::Rejected(rejection));
    }
    round.cursor = Some(last);
    Ok(Some(gone))
}

/// Deletes chunks from one drive and returns the keys that are gone. Takes at most twice the timeout.
async fn delete(
    drives: &Drives,
    drive: DriveId,
    state: Option<&DriveRow>,
    keys: &[GarbageKey],
    timeout: Duration,
) -> Vec<GarbageKey> {
    // Chunks on a lost drive count as deleted. If the drive returns, the scan condemns them as orphans.
    if state.is_none_or(|row| matches!(row.state, DriveState::Lost | DriveState::Removed)) {
        return keys.to_vec();
    }
    let mut gone = Vec::with_capacity(keys.len());
    let started = Instant::now();
    // Chunks that were deleted together were often written together and are adjacent on the drive.
    let mut left = keys.to_vec();
    while started.elapsed() < timeout
        && let Some((&key, later)) = left.split_first()
    {
        let following = later.iter().take(DELETE_CANDIDATES_MAX).map(|key| key.chunk).collect();
        let deleted = match drives.get(drive) {
            Ok(store) => match tokio::time::timeout(timeout, store.delete_with_neighbors(key.chunk, following)).await {
                Ok(deleted) => deleted,
                // The outcome is unknown; the deletion is repeated later.
                Err(_) => Err(ChunkError::Unavailable(drive, Arc::from("request timed out"))),
            },
            Err(error) => Err(error),
        };
        match deleted {
            Ok(others) => gone.extend(left.extract_if(.., |it| *it == key || others.contains(&it.chunk))),
            Err(error) => {
                tracing::warn!(%drive, chunk = %key.chunk, %error, "cannot delete a garbage chunk; it will be retried");
                break;
            }
        }
    }
    gone
}

fn due(rows: &impl RowSource, round: &mut Round) -> Result<Vec<(GarbageKey, GarbageRow)>, RowError> {
    let now = cairn_state_machine::due_until(rows)?;
    let until = now.min(*round.until.get_or_insert(now));
    let from = round.cursor.map_or(vec![Table::Garbage as u8], |last| [&GarbageRow::key(&last)[..], &[0]].concat());
    let mut due = Vec::new();
    scan_table::<GarbageRow>(rows, Table::Garbage, &from, &mut |key, row| {
        let garbage = GarbageKey::from_slice(&key[1..]).ok_or_else(|| damaged(key, "garbage key"))?;
        if garbage.index >= until || due.len() == STEP_CHUNKS_MAX {
            return Ok(ControlFlow::Break(()));
        }
        if !round.failed_drives.contains(&row.drive) {
            due.push((garbage, row));
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(due)
}
