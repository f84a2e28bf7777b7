//! Metrics of the local drives' storage engines: space, queues, latency and scrub progress.

use cairn_admin_api::api::drive::EngineStats;
use cairn_core::DriveId;
use prometheus_client::registry::Registry;

use crate::metrics::register::{Labels, counters, float_gauges, gauges};

pub fn register(registry: &mut Registry, engines: &[(DriveId, EngineStats)]) {
    let labels = |drive: &DriveId| -> Labels { vec![("drive", drive.to_string())] };
    let each = |of: fn(&EngineStats) -> u64| engines.iter().map(move |(drive, engine)| (labels(drive), of(engine)));
    gauges(registry, "engine_chunks", "Chunks stored on a drive", each(|engine| engine.chunks));
    gauges(registry, "engine_live_bytes", "Bytes used by live chunks", each(|engine| engine.live_bytes));
    gauges(
        registry,
        "engine_dead_bytes",
        "Bytes of deleted chunks that are not yet reclaimed",
        each(|engine| engine.dead_bytes),
    );
    gauges(registry, "engine_free_bytes", "Bytes preallocated for future writes", each(|engine| engine.free_bytes));
    gauges(
        registry,
        "engine_punched_bytes",
        "Bytes of deleted chunks returned to the filesystem",
        each(|engine| engine.punched_bytes),
    );
    gauges(registry, "engine_queued_bytes", "Bytes queued for writing", each(|engine| engine.load.queued_bytes));
    gauges(
        registry,
        "engine_puts_waiting",
        "Writes waiting for space in the queue",
        each(|engine| engine.load.puts_waiting),
    );
    gauges(
        registry,
        "engine_reads_in_flight",
        "Reads in progress on the device",
        each(|engine| engine.load.reads_in_flight),
    );
    gauges(registry, "engine_reads_waiting", "Reads waiting in the queue", each(|engine| engine.load.reads_waiting));
    let damaged = "Damaged chunks found at startup";
    gauges(registry, "engine_damaged_at_start", damaged, each(|engine| engine.damaged_at_start));
    let damaged = "Damaged chunks found since startup, whether repaired or not";
    gauges(registry, "engine_damaged_chunks", damaged, each(|engine| engine.damaged_chunks));
    let warnings = "Recommended features that the filesystem lacks";
    gauges(registry, "engine_filesystem_warnings", warnings, each(|engine| engine.filesystem_warnings.len() as u64));
    latencies(registry, engines);
    let scrubs = || engines.iter().filter_map(|(drive, engine)| Some((labels(drive), engine.scrub?)));
    let pass = scrubs().map(|(labels, scrub)| (labels, scrub.pass));
    gauges(registry, "scrub_pass", "Number of the current or last scrub pass", pass);
    let running = scrubs().map(|(labels, scrub)| (labels, u64::from(!scrub.finished)));
    gauges(registry, "scrub_running", "Whether a scrub pass is running", running);
    gauges(
        registry,
        "scrub_chunks",
        "Chunks verified in the scrub pass",
        scrubs().map(|(labels, scrub)| (labels, scrub.chunks)),
    );
    gauges(
        registry,
        "scrub_bytes",
        "Bytes verified in the scrub pass",
        scrubs().map(|(labels, scrub)| (labels, scrub.bytes)),
    );
    let damaged = scrubs().map(|(labels, scrub)| (labels, scrub.damaged));
    gauges(registry, "scrub_damaged", "Damaged chunks found in the scrub pass", damaged);
}

/// Registers operation counts and recent latency quantiles.
fn latencies(registry: &mut Registry, engines: &[(DriveId, EngineStats)]) {
    let of = |drive: &DriveId, operation: &String| -> Labels {
        vec![("drive", drive.to_string()), ("operation", operation.clone())]
    };
    let all = || engines.iter().flat_map(|(drive, engine)| engine.latencies.iter().map(move |found| (drive, found)));
    let counts = all().map(|(drive, (operation, latency))| (of(drive, operation), latency.count));
    counters(registry, "engine_operations", "Operations of a drive's engine", counts);
    let quantiles = all().flat_map(|(drive, (operation, latency))| {
        [("0.5", latency.p50_us), ("0.95", latency.p95_us), ("0.99", latency.p99_us)].map(|(quantile, micros)| {
            let mut labels = of(drive, operation);
            labels.push(("quantile", quantile.to_owned()));
            (labels, micros as f64 / 1e6)
        })
    });
    float_gauges(registry, "engine_latency_seconds", "Latency quantiles of recent operations", quantiles);
}
