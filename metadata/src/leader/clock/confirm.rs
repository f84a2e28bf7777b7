//! Reports how far the log's time is off, and lets an operator confirm that the clocks are right.

use cairn_core::WallTime;
use cairn_state_machine::rows::clock::ClockRow;

use super::reading::{self, Agreement};
use super::{CLOCK_TOLERANCE_MS, SLACK_MS, excess};
use crate::error::ProposeError;
use crate::node::MetadataNode;

/// Why a sole voter's clock is ahead of the confirmed time. Only an operator knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Gap {
    /// The server was off: the time has really passed, and counts toward retention and all other periods.
    WasOff,
    /// The clock was behind, so the dates from `since` on are moved forward.
    WasBehind { since: WallTime },
}

/// The corrections of the log's time that an operator permits.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Confirmation {
    /// If the log's date is ahead of the clocks, set it back.
    pub set_back: bool,
    /// Advance the confirmed time to the clock.
    pub gap: Option<Gap>,
}

/// The differences between the log's time and the wall clocks. A difference of a few seconds counts as 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockPlan {
    /// The time according to a majority of the clocks, or according to a sole voter's clock.
    pub time: WallTime,
    /// How far the log's date is ahead of `time`.
    pub ahead_ms: u64,
    /// How far a sole voter's confirmed time is behind `time`.
    pub gap_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClockError {
    #[error("the leader has changed; try again")]
    NotLeader,
    #[error(
        "no majority of the clocks agrees, and a wrong time could end object locks early: start all nodes, and synchronize the \
         clocks that `cairn status` names"
    )]
    Disputed,
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

/// How far the log's time differs from the wall clocks, computed from this member's own state without a probe. Differences within
/// the tolerance count as 0.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ClockOffsets {
    /// How far the log's date is ahead of the wall clocks.
    pub ahead_ms: u64,
    /// How far a sole voter's confirmed time is behind its clock.
    pub late_ms: u64,
    pub is_disputed: bool,
}

impl MetadataNode {
    pub fn clock_offsets(&self) -> ClockOffsets {
        let node = &self.inner;
        let clock = ClockRow::read(&self.local_rows()).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the corrections of the time");
            ClockRow::default()
        });
        if clock.provisional.is_some_and(|it| it.is_disputed) {
            return ClockOffsets { is_disputed: true, ..ClockOffsets::default() };
        }
        let (date, confirmed) = (node.applied.times().date, node.applied.confirmed_time());
        let leadership = *node.raft.leadership().borrow();
        // With several members, this node's clock may be the wrong one, so do not rely on it alone.
        let time = match (leadership.members, leadership.voters) {
            (..=1, _) => node.clock.wall(),
            (_, ..=1) => node.clock.wall().max(confirmed),
            _ => confirmed,
        };
        let significant = |ms| if ms > CLOCK_TOLERANCE_MS { ms } else { 0 };
        let ahead_ms = significant(excess(date, time));
        ClockOffsets { ahead_ms, late_ms: significant(excess(time.min(date), confirmed)), is_disputed: false }
    }

    /// Compares the log with the clocks, and checks that [`Self::confirm_clock`] is possible.
    pub async fn plan_clock(&self) -> Result<ClockPlan, ClockError> {
        let node = &self.inner;
        if !node.raft.is_leader() {
            return Err(ClockError::NotLeader);
        }
        reading::refresh(node).await;
        // Commit an empty entry first, because the last entry of an idle log is too old to compare with the clocks.
        node.proposer.confirm_clock(Confirmation::default()).await?;
        let (now, reading) = reading::current(node).await;
        if reading.is_disputed() {
            return Err(ClockError::Disputed);
        }
        let (time, date) = (reading.bounds(now).1, node.applied.times().date);
        let significant = |ms| if ms > SLACK_MS { ms } else { 0 };
        let ahead_ms = significant(excess(date, time));
        let lag_ms = significant(excess(time.min(date), node.applied.confirmed_time()));
        let gap_ms = if reading.agreement == Agreement::Alone { lag_ms } else { 0 };
        Ok(ClockPlan { time, ahead_ms, gap_ms })
    }

    /// Accepts the clocks as correct. Returns how the log differed from them before the call. Idempotent.
    pub async fn confirm_clock(&self, confirmation: Confirmation) -> Result<ClockPlan, ClockError> {
        let plan = self.plan_clock().await?;
        self.inner.proposer.confirm_clock(confirmation).await?;
        Ok(plan)
    }
}
