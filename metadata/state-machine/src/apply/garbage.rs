//! Garbage collection: the only path by which a chunk is deleted (invariant 7).
//!
//! ```text
//! chunk of a stripe --stripe dropped, or position moved--> garbage row, keyed by that log index
//! orphan chunk      --Condemn, unless quarantined--------> garbage row, keyed by that log index
//!
//! garbage row --due--> the drive deletes the chunk (skipped if the drive is lost) --GarbageCollected--> row removed
//! ```
//!
//! Garbage is due when its index has been reached by every session's read watermark and by the checkpoints of a
//! majority of voters. The first condition means that no view can still reference the chunk. The second protects a
//! voter that loses its log and falls back to its checkpoint, which must not reference deleted chunks.
//!
//! In addition, garbage waits for the hold of each backup (invariant 20), and none is due during a recovery (invariant 21).

use cairn_core::{ChunkName, DriveId, LogIndex, WriteId};

use crate::apply::context::Context;
use crate::apply::session::can_commit;
use crate::apply::stripe::change_ledger;
use crate::apply::transaction::{Stop, Transaction, unknown};
use crate::apply::{quarantine, recovery};
use crate::arithmetic::Arithmetic;
use crate::outcome::{Outcome, Rejection};
use crate::row::{Row, Table};
use crate::rows::backup::{BackupRow, BackupTarget};
use crate::rows::garbage::{GarbageKey, GarbageRow};
use crate::rows::recovery::RecoveryRow;
use crate::rows::session::SessionRow;
use crate::rows::spent::SpentWriteRow;
use crate::rows::stripe::StripeRow;
use crate::rows::topology::{DriveLedgerRow, DriveRow, NodeRow, VoterRow};
use crate::source::{RowError, RowSource};

/// Turns a referenced chunk into garbage and updates the drive's ledger.
pub(crate) fn mark_garbage(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    chunk: ChunkName,
    drive: DriveId,
    bytes: u32,
) -> Result<(), Stop> {
    rows.put(&GarbageKey { index: context.index, chunk }, GarbageRow { drive, bytes })?;
    change_ledger(rows, drive, |ledger| {
        ledger.chunks.decrease(1)?;
        ledger.bytes.decrease(u64::from(bytes))?;
        ledger.garbage_chunks.increase(1)?;
        ledger.garbage_bytes.increase(u64::from(bytes))
    })?;
    mark_spent(rows, chunk.write)
}

/// Records that a write's chunks are garbage, so that its session cannot commit it again.
pub(crate) fn mark_spent(rows: &mut Transaction<'_>, write: WriteId) -> Result<(), Stop> {
    if can_commit(rows, write)? { rows.put(&write, SpentWriteRow {}) } else { Ok(()) }
}

pub(crate) fn condemn(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    chunk: ChunkName,
    drive: DriveId,
) -> Result<Outcome, Stop> {
    if rows.get::<DriveRow>(&drive)?.is_none() {
        return Err(unknown("drive"));
    }
    let stripe = rows.get::<StripeRow>(&chunk.stripe)?;
    if stripe.is_some_and(|row| row.chunk(chunk.stripe, chunk.position) == Some(chunk)) {
        return Err(Rejection::Conflict.into());
    }
    if can_commit(rows, chunk.write)? {
        return Err(Rejection::NotDue { until: context.index }.into());
    }
    if recovery::is_unfinished(rows)? {
        return Err(Rejection::Quarantined.into());
    }
    quarantine::check(rows, chunk.write)?;
    let key = GarbageKey { index: context.index, chunk };
    if rows.get::<GarbageRow>(&key)?.is_none() {
        // The ledger never counted the orphan's bytes, so collection must not subtract any.
        rows.put(&key, GarbageRow { drive, bytes: 0 })?;
        change_ledger(rows, drive, |ledger| ledger.garbage_chunks.increase(1))?;
    }
    Ok(Outcome::Done)
}

pub(crate) fn remove_collected(rows: &mut Transaction<'_>, garbage: &[GarbageKey]) -> Result<Outcome, Stop> {
    let until = due_in_transaction(rows)?;
    for key in garbage {
        if key.index >= until {
            return Err(Rejection::NotDue { until: key.index }.into());
        }
        // A missing row has already been removed, by a concurrent collector or by an earlier attempt of this one.
        let Some(row) = rows.get::<GarbageRow>(key)? else { continue };
        rows.remove::<GarbageRow>(key)?;
        change_ledger(rows, row.drive, |ledger: &mut DriveLedgerRow| {
            ledger.garbage_chunks.decrease(1)?;
            ledger.garbage_bytes.decrease(u64::from(row.bytes))
        })?;
    }
    Ok(Outcome::Done)
}

/// Garbage below this index is due. It is computed from rows alone, so all replicas agree.
pub fn due_until(rows: &(impl RowSource + ?Sized)) -> Result<LogIndex, RowError> {
    if RecoveryRow::unfinished(rows)?.is_some() {
        return Ok(LogIndex(0));
    }
    let mut due = Due::default();
    for target in BackupTarget::ALL {
        due.keep_after(BackupRow::get(rows, &target)?.and_then(|row| row.progress.hold));
    }
    for (_, row) in SessionRow::all(rows)? {
        due.session(&row);
    }
    for voter in NodeRow::all(rows)?.into_iter().filter_map(|(_, row)| row.voter) {
        due.voter(VoterRow::get(rows, &voter)?.as_ref());
    }
    Ok(due.until())
}

/// [`due_until`], including the changes of the current entry.
pub(crate) fn due_in_transaction(rows: &mut Transaction<'_>) -> Result<LogIndex, Stop> {
    if recovery::is_unfinished(rows)? {
        return Ok(LogIndex(0));
    }
    let mut due = Due::default();
    for target in BackupTarget::ALL {
        due.keep_after(rows.get::<BackupRow>(&target)?.and_then(|row| row.progress.hold));
    }
    for (_, row) in rows.all::<SessionRow>(&[Table::Session as u8])? {
        due.session(&row);
    }
    for (_, node) in rows.all::<NodeRow>(&[Table::Node as u8])? {
        if let Some(voter) = node.voter {
            let row = rows.get::<VoterRow>(&voter)?;
            due.voter(row.as_deref());
        }
    }
    Ok(due.until())
}

#[derive(Debug, Default)]
struct Due {
    /// The oldest index at which a view or a restored backup may read chunks.
    oldest_read: Option<LogIndex>,
    checkpoints: Vec<LogIndex>,
}

impl Due {
    fn session(&mut self, row: &SessionRow) {
        self.keep_after(Some(row.read_watermark));
    }

    fn keep_after(&mut self, index: Option<LogIndex>) {
        self.oldest_read = self.oldest_read.into_iter().chain(index).min();
    }

    fn voter(&mut self, row: Option<&VoterRow>) {
        self.checkpoints.push(row.map_or(LogIndex(0), |row| row.checkpoint_index));
    }

    /// The first index that is not due.
    fn until(mut self) -> LogIndex {
        self.checkpoints.sort_unstable();
        // The lower median is the highest index that a majority has reached.
        let Some(majority) = self.checkpoints.len().checked_sub(1).map(|last| self.checkpoints[last / 2]) else {
            return LogIndex(0);
        };
        let passed = self.oldest_read.map_or(majority, |lowest| lowest.min(majority));
        LogIndex(passed.0.saturating_add(1))
    }
}
