//! Where a storage quota applies, only an administrator can make a bucket keep its past for longer (`docs/design/history.md#history`).
//!
//! This is checked before a change is proposed, so it holds for every version of the state machine.

use cairn_state_machine::operation::HistoryChange;
use cairn_state_machine::rows::history::{HistoryRow, HistorySettings};
use cairn_state_machine::rows::limit::quota_applies;
use cairn_state_machine::{Operation, Rejection, Row, RowError};

use super::scope::Scope;

/// Returns the rejection if the operation would keep history for longer and the caller is not allowed to do that.
pub fn refusal(scope: &Scope, operation: &Operation) -> Result<Option<Rejection>, RowError> {
    let Operation::History(bucket, change) = operation else { return Ok(None) };
    let action = match change {
        HistoryChange::Configure { from: None, to: Some(_), .. } => Some("enable history"),
        HistoryChange::Configure { from: Some(from), to: Some(to), .. } => lengthening(from, to),
        HistoryChange::SetFeed(seconds) => {
            let history = HistoryRow::get(&scope.view, bucket)?;
            let kept = history.and_then(|history| history.feed.max(history.settings.map(|settings| settings.window)));
            (*seconds > kept).then_some("enable or lengthen the change feed")
        }
        HistoryChange::CreateSnapshot { protected: true, .. } => Some("create a protected snapshot"),
        _ => None,
    };
    let Some(action) = action.filter(|_| !scope.is_administrator()) else { return Ok(None) };
    let action = format!("{action} where a storage quota applies");
    Ok(quota_applies(&scope.view, *bucket, scope.user())?.then_some(Rejection::AdministratorRequired { action }))
}

fn lengthening(from: &HistorySettings, to: &HistorySettings) -> Option<&'static str> {
    if to.window > from.window {
        Some("lengthen the window of history")
    } else if to.guaranteed > from.guaranteed {
        Some("raise the guaranteed age of history")
    } else if to
        .schedule
        .is_some_and(|to| from.schedule.is_none_or(|from| to.every != from.every || to.keep > from.keep))
    {
        Some("set a snapshot schedule, change its interval or make it keep more")
    } else {
        None
    }
}
