//! The time recorded in the operation log. It decides when object locks, lifecycle periods and history expire.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::problem::{Problem, ProblemKind, Severity};
use crate::format::duration::elapsed;

/// How the time in the operation log differs from the nodes' clocks. Differences of up to a minute count as 0.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClockStatus {
    /// How far the date that new objects get is ahead of the nodes' clocks.
    pub ahead_seconds: u64,
    /// How far the time that expires object locks, lifecycle rules and history is behind the clock of a sole voter.
    pub late_seconds: u64,
    /// Whether no majority of the clocks agrees.
    pub disputed: bool,
}

/// After a reboot, a standalone server does not count its downtime, so object locks and lifecycle periods end that much later.
/// Those are measured in days, so a shorter delay is only a hint.
const LATE_SECONDS_MIN: u64 = 24 * 3600;

impl ClockStatus {
    /// What keeps new objects from getting the right date.
    pub fn problem(&self) -> Option<Problem> {
        let (message, next) = if self.disputed {
            let message = "no majority of the nodes' clocks agrees, so nothing that is written now expires".to_owned();
            (message, "Start all nodes, and synchronize their clocks.")
        } else if self.ahead_seconds > 0 {
            let ahead = elapsed(self.ahead_seconds);
            let message =
                format!("the log's date is {ahead} ahead of the clock, so new objects get that date and do not expire");
            (message, "Set the clock if it is wrong, and otherwise run `cairn raft confirm-clock`.")
        } else {
            return None;
        };
        Some(Problem::new(ProblemKind::ClockWrong, Severity::Warning, message, next))
    }

    /// Says that object locks, lifecycle periods and history will expire late, if they will.
    pub fn warning(&self) -> Option<Problem> {
        if self.late_seconds == 0 {
            return None;
        }
        let severity = if self.late_seconds < LATE_SECONDS_MIN { Severity::Hint } else { Severity::Note };
        let message = format!(
            "object locks, lifecycle rules and history end {} late, because the server was off or its clock jumped",
            elapsed(self.late_seconds)
        );
        let next = "If the clock is right, run `cairn raft confirm-clock --was-off` if the server was off, or `cairn raft \
                    confirm-clock --was-behind` if it was paused or the clock was wrong.";
        Some(Problem::new(ProblemKind::ClockWrong, severity, message, next))
    }

    pub fn findings(&self) -> impl Iterator<Item = Problem> + use<> {
        self.problem().into_iter().chain(self.warning())
    }
}

/// Confirms that the nodes' clocks are right. If the date for new objects is ahead of them, it is set back.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ConfirmClockRequest {
    /// Confirms that the sole voter was off, so that its downtime counts toward the expiry of object locks, lifecycle periods and
    /// history.
    pub was_off: bool,
    /// Confirms that the sole voter's clock has been behind since it showed this time (0 for always). The dates that were
    /// recorded since then are moved forward by the amount that the clock was behind.
    pub was_behind_since_ms: Option<u64>,
    /// Only returns the plan.
    pub dry_run: bool,
}

/// What a confirmation of the clocks changes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClockPlan {
    /// The time on a majority of the clocks, or on the only clock.
    pub time_ms: u64,
    /// How far the date for new objects is set back.
    pub set_back_ms: u64,
    /// How far the time that expires object locks, lifecycle rules and history is advanced.
    pub advance_ms: u64,
}
