//! What repair has to do, as numbers.

use cairn_repair::jobs::Job;
use prometheus_client::registry::Registry;

use crate::admin::status::Repair;
use crate::format::job_name;
use crate::metrics::table::{Labels, number, numbers, totals};

/// Has jobs told, and how fast they may go.
pub fn register(registry: &mut Registry, repair: &Repair) {
    let labels = |job: &Job| -> Labels { vec![("job", job_name(job.kind).to_owned())] };
    let each = |of: fn(&Job) -> Option<u64>| {
        repair.jobs.iter().filter_map(move |job| of(job).map(|value| (labels(job), value)))
    };
    numbers(registry, "repair_job_chunks_left", "Chunks that a job has left to do", each(|job| Some(job.chunks_left)));
    numbers(registry, "repair_job_bytes_left", "Their bytes", each(|job| Some(job.bytes_left)));
    totals(registry, "repair_job_bytes_done", "Bytes that a job has done", each(|job| Some(job.bytes_done)));
    let seconds = "How long the rest takes at the speed of the last minute";
    numbers(registry, "repair_job_seconds_left", seconds, each(|job| job.seconds_left));
    let waits = "Whether a job does not go on; `cairn repair status` says why";
    numbers(registry, "repair_job_waits", waits, each(|job| Some(u64::from(job.waits.is_some()))));
    number(registry, "repair_paused", "Whether an operator has paused repair", u64::from(repair.paused));
    let bound = repair.throttle.bytes_per_second_max.map(|bound| (Labels::new(), bound));
    numbers(registry, "repair_bytes_per_second_max", "The most that an operator lets repair move in a second", bound);
    let clients = repair.throttle.bytes_per_second_now.map(|now| (Labels::new(), now));
    numbers(registry, "repair_bytes_per_second_now", "The most that clients leave to repair now", clients);
}
