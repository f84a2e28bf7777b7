//! Metrics of repair jobs and their rate limits.

use cairn_admin_api::api::repair::RepairJob;
use cairn_admin_api::api::repair::RepairStatus;
use prometheus_client::registry::Registry;

use crate::metrics::register::{Labels, counters, gauge, gauges};

pub fn register(registry: &mut Registry, repair: &RepairStatus) {
    let labels = |job: &RepairJob| -> Labels { vec![("kind", job.kind.to_string())] };
    let each = |of: fn(&RepairJob) -> Option<u64>| {
        repair.jobs.iter().filter_map(move |job| of(job).map(|value| (labels(job), value)))
    };
    gauges(
        registry,
        "repair_job_chunks_left",
        "Chunks that a job still has to process",
        each(|job| Some(job.chunks_left)),
    );
    gauges(
        registry,
        "repair_job_bytes_left",
        "Bytes that a job still has to process",
        each(|job| Some(job.bytes_left)),
    );
    counters(registry, "repair_job_bytes_done", "Bytes that a job has processed", each(|job| Some(job.bytes_done)));
    let seconds = "Estimated time remaining, at the rate of the last minute";
    gauges(registry, "repair_job_seconds_left", seconds, each(|job| job.seconds_left));
    let blocked = "Whether a job is blocked; `cairn repair status` shows why";
    gauges(registry, "repair_job_blocked", blocked, each(|job| Some(u64::from(job.blocked_by.is_some()))));
    gauge(registry, "repair_paused", "Whether an operator has paused repair", u64::from(repair.paused));
    let limit = repair.throttle.bytes_per_second_max.map(|limit| (Labels::new(), limit));
    gauges(registry, "repair_bytes_per_second_max", "Repair rate limit set by an operator", limit);
    gauge(
        registry,
        "repair_yielding",
        "Whether repair keeps to its share of the disks, because there are clients",
        u64::from(repair.throttle.yielding),
    );
}
