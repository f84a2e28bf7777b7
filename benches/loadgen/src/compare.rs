//! Runs the same loads on two servers in alternating turns.
//!
//! The speed of a machine drifts, so each ratio compares two adjacent turns, and the servers take turns at going first. Nothing is deleted until all
//! turns of a load have ended, because a server may collect garbage during the other's turn.

mod page;

use std::sync::Arc;

use cairn_core::{Clock, Entropy};
use serde::Serialize;
use tokio_util::sync::CancellationToken;

pub use self::page::page;
use crate::client::Failure;
use crate::plan::{Plan, Workload};
use crate::progress::ProgressOutput;
use crate::quantity::format_size;
use crate::report::Report;
use crate::run::{RunError, Server, Session};
use crate::worker::Turn;

/// Names for the first three passes over the large objects. Each pass is reported separately, because a server may treat a
/// repeated read differently.
const READS: [&str; 3] = ["first", "second", "third"];

const LARGE_BYTES_MIN: u64 = 1 << 20;

#[derive(Debug, thiserror::Error)]
pub enum CompareError {
    #[error(transparent)]
    Run(#[from] RunError),
    #[error("a request to {endpoint} failed, so its figures would be misleading: {error}")]
    Request { endpoint: String, error: String },
    #[error("cannot clean up bucket {bucket} at {endpoint}: {failure}")]
    Cleanup { endpoint: String, bucket: String, failure: Failure },
}

#[derive(Debug, Serialize)]
pub struct Comparison {
    pub endpoints: [String; 2],
    pub rows: Vec<Row>,
    pub turns: usize,
    /// Whether some loads were not measured.
    pub interrupted: bool,
}

/// The result of one workload. Each two-element array has one value per server, in the order of the endpoints.
#[derive(Debug, Serialize)]
pub struct Row {
    pub workload: Workload,
    pub size_bytes: u64,
    pub concurrency: usize,
    /// For a pass that reads each object once, the name of that pass (see `READS`). `None` for a timed measurement.
    pub read: Option<&'static str>,
    /// The median of the turns. A listing counts each listed key as an object.
    pub objects_per_second: [f64; 2],
    /// The medians of the turns.
    pub p50_ms: [f64; 2],
    pub p99_ms: [f64; 2],
    /// The speed of the first server divided by that of the second, as the median over all measurement turns.
    pub ratio: f64,
    pub ratio_min: f64,
    pub ratio_max: f64,
}

impl Row {
    fn of(plan: &Plan, turns: &[[Report; 2]]) -> Self {
        let each = |figure: fn(&Report) -> f64| [0, 1].map(|at| spread(turns.iter().map(|turn| figure(&turn[at])))[1]);
        let speed = |report: &Report| report.total.objects_per_second;
        let [ratio_min, ratio, ratio_max] = spread(turns.iter().map(|[first, second]| speed(first) / speed(second)));
        let (objects_per_second, p99_ms) = (each(speed), each(|report| report.total.p99_ms));
        let p50_ms = each(|report| report.total.p50_ms);
        let Plan { workload, size: size_bytes, concurrency, .. } = *plan;
        Self {
            workload,
            size_bytes,
            concurrency,
            read: None,
            objects_per_second,
            p50_ms,
            p99_ms,
            ratio,
            ratio_min,
            ratio_max,
        }
    }

    pub const HEADER: [&str; 10] =
        ["Load", "Clients", "First", "Second", "Ratio", "Range", "First p50", "Second p50", "First p99", "Second p99"];

