//! Metrics of how far the time in the Raft log differs from the nodes' clocks.

use cairn_admin_api::api::clock::ClockStatus;
use prometheus_client::registry::Registry;

use crate::metrics::register::gauge;

pub fn register(registry: &mut Registry, clock: ClockStatus) {
    gauge(registry, "log_time_ahead_seconds", "How far the log's date is ahead of the clocks", clock.ahead_seconds);
    gauge(registry, "log_time_late_seconds", "How late periods end until the clock is confirmed", clock.late_seconds);
    gauge(registry, "log_time_disputed", "Whether no majority of the clocks agrees", clock.disputed.into());
}
