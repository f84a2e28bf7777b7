//! The standard `process_*` metrics, and the panics of the process.

use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;

use crate::metrics::register::gauge;

/// Registers the metrics that `/proc` provides, and omits the others.
pub fn register(registry: &mut Registry) {
    let restarted = cairn_core::task::recent_panics().len() as u64;
    gauge(registry, "cairn_tasks_restarted", "Background tasks that have panicked within the last hour", restarted);
    let stat = std::fs::read_to_string("/proc/self/stat").ok().and_then(|line| Stat::parse(&line));
    if let Some(stat) = stat {
        let ticks = rustix::param::clock_ticks_per_second() as f64;
        let seconds: Counter<f64, AtomicU64> = Counter::default();
        seconds.inc_by(stat.cpu_ticks as f64 / ticks);
        registry.register("process_cpu_seconds", "User and system CPU time in seconds", seconds);
        let page_bytes = rustix::param::page_size() as u64;
        gauge(registry, "process_resident_memory_bytes", "Resident memory in bytes", stat.resident_pages * page_bytes);
        gauge(registry, "process_threads", "Threads", stat.threads);
    }
    if let Ok(open) = std::fs::read_dir("/proc/self/fd") {
        gauge(registry, "process_open_fds", "Open file descriptors", open.count() as u64);
    }
}

/// Selected fields of `/proc/self/stat`.
#[derive(Debug, PartialEq, Eq)]
struct Stat {
    cpu_ticks: u64,
    threads: u64,
    resident_pages: u64,
}

impl Stat {
    /// The program name is in parentheses and may contain any character, so fields are counted from the last
    /// parenthesis.
    fn parse(line: &str) -> Option<Self> {
        let fields: Vec<&str> = line.rsplit_once(')')?.1.split_whitespace().collect();
        let field = |number: usize| fields.get(number)?.parse::<u64>().ok();
        Some(Self { cpu_ticks: field(11)? + field(12)?, threads: field(17)?, resident_pages: field(21)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_counted_after_the_program_name() {
        let line =
            "42 (a) b) S 1 42 42 0 -1 4194560 900 0 0 0 150 25 0 0 20 0 7 0 1000 1073741824 2500 18446744073709551615";
        assert_eq!(Stat::parse(line), Some(Stat { cpu_ticks: 175, threads: 7, resident_pages: 2500 }));
        assert_eq!(Stat::parse("42 (a) S 1"), None);
    }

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
