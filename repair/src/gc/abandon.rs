//! Abandons pending manifests whose session ended before anything referenced them, so that they are retired.
//!
//! There is no index of pending manifests, so all manifest headers are scanned, a bounded number per call. Most belong
//! to objects, and a full scan on every call would grow with the amount stored.

use std::ops::ControlFlow;

use cairn_metadata::Client;
use cairn_state_machine::row::{Row, Table};
use cairn_state_machine::rows::manifest::{ManifestId, ManifestRow, ManifestState};
use cairn_state_machine::rows::session::SessionRow;
use cairn_state_machine::{Operation, Outcome, RowError, RowSource};

use crate::error::RepairError;
use crate::scan::scan_table;

/// Maximum number of headers scanned per call: about a millisecond's work.
const SCANNED_MAX: usize = 4096;

/// Maximum number of manifests abandoned per call.
const ABANDONED_MAX: usize = 64;

/// A cursor that cycles through all manifest headers.
#[derive(Debug, Default)]
pub struct ManifestSweeper {
    /// The last manifest scanned, or `None` at the start of a cycle.
    after: Option<ManifestId>,
}

impl ManifestSweeper {
    /// Abandons the next batch of pending manifests whose sessions have ended, and returns their number.
    pub async fn abandon(&mut self, client: &Client) -> Result<u64, RepairError> {
        let view = client.read().await?;
        let ended = self.scan_next(&view)?;
        drop(view);
        if ended.is_empty() {
            return Ok(0);
        }
        let outcomes = client.propose(ended).await?;
        Ok(outcomes.iter().filter(|outcome| matches!(outcome, Outcome::Done)).count() as u64)
    }

    fn scan_next(&mut self, rows: &impl RowSource) -> Result<Vec<Operation>, RowError> {
        let from = match self.after {
            // Appending a zero byte gives the smallest key after the last one scanned.
            Some(after) => [&ManifestRow::key(&after)[..], &[0]].concat(),
            None => vec![Table::Manifest as u8],
        };
        let (mut ended, mut scanned, mut last) = (Vec::new(), 0, None);
        scan_table::<ManifestRow>(rows, Table::Manifest, &from, &mut |key, row| {
            let manifest = ManifestRow::parse_key(key)?;
            if let ManifestState::Pending(session) = row.state
                && SessionRow::get(rows, &session)?.is_none()
            {
                ended.push(Operation::AbandonManifest { manifest, session });
            }
            (scanned, last) = (scanned + 1, Some(manifest));
            let full = scanned == SCANNED_MAX || ended.len() == ABANDONED_MAX;
            Ok(if full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        // Start over after the last header.
        let full = scanned == SCANNED_MAX || ended.len() == ABANDONED_MAX;
        self.after = last.filter(|_| full);
        Ok(ended)
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::{SessionId, WriteId};
    use cairn_state_machine::MapRows;

    use super::*;

    /// A session without a row, which means that it has ended.
    const ENDED: SessionId = SessionId(9);

    fn manifest(counter: u64) -> ManifestId {
        ManifestId(WriteId { session: SessionId(7), counter })
    }

    fn rows(count: u64, state: impl Fn(u64) -> ManifestState) -> MapRows {
        let mut rows = MapRows::default();
        let head = |counter| ManifestRow { state: state(counter), pages: 1, bytes: 1, parts: None };
        rows.apply((0..count).map(|counter| (ManifestRow::key(&manifest(counter)), Some(head(counter).encode()))));
        rows
    }

    fn found(operations: &[Operation]) -> Vec<ManifestId> {
        let named = operations.iter().map(|operation| match operation {
            Operation::AbandonManifest { manifest, session: ENDED } => *manifest,
            other => panic!("{other:?}"),
        });
        named.collect()
    }

    #[test]
    fn scan_is_bounded_and_resumes() {
        let (first, total) = (SCANNED_MAX as u64, SCANNED_MAX as u64 + 10);
        let pending = [3, first, total - 1];
        let rows = rows(total, |counter| match pending.contains(&counter) {
            true => ManifestState::Pending(ENDED),
            false => ManifestState::Referenced(1),
        });
        let mut sweeper = ManifestSweeper::default();
        for _ in 0..2 {
            assert_eq!(found(&sweeper.scan_next(&rows).unwrap()), [manifest(3)]);
            assert_eq!(sweeper.after, Some(manifest(first - 1)));
            assert_eq!(found(&sweeper.scan_next(&rows).unwrap()), [manifest(first), manifest(total - 1)]);
            assert_eq!(sweeper.after, None, "the cycle starts over");
        }
    }

    #[test]
    fn manifests_are_abandoned_in_bounded_batches() {
        let all = ABANDONED_MAX as u64 * 2 + 5;
        let rows = rows(all, |_| ManifestState::Pending(ENDED));
        let mut sweeper = ManifestSweeper::default();
        let counts: Vec<usize> = (0..4).map(|_| sweeper.scan_next(&rows).unwrap().len()).collect();
        assert_eq!(counts, [ABANDONED_MAX, ABANDONED_MAX, 5, ABANDONED_MAX]);
        assert_eq!(ManifestSweeper::default().scan_next(&MapRows::default()).unwrap(), []);
    }
}
