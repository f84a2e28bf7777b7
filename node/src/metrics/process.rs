//! The standard `process_*` metrics, and the panics of the process.

use std::sync::atomic::AtomicU64;

use cairn_platform::process;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;

use crate::metrics::register::gauge;

/// Registers the metrics that the platform provides, and omits the others.
pub fn register(registry: &mut Registry) {
    let restarted = cairn_core::task::recent_panics().len() as u64;
    gauge(registry, "cairn_tasks_restarted", "Background tasks that have panicked within the last hour", restarted);
    if let Some(usage) = process::usage() {
        let seconds: Counter<f64, AtomicU64> = Counter::default();
        seconds.inc_by(usage.cpu_seconds);
        registry.register("process_cpu_seconds", "User and system CPU time in seconds", seconds);
        gauge(registry, "process_resident_memory_bytes", "Resident memory in bytes", usage.resident_bytes);
        gauge(registry, "process_threads", "Threads", usage.threads);
        if let Some(open_files) = usage.open_files {
            gauge(registry, "process_open_fds", "Open file descriptors", open_files);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_metrics_are_exported() {
        let mut registry = Registry::default();
        register(&mut registry);
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        for name in
            ["process_cpu_seconds_total", "process_resident_memory_bytes", "process_threads", "process_open_fds"]
        {
            let line = text.lines().find(|line| line.starts_with(&format!("{name} "))).unwrap();
            assert!(line.rsplit(' ').next().unwrap().parse::<f64>().unwrap() >= 0.0, "{line}");
        }
    }
}
