//! Metrics of the background jobs of this process. The label is `name`, because Prometheus sets `job` itself.

use cairn_jobs::JobStatus;
use prometheus_client::registry::Registry;

use super::register::{counters, gauges};

pub fn register(registry: &mut Registry, jobs: &[JobStatus]) {
    let states = jobs.iter().map(|job| (vec![("name", job.name.clone()), ("state", job.state.name().to_owned())], 1));
    gauges(registry, "job_state", "1 for the current state of a background job", states);
    let each =
        |value: fn(&JobStatus) -> u64| jobs.iter().map(move |job| (vec![("name", job.name.clone())], value(job)));
    gauges(registry, "job_stuck", "Whether a background job is stuck", each(|job| job.stuck.into()));
    counters(registry, "job_steps", "Steps of a background job that made progress", each(|job| job.steps));
    counters(registry, "job_failures", "Failures of a background job, including panics", each(|job| job.failures));
}
