//! Metrics of the memory budget: its parts, and what the stored data needs.

use prometheus_client::registry::Registry;

use crate::memory_monitor::MemoryMonitor;
use crate::metrics::register::{gauge, gauges};

pub fn register(registry: &mut Registry, monitor: &MemoryMonitor) {
    let (plan, stored) = (&monitor.plan, monitor.stored());
    let labeled = |(part, bytes): (&str, u64)| (vec![("part", part.to_owned())], bytes);
    gauge(registry, "memory_budget_bytes", "The memory budget of this process", plan.total);
    gauges(registry, "memory_part_bytes", "The parts of the memory budget", plan.parts().map(labeled));
    let needed = [("index_cache", stored.filter_bytes()), ("drives", stored.chunk_index_bytes())];
    let help = "Estimated memory for the metadata filters and for the chunk indexes";
    gauges(registry, "memory_needed_bytes", help, needed.map(labeled));
    let exceeded = !(plan.filters_fit(&stored) && plan.chunk_index_fits(&stored));
    let help = "Whether the metadata filters or the chunk indexes have outgrown the memory budget";
    gauge(registry, "memory_budget_exceeded", help, u64::from(exceeded));
}
