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
pub const SCANNED_MAX: usize = 4096;

/// Maximum number of manifests abandoned per call.
pub const ABANDONED_MAX: usize = 64;

/// A cursor that cycles through all manifest headers.
#[derive(Debug, Default)]
pub struct ManifestSweeper {
    /// The last manifest scanned, or `None` at the start of a cycle.
    pub after: Option<ManifestId>,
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

    pub fn scan_next(&mut self, rows: &impl RowSource) -> Result<Vec<Operation>, RowError> {
        let from = ManifestRow::successor(self.after.as_ref());
        let mut ended = Vec::new();
        let mut scanned = 0;
        let mut last = None;
        scan_table::<ManifestRow>(rows, Table::Manifest, &from, &mut |key, row| {
            let manifest = ManifestRow::parse_key(key)?;
            if let ManifestState::Pending(session) = row.state
                && SessionRow::get(rows, &session)?.is_none()
            {
                ended.push(Operation::AbandonManifest { manifest, session });
            }
            scanned += 1;
            last = Some(manifest);
            let full = scanned == SCANNED_MAX || ended.len() == ABANDONED_MAX;
            Ok(if full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        // If the scan reached the end of the table, the next call starts from the beginning.
        let full = scanned == SCANNED_MAX || ended.len() == ABANDONED_MAX;
        self.after = if full { last } else { None };
        Ok(ended)
    }
}