    pub fn cells(&self) -> [String; 10] {
        let transfers_much =
            matches!(self.workload, Workload::Put | Workload::Get) && self.size_bytes >= LARGE_BYTES_MIN;
        let [first, second] = self.objects_per_second.map(|rate| match transfers_much {
            true => format!("{:.0} MiB/s", rate * self.size_bytes as f64 / f64::from(1 << 20)),
            false if self.workload == Workload::List => format!("{rate:.0} keys/s"),
            false => format!("{rate:.0}/s"),
        });
        let [first_p50, second_p50] = self.p50_ms.map(|p50| format!("{p50:.1} ms"));
        let [first_p99, second_p99] = self.p99_ms.map(|p99| format!("{p99:.1} ms"));
        let ratio = format!("{:.2}", self.ratio);
        let has_range = self.ratio_min < self.ratio_max;
        let range = if has_range { format!("{:.2} to {:.2}", self.ratio_min, self.ratio_max) } else { "-".to_owned() };
        [
            load_name(self.workload, self.size_bytes)
                + &self.read.map_or_else(String::new, |read| format!(", {read} read")),
            self.concurrency.to_string(),
            first,
            second,
            ratio,
            range,
            first_p50,
            second_p50,
            first_p99,
            second_p99,
        ]
    }
}

fn load_name(workload: Workload, size: u64) -> String {
    match workload {
        Workload::Put | Workload::Get => format!("{workload} {}", format_size(size)),
        _ => workload.to_string(),
    }
}

/// The least value, the median and the greatest. There must be at least one.
fn spread(values: impl Iterator<Item = f64>) -> [f64; 3] {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    let last = values.len() - 1;
    [values[0], values[last / 2].midpoint(values[last.div_ceil(2)]), values[last]]
}

/// What all loads of a comparison share.
#[derive(Debug)]
pub struct Comparer {
    pub servers: [Server; 2],
    /// The number of measured turns for each server, at least one. A warm-up turn first opens connections and fills caches.
    pub turns: usize,
    pub clock: Arc<dyn Clock>,
    pub progress: ProgressOutput,
    /// Cancelling this token ends the comparison, which keeps the results of the completed loads.
    pub stop: CancellationToken,
}

impl Comparer {
    /// Measures each plan in turn, and stops at the first failure. Returns the results so far and all errors: the error of the
    /// measurement first, then those of the cleanup.
    pub async fn run(&self, plans: &[Plan], entropy: &dyn Entropy) -> (Comparison, Vec<CompareError>) {
        let (mut rows, mut errors) = (Vec::new(), Vec::new());
        for (plan, number) in plans.iter().zip(1..) {
            self.progress.print(&format!("load {number} of {}: {}", plans.len(), load_name(plan.workload, plan.size)));
            let mut sessions = Vec::new();
            errors.extend(self.measure(plan, entropy, &mut sessions, &mut rows).await.err());
            for (session, Server { endpoint, .. }) in sessions.into_iter().zip(&self.servers) {
                if let Some((bucket, failure)) = session.close().await {
                    errors.push(CompareError::Cleanup { endpoint: endpoint.clone(), bucket, failure });
                }
            }
            if self.stop.is_cancelled() || !errors.is_empty() {
                break;
            }
        }
        let endpoints = self.servers.each_ref().map(|server| server.endpoint.clone());
        let interrupted = rows.iter().filter(|row| row.read.is_none()).count() < plans.len();
        (Comparison { endpoints, turns: self.turns, interrupted, rows }, errors)
    }

    /// Measures one plan, and appends each completed row to `rows`. The caller closes `sessions`, even on error.
    async fn measure(
        &self,
        plan: &Plan,
        entropy: &dyn Entropy,
        sessions: &mut Vec<Session>,
        rows: &mut Vec<Row>,
    ) -> Result<(), CompareError> {
        for server in &self.servers {
            let (clock, stop) = (Arc::clone(&self.clock), self.stop.child_token());
            sessions.push(Session::open(plan.clone(), server, clock, entropy, ProgressOutput::Silent, stop).await?);
        }
        if plan.workload == Workload::Get && plan.size >= LARGE_BYTES_MIN {
            for (number, read) in READS.into_iter().enumerate() {
                let Some(reports) = self.take_turn(sessions, Turn::ReadAll, number % 2).await? else { return Ok(()) };
                rows.push(Row { read: Some(read), ..Row::of(plan, &[reports]) });
            }
        }
        let mut turns = Vec::new();
        for number in 0..=self.turns {
            let Some(reports) = self.take_turn(sessions, Turn::Timed, number % 2).await? else { return Ok(()) };
            turns.push(reports);
        }
        rows.push(Row::of(plan, &turns[1..]));
        Ok(())
    }

    /// Measures both servers, beginning with `leader`. Returns `None` if it is stopped.
    async fn take_turn(
        &self,
        sessions: &mut [Session],
        turn: Turn,
        leader: usize,
    ) -> Result<Option<[Report; 2]>, CompareError> {
        let mut reports = [sessions[leader].measure(turn).await, sessions[1 - leader].measure(turn).await];
        reports.swap(0, leader);
        if self.stop.is_cancelled() {
            return Ok(None);
        }
        for Report { endpoint, first_error, .. } in &reports {
            if let Some(error) = first_error.clone() {
                return Err(CompareError::Request { endpoint: endpoint.clone(), error });
            }
        }
        Ok(Some(reports))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_of_an_even_count_is_the_mean_of_the_middle_values() {
        assert_eq!(spread([2.0].into_iter()), [2.0; 3]);
        assert_eq!(spread([9.0, 1.0, 2.0].into_iter()), [1.0, 2.0, 9.0]);
        assert_eq!(spread([9.0, 1.0, 2.0, 4.0].into_iter()), [1.0, 3.0, 9.0]);
    }
}
