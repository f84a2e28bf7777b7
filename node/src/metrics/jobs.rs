//! Metrics of repair jobs and their rate limits.

use cairn_admin_api::api::repair::Job;
use cairn_admin_api::api::repair::RepairStatus;
use prometheus_client::registry::Registry;

use crate::metrics::table::{Labels, number, numbers, totals};

pub fn register(registry: &mut Registry, repair: &RepairStatus) {
    let labels = |job: &Job| -> Labels { vec![("job", job.kind.to_string())] };
    let each = |of: fn(&Job) -> Option<u64>| {
        repair.jobs.iter().filter_map(move |job| of(job).map(|value| (labels(job), value)))
    };
    numbers(
        registry,
        "repair_job_chunks_left",
        "Chunks that a job still has to process",
        each(|job| Some(job.chunks_left)),
    );
    numbers(
        registry,
        "repair_job_bytes_left",
        "Bytes that a job still has to process",
        each(|job| Some(job.bytes_left)),
    );
    totals(registry, "repair_job_bytes_done", "Bytes that a job has processed", each(|job| Some(job.bytes_done)));
    let seconds = "Estimated time remaining, at the rate of the last minute";
    numbers(registry, "repair_job_seconds_left", seconds, each(|job| job.seconds_left));
    let waits = "Whether a job is blocked; `cairn repair status` shows why";
    numbers(registry, "repair_job_blocked", waits, each(|job| Some(u64::from(job.blocked_by.is_some()))));
    number(registry, "repair_paused", "Whether an operator has paused repair", u64::from(repair.paused));
    let bound = repair.throttle.bytes_per_second_max.map(|bound| (Labels::new(), bound));
    numbers(registry, "repair_bytes_per_second_max", "Repair rate limit set by an operator", bound);
    let clients = repair.throttle.bytes_per_second_now.map(|now| (Labels::new(), now));
    numbers(registry, "repair_bytes_per_second_now", "Current repair rate limit, adapted to client latency", clients);
}
