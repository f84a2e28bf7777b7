//! The results of atomic commits that had an idempotency token. Deduplication by session does not cover a client that retries
//! through another gateway.
//!
//! The rows are grouped by the hour of their commit, and are kept until the end of the following hour.

use std::collections::BTreeSet;

use cairn_core::{LogIndex, WallTime};
use minicbor::bytes::ByteArray;
use minicbor::{Decode, Encode};

use crate::outcome::Outcome;
use crate::row::{Row, Table, cbor_row};
use crate::rows::clock::ClockRow;
use crate::rows::foreign_id::ForeignId;
use crate::rows::limit::HistoryPayers;
use crate::source::{RowError, RowSource};

const HOUR_MS: u64 = 3_600_000;

/// The hour of the commit, and [`CommitToken::id`].
pub type CommitTokenKey = (u64, ByteArray<32>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct CommitToken {
    /// A hash of the bucket id, the caller and the client's token.
    #[n(0)]
    pub id: ByteArray<32>,
    /// A hash of the request.
    #[n(1)]
    pub request: ByteArray<32>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct CommitTokenRow {
    #[n(0)]
    pub request: ByteArray<32>,
    #[n(1)]
    pub index: LogIndex,
    /// One for each member.
    #[n(2)]
    pub outcomes: Vec<Outcome>,
    #[n(3)]
    pub payers: Option<HistoryPayers>,
}

impl CommitTokenRow {
    /// What the row counts against quotas.
    pub fn bytes(&self) -> u64 {
        self.weight() as u64
    }

    pub fn hour(time: WallTime) -> u64 {
        time.as_millis() / HOUR_MS
    }

    /// Whether the token with this key may be removed at the confirmed time `confirmed`.
    pub fn is_expired((hour, _): &CommitTokenKey, clock: &ClockRow, confirmed: WallTime) -> bool {
        *hour < Self::hour(clock.stored_cutoff(WallTime(confirmed.0.saturating_sub(HOUR_MS))))
    }

    /// The hours to search for a recent token, newest first. Since the token was stored, the log's date may have jumped away from
    /// the confirmed time, or been corrected.
    pub fn recent_hours(clock: &ClockRow, date: WallTime, confirmed: WallTime) -> impl Iterator<Item = u64> + use<> {
        let recent = clock.corrections.iter().filter(|it| Self::hour(it.date).saturating_add(1) >= Self::hour(date));
        let hours = recent.map(|it| it.previous).chain([date, confirmed]).map(Self::hour);
        hours.flat_map(|hour| [hour, hour.saturating_sub(1)]).collect::<BTreeSet<_>>().into_iter().rev()
    }

    /// Looks up a token. `date` and `confirmed` may be behind the leader's, so the next hour is searched too.
    pub fn find(
        rows: &(impl RowSource + ?Sized),
        id: ByteArray<32>,
        date: WallTime,
        confirmed: WallTime,
    ) -> Result<Option<Self>, RowError> {
        let mut hours =
            Self::recent_hours(&ClockRow::read(rows)?, date, confirmed).chain([Self::hour(date).saturating_add(1)]);
        hours.find_map(|hour| Self::get(rows, &(hour, id)).transpose()).transpose()
    }
}

impl Row for CommitTokenRow {
    const TABLE: Table = Table::CommitToken;
    type Key = CommitTokenKey;

    fn weight(&self) -> usize {
        let ids = self.outcomes.iter().map(|outcome| ForeignId::weight(outcome.foreign_id())).sum::<usize>();
        64 + 32 * self.outcomes.len() + ids + HistoryPayers::weight(self.payers)
    }

    cbor_row!();
}
