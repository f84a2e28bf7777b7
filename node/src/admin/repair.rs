//! What an operator orders of repair: over HTTP, as an operation of the log, and as a command.

use cairn_metadata::Client;
use cairn_state_machine::operation::RepairOrder;
use cairn_state_machine::{Operation, Outcome};
use http::StatusCode;

/// Where orders are given: `POST`, with one of `pause`, `throttle` with `regardless`, `run`, `rebalance` in the query.
pub const REPAIR_PATH: &str = "/.cairn/v1/repair";

/// An order as a query.
pub fn to_query(order: RepairOrder) -> String {
    let flag = |set| if set { "1" } else { "0" };
    match order {
        RepairOrder::Pause(paused) => format!("pause={}", flag(paused)),
        RepairOrder::Throttle { bytes_per_second, regardless } => {
            format!("regardless={}&throttle={}", flag(regardless), bytes_per_second.unwrap_or(0))
        }
        RepairOrder::Run => "run=1".to_owned(),
        RepairOrder::Rebalance => "rebalance=1".to_owned(),
        RepairOrder::StopRebalancing(_) => "rebalance=0".to_owned(),
    }
}

/// The inverse of [`to_query`].
pub fn from_query(query: &str) -> Option<RepairOrder> {
    let pairs: Vec<(&str, u64)> = query
        .split('&')
        .map(|pair| pair.split_once('=').and_then(|(name, value)| Some((name, value.parse().ok()?))))
        .collect::<Option<_>>()?;
    match pairs[..] {
        [("pause", paused @ (0 | 1))] => Some(RepairOrder::Pause(paused == 1)),
        [("regardless", regardless @ (0 | 1)), ("throttle", bound)] => {
            let bytes_per_second = Some(bound).filter(|&bound| bound > 0);
            Some(RepairOrder::Throttle { bytes_per_second, regardless: regardless == 1 })
        }
        [("run", 1)] => Some(RepairOrder::Run),
        [("rebalance", 1)] => Some(RepairOrder::Rebalance),
        [("rebalance", 0)] => Some(RepairOrder::StopRebalancing(None)),
        _ => None,
    }
}

/// Writes an order into the log. Whoever repairs sees it there within a second.
pub async fn answer(client: &Client, query: &str) -> Result<(), (StatusCode, String)> {
    let Some(order) = from_query(query) else {
        return Err((StatusCode::BAD_REQUEST, "one of pause, throttle, run and rebalance is asked for".to_owned()));
    };
    match client.propose(vec![Operation::OrderRepair(order)]).await {
        Err(error) => Err((StatusCode::SERVICE_UNAVAILABLE, error.to_string())),
        Ok(outcomes) => match outcomes.into_iter().next() {
            Some(Outcome::Refused(refusal)) => Err((StatusCode::CONFLICT, refusal.to_string())),
            _ => Ok(()),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_order_survives_its_query() {
        let throttle = |bytes_per_second, regardless| RepairOrder::Throttle { bytes_per_second, regardless };
        for order in [
            RepairOrder::Pause(true),
            RepairOrder::Pause(false),
            throttle(Some(7), false),
            throttle(None, true),
            RepairOrder::Run,
            RepairOrder::Rebalance,
            RepairOrder::StopRebalancing(None),
        ] {
            assert_eq!(from_query(&to_query(order)), Some(order));
        }
        for foreign in ["", "pause", "pause=2", "run=1&pause=1", "throttle=-1&regardless=0"] {
            assert_eq!(from_query(foreign), None, "{foreign}");
        }
    }
}
