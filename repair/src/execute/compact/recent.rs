//! Finds new small stripes without scanning the whole table.
//!
//! A stripe's id is its session and a counter, so new stripes appear at the end of each session's range of keys. A stripe
//! that is committed after a later one has been seen is missed, and left to the regular scan.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use cairn_core::{SessionId, StripeId, WriteId};
use cairn_state_machine::rows::session::SessionRow;
use cairn_state_machine::rows::stripe::{StripeLiveRow, StripeRow};
use cairn_state_machine::{Row, RowError, RowSource, Table};

use super::{MANY_SMALL_STRIPES, candidate, is_small};
use crate::plan::{PLAN_RESHAPES_MAX, Reshape};
use crate::scan::scan_table;

const PAGE_ROWS: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct RecentStripes {
    /// The next counter to examine for each session.
    cursors: BTreeMap<SessionId, u64>,
    small: Vec<Reshape>,
}

impl RecentStripes {
    /// Examines the next new stripes. Returns `false` at the end or when enough were found.
    pub(super) fn scan_page(&mut self, rows: &impl RowSource) -> Result<bool, RowError> {
        let mut live = BTreeSet::new();
        SessionRow::scan(rows, &[Table::Session as u8], |session, row| {
            self.cursors.entry(session).or_insert(row.write_watermark);
            live.insert(session);
            ControlFlow::Continue(())
        })?;
        let mut left = PAGE_ROWS;
        for (&session, cursor) in &mut self.cursors {
            let from = StripeLiveRow::key(&StripeId(WriteId { session, counter: *cursor }));
            scan_table::<StripeLiveRow>(rows, Table::StripeLive, &from, &mut |key, size| {
                let id = StripeLiveRow::parse_key(key)?;
                if id.0.session != session || left == 0 {
                    return Ok(ControlFlow::Break(()));
                }
                (*cursor, left) = (id.0.counter.saturating_add(1), left - 1);
                if is_small(size.extents, size.bytes) {
                    self.small.extend(StripeRow::get(rows, &id)?.map(|row| candidate(id, row, size)));
                }
                Ok(ControlFlow::Continue(()))
            })?;
            if left == 0 {
                return Ok(self.small.len() < PLAN_RESHAPES_MAX);
            }
        }
        self.cursors.retain(|session, _| live.contains(session));
        Ok(false)
    }

    /// Takes the small stripes that still exist, if there are many.
    pub(super) fn take_if_many(&mut self, rows: &impl RowSource) -> Result<Option<Vec<Reshape>>, RowError> {
        if self.small.len() >= MANY_SMALL_STRIPES {
            for stripe in std::mem::take(&mut self.small) {
                self.small.extend(StripeLiveRow::get(rows, &stripe.stripe)?.map(|_| stripe));
            }
        }
        Ok((self.small.len() >= MANY_SMALL_STRIPES).then(|| std::mem::take(&mut self.small)))
    }
}
