//! Reads the audit trail, of the whole cluster or of one account.

use core::ops::{ControlFlow, Range};

use cairn_core::{LogIndex, VersionId, WallTime};
use cairn_state_machine::rows::identity::EntityId;
use cairn_state_machine::rows::trail::{
    FIRST_POSITION, Topic, TrailIndexRow, TrailLedgerRow, TrailRow, TrailShare, TrailStartRow,
};
use cairn_state_machine::{Row, RowError, RowSource};

/// A page ends with the log entry in which it reaches this many records.
const PAGE_RECORDS_MAX: usize = 128;

/// The records that one reader may see.
#[derive(Clone, Copy)]
#[expect(missing_debug_implementations, reason = "a source of rows has no `Debug`")]
pub struct Trail<'r> {
    rows: &'r dyn RowSource,
    /// `None` for all accounts.
    account: Option<EntityId>,
}

/// The records of the log entries in `indexes`, oldest first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TrailPage {
    pub indexes: Range<u64>,
    pub records: Vec<(VersionId, TrailRow)>,
}

fn first_of(index: u64) -> VersionId {
    VersionId { index: LogIndex(index), ordinal: 0 }
}

impl<'r> Trail<'r> {
    pub fn new(rows: &'r dyn RowSource, account: Option<EntityId>) -> Self {
        Self { rows, account }
    }

    /// The positions of the first `limit` records, which must be at least 1.
    fn positions(self, indexes: Range<u64>, limit: usize) -> Result<Vec<VersionId>, RowError> {
        let Some(account) = self.account else { return self.scan(None, indexes, limit) };
        let mut positions = Vec::new();
        for topic in Topic::ALL {
            positions.extend(self.scan(Some(TrailShare { account, topic }), indexes.clone(), limit)?);
        }
        positions.sort();
        positions.truncate(limit);
        Ok(positions)
    }

    /// Like [`Self::positions`], for one share or for all.
    fn scan(self, share: Option<TrailShare>, indexes: Range<u64>, limit: usize) -> Result<Vec<VersionId>, RowError> {
        let start = match share {
            None => TrailStartRow::get(self.rows, &())?.map(|row| row.start),
            Some(share) => TrailLedgerRow::get(self.rows, &share)?.map(|row| row.start),
        };
        let key = |index| match share {
            None => TrailRow::lookup_key(&first_of(index)),
            Some(share) => TrailIndexRow::lookup_key(&(share, first_of(index))),
        };
        let from = indexes.start.max(start.unwrap_or(FIRST_POSITION).index.0);
        let mut positions = Vec::new();
        if from < indexes.end {
            self.rows.scan(&key(from), Some(&key(indexes.end)), &mut |key, _| {
                positions.push(match share {
                    None => TrailRow::parse_key(key),
                    Some(_) => TrailIndexRow::parse_key(key).map(|(_, position)| position),
                });
                if positions.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })?;
        }
        positions.into_iter().collect()
    }

    pub fn is_empty_in(self, indexes: Range<u64>) -> Result<bool, RowError> {
        Ok(self.positions(indexes, 1)?.is_empty())
    }

    /// The page at the start of `indexes`.
    pub fn first_page(self, indexes: Range<u64>) -> Result<TrailPage, RowError> {
        let end = match self.positions(indexes.clone(), PAGE_RECORDS_MAX)?.get(PAGE_RECORDS_MAX - 1) {
            Some(last) => last.index.0 + 1,
            None => indexes.end.max(indexes.start),
        };
        let positions = self.positions(indexes.start..end, usize::MAX)?;
        let read = |position| Ok((position, TrailRow::require(self.rows, &position)?));
        let records = positions.into_iter().map(read).collect::<Result<_, RowError>>()?;
        Ok(TrailPage { indexes: indexes.start..end, records })
    }

    /// The page that ends before the index `end`. It starts at 0 if there is no earlier record.
    pub fn last_page(self, end: u64) -> Result<TrailPage, RowError> {
        // Rows can be scanned only forwards, so search for the earliest start from which the records fit in a page. A page has at
        // least one entry, however many records that has.
        let fits = |start| Ok(self.positions(start..end, PAGE_RECORDS_MAX + 1)?.len() <= PAGE_RECORDS_MAX);
        let start = partition_point(0..end.saturating_sub(1), fits)?;
        self.first_page(start..end)
    }

    /// The index from which the records before `end` have at least this time.
    pub fn first_since(self, since: WallTime, end: u64) -> Result<u64, RowError> {
        partition_point(0..end, |index| match self.positions(index..end, 1)?.first() {
            Some(position) => Ok(TrailRow::require(self.rows, position)?.time.displayed() >= since),
            None => Ok(true),
        })
    }
}

/// The first value of `range` for which `holds` is true, or else its end. `holds` must stay true from there on.
fn partition_point(mut range: Range<u64>, holds: impl Fn(u64) -> Result<bool, RowError>) -> Result<u64, RowError> {
    while !range.is_empty() {
        let middle = range.start.midpoint(range.end);
        if holds(middle)? { range.end = middle } else { range.start = middle + 1 }
    }
    Ok(range.start)
}
