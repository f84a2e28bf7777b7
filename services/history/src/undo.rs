//! Deletes the snapshots that were taken before rewinds, once their lifetime has ended.

use std::collections::BTreeSet;

use cairn_core::{BucketId, WallTime};
use cairn_metadata::{View, query};
use cairn_state_machine::operation::HistoryChange;
use cairn_state_machine::rows::clock::ClockRow;
use cairn_state_machine::rows::history::HistoryRow;
use cairn_state_machine::rows::job::{JobRow, JobState};
use cairn_state_machine::{Row, RowError};

const HOUR_MS: u64 = 3_600_000;

/// The buckets in which no snapshot had expired when they were checked in the current hour. A check lists the bucket's snapshots, so
/// it runs in a step, where its cost counts toward the turn of the bucket's account.
#[derive(Debug, Default)]
pub(super) struct UndoSnapshots {
    hour: u64,
    checked: BTreeSet<BucketId>,
}

impl UndoSnapshots {
    /// Whether a bucket must be checked. `now` is the confirmed time.
    pub(super) fn may_be_due(&mut self, bucket: BucketId, history: &HistoryRow, now: WallTime) -> bool {
        let hour = now.as_millis() / HOUR_MS;
        if hour != self.hour {
            *self = Self { hour, checked: BTreeSet::new() };
        }
        history.snapshots > 0 && !self.checked.contains(&bucket)
    }

    pub(super) fn next_step(
        &mut self,
        view: &View,
        bucket: BucketId,
        now: WallTime,
    ) -> Result<Vec<HistoryChange>, RowError> {
        let clock = ClockRow::read(view)?;
        // A rewind can still be undone while it runs, however long that takes.
        let running = JobRow::get(view, &bucket)?.filter(|job| job.state == JobState::Running);
        let in_use = running.and_then(|job| job.undo_snapshot());
        let mut changes = Vec::new();
        for (index, name, row) in query::snapshots(view, bucket)? {
            if row.has_expired(index, &clock, now) && in_use.as_ref() != Some(&name) {
                changes.push(HistoryChange::DeleteSnapshot { name, administrator: true });
            }
        }
        if changes.is_empty() {
            self.checked.insert(bucket);
        }
        Ok(changes)
    }
}
